//! Stores a message as a list of buffers, so that already encoded blocks can be included without copying.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

/// Buffers of at least this size are shared. Smaller ones are cheaper to copy than to track separately.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// A byte sequence stored as consecutive buffers. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct EncodedBytes(Vec<Bytes>);

impl EncodedBytes {
    /// Returns the total length in bytes.
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Returns `true` if the total length is 0.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Bytes::is_empty)
    }

    /// Iterates over the buffers in order.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter()
    }

    /// Returns the [`super::checksum`] of the concatenated buffers.
    pub fn checksum(&self) -> u64 {
        match &self.0[..] {
            [] => super::checksum(&[]),
            [whole] => super::checksum(whole),
            buffers => {
                let mut hash = Xxh3::new();
                buffers.iter().for_each(|buffer| hash.update(buffer));
                hash.digest()
            }
        }
    }

    /// Returns the bytes as one contiguous buffer, copying only if there are several.
    pub fn to_contiguous(&self) -> Bytes {
        match &self.0[..] {
            [] => Bytes::new(),
            [whole] => whole.clone(),
            buffers => buffers.concat().into(),
        }
    }
}

impl From<Bytes> for EncodedBytes {
    fn from(bytes: Bytes) -> EncodedBytes {
        EncodedBytes(vec![bytes])
    }
}

impl From<Vec<u8>> for EncodedBytes {
    fn from(bytes: Vec<u8>) -> EncodedBytes {
        EncodedBytes::from(Bytes::from(bytes))
    }
}

impl PartialEq for EncodedBytes {
    fn eq(&self, other: &EncodedBytes) -> bool {
        self.len() == other.len() && self.to_contiguous() == other.to_contiguous()
    }
}

/// A builder for [`EncodedBytes`].
#[derive(Debug, Default)]
pub struct EncodedBytesWriter {
    buffers: Vec<Bytes>,
    /// Copied bytes that follow the last entry of `buffers`.
    tail: Vec<u8>,
    length: usize,
}

impl EncodedBytesWriter {
    /// Returns the number of bytes appended so far.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Appends `bytes` by copying them.
    pub fn append_copy(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.tail.extend_from_slice(bytes);
    }

    /// Appends `bytes` without copying, unless they are shorter than [`SHARED_BYTES_MIN`].
    pub fn append_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.append_copy(bytes);
        }
        self.length += bytes.len();
        self.flush_tail();
        self.buffers.push(bytes.clone());
    }

    /// Returns all appended bytes.
    pub fn finish(mut self) -> EncodedBytes {
        self.flush_tail();
        EncodedBytes(self.buffers)
    }

    fn flush_tail(&mut self) {
        if !self.tail.is_empty() {
            self.buffers.push(std::mem::take(&mut self.tail).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter of a test case appends one buffer: `p` is copied, `s` is a small shared buffer, and `l` is a large
    /// one.
    #[test]
    fn preserves_bytes_and_shares_large_buffers() {
        let large = Bytes::from((0..3 * SHARED_BYTES_MIN).map(|byte| byte as u8).collect::<Vec<_>>());
        let small = Bytes::from_static(b"small");
        for order in ["", "p", "s", "l", "psl", "ll", "lpspl", "sss", "plplpl"] {
            let mut writer = EncodedBytesWriter::default();
            let mut expected = Vec::new();
            for kind in order.chars() {
                match kind {
                    'p' => writer.append_copy(b"header"),
                    's' => writer.append_shared(&small),
                    _ => writer.append_shared(&large),
                }
                expected.extend_from_slice(match kind {
                    'p' => b"header",
                    's' => &small,
                    _ => &large,
                });
                assert_eq!(writer.len(), expected.len());
            }
            let encoded = writer.finish();
            assert_eq!((encoded.len(), encoded.is_empty()), (expected.len(), expected.is_empty()), "{order}");
            assert_eq!(encoded.to_contiguous(), expected, "{order}");
            assert_eq!(encoded.checksum(), crate::encoding::checksum(&expected), "{order}");
            assert_eq!(encoded, EncodedBytes::from(expected), "{order}");
            let shared = encoded.iter().filter(|buffer| buffer.as_ptr() == large.as_ptr()).count();
            assert_eq!(shared, order.matches('l').count(), "{order}");
        }
        assert_ne!(EncodedBytes::from(small), EncodedBytes::from(Bytes::from_static(b"other")));
    }
}
