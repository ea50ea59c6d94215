//! The memory layout of a cache entry. Integers are 64-bit little-endian.
//!
//! | Offset | Field |
//! |---|---|
//! | 0 | magic number, whose last byte is the format version |
//! | 8 | generation of the entry's slot |
//! | 16 | content length |
//! | 24 | expiry time, in microseconds since the host booted |
//! | 32 | key digest |
//! | 64 | content |
//! | last 8 bytes | XXH3 checksum of all preceding bytes |

use std::io;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::CacheKey;
use crate::memory::{MemoryOwner, SealedBytes};

const MAGIC: u64 = u64::from_le_bytes(*b"ovcache\x01");
const HEADER_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 8;
/// The smallest page size. Memory is allocated in whole pages.
const PAGE_BYTES: usize = 4096;

/// An entry that was validated or written by this process.
#[derive(Debug, Clone)]
pub struct Entry {
    pub digest: [u8; 32],
    pub expires_at: Duration,
    pub content: Bytes,
}

impl Entry {
    /// Returns the memory used by an entry with this content, rounded up to whole pages.
    pub fn bytes_for(content: &[Bytes]) -> u64 {
        (HEADER_BYTES + total_length(content) + CHECKSUM_BYTES).next_multiple_of(PAGE_BYTES) as u64
    }

    pub fn write(
        owner: &MemoryOwner,
        key: &CacheKey,
        generation: u32,
        expires_at: Duration,
        content: &[Bytes],
    ) -> io::Result<(Entry, SealedBytes)> {
        let header_words = [MAGIC, generation.into(), total_length(content) as u64, expires_at.as_micros() as u64]
            .map(u64::to_le_bytes);
        let parts = [header_words.as_flattened(), &key.digest].into_iter().chain(content.iter().map(|part| &part[..]));
        let mut checksum = Xxh3::new();
        parts.clone().for_each(|part| checksum.update(part));
        let checksum = checksum.digest().to_le_bytes();
        let parts: Vec<&[u8]> = parts.chain([&checksum[..]]).collect();
        let sealed = SealedBytes::create(owner, &parts)?;
        let content = sealed.bytes.slice(HEADER_BYTES..HEADER_BYTES + total_length(content));
        Ok((Entry { digest: key.digest, expires_at, content }, sealed))
    }

    /// Validates and parses an entry. Returns `None` if it is corrupt or belongs to another generation of the slot.
    pub fn parse(bytes: &Bytes, generation: u32) -> Option<Entry> {
        let (checksummed_bytes, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (header, content) = checksummed_bytes.split_first_chunk::<HEADER_BYTES>()?;
        let header_word = |index: usize| u64::from_le_bytes(header.as_chunks().0[index]);
        let is_valid = [0, 1, 2].map(header_word) == [MAGIC, generation.into(), content.len() as u64]
            && xxh3_64(checksummed_bytes) == u64::from_le_bytes(*checksum);
        let digest = *header.last_chunk()?;
        let expires_at = Duration::from_micros(header_word(3));
        is_valid.then(|| Entry { digest, expires_at, content: bytes.slice_ref(content) })
    }
}

fn total_length(content: &[Bytes]) -> usize {
    content.iter().map(Bytes::len).sum()
}
