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
use overlay_columnar::line_protocol::{
    self, EARLY_TIME_END_NS, MEASUREMENTS_MAX, Precision, is_line_protocol, split_line,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::annotated::{self, Block};
use super::csv::line_end;
use super::source::{Meter, read_error};
use super::text::{Chunks, RECORD_BYTES_MAX};
use crate::pipeline::Pipeline;
use crate::spool::{Spool, Stored};
use crate::{Error, Options, Phase, Progress};

/// The size of its separate lines from which a batch ends at the start of a point.
const BATCH_BYTES: usize = 7 << 20;
/// The size at which a batch ends in any case. Two, with one more line each, must fit in a connection's buffer.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The length of a timestamp and the separators of a line.
const LINE_OVERHEAD_BYTES: usize = 23;
/// The number of files among which the keys of all points are divided. One at a time is sorted in memory.
const KEY_FILES: usize = 64;

/// The points of an import. See [`Options::points`].
#[derive(Default)]
pub struct Points {
    /// The unit of timestamps, if it is not the nanosecond.
    pub precision: Option<Precision>,
    /// Whether annotated CSV is read as points too, and inputs of other formats are an error.
    pub is_required: bool,
    /// Whether all inputs have been read, and were points.
    pub is_complete: bool,
    /// The spelling and the name of each measurement.
    pub measurements: Vec<(Vec<u8>, String)>,
    pub batches: Vec<Batch>,
    /// The measurements that have two points within one microsecond of a series, or a time in January 1970.
    pub exact_measurements: BTreeSet<usize>,
    /// Whether some point has lines in several batches, which must then be written in order.
    pub has_divided_points: bool,
    /// The earliest and the latest time in nanoseconds.
    pub times_ns: Option<(i64, i64)>,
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

/// Reads one file. A window ends with a series once it has an eighth of [`Options::buffer_bytes_max`], or else at that size.
struct Collector<'a> {
    points: &'a mut Points,
    file: &'a str,
    source: [String; 2],
    spool: &'a Spool,
    options: &'a Options,
    meter: &'a Meter,
    window: Window,
    /// Stores the previous window while this one is read.
    pipeline: Pipeline<Result<Window, Error>>,
}

/// A part of a file in memory.
#[derive(Default)]
struct Window {
    text: Vec<u8>,
    /// The offset of the next line.
    offset: usize,
    /// The measurement and the tags of the last line.
    last_series: Range<usize>,
    lines: Vec<Line>,
    first_lines: AHashMap<(u128, i64), u64>,
    batches: Vec<Batch>,
    /// For each point: its measurement, a hash of its source, series and microsecond, and its last three digits.
    keys: Vec<u128>,
    /// Whether a batch has ended within a point.
    has_divided_points: bool,
}

struct Line {
    measurement: usize,
    series: u128,
    time_ns: i64,
    number: u64,
    first_line: u64,
    bytes: usize,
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
        if self.rejected.len() < line_protocol::LISTED_LINES_MAX {
            self.rejected.push((file.to_owned(), line, reason.to_owned()));
        }
    }

    /// Reads one file.
    pub(super) fn read(
        &mut self,
        chunks: &mut Chunks<'_>,
        file: &str,
        spool: &Spool,
        options: &Options,
        meter: &Meter,
    ) -> Result<(), Error> {
        while self.key_files.len() < KEY_FILES {
            self.key_files.push(BufWriter::new(tempfile::tempfile_in(options.temp_dir()).map_err(Error::storage)?));
        }
        let source = Default::default();
        let window = Window::default();
        let pipeline = Pipeline::new();
        let mut collector = Collector { points: self, file, source, spool, options, meter, window, pipeline };
        if annotated::is_annotated(chunks.peek().map_err(|error| read_error(file, error))?) {
            annotated::read(chunks, file, |block| collector.add_block(block))?;
        } else {
            collector.read_lines(chunks)?;
        }
        collector.flush()?;
        collector.collect().map(drop)
    }

    fn measurement_index(&mut self, spelling: &[u8], name: &[u8]) -> Result<usize, Error> {
        if let Some(index) = self.measurements.iter().position(|(_, known)| known.as_bytes() == name) {
            return Ok(index);
        }
        if self.measurements.len() == MEASUREMENTS_MAX {
            return Err(Error::input(format!("the input has more than {MEASUREMENTS_MAX} measurements"))
                .with_hint("each becomes a table, so import only those that you need"));
        }
        self.measurements.push((spelling.trim_ascii_start().to_vec(), String::from_utf8_lossy(name).into_owned()));
        Ok(self.measurements.len() - 1)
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
            self.has_divided_points |= keys.windows(2).any(|pair| pair[0] == pair[1]);
            let close = keys.windows(2).filter(|pair| pair[0] != pair[1] && (pair[0] >> 32) == (pair[1] >> 32));
            self.exact_measurements.extend(close.map(|pair| (pair[0] >> 96) as usize));
        }
        self.is_complete = true;
        Ok(())
    }
}

