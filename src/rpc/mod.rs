//! TODO

pub mod cached_scan;
pub(crate) mod convert_scan;
pub mod peer_link;
pub mod peer_service;
pub mod server;
