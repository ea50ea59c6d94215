//! The progress bar of an import. It is hidden unless stderr is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use overlay_import::{Phase, Progress};
use overlay_output::table::format_count;
use parking_lot::Mutex;

const TEMPLATE: &str = "{prefix:10} {bar:24} {msg}  {decimal_bytes_per_sec}  {eta} left";
/// The template for an input of unknown size, such as a pipe.
const UNSIZED_TEMPLATE: &str = "{prefix:10} {decimal_bytes}  {msg}  {decimal_bytes_per_sec}";
/// The shortest time from which a rate is computed.
const RATE_TIME_MIN: Duration = Duration::from_millis(100);

/// Shows one step at a time, with its rate and the time that it still needs.
pub struct ImportProgress {
    bar: ProgressBar,
    /// The name of the step, and whether its size is known.
    step: Mutex<(&'static str, bool)>,
}

impl ImportProgress {
    pub fn new() -> ImportProgress {
        ImportProgress { bar: ProgressBar::new(0), step: Mutex::default() }
    }

    /// Shows the progress of reading the input and building partitions.
    pub fn show(&self, Progress { phase, bytes_done, bytes_total, rows }: Progress) {
        let name = match phase {
            Phase::Reading => "reading",
            Phase::Converting => "converting",
            Phase::Writing => "sorting",
        };
        self.show_step(name, bytes_done, bytes_total, rows);
    }

    /// Shows the progress of any step.
    pub fn show_step(&self, name: &'static str, bytes_done: u64, bytes_total: Option<u64>, rows: u64) {
        let mut step = self.step.lock();
        if *step != (name, bytes_total.is_some()) {
            *step = (name, bytes_total.is_some());
            let template = if bytes_total.is_some() { TEMPLATE } else { UNSIZED_TEMPLATE };
            self.bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
            self.bar.set_prefix(name);
            self.bar.reset();
        }
        let rate = rows as f64 / self.bar.elapsed().max(RATE_TIME_MIN).as_secs_f64();
        self.bar.set_length(bytes_total.unwrap_or(0));
        self.bar.set_position(bytes_done);
        self.bar.set_message(format!("{} rows/s", format_count(rate as u64)));
    }

    /// Removes the bar from the terminal.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
