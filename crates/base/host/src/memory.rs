//! Memory that several processes can map. It is never resized, and a mapping outlives the process that created it.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use crate::system::{Anchor, Backend};

/// The handle by which another process opens the memory. It is valid while the owner keeps its [`Anchor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryAddress {
    pub pid: u32,
    pub descriptor: u32,
    /// A random number that is part of the memory's name. It is needed because process ids and descriptors are reused.
    pub token: u64,
}

impl MemoryAddress {
    fn new(anchor: &dyn Anchor, token: u64) -> MemoryAddress {
        MemoryAddress { pid: std::process::id(), descriptor: anchor.descriptor(), token }
    }
}

/// An owner of shared memory, identified by its private directory.
#[derive(Debug)]
pub struct MemoryOwner {
    pub backend: &'static dyn Backend,
    pub dir: PathBuf,
}

impl MemoryOwner {
    fn path(&self, token: u64) -> PathBuf {
        self.dir.join(format!("overlay-{token:016x}"))
    }

    fn open(&self, address: MemoryAddress, is_writable: bool) -> io::Result<File> {
        self.backend.open(&self.path(address.token), address.pid, address.descriptor, is_writable)
    }
}

#[expect(clippy::disallowed_methods, reason = "simulations do not use shared memory")]
pub fn random_u64() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

/// Immutable bytes in shared memory.
#[derive(Debug)]
pub struct SealedBytes {
    _anchor: Box<dyn Anchor>,
    pub address: MemoryAddress,
    pub bytes: Bytes,
}

impl SealedBytes {
    /// Copies the concatenation of `parts` into new shared memory and seals it.
    pub fn create(owner: &MemoryOwner, parts: &[&[u8]]) -> io::Result<SealedBytes> {
        let token = random_u64()?;
        let (file, anchor) = owner.backend.create(&owner.path(token), parts, false)?;
        Ok(SealedBytes { address: MemoryAddress::new(&*anchor, token), bytes: map_sealed(&file)?, _anchor: anchor })
    }

    /// Maps sealed memory of any process without copying. The mapping remains valid after that process closes the
    /// memory or exits.
    pub fn open(owner: &MemoryOwner, address: MemoryAddress) -> io::Result<Bytes> {
        map_sealed(&owner.open(address, false)?)
    }
}

fn map_sealed(sealed: &File) -> io::Result<Bytes> {
    // SAFETY: the file never changes after `Backend::create`. Linux seals it. Elsewhere, it is a read-only file in a
    // private directory.
    unsafe { MmapOptions::new().populate().map_copy_read_only(sealed) }.map(Bytes::from_owner)
}

/// An array of 64-bit atomics in shared memory, writable by every process that maps it.
#[derive(Debug)]
pub struct SharedWords {
    file: File,
    map: MmapRaw,
    pub address: MemoryAddress,
    /// `None` if `address` belongs to another owner.
    _anchor: Option<Box<dyn Anchor>>,
}

impl SharedWords {
    /// Creates `count` words, initialized to zero.
    pub fn create(owner: &MemoryOwner, count: usize) -> io::Result<SharedWords> {
        let token = random_u64()?;
        let zeros = vec![0; count * size_of::<u64>()];
        let (file, anchor) = owner.backend.create(&owner.path(token), &[&zeros], true)?;
        let address = MemoryAddress::new(&*anchor, token);
        Ok(SharedWords { map: MmapRaw::map_raw(&file)?, file, address, _anchor: Some(anchor) })
    }

    /// Maps the words of another process. Fails with `InvalidData` unless there are exactly `count`.
    pub fn open(owner: &MemoryOwner, address: MemoryAddress, count: usize) -> io::Result<SharedWords> {
        let file = owner.open(address, true)?;
        let shared = SharedWords { map: MmapRaw::map_raw(&file)?, file, address, _anchor: None };
        if shared.words().len() == count { Ok(shared) } else { Err(ErrorKind::InvalidData.into()) }
    }

    /// Gives words that were opened from `owner` an address of `new_owner`, which stays valid after `owner` exits.
    pub fn link(self, owner: &MemoryOwner, new_owner: &MemoryOwner) -> io::Result<SharedWords> {
        let token = self.address.token;
        let anchor = owner.backend.link(&self.file, &owner.path(token), &new_owner.path(token))?;
        Ok(SharedWords { address: MemoryAddress::new(&*anchor, token), _anchor: Some(anchor), ..self })
    }

    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is page-aligned, lives as long as `self`, and its file is never resized. Every bit
        // pattern is a valid `u64`, and all processes access the words only atomically.
        unsafe { std::slice::from_raw_parts(self.map.as_mut_ptr().cast(), self.map.len() / size_of::<u64>()) }
    }
}
