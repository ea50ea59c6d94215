//! Overlay's network layer: the gRPC protocol, connections, access control and resource limits.
//!
//! This crate does not depend on the query engine or DataFusion, so clients can use it without them. The gRPC server
//! and the scan messages need the engine and are in `overlay_rpc`. All received data is treated as untrusted.
//!
//! | Area | Modules |
//! |---|---|
//! | Protocol | [`wire`] (generated), `convert`, `grpc_status`, `codec`, `chunk_batch`, [`chunk_message`] |
//! | Services and clients | [`services`], [`node_connection`], [`tables`], [`objects`], [`devices`], [`members`], [`member_address`] |
//! | Connections | [`connector`], [`listener`], [`tls`], [`public_tls`], [`channel`], [`unix_sockets`], [`datagrams`], `coalescing`, [`interleaving`], [`compression`] |
//! | Nodes that cannot be dialled | [`detour`], [`upgrade`] |
//! | Access control | [`access_policy`], [`access_control`], [`principal`], [`public_hosts`], `cross_site` |
//! | Credentials | [`credential`], [`cluster_key`], [`authentication`] |
//! | Limits | [`connection_limiter`], `call_tracking`, `request_buffers`, `response_buffers` |
//! | Writes over HTTP | [`lines`], [`received_writes`], [`refusals`] |
//! | Failure experiments | [`fault_injection`] |
//!
//! # Example
//!
//! Every gRPC method and HTTP route requires a permission, and unlisted paths are rejected:
//!
//! ```
//! use overlay_transport::access_policy::{ApiKind, Permission, lookup};
//!
//! assert_eq!(lookup("/healthz"), Some((ApiKind::Http, Permission::Public)));
//! assert_eq!(lookup("/overlay.v1.Overlay/Shutdown"), Some((ApiKind::Grpc, Permission::Admin)));
//! assert_eq!(lookup("/unknown"), None);
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod access_control;
pub mod access_policy;
pub mod authentication;
pub mod call_tracking;
pub mod channel;
pub mod chunk_batch;
pub mod chunk_message;
pub mod cluster_key;
mod coalescing;
mod codec;
pub mod compression;
pub mod connection_limiter;
pub mod connector;
pub mod convert;
pub mod credential;
mod cross_site;
pub mod datagrams;
pub mod detour;
pub mod devices;
pub mod fault_injection;
pub mod grpc_status;
pub mod interleaving;
pub mod lines;
pub mod listener;
pub mod member_address;
pub mod members;
mod metered_socket;
pub mod node_connection;
pub mod objects;
pub mod people;
pub mod principal;
pub mod public_hosts;
pub mod public_tls;
pub mod received_writes;
pub mod refusals;
mod request_buffers;
mod response_buffers;
pub mod services;
pub mod statement_outcome;
pub mod tables;
pub mod tls;
pub mod unix_sockets;
pub mod upgrade;
mod visitor_budget;
pub mod x509;

// A dependency only for the options of its build; see the root manifest.
use unicode_width_01 as _;

/// The maximum size of a message between nodes. Zones are sent in parts of about 1 MiB, but a row cannot be split, and
/// one with six strings of the maximum length takes 6 MiB.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The maximum size of a message to a client, which is the default limit of every gRPC library. Chunks are sized to fit
/// ([`overlay_columnar::encoding::size`]).
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The maximum size of a client's request: four times the longest statement. Every stream of a connection may buffer
/// one incomplete request.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;

/// The flow-control window of one stream, which bounds the unread data that it can buffer.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The flow-control window of a connection. It is the sum of all stream windows, so a stalled stream cannot block the
/// others.
pub const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * STREAMS_MAX;
/// The maximum HTTP/2 frame size. The default of 16 KiB would split a 1 MB message into many handoffs, while larger
/// frames would delay small calls on the same connection.
pub const FRAME_BYTES_MAX: u32 = 256 << 10;
/// The maximum number of concurrent streams per connection. Further streams wait.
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
