//! Memory that several processes map. It is sealed, so its length stays and no reader meets SIGBUS; it has no name in
//! any folder, so nothing is left of it after the last of them.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use crate::system;

/// By which another process opens it, for as long as this one keeps it open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryAddress {
    pub pid: u32,
    pub descriptor: u32,
    /// Random, and part of its name: the other two are used again for other things.
    pub token: u64,
}

impl MemoryAddress {
    fn of(file: &File, token: u64) -> MemoryAddress {
        MemoryAddress { pid: std::process::id(), descriptor: system::descriptor(file), token }
    }

    fn open(self, is_writable: bool) -> io::Result<File> {
        system::open_memory(self.pid, self.descriptor, &name(self.token), is_writable)
    }
}

fn name(token: u64) -> String {
    format!("overlay-{token:016x}")
}

#[expect(clippy::disallowed_methods, reason = "no simulation shares memory")]
pub fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

/// Bytes that nobody can change any more.
#[derive(Debug)]
pub struct SealedBytes {
    _file: File,
    pub address: MemoryAddress,
    pub bytes: Bytes,
}

impl SealedBytes {
    /// A copy of these, one after the other.
    pub fn create<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> io::Result<SealedBytes> {
        let token = random()?;
        let mut writer = BufWriter::new(system::create_memory(&name(token))?);
        pieces.into_iter().try_for_each(|piece| writer.write_all(piece))?;
        let file = writer.into_inner()?;
        system::seal(&file, false)?;
        Ok(SealedBytes { address: MemoryAddress::of(&file, token), bytes: map(&file)?, _file: file })
    }

    /// Those of any process, where they lie. They stay when that one closes them, or dies.
    pub fn open(address: MemoryAddress) -> io::Result<Bytes> {
        map(&address.open(false)?)
    }
}

fn map(sealed: &File) -> io::Result<Bytes> {
    // SAFETY: both callers have seen to it that the file is sealed against writing and shrinking.
    unsafe { MmapOptions::new().populate().map_copy_read_only(sealed) }.map(Bytes::from_owner)
}

/// Words that all who have them may change.
#[derive(Debug)]
pub struct SharedWords {
    pub file: File,
    token: u64,
    map: MmapRaw,
}

impl SharedWords {
    /// So many, all 0.
    pub fn create(count: usize) -> io::Result<SharedWords> {
        let token = random()?;
        let file = system::create_memory(&name(token))?;
        file.set_len((count * size_of::<u64>()) as u64)?;
        system::seal(&file, true)?;
        Ok(SharedWords { map: MmapRaw::map_raw(&file)?, file, token })
    }

    /// Those of another process, if they are so many.
    pub fn open(address: MemoryAddress, count: usize) -> io::Result<SharedWords> {
        let file = address.open(true)?;
        let shared = SharedWords { map: MmapRaw::map_raw(&file)?, file, token: address.token };
        if shared.words().len() == count { Ok(shared) } else { Err(ErrorKind::InvalidData.into()) }
    }

    /// Where they can be had from this process.
    pub fn address(&self) -> MemoryAddress {
        MemoryAddress::of(&self.file, self.token)
    }

    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: a map begins at a page, lives as long as `self`, and is sealed against shrinking; any bits are a
        // number, and every process reaches them as atomics only.
        unsafe { std::slice::from_raw_parts(self.map.as_mut_ptr().cast(), self.map.len() / size_of::<u64>()) }
    }
}
