//! The files of one day, read one after the other: the day's rows, and what became of each file.
//!
//! A file is read for the rows of the hour that it is named after. If it has others, it is read once more when all
//! files of the day are through (see [`crate::airnow::row`]). Most have none, so nothing is kept of them for it.

use std::fs;
use std::path::Path;

use overlay_core::Date;
use overlay_core::lengths::in_32_bits;

use crate::airnow::file_diagnosis::{START_BYTES, recognise};
use crate::airnow::file_window::{FileWindow, WholeFile};
use crate::airnow::records::{Found, Records};
use crate::airnow::row::{DayRows, FileTurn, NotTaken};
use crate::dataset::{Dataset, Refusal, SourceFile};
use crate::error::Error;
use crate::manifest::SourceEntry;
use crate::rejects::{Place, RAW_BYTES_MAX, Reason, Reject, RejectList};

/// A day in the making.
pub(crate) struct DayFiles<'a> {
    root: &'a Path,
    date: Date,
    files: &'a [SourceFile],
    pub(crate) rows: DayRows,
    /// One for each of the files.
    read: Vec<ReadFile>,
    /// What files are read into.
    buffer: Vec<u8>,
}

struct ReadFile {
    entry: SourceEntry,
    rejects: RejectList,
    other_hours: Vec<OtherHour>,
}

/// Where a record is that waits for the other files of the day. A day has less than 2^31 bytes.
struct OtherHour {
    line: u32,
    start: u32,
    bytes: u32,
}

impl<'a> DayFiles<'a> {
    /// Reads the files of a day, telling of each one's bytes and rows when it is done.
    pub(crate) fn read(dataset: &'a Dataset, date: Date, done: &dyn Fn(u64, u64)) -> Result<DayFiles<'a>, Error> {
        let (files, rows) = (dataset.files(date), DayRows::new(date, dataset.csv_bytes(date)));
        let mut day = DayFiles { root: &dataset.root, date, files, rows, read: Vec::new(), buffer: Vec::new() };
        for (number, file) in files.iter().enumerate() {
            let read = day.read_file(number)?;
            done(file.bytes, read.entry.ok);
            day.read.push(read);
        }
        if day.read.iter().any(|read| !read.other_hours.is_empty()) {
            day.rows.begin_other_hours();
            for number in 0..files.len() {
                day.read_other_hours(number)?;
            }
        }
        Ok(day)
    }

    /// What became of the files, and the rejected rows, both in the order of the files.
    pub(crate) fn into_outcome(self) -> (Vec<SourceEntry>, Vec<Reject>) {
        let read = self.read.into_iter().map(|read| (read.entry, read.rejects.into_rejects()));
        let (sources, rejects): (Vec<_>, Vec<_>) = read.unzip();
        (sources, rejects.into_iter().flatten().collect())
    }

    fn read_file(&mut self, number: usize) -> Result<ReadFile, Error> {
        let file = &self.files[number];
        let (mut entry, rejects) = (SourceEntry::of(file), RejectList::new(&file.path));
        if file.refused.is_some() {
            entry.digest = whole_file(self.root, file, &mut self.buffer)?.digest;
            return Ok(ReadFile { entry, rejects, other_hours: Vec::new() });
        }
        let mut read = ReadFile { entry, rejects, other_hours: Vec::new() };
        let mut window = FileWindow::open(self.root, file, std::mem::take(&mut self.buffer))?;
        if window.is_gzip() {
            read.entry.refused = Some(Refusal::Gzip);
        } else {
            self.rows.begin_file(FileTurn { number: number as u8, hour: file.hour() });
            let start = window.text()[..window.text().len().min(START_BYTES)].to_vec();
            self.read_windows(&mut window, &mut read)?;
            read.refuse_other_content(&start);
        }
        let (whole, buffer) = window.finish()?;
        self.buffer = buffer;
        (read.entry.digest, read.entry.bytes) = (whole.digest, whole.bytes);
        read.entry.rows_in = read.entry.ok + read.entry.rejected;
        Ok(read)
    }

    fn read_windows(&mut self, window: &mut FileWindow, read: &mut ReadFile) -> Result<(), Error> {
        let mut lines = 0;
        loop {
            let mut records = Records::of(window.text(), lines, window.is_last());
            let not_taken = |found: &Found, why| read.not_taken(self.files, window.start(), found, why);
            let ok = read_records(&mut records, &mut self.rows, not_taken);
            read.entry.ok += ok;
            if window.is_last() {
                return Ok(());
            }
            let (line, at, is_cut) = (records.next_line(), records.at(), records.is_cut());
            lines = line - 1;
            if is_cut {
                let start = window.text()[at..][..RAW_BYTES_MAX].to_vec();
                let bytes = window.pass_line(at)?;
                read.reject(line, &start, bytes, Reason::RecordTooLong, None);
                lines = line;
            } else {
                window.advance(at)?;
            }
        }
    }

    /// Takes the rows of a file that waited for all the others.
    fn read_other_hours(&mut self, number: usize) -> Result<(), Error> {
        let read = &mut self.read[number];
        let waiting = std::mem::take(&mut read.other_hours);
        if waiting.is_empty() {
            return Ok(());
        }
        let changed = || Error::FilesChanged { date: self.date };
        let mut window = FileWindow::open(self.root, &self.files[number], std::mem::take(&mut self.buffer))?;
        self.rows.begin_file(FileTurn { number: number as u8, hour: None });
        let mut unquoted = Vec::new();
        for OtherHour { line, start, bytes } in waiting {
            let text = window.seek(start.into(), bytes as usize)?.ok_or_else(changed)?;
            let found = Found::again(text, line.into());
            match push(&mut self.rows, &found, &mut unquoted) {
                Ok(()) => read.entry.other_hour += 1,
                Err(why) => read.not_taken(self.files, 0, &found, why),
            }
        }
        read.entry.ok += read.entry.other_hour;
        read.entry.rows_in = read.entry.ok + read.entry.rejected;
        let (whole, buffer) = window.finish()?;
        self.buffer = buffer;
        if whole.digest == read.entry.digest { Ok(()) } else { Err(changed()) }
    }
}

impl ReadFile {
    /// If no row was taken because the file is something else: says so, and counts no rows.
    fn refuse_other_content(&mut self, start: &[u8]) {
        if self.entry.ok > 0 || !self.other_hours.is_empty() {
            return;
        }
        if self.entry.rejected == 0 {
            self.entry.refused = Some(Refusal::Empty);
            return;
        }
        let Some((refusal, why)) = recognise(start, self.rejects.listed()) else { return };
        (self.entry.refused, self.entry.refused_for) = (Some(refusal), why);
        self.entry.rejected = 0;
        self.entry.reasons.clear();
        self.rejects = RejectList::new(&self.entry.path);
    }

