//! Finds the finished files of a watched directory. Each file is judged on its own, so one that is still being written
//! does not delay the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::{Duration, Instant};

use overlay_core::{Date, DateRange};
use overlay_ingest::{Dataset, Error, SourceFile};

/// How often the directory is listed.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the size and modification time of a file must be unchanged before it counts as finished.
const QUIET_PERIOD: Duration = Duration::from_secs(4);
/// The quiet period of a file that does not end with a newline. The writer may have stalled in the middle of the site
/// id, which is the last field. Such a row would be added under a truncated key, and the complete row would never
/// replace it.
const UNTERMINATED_QUIET_PERIOD: Duration = Duration::from_secs(20);

/// Tracks the files of one directory across polls.
#[derive(Default)]
pub struct FinishedFiles {
    /// For each path: the file's date, its state at the last poll, and the time at which it counts as finished if it
    /// does not change.
    tracked_files: BTreeMap<String, (Date, SourceFile, Instant)>,
    /// The finished files that [`FinishedFiles::poll`] returned last, and whether all files were finished.
    last_report: (Vec<(Date, SourceFile)>, bool),
}

impl FinishedFiles {
    /// Lists the directory. Returns its finished files, or `None` if there are none or they were already returned.
    pub fn poll(&mut self, directory: &Path, now: Instant) -> Result<Option<Dataset>, Error> {
        let mut dataset = Dataset::open(directory)?;
        let observe = |(date, file): (Date, &SourceFile)| {
            let unchanged = self.tracked_files.get(&file.path).filter(|(_, before, _)| before == file);
            let finished_at = unchanged.map_or_else(|| now + quiet_period(directory, file), |(_, _, at)| *at);
            (file.path.clone(), (date, file.clone(), finished_at))
        };
        self.tracked_files = files(&dataset).map(observe).collect();
        let is_finished = |at: &Instant| *at <= now;
        let finished = self.tracked_files.values().filter(|(_, _, at)| is_finished(at));
        let finished: Vec<_> = finished.map(|(date, file, _)| (*date, file.clone())).collect();
        let are_all_finished = finished.len() == self.tracked_files.len();
        let current = (finished, are_all_finished);
        if current.0.is_empty() || current == self.last_report {
            return Ok(None);
        }
        self.last_report = current;
        dataset.retain_files(|file| self.tracked_files.get(&file.path).is_some_and(|(_, _, at)| is_finished(at)));
        Ok(Some(dataset))
    }

    /// Returns whether the last result of [`FinishedFiles::poll`] had every file of the directory.
    pub fn are_all_finished(&self) -> bool {
        self.last_report.1
    }

    /// Returns the days on which a file that was reported as finished has changed since.
    pub fn modified_dates(&self, directory: &Path) -> Result<BTreeSet<Date>, Error> {
        let current = Dataset::open(directory)?;
        let modified = self.last_report.0.iter().filter(|(date, file)| !current.files(*date).contains(file));
        Ok(modified.map(|(date, _)| *date).collect())
    }

    /// Makes the next poll return the finished files again.
    pub fn retry(&mut self) {
        self.last_report = Default::default();
    }
}

fn quiet_period(directory: &Path, file: &SourceFile) -> Duration {
    let last_byte = || -> io::Result<u8> {
        let (mut reader, mut byte) = (File::open(directory.join(&file.path))?, [0]);
        reader.seek(SeekFrom::End(-1))?;
        reader.read_exact(&mut byte).map(|()| byte[0])
    };
    // Rejected, empty and unreadable files get the normal quiet period; ingest reports them.
    let is_unterminated = file.rejection.is_none() && last_byte().is_ok_and(|byte| byte != b'\n');
    if is_unterminated { UNTERMINATED_QUIET_PERIOD } else { QUIET_PERIOD }
}

fn files(dataset: &Dataset) -> impl Iterator<Item = (Date, &SourceFile)> {
    dataset.dates(DateRange::ALL).flat_map(|date| dataset.files(date).iter().map(move |file| (date, file)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn reports_a_finished_file_while_another_is_being_written() {
        let root = tempfile::tempdir().unwrap();
        let day = root.path().join("data/20200810");
        fs::create_dir_all(&day).unwrap();
        let write = |hour: &str, bytes: usize| fs::write(day.join(format!("20200810-{hour}.csv")), "\n".repeat(bytes));
        let (mut tracker, start) = (FinishedFiles::default(), Instant::now());
        let mut reports = Vec::new();
        write("00", 1).unwrap();
        fs::write(day.join("20200810-02.csv"), "no line end").unwrap();
        for second in 0..30 {
            if second < 10 {
                write("01", second + 1).unwrap();
            }
            if let Some(dataset) = tracker.poll(root.path(), start + Duration::from_secs(second as u64)).unwrap() {
                reports.push((second, files(&dataset).count(), tracker.are_all_finished()));
            }
        }
        assert_eq!(reports, [(4, 1, false), (13, 2, false), (20, 3, true)]);
        assert!(tracker.modified_dates(root.path()).unwrap().is_empty());
        write("00", 2).unwrap();
        assert_eq!(tracker.modified_dates(root.path()).unwrap().len(), 1);
    }
}
