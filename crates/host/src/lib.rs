//! What processes of one user hand each other on one host. It knows bytes, and nothing of queries.
//!
//! - [`HostFolder`] is where they find each other, and their Unix sockets.
//! - [`cache`] keeps bytes that all of them can read, once: each entry in sealed `memory` of its own, found by `slots`.
//!
//! Linux only; elsewhere a [`HostFolder`] cannot be had, and everything begins with one. Calls of the system stand in
//! `system`.
//!
//! Invariant: a process may be killed or stopped between any two instructions, and no other waits for it, reads what was
//! not written, or loses memory that it is reading.

pub mod cache;
mod host_directory;
mod memory;
mod slots;
#[cfg_attr(target_os = "linux", path = "system/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "system/elsewhere.rs")]
mod system;

pub use cache::{CacheKey, CacheLimits, CacheReader, CacheReport, CacheWriter, EntryKind};
pub use host_directory::{HostFolder, SocketListener};
pub use system::Socket;
