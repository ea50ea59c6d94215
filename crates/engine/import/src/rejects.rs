//! Collects rejected rows, and writes the rejects file once the import has succeeded.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray, UInt64Array};
use arrow::datatypes::UInt64Type;

use crate::bad_files::{BadFiles, LISTED_FILES_MAX};
use crate::spool::{Spool, Stored};
use crate::{Error, ErrorKind, Options, Reject, Report, UNNAMED};

/// The number of rejects in a report, besides the first of each further file.
const REPORTED_MAX: usize = 5;

/// The number of characters that are kept of a value or a reason.
const CHARACTERS_MAX: usize = 500;

/// Cuts a value to the length that is shown to the user.
pub fn shorten(text: &str) -> String {
    text.char_indices().nth(CHARACTERS_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

impl Reject {
    /// Describes a rejected row. [`RejectLog::add`] fills in the file.
    pub(crate) fn new(line: u64, column: &str, value: &str, reason: &str) -> Reject {
        Reject { file: String::new(), line, column: column.to_owned(), value: shorten(value), reason: shorten(reason) }
    }

    /// Describes a record that could not be split into values.
    pub(crate) fn of_record(line: u64, record: &[u8], reason: &str) -> Reject {
        let start = &record[..record.len().min(4 * CHARACTERS_MAX + 4)];
        Reject::new(line, "", String::from_utf8_lossy(start).trim_end_matches(['\r', '\n']), reason)
    }
}

/// Stores the rejects of a block, which are reported only if its file turns out to be new.
pub fn store(spool: &Spool, rejects: &[Reject]) -> Result<Option<Stored>, Error> {
    if rejects.is_empty() {
        return Ok(None);
    }
    let strings = |text: fn(&Reject) -> &String| -> ArrayRef {
        Arc::new(StringArray::from_iter_values(rejects.iter().map(text)))
    };
    let lines = Arc::new(UInt64Array::from_iter_values(rejects.iter().map(|reject| reject.line)));
    spool.store(vec![lines, strings(|r| &r.column), strings(|r| &r.value), strings(|r| &r.reason)]).map(Some)
}

/// Reverses [`store`].
pub fn load(stored: &Stored) -> Result<Vec<Reject>, Error> {
    let columns = stored.load()?;
    let text = |column: usize, row| columns[column].as_string::<i32>().value(row);
    let lines = columns[0].as_primitive::<UInt64Type>().values().iter().enumerate();
    Ok(lines.map(|(row, line)| Reject::new(*line, text(1, row), text(2, row), text(3, row))).collect())
}

/// The rejects of an import.
pub struct RejectLog<'a> {
    path: Option<PathBuf>,
    temp_dir: PathBuf,
    pending: Option<BufWriter<File>>,
    first: Vec<Reject>,
    count: u64,
    /// The number of files in `first`.
    file_count: usize,
    /// The recipient of each file's first reject, if rejects fail the import.
    bad_files: Option<&'a BadFiles>,
}

impl<'a> RejectLog<'a> {
    pub fn new(options: &Options, bad_files: Option<&'a BadFiles>) -> RejectLog<'a> {
        let path = options.rejects_path.clone().filter(|_| !options.dry_run);
        let temp_dir = options.temp_dir();
        RejectLog { path, temp_dir, pending: None, first: Vec::new(), count: 0, file_count: 0, bad_files }
    }

    /// Logs a reject. Those of one file must be consecutive.
    pub fn add(&mut self, file: &str, mut reject: Reject) -> Result<(), Error> {
        reject.file = file.to_owned();
        if let Some(bad_files) = self.bad_files {
            let hint = if file == UNNAMED && reject.column == "site_id" {
                "if the site is named after the file, pass its file_name; preset=none keeps the file's own columns"
            } else {
                "nothing was changed; repair the file, or pass --rejects FILE to import its other rows"
            };
            return bad_files.record(file, Err(Error::input(reject.to_string()).naming_file().with_hint(hint)));
        }
        self.write(&reject).map_err(Error::storage)?;
        self.count += 1;
        let is_new_file = self.first.last().is_none_or(|last| last.file != file);
        if self.first.len() < REPORTED_MAX || (is_new_file && self.file_count < LISTED_FILES_MAX) {
            self.file_count += usize::from(is_new_file);
            self.first.push(reject);
        }
        Ok(())
    }

    fn write(&mut self, reject: &Reject) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let writer = match &mut self.pending {
            Some(writer) => writer,
            none => none.insert(BufWriter::new(tempfile::tempfile_in(&self.temp_dir)?)),
        };
        if path.extension().is_some_and(|extension| extension == "jsonl" || extension == "json") {
            serde_json::to_writer(&mut *writer, reject)?;
            return writeln!(writer);
        }
        if self.count == 0 {
            writeln!(writer, "file,line,column,value,reason")?;
        }
        let [file, column, value, reason] = [&reject.file, &reject.column, &reject.value, &reject.reason].map(|text| {
            if text.contains([',', '"', '\r', '\n']) {
                format!("\"{}\"", text.replace('"', "\"\""))
            } else {
                text.clone()
            }
        });
        writeln!(writer, "{file},{},{column},{value},{reason}", reject.line)
    }

    /// Writes the rejects file if there are rejects, and adds them to the report.
    pub fn finish(self, report: &mut Report) -> Result<(), Error> {
        (report.rows_rejected, report.rejects) = (self.count, self.first);
        let Some((pending, path)) = self.pending.zip(self.path) else { return Ok(()) };
        copy(pending, &path).map_err(|error| {
            Error::new(ErrorKind::Storage, format!("cannot write the rejects file {}: {error}", path.display()))
        })?;
        report.rejects_path = Some(path);
        Ok(())
    }
}

fn copy(pending: BufWriter<File>, path: &Path) -> io::Result<u64> {
    let mut pending = pending.into_inner()?;
    pending.rewind()?;
    io::copy(&mut pending, &mut File::create(path)?)
}
