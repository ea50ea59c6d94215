//! Decodes text to UTF-8 and cuts it into chunks of whole lines.
//!
//! Without a byte order mark or an encoding in the spec, the first chunk that is not ASCII decides between UTF-8 and
//! a legacy encoding. Bytes that are invalid in the encoding become invalid UTF-8, so that parsers reject their records.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;
use memchr::{memchr, memchr_iter, memmem, memrchr};

use super::damage::is_binary;

/// The size of a chunk. Larger chunks have fewer distinct values per row, and smaller ones need less memory.
pub const CHUNK_BYTES: usize = 4 << 20;

/// The number of lines in a chunk, which bounds the memory for its rejects.
const CHUNK_LINES_MAX: usize = 1 << 16;

/// The maximum size of a record. A query cannot return much larger rows.
pub const RECORD_BYTES_MAX: usize = 1 << 20;

/// The last chunk of a file has at least this many of its final bytes, so that a footer is in one piece.
pub const FOOTER_BYTES_MAX: usize = 16 << 10;

/// Lines of a file.
#[derive(Clone)]
pub struct Chunk {
    /// Ends with `\n`, unless the chunk is empty or was cut by [`Chunks::next_bytes`].
    pub bytes: Bytes,
    pub first_line: u64,
    pub is_last: bool,
}

/// The chunks of a file. There is at least one.
pub struct Chunks<'a> {
    reader: BufReader<Box<dyn Read + 'a>>,
    /// The encoding of the file, or `None` while it has been ASCII.
    pub encoding: Option<&'static Encoding>,
    /// Whether lines end with a lone `\r`. It is `None` before the first read.
    ends_lines_with_cr: Option<bool>,
    /// Whether the last line has been read, and had no line end.
    pub is_unterminated: bool,
    rest: Vec<u8>,
    ready: VecDeque<Chunk>,
    next_line: u64,
    is_finished: bool,
}

/// Returns the encoding that the first bytes of a file show, and the length of its byte order mark.
pub fn evident_encoding(head: &[u8]) -> Option<(&'static Encoding, usize)> {
    Encoding::for_bom(head).or(match head {
        [1..=127, 0, 1..=127, 0, ..] => Some((UTF_16LE, 0)),
        [0, 1..=127, 0, 1..=127, ..] => Some((UTF_16BE, 0)),
        _ => None,
    })
}

/// Returns whether the first bytes of a file have a NUL, and do not start with a line of text.
pub fn is_binary_file(head: &[u8]) -> bool {
    let line = &head[..memchr(b'\n', head).unwrap_or(head.len())];
    // The signatures of PNG and HDF5 end with a line end too.
    head.contains(&0) && evident_encoding(head).is_none() && (is_binary(line) || line.starts_with(&[0x89]))
}

