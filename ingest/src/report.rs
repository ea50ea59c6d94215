//! The report printed at the end of a run, as text or JSON. It covers the run's whole date range, including days that
//! were already up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use indicatif::HumanCount;
use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, date_summary};
use overlay_storage::sources::{FileRejection, Reason, SourceEntry, is_zero};
use serde::Serialize;

use crate::dataset::Dataset;
use crate::run::Outcome;

/// The maximum number of paths per list in the text report. The JSON report lists all of them.
const PATHS_SHOWN: usize = 20;

/// A team and its date range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Team {
    pub name: String,
    pub range: DateRange,
}

/// The report of a run. Its JSON format is `{"files": {path: ...}, "totals": {...}, "ignored": [path]}`.
#[derive(Debug, Clone, Serialize)]
pub struct IngestReport {
    pub files: BTreeMap<String, FileReport>,
    pub totals: Totals,
    pub ignored: Vec<String>,
    /// The reason why an existing cache was unusable and had to be rebuilt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_over: Option<String>,
    #[serde(skip)]
    dataset: String,
    #[serde(skip)]
    cache: PathBuf,
    #[serde(skip)]
    teams: Vec<Team>,
}

/// The result of ingesting one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileReport {
    pub rows_in: u64,
    #[serde(rename = "ok")]
    pub accepted: u64,
    /// The number of accepted rows whose hour differs from the one in the file's name.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    pub reasons: BTreeMap<Reason, u64>,
    /// The reason why the whole file was rejected, if it was.
    #[serde(rename = "refused")]
    pub rejection: Option<FileRejection>,
    /// Details about a rejection that was caused by the file's content, such as the error message of a web service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_for: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Totals {
    /// The number of CSV files, including rejected ones.
    pub files: u64,
    /// The number of records, excluding blank lines: `accepted + rejected`.
    pub rows_in: u64,
    #[serde(rename = "ok")]
    pub accepted: u64,
    /// The number of accepted rows whose hour differs from the one in their file's name.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    pub reasons: BTreeMap<Reason, u64>,
    #[serde(rename = "refused")]
    pub rejected_files: u64,
    pub ignored: u64,
    pub partitions: u64,
    /// The number of partitions rebuilt in this run.
    #[serde(rename = "redone")]
    pub rebuilt: u64,
    /// The number of records parsed in this run. Divided by `seconds`, this and `csv_bytes_read` give the throughput.
    pub rows_read: u64,
    pub csv_bytes_read: u64,
    pub csv_bytes: u64,
    pub parquet_bytes: u64,
    pub seconds: f64,
    /// The number of rows in each team's date range.
    pub teams: BTreeMap<String, u64>,
    /// The row count of each day that is outside every team's date range. Queries do not return these rows. Empty if no
    /// teams are configured.
    #[serde(rename = "no_team")]
    pub unassigned_rows: BTreeMap<Date, u64>,
    /// The rejects file of the whole cache, including days outside the range, if there is one.
    pub rejects_file: Option<PathBuf>,
}

impl IngestReport {
    /// Builds the report of a run over `range` that took `seconds`.
    pub fn new(
        dataset: &Dataset,
        cache: &Path,
        outcome: &Outcome,
        range: DateRange,
        teams: &[Team],
        seconds: f64,
    ) -> IngestReport {
        let manifest = &outcome.manifest;
        let partitions: Vec<_> = manifest.partitions(range).collect();
        let sources = partitions.iter().flat_map(|entry| &entry.sources).chain(&manifest.rejected_files);
        let files: BTreeMap<_, _> = sources.map(|source| (source.path.clone(), FileReport::new(source))).collect();
        let sum = |number: fn(&FileReport) -> u64| files.values().map(number).sum();
        let mut reasons = BTreeMap::new();
        for (&reason, rows) in files.values().flat_map(|file| &file.reasons) {
            *reasons.entry(reason).or_default() += rows;
        }
        let rows_in =
            |days: DateRange| partitions.iter().filter(|entry| days.contains(entry.id.date)).map(|e| e.rows).sum();
        let is_unassigned = |date| !teams.is_empty() && !teams.iter().any(|team| team.range.contains(date));
        let unassigned = partitions.iter().filter(|entry| entry.rows > 0 && is_unassigned(entry.id.date));
        let rebuilt_dates: BTreeSet<_> = outcome.rebuilt_dates.iter().collect();
        let rebuilt_entries = || partitions.iter().filter(|entry| rebuilt_dates.contains(&entry.id.date));
        let totals = Totals {
            files: files.len() as u64,
            rows_in: sum(|file| file.rows_in),
            accepted: sum(|file| file.accepted),
            other_hour: sum(|file| file.other_hour),
            rejected: sum(|file| file.rejected),
            reasons,
            rejected_files: sum(|file| u64::from(file.rejection.is_some())),
            ignored: dataset.ignored().len() as u64,
            partitions: partitions.len() as u64,
            rebuilt: outcome.rebuilt_dates.len() as u64,
            rows_read: rebuilt_entries().flat_map(|entry| &entry.sources).map(|source| source.rows_in).sum(),
            csv_bytes_read: rebuilt_entries().map(|entry| entry.csv_bytes).sum(),
            csv_bytes: partitions.iter().map(|entry| entry.csv_bytes).sum(),
            parquet_bytes: partitions.iter().map(|entry| entry.file_bytes).sum(),
            seconds,
            teams: teams.iter().map(|team| (team.name.clone(), rows_in(team.range))).collect(),
            unassigned_rows: unassigned.map(|entry| (entry.id.date, entry.rows)).collect(),
            rejects_file: manifest.rejects.as_ref().map(|rejects| cache.join(&rejects.file)),
        };
        IngestReport {
            files,
            totals,
            ignored: dataset.ignored().to_vec(),
            started_over: outcome.rebuild_reason.clone(),
            dataset: dataset.name.clone(),
            cache: cache.to_owned(),
            teams: teams.to_vec(),
        }
    }

