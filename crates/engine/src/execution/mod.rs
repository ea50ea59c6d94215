//! TODO

pub mod metered_memory;
pub mod result_reservations;
pub mod scheduled_plan;
pub mod yielding_join;
