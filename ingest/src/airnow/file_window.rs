//! Reads a CSV file through a sliding window, so that at most [`WINDOW_BYTES`] are in memory regardless of its size. A
//! typical hourly file is a thousand times smaller and fits in one window.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use memchr::memchr2;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_storage::Error;

use crate::airnow::csv::RECORD_BYTES_MAX;
use crate::dataset::SourceFile;

/// The size of a window. It must hold two records of maximum length; a larger one would only waste memory.
const WINDOW_BYTES: usize = 64 << 20;
const _: () = assert!(WINDOW_BYTES > 2 * RECORD_BYTES_MAX);

/// An open file and the part of it that is in memory.
pub(crate) struct FileWindow {
    path: PathBuf,
    file: File,
    /// The number of bytes that may still be read.
    bytes_left: u64,
    hasher: blake3::Hasher,
    text: Vec<u8>,
    /// The file offset of `text`.
    start: u64,
    is_last: bool,
    is_gzip: bool,
}

/// The digest, size and format of a file at the time it was read.
pub(crate) struct FileDigest {
    /// The BLAKE3 digest in hexadecimal.
    pub(crate) digest: String,
    pub(crate) bytes: u64,
    pub(crate) is_gzip: bool,
}

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

impl FileWindow {
    /// Opens a file that passed the directory scan and reads its first window into `buffer`.
    pub(crate) fn open(root: &Path, source: &SourceFile, mut buffer: Vec<u8>) -> Result<FileWindow, Error> {
        buffer.clear();
        let path = root.join(&source.path);
        let file = File::open(&path).map_err(Error::io("open", &path))?;
        // Allow one byte more than the scanned size, so that the next freshness check detects a file that has grown
        // since.
        let bytes_left = DAY_BYTES_MAX.min(source.bytes.saturating_add(1));
        let hasher = blake3::Hasher::new();
        let mut window =
            FileWindow { path, file, bytes_left, hasher, text: buffer, start: 0, is_last: false, is_gzip: false };
        window.advance(0)?;
        window.is_gzip = window.text.starts_with(GZIP_MAGIC);
        Ok(window)
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns the file offset of the window.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// Returns whether the file starts with the gzip magic number.
    pub(crate) fn is_gzip(&self) -> bool {
        self.is_gzip
    }

    /// Returns whether this window reaches the end of the file.
    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Discards the first `bytes` bytes of the window and refills it.
    pub(crate) fn advance(&mut self, bytes: usize) -> Result<(), Error> {
        self.text.drain(..bytes);
        self.start += bytes as u64;
        let retained = self.text.len();
        let requested = self.bytes_left.min((WINDOW_BYTES - retained) as u64);
        self.text.reserve(requested as usize);
        let result = self.file.by_ref().take(requested).read_to_end(&mut self.text);
        let bytes_read = result.map_err(Error::io("read", &self.path))? as u64;
        self.hasher.update(&self.text[retained..]);
        self.bytes_left -= bytes_read;
        self.is_last = bytes_read < requested || self.bytes_left == 0;
        Ok(())
    }

    /// Skips the line that starts at offset `start` of the window and extends past its end. Returns the line's length
    /// in bytes.
    pub(crate) fn skip_line(&mut self, start: usize) -> Result<u64, Error> {
        let mut bytes = (self.text.len() - start) as u64;
        loop {
            self.advance(self.text.len())?;
            let end = memchr2(b'\n', b'\r', &self.text);
            bytes += end.unwrap_or(self.text.len()) as u64;
            if let Some(end) = end {
                let terminator_len = if self.text[end..].starts_with(b"\r\n") { 2 } else { 1 };
                self.advance(end + terminator_len)?;
                return Ok(bytes);
            }
            if self.is_last {
                self.advance(self.text.len())?;
                return Ok(bytes);
            }
        }
    }

    /// Advances the window to the given byte range of the file and returns its contents, or `None` if the file ends
    /// first. The range must not start before the window or be longer than a record.
    pub(crate) fn seek(&mut self, start: u64, bytes: usize) -> Result<Option<&[u8]>, Error> {
        while !self.is_last && start + bytes as u64 > self.start + self.text.len() as u64 {
            let skipped = usize::try_from(start - self.start).unwrap_or(usize::MAX);
            self.advance(skipped.min(self.text.len()))?;
        }
        let start = usize::try_from(start - self.start).unwrap_or(usize::MAX);
        Ok(self.text.get(start..start.saturating_add(bytes)))
    }

    /// Reads the rest of the file. Returns its digest and the buffer for reuse.
    pub(crate) fn finish(mut self) -> Result<(FileDigest, Vec<u8>), Error> {
        while !self.is_last {
            self.advance(self.text.len())?;
        }
        let digest = self.hasher.finalize().to_hex().to_string();
        let bytes = self.start + self.text.len() as u64;
        Ok((FileDigest { digest, bytes, is_gzip: self.is_gzip }, self.text))
    }
}
