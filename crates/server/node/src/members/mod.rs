//! Admits and removes members. A member that leaves hands over its replicas, so this module is above `replicas`.
//!
//! - `join` admits nodes and serves the other requests about members, and `identity` keeps their ids unique.
//! - `applicants` removes admitted nodes that never start, and `name_watch` finds other nodes by their DNS name.
//! - `router` finds the router that this node is behind.
//! - `leave` removes nodes, and [`retirement`] disposes of their files.
//! - `token_requests` lists, creates and revokes access tokens, and `people` manages invitations.

pub(crate) mod applicants;
pub(crate) mod identity;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod name_watch;
pub(crate) mod people;
pub mod retirement;
pub(crate) mod router;
pub(crate) mod token_requests;