    /// Notes a record of the window that starts here in the file.
    fn not_taken(&mut self, files: &[SourceFile], window: u64, found: &Found, why: NotTaken) {
        let (reason, taken) = match why {
            NotTaken::OtherHour => {
                let start = (window + found.start as u64) as u32;
                self.other_hours.push(OtherHour {
                    line: found.line as u32,
                    start,
                    bytes: in_32_bits(found.text.len()),
                });
                return;
            }
            NotTaken::Rejected(reason) => (reason, None),
            NotTaken::Duplicate { file, line } => {
                (Reason::Duplicate, Some(Place { file: files[usize::from(file)].path.clone(), line: line.into() }))
            }
        };
        self.reject(found.line, found.text, found.text.len() as u64, reason, taken);
    }

    /// `start` is all of the row, or the first of its bytes.
    fn reject(&mut self, line: u64, start: &[u8], bytes: u64, reason: Reason, taken: Option<Place>) {
        self.entry.rejected += 1;
        *self.entry.reasons.entry(reason).or_default() += 1;
        self.rejects.push(line, start, bytes, reason, taken);
    }
}

/// Takes the rows of a text, and tells of the records that are not taken, and why. Gives the number of those taken.
pub(crate) fn read_records(
    records: &mut Records,
    rows: &mut DayRows,
    mut not_taken: impl FnMut(&Found, NotTaken),
) -> u64 {
    let mut taken = 0;
    let mut unquoted = Vec::new();
    loop {
        if let Some(bytes) = rows.push_expected(records.rest(), records.next_line()) {
            records.pass(bytes);
            taken += 1;
            continue;
        }
        let Some(found) = records.next() else { return taken };
        match push(rows, &found, &mut unquoted) {
            Ok(()) => taken += 1,
            Err(why) => not_taken(&found, why),
        }
    }
}

/// The long way of a record.
pub(crate) fn push(rows: &mut DayRows, found: &Found, unquoted: &mut Vec<u8>) -> Result<(), NotTaken> {
    rows.push(&found.split(unquoted)?, found.line)
}

/// The digest and size of a file. Of a file refused by the walk nothing is read: a link stands for the text of its
/// target, any other for its name alone. What is read last is left in `buffer`.
pub(crate) fn whole_file(root: &Path, file: &SourceFile, buffer: &mut Vec<u8>) -> Result<WholeFile, Error> {
    let text = match file.refused {
        Some(Refusal::BadDirectoryName) => String::new(),
        Some(Refusal::SymlinkOutside) => {
            let path = root.join(&file.path);
            let target = fs::read_link(&path).map_err(Error::io("read the link", &path))?;
            format!("link to {}", target.to_string_lossy())
        }
        None | Some(_) => {
            let (whole, room) = FileWindow::open(root, file, std::mem::take(buffer))?.finish()?;
            *buffer = room;
            return Ok(whole);
        }
    };
    Ok(WholeFile {
        digest: blake3::hash(text.as_bytes()).to_hex().to_string(),
        bytes: text.len() as u64,
        is_gzip: false,
    })
}