    /// Returns one line of text per rejected file.
    fn rejected_file_lines(&self) -> impl Iterator<Item = String> {
        self.files.iter().filter_map(|(path, file)| {
            let suffix = file.refused_for.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
            Some(format!("{:<20}  {path}{suffix}", file.rejection?.name()))
        })
    }
}

impl FileReport {
    fn new(source: &SourceEntry) -> FileReport {
        FileReport {
            rows_in: source.rows_in,
            accepted: source.accepted,
            other_hour: source.other_hour,
            rejected: source.rejected,
            reasons: source.reasons.clone(),
            rejection: source.rejection,
            refused_for: source.refused_for.clone(),
        }
    }
}

impl fmt::Display for IngestReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = &self.totals;
        writeln!(f, "{} -> {}\n", self.dataset, self.cache.display())?;
        if let Some(reason) = &self.started_over {
            writeln!(f, "The cache was rebuilt: {reason}.\n")?;
        }
        writeln!(
            f,
            "  files       {:>11}   {} of CSV",
            format_count(totals.files),
            format_megabytes(totals.csv_bytes)
        )?;
        let accepted = format_count(totals.accepted);
        let rejected = format_count(totals.rejected);
        writeln!(f, "  rows in     {:>11} = {accepted} ok + {rejected} rejected", format_count(totals.rows_in))?;
        let rebuilt = totals.rebuilt;
        let bytes = format_megabytes(totals.parquet_bytes);
        let up_to_date = totals.partitions.saturating_sub(rebuilt);
        write!(f, "  partitions  {:>11}   {bytes} of Parquet; ", format_count(totals.partitions))?;
        writeln!(f, "{rebuilt} written, {up_to_date} up to date")?;
        let per_second = |number: u64| (number as f64 / totals.seconds.max(1e-9)) as u64;
        let rows = per_second(totals.rows_read);
        let bytes = per_second(totals.csv_bytes_read);
        let rate = match totals.rebuilt {
            0 => "no files needed parsing".to_owned(),
            _ => format!("{} rows/s, {}/s", format_count(rows), format_megabytes(bytes)),
        };
        writeln!(f, "  time        {:>9.2} s   {rate}", totals.seconds)?;
        let width = self.teams.iter().map(|team| team.name.chars().count()).max().unwrap_or(0).max(10);
        for (index, team) in self.teams.iter().enumerate() {
            let rows = format_count(totals.teams.get(&team.name).copied().unwrap_or(0));
            let noun = agree(&rows, "row ", "rows");
            let gap = if index == 0 { "\n" } else { "" };
            writeln!(f, "{gap}  {:width$}  {rows:>11} {noun}   {} to {}", team.name, team.range.from, team.range.to)?;
        }
        if !totals.unassigned_rows.is_empty() {
            let rows = totals.unassigned_rows.values().sum();
            let days = date_summary::ranges(totals.unassigned_rows.keys().copied());
            let noun = agree(rows, "row ", "rows");
            writeln!(
                f,
                "  {:width$}  {:>11} {noun}   {}",
                "no team",
                format_count(rows),
                date_summary::format_ranges(&days)
            )?;
            writeln!(
                f,
                "  {:width$}  queries will not return these rows; assign these days to a team in the configuration",
                ""
            )?;
        }
        self.fmt_rejects(f)
    }
}

impl IngestReport {
    fn fmt_rejects(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.totals.reasons.is_empty() {
            writeln!(f, "\nrejected rows")?;
        }
        for (reason, rows) in &self.totals.reasons {
            writeln!(f, "  {:<20}  {:>11}", reason.to_string(), format_count(*rows))?;
        }
        if let Some(path) = &self.totals.rejects_file {
            writeln!(f, "\nrejects file: {}", path.display())?;
        }
        let other_hours = self.files.iter().filter(|(_, file)| file.other_hour > 0);
        let other_hours: Vec<String> =
            other_hours.map(|(path, file)| format!("{:>11}  {path}", format_count(file.other_hour))).collect();
        write_list(f, "files with accepted rows from other hours", &other_hours)?;
        let rejected_files: Vec<String> = self.rejected_file_lines().collect();
        write_list(f, "rejected files", &rejected_files)?;
        // Rejected files, which include empty ones, are already listed above.
        let without_rows = self.files.iter().filter(|(_, file)| file.accepted == 0 && file.rejection.is_none());
        let without_rows: Vec<String> = without_rows
            .map(|(path, file)| {
                let reasons: Vec<String> = file.reasons.keys().map(Reason::to_string).collect();
                format!("{path}: {} rejected ({})", plural(format_count(file.rejected), "row"), reasons.join(", "))
            })
            .collect();
        write_list(f, "files without a valid row", &without_rows)?;
        write_list(f, "ignored files", &self.ignored)
    }
}

fn write_list(f: &mut fmt::Formatter<'_>, title: &str, lines: &[String]) -> fmt::Result {
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(f, "\n{title}: {}", lines.len())?;
    for line in lines.iter().take(PATHS_SHOWN) {
        writeln!(f, "  {line}")?;
    }
    match lines.len().saturating_sub(PATHS_SHOWN) {
        0 => Ok(()),
        more => writeln!(f, "  and {more} more (--json lists all)"),
    }
}

/// Formats a number with commas as thousands separators.
fn format_count(number: u64) -> String {
    HumanCount(number).to_string()
}

fn format_megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_grouped() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_167_525, "1,167,525")] {
            assert_eq!(format_count(number), text);
        }
    }
}