impl Collector<'_> {
    fn read_lines(&mut self, chunks: &mut Chunks<'_>) -> Result<(), Error> {
        let precision = self.points.precision.unwrap_or(Precision::NANOSECOND);
        let mut number = 1;
        let mut is_ddl = false;
        while let Some(chunk) = chunks.next_lines().map_err(|error| read_error(self.file, error))? {
            self.window.text.extend_from_slice(&chunk.bytes);
            // A string may continue in the next chunk.
            let margin = if chunk.is_last { 0 } else { RECORD_BYTES_MAX };
            while self.window.offset + margin < self.window.text.len() {
                let end = line_end(&self.window.text, self.window.offset);
                let line = self.window.text[self.window.offset..end].trim_ascii();
                if !line.is_empty() && line[0] != b'#' && (!is_ddl || is_line_protocol(line)) {
                    number += self.add_line(number, precision)?;
                    continue;
                }
                let comment = String::from_utf8_lossy(line).into_owned();
                self.window.offset = end;
                number += 1;
                let (key, value) = comment.split_once(':').unwrap_or((comment.as_str(), ""));
                is_ddl = key == "# DDL" || (is_ddl && key != "# DML");
                let index = ["# CONTEXT-DATABASE", "# CONTEXT-RETENTION-POLICY"].iter().position(|name| *name == key);
                if let Some(index) = index
                    && self.source[index] != value.trim()
                {
                    self.flush()?;
                    self.source[index] = value.trim().to_owned();
                }
            }
            self.end_chunk()?;
        }
        Ok(())
    }

    fn add_block(&mut self, block: Block) -> Result<(), Error> {
        let file = self.file;
        let rejects = block.convert_to_lines(file, |line, number| {
            self.window.text.extend_from_slice(line.as_bytes());
            self.add_line(number, Precision::NANOSECOND)?;
            // A line break in a name ends the line early, and has it rejected.
            self.window.offset = self.window.text.len();
            Ok(())
        })?;
        rejects.iter().for_each(|reject| self.points.reject(file, reject.line, &reject.reason));
        self.end_chunk()
    }

    /// Adds or rejects the next line, and returns the number of its line breaks.
    fn add_line(&mut self, number: u64, precision: Precision) -> Result<u64, Error> {
        let is_at_new_series = self.window.is_at_new_series();
        if is_at_new_series && self.window.bytes() >= self.options.buffer_bytes_max / 8 {
            self.flush()?;
        }
        let window = &mut self.window;
        let start = window.offset;
        let text = &window.text[start..];
        // Most lines repeat the series of the previous one. Its last letter then stands in for it.
        let skipped = match text.get(..window.last_series.len()) {
            Some([rest @ .., last, b' ']) if !is_at_new_series && last.is_ascii_alphanumeric() => rest.len(),
            _ => 0,
        };
        let (length, split) = split_line(&text[skipped..], precision);
        let length = skipped + length;
        let line_breaks = text[skipped..length].iter().map(|byte| u64::from(*byte == b'\n')).sum();
        window.offset += length;
        let mut split = match split {
            Ok(split) => split,
            Err(reason) => {
                self.points.reject(self.file, number, &reason);
                return Ok(line_breaks);
            }
        };
        if skipped > 0
            && let Some(previous) = window.lines.last()
        {
            split.series = previous.series;
            split.tags = previous.tags.start - window.last_series.start..previous.tags.end - window.last_series.start;
            split.fields = skipped + split.fields.start..skipped + split.fields.end;
        }
        let measurement = match window.lines.last().filter(|previous| previous.series == split.series) {
            Some(previous) => previous.measurement,
            None => self.points.measurement_index(&text[..split.tags.start], &split.measurement)?,
        };
        let time_ns = split.time_ns;
        let (first_ns, last_ns) = self.points.times_ns.unwrap_or((time_ns, time_ns));
        self.points.times_ns = Some((first_ns.min(time_ns), last_ns.max(time_ns)));
        // The node widens the table for such a time. Rows that it had rounded before would no longer match their lines.
        if (0..EARLY_TIME_END_NS).contains(&time_ns) {
            self.points.exact_measurements.insert(measurement);
        }
        window.last_series = start..start + split.fields.start;
        window.lines.push(Line {
            measurement,
            series: split.series,
            time_ns,
            number,
            first_line: number,
            bytes: split.fields.end + LINE_OVERHEAD_BYTES,
            tags: start + split.tags.start..start + split.tags.end,
            fields: start + split.fields.start..start + split.fields.end,
        });
        Ok(line_breaks)
    }

    fn end_chunk(&mut self) -> Result<(), Error> {
        let stored: usize = self.points.batches.iter().map(|batch| batch.columns.rows).sum();
        self.options.report_progress(Progress {
            phase: Phase::Reading,
            bytes_done: self.meter.read.get(),
            bytes_total: self.meter.total.get(),
            rows: (stored + self.window.lines.len()) as u64,
        });
        if self.window.bytes() >= self.options.buffer_bytes_max { self.flush() } else { Ok(()) }
    }

    /// Starts to store the window, and continues with the memory of the previous one.
    fn flush(&mut self) -> Result<(), Error> {
        let mut next = self.collect()?;
        next.text.extend_from_slice(&self.window.text[self.window.offset..]);
        let window = std::mem::replace(&mut self.window, next);
        let file = self.file.to_owned();
        let source = self.source.clone();
        let spool = self.spool.clone();
        self.pipeline.push(window.bytes(), move || window.store(&file, &source, &spool));
        Ok(())
    }

    /// Waits until the previous window is stored, and returns it empty.
    fn collect(&mut self) -> Result<Window, Error> {
        let mut window = self.pipeline.pop().transpose()?.unwrap_or_default();
        self.points.batches.append(&mut window.batches);
        self.points.has_divided_points |= window.has_divided_points;
        for key in window.keys.drain(..) {
            let file = &mut self.points.key_files[(key >> 32) as usize % KEY_FILES];
            file.write_all(&key.to_le_bytes()).map_err(Error::storage)?;
        }
        Ok(window)
    }
}

