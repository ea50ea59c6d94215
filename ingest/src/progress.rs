//! Progress reporting for ingest runs, with a progress bar for terminals.

use indicatif::{ProgressBar, ProgressStyle};
use overlay_core::plural::plural;

/// Receives progress updates. Methods may be called from several threads concurrently.
pub trait Progress: Sync {
    /// Reports the total number of files and bytes to read.
    fn start(&self, _files: u64, _bytes: u64) {}
    /// Reports a finished file, with its size and number of accepted rows.
    fn file_done(&self, _bytes: u64, _rows: u64) {}
    /// Reports that all files are read and written. The commit follows.
    fn finish(&self) {}
}

/// Discards all progress updates.
pub struct NoProgress;

impl Progress for NoProgress {}

/// A progress bar on stderr that shows files, rows, MB/s and the remaining time. It is hidden if stderr is not a
/// terminal.
pub struct TerminalProgress {
    bar: ProgressBar,
    counts: parking_lot::Mutex<ProgressCounts>,
}

#[derive(Default)]
struct ProgressCounts {
    files: u64,
    files_total: u64,
    rows: u64,
}

impl TerminalProgress {
    pub fn new() -> TerminalProgress {
        let bar = ProgressBar::new(0);
        let template = "{bar:32} {msg}  {decimal_bytes_per_sec}  {eta} left";
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        TerminalProgress { bar, counts: parking_lot::Mutex::default() }
    }

    fn update_message(&self, count: &ProgressCounts) {
        let files_total = plural(count.files_total, "file");
        let rows = plural(count.rows, "row");
        self.bar.set_message(format!("{}/{files_total}  {rows}", count.files));
    }
}

impl Default for TerminalProgress {
    fn default() -> TerminalProgress {
        TerminalProgress::new()
    }
}

impl Progress for TerminalProgress {
    fn start(&self, files: u64, bytes: u64) {
        self.bar.set_length(bytes);
        let mut count = self.counts.lock();
        *count = ProgressCounts { files: 0, files_total: files, rows: 0 };
        self.update_message(&count);
    }

    fn file_done(&self, bytes: u64, rows: u64) {
        let mut count = self.counts.lock();
        count.files += 1;
        count.rows += rows;
        self.update_message(&count);
        self.bar.inc(bytes);
    }

    fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
