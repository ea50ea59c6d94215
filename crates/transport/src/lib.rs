//! The wire, behind its door: only this folder sees tonic, prost and generated types.
//!
//! - [`connector`] says how a connection is made: TCP, or an in-process pipe; [`listener`] takes those that arrive, and
//!   [`connection_limiter`] says how many stay, and whose; `counted_calls` whether they are in use, `request_bodies`
//!   how much of unfinished requests is held, `unread_answers` how much of what nobody reads; `coalescing` writes
//!   small frames together.
//! - [`unix_sockets`] take the place of TCP within a host; [`overlay::rpc::cached_scan`] is a scan as it lies in the host's cache.
//! - [`datagrams`] go between any two members, for their probes.
//! - [`services`] are what a node must offer to be served; [`overlay::rpc::server`] serves them.
//! - [`access_policy`] lists the permission that each method and route requires. [`access_control`] enforces it, using the
//!   [`cluster_key`] and the browser checks of `cross_site`.
//! - [`overlay::rpc::peer_link`] talks to a neighbour and implements [`overlay_engine::exchange::scan_relay::RemoteScan`]; [`node_connection`] talks
//!   to a Leader, [`datasets`] has the calls about those that are added, [`members`] those of nodes that join.
//! - `codec` puts messages into buffers, `chunk_batch` the one that carries rows without another copy of them.
//! - the `convert_*` modules turn our words into messages and back; nothing from the wire is trusted, and `bounds` says
//!   what its numbers can be.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod access_control;
pub mod access_policy;
pub mod call_tracking;
pub mod channel;
pub mod chunk_batch;
pub mod chunk_message;
pub mod cluster_key;
mod coalescing;
mod codec;
pub mod connection_limiter;
pub mod connector;
pub mod convert;
mod cross_site;
pub mod datagrams;
pub mod datasets;
pub mod fault_injection;
pub mod grpc_status;
pub mod listener;
pub mod members;
pub mod node_connection;
mod request_buffers;
mod response_buffers;
pub mod services;
pub mod unix_sockets;

/// Largest message that a node takes, and that nodes send each other. Zones travel in parts of about 1 MiB; a row with
/// six texts of the longest that ingest takes, which cannot be divided, has 6 MiB.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Largest message that a client is sent: what every gRPC library takes unless it is told otherwise. Chunks are cut to
/// fit ([`overlay_columnar::encoding::size`]).
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Largest request of a client: the longest statement has a quarter. Every stream of a connection may hold one half
/// sent.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;

/// Flow-control window of one stream. A half-read stream may hold this much and no more.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Flow-control window of a connection: that of all its streams together, so that half-read ones stall nobody.
pub const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * STREAMS_MAX;
/// A frame carries up to this much: a message of a megabyte in the customary 16 KiB is many hand-overs. Larger frames
/// would let small calls on the same connection wait longer behind one.
pub const FRAME_BYTES_MAX: u32 = 256 << 10;
/// Streams on one connection. More wait for a place on it.
pub const STREAMS_MAX: u32 = 256;

/// The response stream of a server-streaming call.
pub type WireStream<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;

/// The types generated from `proto/`.
pub mod wire {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("overlay.v1");

    /// The encoded descriptors of all services, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
}
