//! Operating system calls, and Unix sockets and a shared-memory cache for the processes of one user on one host.
//!
//! This crate handles opaque bytes. It deliberately depends on no other Overlay crate and has no notion of queries.
//!
//! - [`HostDirectory`]: the directory in which processes find each other's sockets and the cache.
//! - [`cache`]: a cache that stores each entry once for all processes.
//! - [`shell`]: the syntax of the commands that are suggested to the user.
//! - [`files`]: durable writes, locks, private files and disks.
//! - [`os`]: processes and signals, meters of memory and CPU time, threads and socket options.
//! - `memory`, `slots` (private): shared memory, and the lock-free index that locates entries.
//! - `system` (private): the system calls of the sockets and the cache.
//!
//! The sockets and the cache support Linux and macOS. They require a [`HostDirectory`], which Windows cannot open.
//!
//! Invariant: a process may be killed or suspended between any two instructions without causing another process to
//! block, to read unwritten data, or to lose memory that it is reading.
//!
//! To add a call that differs between systems, write a portable function with a file for each system behind it, and a
//! test in this crate's `tests/contract/`.
//!
//! # Example
//!
//! ```
//! # #[cfg(unix)]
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
pub mod files;
mod host_directory;
mod memory;
pub mod os;
pub mod shell;
mod slots;
mod system;

pub use cache::{CacheKey, CacheLimits, CacheReader, CacheReport, CacheWriter, EntryKind};
pub use host_directory::{HostDirectory, SocketListener};
pub use system::Socket;
