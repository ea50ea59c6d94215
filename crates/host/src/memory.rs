//! Anonymous shared memory that several processes can map.
//!
//! The memory is sealed against resizing, so a reader can never receive SIGBUS. It has no name in the file system, so
//! it is freed when the last process closes it.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use crate::system;

/// The handle by which another process opens the memory. It is valid while the owning process keeps the memory open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryAddress {
    pub pid: u32,
    pub descriptor: u32,
    /// A random number that is part of the memory's name. It is needed because process ids and descriptors are reused.
    pub token: u64,
}

impl MemoryAddress {
    fn new(file: &File, token: u64) -> MemoryAddress {
        MemoryAddress { pid: std::process::id(), descriptor: system::descriptor(file), token }
    }

    fn open(self, is_writable: bool) -> io::Result<File> {
        system::open_memory(self.pid, self.descriptor, &memory_name(self.token), is_writable)
    }
}

fn memory_name(token: u64) -> String {
    format!("overlay-{token:016x}")
}

#[expect(clippy::disallowed_methods, reason = "simulations do not use shared memory")]
pub fn random_u64() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

/// Immutable bytes in shared memory.
#[derive(Debug)]
pub struct SealedBytes {
    _file: File,
    pub address: MemoryAddress,
    pub bytes: Bytes,
}

impl SealedBytes {
    /// Copies the concatenation of `parts` into new shared memory and seals it.
    pub fn create<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> io::Result<SealedBytes> {
        let token = random_u64()?;
        let mut writer = BufWriter::new(system::create_memory(&memory_name(token))?);
        parts.into_iter().try_for_each(|part| writer.write_all(part))?;
        let file = writer.into_inner()?;
        system::seal(&file, false)?;
        Ok(SealedBytes { address: MemoryAddress::new(&file, token), bytes: map_sealed(&file)?, _file: file })
    }

    /// Maps sealed memory of any process without copying. The mapping remains valid after that process closes the
    /// memory or exits.
    pub fn open(address: MemoryAddress) -> io::Result<Bytes> {
        map_sealed(&address.open(false)?)
    }
}

fn map_sealed(sealed: &File) -> io::Result<Bytes> {
    // SAFETY: both callers ensure that the file is sealed against writing and shrinking.
    unsafe { MmapOptions::new().populate().map_copy_read_only(sealed) }.map(Bytes::from_owner)
}

/// An array of 64-bit atomics in shared memory, writable by every process that maps it.
#[derive(Debug)]
pub struct SharedWords {
    pub file: File,
    token: u64,
    map: MmapRaw,
}

impl SharedWords {
    /// Creates `count` words, initialized to zero.
    pub fn create(count: usize) -> io::Result<SharedWords> {
        let token = random_u64()?;
        let file = system::create_memory(&memory_name(token))?;
        file.set_len((count * size_of::<u64>()) as u64)?;
        system::seal(&file, true)?;
        Ok(SharedWords { map: MmapRaw::map_raw(&file)?, file, token })
    }

    /// Maps the words of another process. Fails with `InvalidData` unless there are exactly `count`.
    pub fn open(address: MemoryAddress, count: usize) -> io::Result<SharedWords> {
        let file = address.open(true)?;
        let shared = SharedWords { map: MmapRaw::map_raw(&file)?, file, token: address.token };
        if shared.words().len() == count { Ok(shared) } else { Err(ErrorKind::InvalidData.into()) }
    }

    /// Returns the address at which other processes can open this process's handle.
    pub fn address(&self) -> MemoryAddress {
        MemoryAddress::new(&self.file, self.token)
    }

    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is page-aligned, lives as long as `self`, and is sealed against shrinking. Every bit
        // pattern is a valid `u64`, and all processes access the words only atomically.
        unsafe { std::slice::from_raw_parts(self.map.as_mut_ptr().cast(), self.map.len() / size_of::<u64>()) }
    }
}
