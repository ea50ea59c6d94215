//! Reads line protocol and InfluxDB's exports into batches, which the caller writes as sensors would.
//!
//! An export has one field per line, and updating a row costs more than adding one. The lines in a window of the text
//! are therefore grouped by point. All input is read first, because a table must keep nanoseconds from its first row if
//! any two of its points need them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::sync::Arc;

use ahash::AHashMap;
use arrow::array::{ArrayRef, BinaryArray, Int64Array, UInt64Array};
use overlay_columnar::line_protocol::{EARLY_TIME_END_NS, MEASUREMENTS_MAX, Precision, is_line_protocol, split_line};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::csv::line_end;
use super::source::read_error;
use super::text::{Chunks, RECORD_BYTES_MAX};
use crate::spool::{Spool, Stored};
use crate::{Error, Options};

/// The size from which a window ends at the start of a series, and that at which it ends in any case.
const WINDOW_BYTES: usize = 64 << 20;
const WINDOW_BYTES_MAX: usize = 192 << 20;
/// The size of a batch as separate lines. With one more line, it must fit in a request.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The length of a timestamp and the separators of a line.
const LINE_OVERHEAD_BYTES: usize = 23;
/// The number of rejected lines whose reasons are kept.
const LISTED_LINES_MAX: usize = 100;
/// The number of files among which the keys of all points are divided. One at a time is sorted in memory.
const KEY_FILES: usize = 64;

/// The points of an import. See [`Options::points`].
#[derive(Default)]
pub struct Points {
    /// The unit of timestamps, if it is not the nanosecond.
    pub precision: Option<Precision>,
    /// Whether inputs of other formats are an error.
    pub is_required: bool,
    /// Whether all inputs have been read, and were points.
    pub is_complete: bool,
    /// The spelling and the name of each measurement.
    pub measurements: Vec<(Vec<u8>, String)>,
    pub batches: Vec<Batch>,
    /// The measurements that have two points within one microsecond of a series.
    pub exact_measurements: BTreeSet<usize>,
    /// Whether a time is in January 1970, which suggests a wrong precision.
    pub has_early_time: bool,
    pub rejected_count: u64,
    /// The file, the line and the reason of the first rejected lines.
    pub rejected: Vec<(String, u64, String)>,
    /// Empty until an input is read.
    pub(super) key_files: Vec<BufWriter<File>>,
}

/// Lines of one measurement. Those of a point are adjacent and in their order, and points are ordered by their first line.
pub struct Batch {
    pub file: String,
    /// The database and the retention policy. An empty name stands for the default.
    pub source: [String; 2],
    /// An index in [`Points::measurements`].
    pub measurement: usize,
    /// The tags, the fields, the time in nanoseconds, the line number, and the number of the point's first line.
    pub columns: Stored,
}

/// The part of a file that is in memory.
#[derive(Default)]
struct Window {
    file: String,
    source: [String; 2],
    text: Vec<u8>,
    /// The offset of the next line.
    offset: usize,
    lines: Vec<Line>,
    first_lines: AHashMap<(u128, i64), u64>,
}

struct Line {
    measurement: usize,
    series: u128,
    time_ns: i64,
    number: u64,
    first_line: u64,
    tags: Range<usize>,
    fields: Range<usize>,
}

/// Returns whether a text is line protocol or an export.
pub fn is_points(start: &[u8]) -> bool {
    start.starts_with(b"# INFLUXDB EXPORT") || start.starts_with(b"# DDL") || is_line_protocol(start)
}

impl Points {
    /// Records a rejected line.
    pub fn reject(&mut self, file: &str, line: u64, reason: &str) {
        self.rejected_count += 1;
        if self.rejected.len() < LISTED_LINES_MAX {
            self.rejected.push((file.to_owned(), line, reason.to_owned()));
        }
    }

    /// Reads one file.
    pub(super) fn read(
        &mut self,
        chunks: &mut Chunks<'_>,
        name: &str,
        spool: &Spool,
        options: &Options,
    ) -> Result<(), Error> {
        while self.key_files.len() < KEY_FILES {
            self.key_files.push(BufWriter::new(tempfile::tempfile_in(options.temp_dir()).map_err(Error::storage)?));
        }
        let mut window = Window { file: name.to_owned(), ..Window::default() };
        let mut number = 1;
        let mut is_ddl = false;
        while let Some(chunk) = chunks.next_lines().map_err(|error| read_error(name, error))? {
            window.text.extend_from_slice(&chunk.bytes);
            // A string may continue in the next chunk.
            let margin = if chunk.is_last { 0 } else { RECORD_BYTES_MAX };
            while window.offset + margin < window.text.len() {
                let end = line_end(&window.text, window.offset);
                let line = window.text[window.offset..end].trim_ascii();
                if !line.is_empty() && line[0] != b'#' && (!is_ddl || is_line_protocol(line)) {
                    number += self.add_line(&mut window, number, spool)?;
                    continue;
                }
                let comment = String::from_utf8_lossy(line).into_owned();
                window.offset = end;
                number += 1;
                let (key, value) = comment.split_once(':').unwrap_or((comment.as_str(), ""));
                is_ddl = key == "# DDL" || (is_ddl && key != "# DML");
                if let Some(index) =
                    ["# CONTEXT-DATABASE", "# CONTEXT-RETENTION-POLICY"].iter().position(|name| *name == key)
                {
                    self.flush(&mut window, spool)?;
                    window.source[index] = value.trim().to_owned();
                }
            }
            if chunk.is_last || window.offset >= WINDOW_BYTES_MAX {
                self.flush(&mut window, spool)?;
            }
        }
        Ok(())
    }

