//! A CSV file, read in windows: of a file of any length no more than [`WINDOW_BYTES`] are in memory. The files of an
//! hour are a thousand times shorter, and are one window.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use memchr::memchr2;
use overlay_core::partition_id::DAY_BYTES_MAX;

use crate::airnow::csv::RECORD_BYTES_MAX;
use crate::dataset::SourceFile;
use crate::error::Error;

/// More would be memory for nothing; a record and as much again must fit.
const WINDOW_BYTES: usize = 64 << 20;
const _: () = assert!(WINDOW_BYTES > 2 * RECORD_BYTES_MAX);

/// An open file and the part of it that is in memory.
pub(crate) struct FileWindow {
    path: PathBuf,
    open: File,
    /// Bytes that may still be read.
    left: u64,
    hasher: blake3::Hasher,
    text: Vec<u8>,
    /// Where `text` starts in the file.
    start: u64,
    is_last: bool,
    is_gzip: bool,
}

/// What a file was when it was read.
pub(crate) struct WholeFile {
    /// blake3 in hexadecimal.
    pub(crate) digest: String,
    pub(crate) bytes: u64,
    pub(crate) is_gzip: bool,
}

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

impl FileWindow {
    /// Opens a file that was not refused, with its first window. `buffer` is what the window is kept in.
    pub(crate) fn open(root: &Path, file: &SourceFile, mut buffer: Vec<u8>) -> Result<FileWindow, Error> {
        buffer.clear();
        let path = root.join(&file.path);
        let open = File::open(&path).map_err(Error::io("open", &path))?;
        // One byte more than it had, so that a file that grew since is caught by the next freshness check.
        let left = DAY_BYTES_MAX.min(file.bytes.saturating_add(1));
        let hasher = blake3::Hasher::new();
        let mut window =
            FileWindow { path, open, left, hasher, text: buffer, start: 0, is_last: false, is_gzip: false };
        window.advance(0)?;
        window.is_gzip = window.text.starts_with(GZIP_MAGIC);
        Ok(window)
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Where the window starts in the file.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// Whether the file starts like one of gzip.
    pub(crate) fn is_gzip(&self) -> bool {
        self.is_gzip
    }

    /// Whether the file ends with this window.
    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Moves the window on by some of its bytes.
    pub(crate) fn advance(&mut self, bytes: usize) -> Result<(), Error> {
        self.text.drain(..bytes);
        self.start += bytes as u64;
        let known = self.text.len();
        let wanted = self.left.min((WINDOW_BYTES - known) as u64);
        self.text.reserve(wanted as usize);
        let read = self.open.by_ref().take(wanted).read_to_end(&mut self.text);
        let read = read.map_err(Error::io("read", &self.path))? as u64;
        self.hasher.update(&self.text[known..]);
        self.left -= read;
        self.is_last = read < wanted || self.left == 0;
        Ok(())
    }

    /// Moves the window to behind the line that starts in it here and does not end in it. Gives the line's bytes.
    pub(crate) fn pass_line(&mut self, start: usize) -> Result<u64, Error> {
        let mut bytes = (self.text.len() - start) as u64;
        loop {
            self.advance(self.text.len())?;
            let end = memchr2(b'\n', b'\r', &self.text);
            bytes += end.unwrap_or(self.text.len()) as u64;
            if let Some(end) = end {
                let line_end = if self.text[end..].starts_with(b"\r\n") { 2 } else { 1 };
                self.advance(end + line_end)?;
                return Ok(bytes);
            }
            if self.is_last {
                self.advance(self.text.len())?;
                return Ok(bytes);
            }
        }
    }

    /// Moves the window to these bytes of the file, which are no more than a record and not before the window. `None`
    /// if the file ends before them.
    pub(crate) fn seek(&mut self, start: u64, bytes: usize) -> Result<Option<&[u8]>, Error> {
        while !self.is_last && start + bytes as u64 > self.start + self.text.len() as u64 {
            let passed = usize::try_from(start - self.start).unwrap_or(usize::MAX);
            self.advance(passed.min(self.text.len()))?;
        }
        let start = usize::try_from(start - self.start).unwrap_or(usize::MAX);
        Ok(self.text.get(start..start.saturating_add(bytes)))
    }

    /// Reads what is left, and gives the buffer back.
    pub(crate) fn finish(mut self) -> Result<(WholeFile, Vec<u8>), Error> {
        while !self.is_last {
            self.advance(self.text.len())?;
        }
        let digest = self.hasher.finalize().to_hex().to_string();
        let bytes = self.start + self.text.len() as u64;
        Ok((WholeFile { digest, bytes, is_gzip: self.is_gzip }, self.text))
    }
}
