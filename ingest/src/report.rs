//! What a run says at its end, for people and as JSON. Numbers are those of the run's range, also for days that were
//! up to date and not read again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, date_summary};
use serde::Serialize;

use crate::dataset::{Dataset, Refusal};
use crate::manifest::{SourceEntry, is_zero};
use crate::rejects::Reason;
use crate::run::Outcome;

/// Paths of refused or ignored files printed to people; JSON has them all.
const PATHS_SHOWN: usize = 20;

/// A team and its days.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Team {
    pub name: String,
    pub range: DateRange,
}

/// The end of a run. Its JSON form is `{"files": {path: ...}, "totals": {...}, "ignored": [path]}`.
#[derive(Debug, Clone, Serialize)]
pub struct Receipt {
    pub files: BTreeMap<String, FileReport>,
    pub totals: Totals,
    pub ignored: Vec<String>,
    /// Why the cache was made anew, if one was there that could not be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_over: Option<String>,
    #[serde(skip)]
    dataset: String,
    #[serde(skip)]
    cache: PathBuf,
    #[serde(skip)]
    teams: Vec<Team>,
}

/// What became of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileReport {
    pub rows_in: u64,
    pub ok: u64,
    /// Of these, rows of another hour than the one that the file is named after.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    pub reasons: BTreeMap<Reason, u64>,
    pub refused: Option<Refusal>,
    /// What a file says or has that was refused for its text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_for: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Totals {
    /// CSV files, refused ones included.
    pub files: u64,
    /// Records, blank lines apart: `ok + rejected`.
    pub rows_in: u64,
    pub ok: u64,
    /// Of these, rows of another hour than the one that their file is named after.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    pub reasons: BTreeMap<Reason, u64>,
    pub refused: u64,
    pub ignored: u64,
    pub partitions: u64,
    /// Partitions that were read again in this run.
    pub redone: u64,
    /// Rows in and bytes of the partitions that were read again: what `seconds` were spent on.
    pub rows_read: u64,
    pub csv_bytes_read: u64,
    pub csv_bytes: u64,
    pub parquet_bytes: u64,
    pub seconds: f64,
    /// Rows of each team's days.
    pub teams: BTreeMap<String, u64>,
    /// Rows of each day that is in the dates of no team, where there are teams: no cluster of them answers with these.
    pub no_team: BTreeMap<Date, u64>,
    /// The rejects of the whole cache, also of days outside the range; none if it has none.
    pub rejects_file: Option<PathBuf>,
}

impl Receipt {
    /// Of a run over `range` that took so many seconds.
    pub fn of(
        dataset: &Dataset,
        cache: &Path,
        outcome: &Outcome,
        range: DateRange,
        teams: &[Team],
        seconds: f64,
    ) -> Receipt {
        let manifest = &outcome.manifest;
        let partitions: Vec<_> = manifest.partitions(range).collect();
        let sources = partitions.iter().flat_map(|entry| &entry.sources).chain(&manifest.refused);
        let files: BTreeMap<_, _> = sources.map(|source| (source.path.clone(), FileReport::of(source))).collect();
        let sum = |number: fn(&FileReport) -> u64| files.values().map(number).sum();
        let mut reasons = BTreeMap::new();
        for (&reason, rows) in files.values().flat_map(|file| &file.reasons) {
            *reasons.entry(reason).or_default() += rows;
        }
        let rows_in =
            |days: DateRange| partitions.iter().filter(|entry| days.contains(entry.id.date)).map(|e| e.rows).sum();
        let is_of_no_team = |date| !teams.is_empty() && !teams.iter().any(|team| team.range.contains(date));
        let left_out = partitions.iter().filter(|entry| entry.rows > 0 && is_of_no_team(entry.id.date));
        let redone_dates: BTreeSet<_> = outcome.redone.iter().collect();
        let redone = || partitions.iter().filter(|entry| redone_dates.contains(&entry.id.date));
        let totals = Totals {
            files: files.len() as u64,
            rows_in: sum(|file| file.rows_in),
            ok: sum(|file| file.ok),
            other_hour: sum(|file| file.other_hour),
            rejected: sum(|file| file.rejected),
            reasons,
            refused: sum(|file| u64::from(file.refused.is_some())),
            ignored: dataset.ignored().len() as u64,
            partitions: partitions.len() as u64,
            redone: outcome.redone.len() as u64,
            rows_read: redone().flat_map(|entry| &entry.sources).map(|source| source.rows_in).sum(),
            csv_bytes_read: redone().map(|entry| entry.csv_bytes).sum(),
            csv_bytes: partitions.iter().map(|entry| entry.csv_bytes).sum(),
            parquet_bytes: partitions.iter().map(|entry| entry.file_bytes).sum(),
            seconds,
            teams: teams.iter().map(|team| (team.name.clone(), rows_in(team.range))).collect(),
            no_team: left_out.map(|entry| (entry.id.date, entry.rows)).collect(),
            rejects_file: manifest.rejects.as_ref().map(|rejects| cache.join(&rejects.file)),
        };
        Receipt {
            files,
            totals,
            ignored: dataset.ignored().to_vec(),
            started_over: outcome.started_over.clone(),
            dataset: dataset.name.clone(),
            cache: cache.to_owned(),
            teams: teams.to_vec(),
        }
    }