    /// Adds or rejects the next line, and returns the number of its line breaks.
    fn add_line(&mut self, window: &mut Window, number: u64, spool: &Spool) -> Result<u64, Error> {
        let start = window.offset;
        let text = &window.text[start..];
        let (length, split) = split_line(text, self.precision.unwrap_or(Precision::NANOSECOND));
        let line_breaks = memchr::memchr_iter(b'\n', &text[..length]).count() as u64;
        window.offset += length;
        let split = match split {
            Ok(split) => split,
            Err(reason) => {
                self.reject(&window.file, number, &reason);
                return Ok(line_breaks);
            }
        };
        let previous = window.lines.last().filter(|previous| previous.series == split.series);
        let measurement = match previous {
            Some(previous) => previous.measurement,
            None => self.measurement_index(&text[..split.tags.start], &split.measurement)?,
        };
        let is_full = previous.is_none() && start >= WINDOW_BYTES;
        let first_line = *window.first_lines.entry((split.series, split.time_ns)).or_insert(number);
        let tags = start + split.tags.start..start + split.tags.end;
        let fields = start + split.fields.start..start + split.fields.end;
        window.lines.push(Line {
            measurement,
            series: split.series,
            time_ns: split.time_ns,
            number,
            first_line,
            tags,
            fields,
        });
        if is_full {
            self.flush(window, spool)?;
        }
        Ok(line_breaks)
    }

    fn measurement_index(&mut self, spelling: &[u8], name: &[u8]) -> Result<usize, Error> {
        if let Some(index) = self.measurements.iter().position(|(_, known)| known.as_bytes() == name) {
            return Ok(index);
        }
        if self.measurements.len() == MEASUREMENTS_MAX {
            return Err(Error::input(format!("the input has more than {MEASUREMENTS_MAX} measurements")));
        }
        self.measurements.push((spelling.trim_ascii_start().to_vec(), String::from_utf8_lossy(name).into_owned()));
        Ok(self.measurements.len() - 1)
    }

    /// Stores the lines of the window, and a key for each point: its measurement, a hash, and its last three digits.
    fn flush(&mut self, window: &mut Window, spool: &Spool) -> Result<(), Error> {
        let source = xxh3_64(window.source.join("/").as_bytes());
        for line in window.lines.iter().filter(|line| line.number == line.first_line) {
            self.has_early_time |= (0..EARLY_TIME_END_NS).contains(&line.time_ns);
            let hash = xxh3_64_with_seed(&line.time_ns.div_euclid(1000).to_le_bytes(), source ^ line.series as u64);
            let key =
                ((line.measurement as u128) << 96) | (u128::from(hash) << 32) | line.time_ns.rem_euclid(1000) as u128;
            self.key_files[hash as usize % KEY_FILES].write_all(&key.to_le_bytes()).map_err(Error::storage)?;
        }
        let mut order: Vec<&Line> = window.lines.iter().collect();
        order.sort_by_key(|line| (line.measurement, line.first_line));
        let mut rest = &order[..];
        while let Some(first) = rest.first() {
            let measurement = first.measurement;
            let mut bytes = 0;
            let length = rest.iter().position(|line| {
                let is_beyond = bytes >= BATCH_BYTES_MAX || line.measurement != measurement;
                bytes +=
                    line.tags.len() + line.fields.len() + self.measurements[measurement].0.len() + LINE_OVERHEAD_BYTES;
                is_beyond
            });
            let (lines, later) = rest.split_at(length.unwrap_or(rest.len()));
            let columns = spool.store(columns(lines, &window.text))?;
            self.batches.push(Batch { file: window.file.clone(), source: window.source.clone(), measurement, columns });
            rest = later;
        }
        window.text.drain(..std::mem::take(&mut window.offset));
        window.lines.clear();
        window.first_lines.clear();
        Ok(())
    }

    /// Finds the measurements that need nanoseconds.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        for writer in std::mem::take(&mut self.key_files) {
            let mut file = writer.into_inner()?;
            let mut bytes = Vec::new();
            file.rewind()?;
            file.read_to_end(&mut bytes)?;
            let mut keys: Vec<u128> = bytes.as_chunks::<16>().0.iter().map(|key| u128::from_le_bytes(*key)).collect();
            keys.sort_unstable();
            let close = keys.windows(2).filter(|pair| pair[0] != pair[1] && (pair[0] >> 32) == (pair[1] >> 32));
            self.exact_measurements.extend(close.map(|pair| (pair[0] >> 96) as usize));
        }
        self.is_complete = true;
        Ok(())
    }
}

fn columns(lines: &[&Line], text: &[u8]) -> Vec<ArrayRef> {
    vec![
        Arc::new(BinaryArray::from_iter_values(lines.iter().map(|line| &text[line.tags.clone()]))),
        Arc::new(BinaryArray::from_iter_values(lines.iter().map(|line| &text[line.fields.clone()]))),
        Arc::new(Int64Array::from_iter_values(lines.iter().map(|line| line.time_ns))),
        Arc::new(UInt64Array::from_iter_values(lines.iter().map(|line| line.number))),
        Arc::new(UInt64Array::from_iter_values(lines.iter().map(|line| line.first_line))),
    ]
}
