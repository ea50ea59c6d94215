//! One entry as it lies in memory. Numbers have eight bytes, the low one first.
//!
//! | at | what |
//! |---|---|
//! | 0 | magic, of which the last byte is the version |
//! | 8 | generation of its slot |
//! | 16 | length of the content |
//! | 24 | when it expires, in microseconds since the host started |
//! | 32 | its key |
//! | 64 | the content |
//! | last 8 | xxh3 of all before |

use std::io;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::CacheKey;
use crate::memory::SealedBytes;

const MAGIC: u64 = u64::from_le_bytes(*b"ovcache\x01");
const HEAD_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 8;
/// Memory is given in pages; these are the smallest.
const PAGE_BYTES: usize = 4096;

/// One that was checked, or written here.
#[derive(Debug, Clone)]
pub struct Entry {
    pub digest: [u8; 32],
    pub expires: Duration,
    pub content: Bytes,
}

impl Entry {
    /// The memory that one with this content takes.
    pub fn bytes_for(content: &[Bytes]) -> u64 {
        (HEAD_BYTES + length(content) + CHECKSUM_BYTES).next_multiple_of(PAGE_BYTES) as u64
    }

    pub fn write(
        key: &CacheKey,
        generation: u32,
        expires: Duration,
        content: &[Bytes],
    ) -> io::Result<(Entry, SealedBytes)> {
        let numbers =
            [MAGIC, generation.into(), length(content) as u64, expires.as_micros() as u64].map(u64::to_le_bytes);
        let pieces = [numbers.as_flattened(), &key.digest].into_iter().chain(content.iter().map(|piece| &piece[..]));
        let mut checksum = Xxh3::new();
        pieces.clone().for_each(|piece| checksum.update(piece));
        let sealed = SealedBytes::create(pieces.chain([&checksum.digest().to_le_bytes()[..]]))?;
        let content = sealed.bytes.slice(HEAD_BYTES..HEAD_BYTES + length(content));
        Ok((Entry { digest: key.digest, expires, content }, sealed))
    }

    /// `None` unless every bit is as it was written for this generation.
    pub fn check(bytes: &Bytes, generation: u32) -> Option<Entry> {
        let (covered, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (head, content) = covered.split_first_chunk::<HEAD_BYTES>()?;
        let number = |place: usize| u64::from_le_bytes(head.as_chunks().0[place]);
        let is_whole = [0, 1, 2].map(number) == [MAGIC, generation.into(), content.len() as u64]
            && xxh3_64(covered) == u64::from_le_bytes(*checksum);
        let (digest, expires) = (*head.last_chunk()?, Duration::from_micros(number(3)));
        is_whole.then(|| Entry { digest, expires, content: bytes.slice_ref(content) })
    }
}

fn length(content: &[Bytes]) -> usize {
    content.iter().map(Bytes::len).sum()
}
