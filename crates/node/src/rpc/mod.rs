//! The gRPC server and the calls between neighbours.
//!
//! This code uses the engine's scan types, so it cannot be part of `overlay_transport`.
//!
//! - [`server`] serves a node's services and frontends on a listener.
//! - [`peer_service`] defines the service that a node provides to its neighbours.
//! - [`peer_link`] is the client for that service.
//! - `convert_scan` converts scan requests and responses to and from protobuf.
//! - [`cached_scan`] serializes scan results for the host cache.

pub mod cached_scan;
pub(crate) mod convert_scan;
pub mod peer_link;
pub mod peer_service;
pub mod server;
