//! Reads the files of one day in order, collecting the day's rows and a result for each file.
//!
//! The first pass accepts only rows of the hour in a file's name. A file with rows of other hours is read again after
//! all files of the day (see [`crate::airnow::row`]). That is rare, so file contents are not retained between the
//! passes.

use std::fs;
use std::path::Path;

use overlay_core::Date;
use overlay_core::lengths::to_u32;
use overlay_storage::Error;
use overlay_storage::sources::{FileRejection, Reason, SourceEntry};

use crate::airnow::file_diagnosis::{PREFIX_BYTES, diagnose};
use crate::airnow::file_window::{FileDigest, FileWindow};
use crate::airnow::records::{RawRecord, Records};
use crate::airnow::row::{DayRows, FilePass, NotAccepted};
use crate::dataset::{Dataset, SourceFile};
use crate::rejects::{RAW_BYTES_MAX, Reject, RejectList, RowLocation};

/// The files of one day and the rows parsed from them.
pub(crate) struct DayFiles<'a> {
    root: &'a Path,
    date: Date,
    files: &'a [SourceFile],
    pub(crate) rows: DayRows,
    /// One result per entry of `files`.
    results: Vec<FileResult>,
    /// The read buffer, reused for every file.
    buffer: Vec<u8>,
}

struct FileResult {
    entry: SourceEntry,
    rejects: RejectList,
    deferred_records: Vec<DeferredRecord>,
}

/// The position of a record that is deferred to the second pass. `u32` suffices because a day has fewer than 2^31
/// bytes.
struct DeferredRecord {
    line: u32,
    start: u32,
    bytes: u32,
}

impl<'a> DayFiles<'a> {
    /// Reads the files of a day, calling `on_file_done` with the bytes and accepted rows of each finished file.
    pub(crate) fn read(
        dataset: &'a Dataset,
        date: Date,
        on_file_done: &dyn Fn(u64, u64),
    ) -> Result<DayFiles<'a>, Error> {
        let files = dataset.files(date);
        let rows = DayRows::new(date, dataset.csv_bytes(date));
        let mut day = DayFiles { root: &dataset.root, date, files, rows, results: Vec::new(), buffer: Vec::new() };
        for (file_index, file) in files.iter().enumerate() {
            let result = day.read_file(file_index)?;
            on_file_done(file.bytes, result.entry.accepted);
            day.results.push(result);
        }
        if day.results.iter().any(|result| !result.deferred_records.is_empty()) {
            day.rows.begin_other_hours();
            for file_index in 0..files.len() {
                day.read_other_hours(file_index)?;
            }
        }
        Ok(day)
    }

    /// Returns the manifest entry of each file and the rejected rows, both in file order.
    pub(crate) fn into_outcome(self) -> (Vec<SourceEntry>, Vec<Reject>) {
        let result = self.results.into_iter().map(|result| (result.entry, result.rejects.into_rejects()));
        let (sources, rejects): (Vec<_>, Vec<_>) = result.unzip();
        (sources, rejects.into_iter().flatten().collect())
    }

    fn read_file(&mut self, file_index: usize) -> Result<FileResult, Error> {
        let file = &self.files[file_index];
        let entry = file.to_entry();
        let rejects = RejectList::new(&file.path);
        let mut result = FileResult { entry, rejects, deferred_records: Vec::new() };
        if file.rejection.is_some() {
            result.entry.digest = digest_file(self.root, file, &mut self.buffer)?.digest;
            return Ok(result);
        }
        let mut window = FileWindow::open(self.root, file, std::mem::take(&mut self.buffer))?;
        if window.is_gzip() {
            result.entry.rejection = Some(FileRejection::Gzip);
        } else {
            self.rows.begin_file(FilePass { file_index: file_index as u8, hour: file.hour() });
            let prefix = window.text()[..window.text().len().min(PREFIX_BYTES)].to_vec();
            self.read_windows(&mut window, &mut result)?;
            result.reject_if_wrong_format(&prefix);
        }
        let (summary, buffer) = window.finish()?;
        self.buffer = buffer;
        (result.entry.digest, result.entry.bytes) = (summary.digest, summary.bytes);
        result.entry.rows_in = result.entry.accepted + result.entry.rejected;
        Ok(result)
    }

    fn read_windows(&mut self, window: &mut FileWindow, result: &mut FileResult) -> Result<(), Error> {
        let mut lines = 0;
        loop {
            let mut records = Records::new(window.text(), lines, window.is_last());
            let on_skipped =
                |record: &RawRecord, cause| result.handle_skipped(self.files, window.start(), record, cause);
            let accepted = read_records(&mut records, &mut self.rows, on_skipped);
            result.entry.accepted += accepted;
            if window.is_last() {
                return Ok(());
            }
            let line = records.next_line_number();
            let offset = records.offset();
            let is_truncated = records.is_truncated();
            lines = line - 1;
            if is_truncated {
                let prefix = window.text()[offset..][..RAW_BYTES_MAX].to_vec();
                let bytes = window.skip_line(offset)?;
                result.reject(line, &prefix, bytes, Reason::RecordTooLong, None);
                lines = line;
            } else {
                window.advance(offset)?;
            }
        }
    }

    /// Runs the second pass over a file, reading its deferred records.
    fn read_other_hours(&mut self, file_index: usize) -> Result<(), Error> {
        let result = &mut self.results[file_index];
        let deferred = std::mem::take(&mut result.deferred_records);
        if deferred.is_empty() {
            return Ok(());
        }
        let files_changed_error = || Error::FilesChanged { date: self.date };
        let mut window = FileWindow::open(self.root, &self.files[file_index], std::mem::take(&mut self.buffer))?;
        self.rows.begin_file(FilePass { file_index: file_index as u8, hour: None });
        let mut unquoted = Vec::new();
        for DeferredRecord { line, start, bytes } in deferred {
            let text = window.seek(start.into(), bytes as usize)?.ok_or_else(files_changed_error)?;
            let record = RawRecord::from_line(text, line.into());
            match push_record(&mut self.rows, &record, &mut unquoted) {
                Ok(()) => result.entry.other_hour += 1,
                Err(cause) => result.handle_skipped(self.files, 0, &record, cause),
            }
        }
        result.entry.accepted += result.entry.other_hour;
        result.entry.rows_in = result.entry.accepted + result.entry.rejected;
        let (summary, buffer) = window.finish()?;
        self.buffer = buffer;
        if summary.digest == result.entry.digest { Ok(()) } else { Err(files_changed_error()) }
    }
}

