//! TODO

pub mod adopted_links;
pub mod failures;
pub mod joining;
pub mod leader_restart;
pub mod live_load;
pub mod liveness;
pub mod simulation;
pub mod succession;
pub mod trace;
