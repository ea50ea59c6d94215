//! Operating system calls, and Unix sockets and a shared-memory cache for the processes of one user on one host.
//!
//! This crate handles opaque bytes. It deliberately depends on no other Overlay crate and has no notion of queries.
//!
//! - [`HostDirectory`]: the directory in which processes find each other's sockets and the cache.
//! - [`cache`]: a cache that stores each entry once for all processes.
//! - [`os`]: signals, processes, memory, disks and thread priorities.
//! - `memory`, `slots` (private): sealed shared memory, and the lock-free index that locates entries.
//! - `system` (private): the system calls of the sockets and the cache.
//!
//! The sockets and the cache support only Linux. They require a [`HostDirectory`], which other systems cannot open.
//!
//! Invariant: a process may be killed or suspended between any two instructions without causing another process to
//! block, to read unwritten data, or to lose memory that it is reading.
//!
//! # Example
//!
//! ```
//! # #[cfg(target_os = "linux")]
//! # {
//! use std::time::Duration;
//!
//! use bytes::Bytes;
//! use overlay_host::{CacheKey, CacheLimits, CacheWriter, EntryKind, HostDirectory};
//!
//! let state_dir = tempfile::tempdir().unwrap();
//! let dir = HostDirectory::create(state_dir.path()).unwrap();
//! let limits = CacheLimits { bytes_max: 1 << 20, ttl: Duration::from_secs(60) };
//! let writer = CacheWriter::join(dir, "example", limits).unwrap();
//!
//! let key = CacheKey::new(EntryKind::Scan, &[b"zone 1".as_slice()]);
//! assert!(writer.insert(&key, &[Bytes::from_static(b"rows")]).unwrap());
//! assert_eq!(writer.get(&key), Some(Bytes::from_static(b"rows")));
//! # }
//! ```

pub mod cache;
mod host_directory;
mod memory;
pub mod os;
mod slots;
#[cfg_attr(target_os = "linux", path = "system/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "system/elsewhere.rs")]
mod system;

pub use cache::{CacheKey, CacheLimits, CacheReader, CacheReport, CacheWriter, EntryKind};
pub use host_directory::{HostDirectory, SocketListener};
pub use system::Socket;