impl<'a> Chunks<'a> {
    pub fn new(mut reader: impl Read + 'a, head: &[u8], stated: Option<&'static Encoding>) -> io::Result<Chunks<'a>> {
        let evident = evident_encoding(head);
        reader.read_exact(&mut [0; 3][..evident.map_or(0, |(_, mark_bytes)| mark_bytes)])?;
        let encoding = evident.map(|(encoding, _)| encoding).or(stated);
        let reader: Box<dyn Read> = match encoding.filter(|encoding| !encoding.is_ascii_compatible()) {
            Some(encoding) => Box::new(DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(reader)),
            None => Box::new(reader),
        };
        let reader = BufReader::new(reader);
        let rest = Vec::new();
        let ready = VecDeque::new();
        Ok(Chunks {
            reader,
            encoding,
            ends_lines_with_cr: None,
            is_unterminated: false,
            rest,
            ready,
            next_line: 1,
            is_finished: false,
        })
    }

    /// Returns the next lines. A line that is much longer than [`RECORD_BYTES_MAX`] is cut, but still exceeds it.
    pub fn next_lines(&mut self) -> io::Result<Option<Chunk>> {
        if self.ready.is_empty() && !self.is_finished {
            let mut bytes = self.fill()?;
            if !self.is_finished {
                let body = bytes.len() - FOOTER_BYTES_MAX;
                let end = memrchr(b'\n', &bytes[..body]).or_else(|| memchr(b'\n', &bytes));
                match end {
                    Some(end) => self.rest = bytes.split_off(end + 1),
                    None => drop(self.reader.skip_until(if self.ends_lines_with_cr == Some(true) {
                        b'\r'
                    } else {
                        b'\n'
                    })?),
                }
            }
            if bytes.last().is_some_and(|last| *last != b'\n') {
                self.is_unterminated = self.is_finished;
                bytes.push(b'\n');
            }
            let bytes = self.decode(bytes);
            self.enqueue(bytes);
        }
        Ok(self.ready.pop_front())
    }

    /// Returns the next bytes, cut anywhere between two characters. This suits JSON, which may have only one line.
    pub fn next_bytes(&mut self) -> io::Result<Option<Bytes>> {
        if self.is_finished {
            return Ok(None);
        }
        let mut bytes = self.fill()?;
        // A byte below `0` is never part of a longer character in an encoding that extends ASCII.
        if let Some(end) = bytes.iter().rposition(|byte| *byte < b'0').filter(|_| !self.is_finished) {
            self.rest = bytes.split_off(end + 1);
        }
        Ok(Some(self.decode(bytes)))
    }

    /// Returns the first bytes of the text without consuming them.
    pub fn peek(&mut self) -> io::Result<&[u8]> {
        let missing = FOOTER_BYTES_MAX.saturating_sub(self.rest.len());
        self.reader.by_ref().take(missing as u64).read_to_end(&mut self.rest)?;
        Ok(&self.rest)
    }

    fn fill(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = std::mem::take(&mut self.rest);
        // Only a file that has had a full chunk is known to be large.
        if self.ends_lines_with_cr.is_some() {
            bytes.reserve_exact(CHUNK_BYTES + 1 - bytes.len());
        }
        self.reader.by_ref().take((CHUNK_BYTES - bytes.len()) as u64).read_to_end(&mut bytes)?;
        self.is_finished = bytes.len() < CHUNK_BYTES;
        if *self.ends_lines_with_cr.get_or_insert_with(|| !bytes.contains(&b'\n') && bytes.contains(&b'\r')) {
            bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        }
        Ok(bytes)
    }

    fn decode(&mut self, mut bytes: Vec<u8>) -> Bytes {
        if self.encoding.is_none() && !bytes.is_ascii() {
            // Latin-1 text is almost never valid UTF-8, so a few invalid lines among valid ones are damage. JSON may
            // have only one line, so each object counts as one.
            let lines = bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'}'));
            let lines: Vec<&[u8]> = lines.filter(|line| !line.is_ascii() && !is_binary(line)).collect();
            let valid = lines.iter().filter(|line| str::from_utf8(line).is_ok()).count();
            self.encoding = Some(if valid * 2 >= lines.len() { UTF_8 } else { legacy_encoding(&lines.concat()) });
        }
        if let Some(encoding) = self.encoding.filter(|encoding| *encoding != UTF_8) {
            if encoding.is_ascii_compatible() {
                bytes = encoding.decode_without_bom_handling(&bytes).0.into_owned().into_bytes();
            }
            let replaced: Vec<usize> = memmem::find_iter(&bytes, "\u{fffd}").collect();
            replaced.into_iter().for_each(|position| bytes[position] = 0xff);
        }
        bytes.into()
    }

    fn enqueue(&mut self, mut bytes: Bytes) {
        let mut lines = memchr_iter(b'\n', &bytes).count();
        // Equal shares keep the last chunk long enough for a footer.
        for remaining in (1..=lines.div_ceil(CHUNK_LINES_MAX).max(1)).rev() {
            let share = lines / remaining;
            let end = if remaining > 1 { memchr_iter(b'\n', &bytes).nth(share - 1) } else { None };
            let bytes = bytes.split_to(end.map_or(bytes.len(), |end| end + 1));
            self.ready.push_back(Chunk {
                bytes,
                first_line: self.next_line,
                is_last: self.is_finished && remaining == 1,
            });
            self.next_line += share as u64;
            lines -= share;
        }
    }
}

/// Guesses the encoding of text that is not UTF-8. Single accents and units are too little evidence against Latin-1.
fn legacy_encoding(bytes: &[u8]) -> &'static Encoding {
    const WORD_BYTES_MIN: usize = 4;
    const SAMPLE_BYTES: usize = 64 << 10;
    let sample = &bytes[..bytes.len().min(SAMPLE_BYTES)];
    if !sample.split(u8::is_ascii).any(|word| word.len() >= WORD_BYTES_MIN) {
        return WINDOWS_1252;
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(sample, false);
    detector.guess(None, Utf8Detection::Deny)
}