impl Window {
    fn bytes(&self) -> usize {
        self.offset + self.lines.len() * size_of::<Line>()
    }

    fn is_at_new_series(&self) -> bool {
        !self.text[self.offset..].starts_with(&self.text[self.last_series.clone()])
    }

    /// Replaces the text and the lines with batches and keys.
    fn store(mut self, file: &str, source: &[String; 2], spool: &Spool) -> Result<Window, Error> {
        let seed = xxh3_64(source.join("/").as_bytes());
        for line in &mut self.lines {
            line.first_line = *self.first_lines.entry((line.series, line.time_ns)).or_insert(line.number);
            if line.first_line == line.number {
                let hash = xxh3_64_with_seed(&line.time_ns.div_euclid(1000).to_le_bytes(), seed ^ line.series as u64);
                let digits = line.time_ns.rem_euclid(1000) as u128;
                self.keys.push(((line.measurement as u128) << 96) | (u128::from(hash) << 32) | digits);
            }
        }
        let mut order: Vec<&Line> = self.lines.iter().collect();
        order.sort_by_key(|line| (line.measurement, line.first_line));
        let mut rest = &order[..];
        while let Some(first) = rest.first() {
            let measurement = first.measurement;
            self.has_divided_points |= first.first_line != first.number;
            let mut bytes = 0;
            let length = rest.iter().position(|line| {
                let is_full = bytes >= if line.first_line == line.number { BATCH_BYTES } else { BATCH_BYTES_MAX };
                bytes += line.bytes;
                is_full || line.measurement != measurement
            });
            let (lines, later) = rest.split_at(length.unwrap_or(rest.len()));
            let columns = spool.store(columns(lines, &self.text))?;
            self.batches.push(Batch { file: file.to_owned(), source: source.clone(), measurement, columns });
            rest = later;
        }
        self.text.clear();
        self.lines.clear();
        self.first_lines.clear();
        Ok(Window { offset: 0, last_series: 0..0, ..self })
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