    /// A line for each refused file.
    fn refused(&self) -> impl Iterator<Item = String> {
        self.files.iter().filter_map(|(path, file)| {
            let why = file.refused_for.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            Some(format!("{:<20}  {path}{why}", file.refused?.name()))
        })
    }
}

impl FileReport {
    fn of(source: &SourceEntry) -> FileReport {
        FileReport {
            rows_in: source.rows_in,
            ok: source.ok,
            other_hour: source.other_hour,
            rejected: source.rejected,
            reasons: source.reasons.clone(),
            refused: source.refused,
            refused_for: source.refused_for.clone(),
        }
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = &self.totals;
        writeln!(f, "{} -> {}\n", self.dataset, self.cache.display())?;
        if let Some(why) = &self.started_over {
            writeln!(f, "The cache was made anew: {why}.\n")?;
        }
        writeln!(f, "  files       {:>11}   {} of CSV", count(totals.files), megabytes(totals.csv_bytes))?;
        let (ok, rejected) = (count(totals.ok), count(totals.rejected));
        writeln!(f, "  rows in     {:>11} = {ok} ok + {rejected} rejected", count(totals.rows_in))?;
        let (redone, bytes) = (totals.redone, megabytes(totals.parquet_bytes));
        let up_to_date = totals.partitions.saturating_sub(redone);
        write!(f, "  partitions  {:>11}   {bytes} of Parquet; ", count(totals.partitions))?;
        writeln!(f, "{redone} written, {up_to_date} up to date")?;
        let per_second = |number: u64| (number as f64 / totals.seconds.max(1e-9)) as u64;
        let (rows, bytes) = (per_second(totals.rows_read), per_second(totals.csv_bytes_read));
        let rate = match totals.redone {
            0 => "nothing had to be read".to_owned(),
            _ => format!("{} rows/s, {}/s", count(rows), megabytes(bytes)),
        };
        writeln!(f, "  time        {:>9.2} s   {rate}", totals.seconds)?;
        let width = self.teams.iter().map(|team| team.name.chars().count()).max().unwrap_or(0).max(10);
        for (index, team) in self.teams.iter().enumerate() {
            let rows = count(totals.teams.get(&team.name).copied().unwrap_or(0));
            let noun = agree(&rows, "row ", "rows");
            let gap = if index == 0 { "\n" } else { "" };
            writeln!(f, "{gap}  {:width$}  {rows:>11} {noun}   {} to {}", team.name, team.range.from, team.range.to)?;
        }
        if !totals.no_team.is_empty() {
            let (rows, days) = (totals.no_team.values().sum(), date_summary::ranges(totals.no_team.keys().copied()));
            let noun = agree(rows, "row ", "rows");
            writeln!(f, "  {:width$}  {:>11} {noun}   {}", "no team", count(rows), date_summary::named(&days))?;
            writeln!(f, "  {:width$}  no answer has them: give these days to a team of the configuration", "")?;
        }
        self.fmt_rejects(f)
    }
}

impl Receipt {
    fn fmt_rejects(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.totals.reasons.is_empty() {
            writeln!(f, "\nrejected rows")?;
        }
        for (reason, rows) in &self.totals.reasons {
            writeln!(f, "  {:<20}  {:>11}", reason.to_string(), count(*rows))?;
        }
        if let Some(path) = &self.totals.rejects_file {
            writeln!(f, "\nrejects file: {}", path.display())?;
        }
        let other_hours = self.files.iter().filter(|(_, file)| file.other_hour > 0);
        let other_hours: Vec<String> =
            other_hours.map(|(path, file)| format!("{:>11}  {path}", count(file.other_hour))).collect();
        list(f, "files with rows of other hours, which were taken", &other_hours)?;
        let refused: Vec<String> = self.refused().collect();
        list(f, "refused files", &refused)?;
        // Refused files, which include empty ones, are already listed above.
        let without_rows = self.files.iter().filter(|(_, file)| file.ok == 0 && file.refused.is_none());
        let without_rows: Vec<String> = without_rows
            .map(|(path, file)| {
                let reasons: Vec<String> = file.reasons.keys().map(Reason::to_string).collect();
                format!("{path}: {} rejected ({})", plural(count(file.rejected), "row"), reasons.join(", "))
            })
            .collect();
        list(f, "files without a valid row", &without_rows)?;
        list(f, "ignored files", &self.ignored)
    }
}

fn list(f: &mut fmt::Formatter<'_>, title: &str, lines: &[String]) -> fmt::Result {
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

/// With a comma between thousands.
fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_grouped() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_167_525, "1,167,525")] {
            assert_eq!(count(number), text);
        }
    }
}
