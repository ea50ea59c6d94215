//! TODO

pub(crate) mod client;
pub(crate) mod peer;
pub(crate) mod status;
pub(crate) mod trace;
