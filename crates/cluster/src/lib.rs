//! TODO

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod datasets;
pub mod liveness;
pub mod routing;
