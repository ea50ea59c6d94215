//! The gRPC server, and the links and calls between neighbours.
//!
//! This code uses the engine's scan types, so it cannot be part of [`overlay_transport`]. The node implements the
//! services.
//!
//! - [`server`] serves a node's services and frontends on a listener.
//! - [`peer_service`] defines the service that a node provides to its neighbours.
//! - [`peer_link`] is the client for that service.
//! - [`dialer`] connects to other members. If `checked_dial` does not reach one, it uses `spares` or a [`relay`].
//! - [`link_tasks`] maintains one link, and sends the membership state over it.
//! - [`adopted_links`] opens and closes the links that are not configured.
//! - [`convert_scan`] converts scan requests and responses to and from protobuf.
//! - [`cached_scan`] serializes scan results for the host cache.

#[expect(clippy::disallowed_methods, reason = "spawns the tasks of links")]
pub mod adopted_links;
pub mod cached_scan;
mod checked_dial;
pub mod convert_scan;
pub mod dialer;
pub mod link_tasks;
pub mod peer_link;
pub mod peer_service;
pub mod relay;
pub mod server;
mod spares;