impl FileResult {
    /// Rejects the whole file if it has no valid row and is empty or in another format. Its rows are then not counted.
    fn reject_if_wrong_format(&mut self, prefix: &[u8]) {
        if self.entry.accepted > 0 || !self.deferred_records.is_empty() {
            return;
        }
        if self.entry.rejected == 0 {
            self.entry.rejection = Some(FileRejection::Empty);
            return;
        }
        let Some((reason, detail)) = diagnose(prefix, self.rejects.listed()) else { return };
        (self.entry.rejection, self.entry.refused_for) = (Some(reason), detail);
        self.entry.rejected = 0;
        self.entry.reasons.clear();
        self.rejects = RejectList::new(&self.entry.path);
    }

    /// Defers or rejects a record that was not accepted. `window_offset` is the file offset of the current window.
    fn handle_skipped(&mut self, files: &[SourceFile], window_offset: u64, record: &RawRecord, cause: NotAccepted) {
        let (reason, original) = match cause {
            NotAccepted::OtherHour => {
                let start = (window_offset + record.start as u64) as u32;
                let bytes = to_u32(record.text.len());
                self.deferred_records.push(DeferredRecord { line: record.line as u32, start, bytes });
                return;
            }
            NotAccepted::Rejected(reason) => (reason, None),
            NotAccepted::Duplicate { file, line } => (
                Reason::Duplicate,
                Some(RowLocation { file: files[usize::from(file)].path.clone(), line: line.into() }),
            ),
        };
        self.reject(record.line, record.text, record.text.len() as u64, reason, original);
    }

    /// Records a rejected row of `bytes` bytes. `prefix` is all or the beginning of the row.
    fn reject(&mut self, line: u64, prefix: &[u8], bytes: u64, reason: Reason, original: Option<RowLocation>) {
        self.entry.rejected += 1;
        *self.entry.reasons.entry(reason).or_default() += 1;
        self.rejects.push(line, prefix, bytes, reason, original);
    }
}

/// Adds the records to `rows` and calls `on_skipped` for each one that is not accepted. Returns the number accepted.
pub(crate) fn read_records(
    records: &mut Records,
    rows: &mut DayRows,
    mut on_skipped: impl FnMut(&RawRecord, NotAccepted),
) -> u64 {
    let mut accepted = 0;
    let mut unquoted = Vec::new();
    loop {
        if let Some(bytes) = rows.try_push_fast(records.rest(), records.next_line_number()) {
            records.skip_line(bytes);
            accepted += 1;
            continue;
        }
        let Some(record) = records.next() else { return accepted };
        match push_record(rows, &record, &mut unquoted) {
            Ok(()) => accepted += 1,
            Err(cause) => on_skipped(&record, cause),
        }
    }
}

/// Splits and adds a record on the slow path.
pub(crate) fn push_record(rows: &mut DayRows, record: &RawRecord, unquoted: &mut Vec<u8>) -> Result<(), NotAccepted> {
    rows.push(&record.split(unquoted)?, record.line)
}

/// Returns the digest and size of a file, using `buffer` for reading.
///
/// Files that the directory scan rejected are not read. A link is represented by its target path, and any other such
/// file by its name alone.
pub(crate) fn digest_file(root: &Path, file: &SourceFile, buffer: &mut Vec<u8>) -> Result<FileDigest, Error> {
    let text = match file.rejection {
        Some(FileRejection::BadDirectoryName) => String::new(),
        Some(FileRejection::SymlinkOutside) => {
            let path = root.join(&file.path);
            let target = fs::read_link(&path).map_err(Error::io("read the link", &path))?;
            format!("link to {}", target.to_string_lossy())
        }
        None | Some(_) => {
            let (summary, used_buffer) = FileWindow::open(root, file, std::mem::take(buffer))?.finish()?;
            *buffer = used_buffer;
            return Ok(summary);
        }
    };
    let digest = blake3::hash(text.as_bytes()).to_hex().to_string();
    Ok(FileDigest { digest, bytes: text.len() as u64, is_gzip: false })
}
