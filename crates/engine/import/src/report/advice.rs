//! Advises options, after checking on the rows that they work and lose no valid value. Otherwise it states the facts.

use arrow::array::Array;
use arrow::datatypes::{DataType, TimeUnit};
use overlay_core::TableSchema;
use overlay_core::plural::plural;
use overlay_host::shell::Shell;

use super::summary::{LISTED_MAX, Summary, with_profiles};
use super::unparsed::Unparsed;
use crate::convert::Target;
use crate::plan::{Plan, choose_syntax};
use crate::read::profile::Profile;
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sort::missing_marks::Extremes;
use crate::sql_types::{is_string, is_time, utc_timestamp};
use crate::stored_options::has_steps;
use crate::values::Classes;
use crate::{Error, Note, Options, names};

impl Summary<'_> {
    /// Explains why columns of numbers or times are text. `is_new` tells whether this import decides a column's type.
    pub fn add_unparsed(
        &mut self,
        targets: &[Target],
        staged: &Staged,
        options: &Options,
        is_new: impl Fn(usize) -> bool,
    ) -> Result<(), Error> {
        let mut untidy = Vec::new();
        let mut probes = Vec::new();
        for (index, target, profile) in with_profiles(targets, &staged.profiles).filter(|column| column.2.has_text) {
            let classes = profile.classes;
            if !is_string(&target.data_type) {
                let may_fail = target.is_declared || classes.any(Classes::MARKER | Classes::TEXT | Classes::CODE);
                probes.extend((options.dry_run && may_fail).then(|| target.clone()));
            } else if profile.typed_balance > 0 && classes.any(Classes::TEXT) && !target.is_declared && is_new(index) {
                untidy.push((target, profile));
                let data_type = if classes.any(Classes::DATES) { profile.time_type() } else { DataType::Float64 };
                let mut probe = Target { data_type, ..target.clone() };
                // Codes keep a column text, whatever becomes of its words.
                if !classes.any(Classes::CODE) && choose_syntax(&mut probe, profile, self.settings).is_ok() {
                    probes.push(probe);
                }
            }
        }
        let surveyed = Unparsed::survey(probes, staged, self.settings, options)?;
        for (position, (target, profile)) in untidy.into_iter().enumerate() {
            let found = surveyed.iter().find(|found| found.target.name == target.name);
            let note = self.explain_text(target, profile, found.filter(|found| found.other_rows == 0));
            self.report.notes.extend((position < LISTED_MAX).then_some(note));
        }
        self.unparsed = surveyed;
        Ok(())
    }

    /// Returns the note for a column that is mostly numbers or times, and collects the null values that would cure it.
    fn explain_text(&mut self, target: &Target, profile: &Profile, found: Option<&Unparsed>) -> Note {
        let start = format!("{} is VARCHAR because of", target.name);
        let Some(found) = found else {
            let example = profile.words.first().unwrap_or(&profile.first_value);
            return Note::warning(format!("{start} text such as {example:?}."));
        };
        let is_number = found.target.data_type == DataType::Float64;
        if is_number && found.words().next().is_none() {
            let value = format!("{}=DOUBLE", target.name);
            let text =
                format!("{start} quotes. Pass --type {} to compute with its numbers.", Shell::current().quote(&value));
            return Note::warning(text).with_options(&["type"]).with_value(value).with_replace();
        }
        if is_number && found.has_only_marks() {
            let marks = found.words().map(str::to_owned).chain(found.extremes.marks());
            self.nulls.extend(marks.map(|mark| format!("{}={mark}", target.name)));
        }
        Note::warning(format!("{start} these values: {found}."))
    }

    /// Lists the numbers that seem to stand for missing values, and advises one set of null values for all columns.
    pub fn add_missing_marks(&mut self, plan: &Plan, extremes: &[Extremes], schema: &TableSchema) {
        for (column, target) in plan.targets.iter().enumerate() {
            if !schema.series_key.contains(&column) && !target.name.ends_with("id") {
                self.nulls.extend(extremes[column].marks().map(|mark| format!("{}={mark}", target.name)));
            }
        }
        if self.nulls.is_empty() {
            return;
        }
        // The option names a column of the input, and the console separates its values by semicolons.
        let is_expressible = !has_steps(&self.settings.spec)
            && self.nulls.iter().all(|null| null.matches('=').count() == 1 && !null.contains(';'));
        let start = "some values look like marks for missing values";
        self.report.notes.push(if is_expressible {
            let flags =
                Vec::from_iter(self.nulls.iter().map(|null| format!("--null {}", Shell::current().quote(null))));
            let note = Note::warning(format!("{start}. Pass {} if they are.", flags.join(" ")));
            note.with_options(&["null"]).with_value(self.nulls.join("; ")).with_replace()
        } else {
            Note::warning(format!("{start}: {}.", self.nulls.join(", ")))
        });
    }

    /// Suggests a better time column for a new table.
    pub fn add_time_advice(&mut self, plan: &Plan, staged: &Staged) -> Result<(), Error> {
        if self.settings.spec.time.is_some() || plan.time.is_some_and(|time| has_clock(&plan.targets[time])) {
            return Ok(());
        }
        let curable = self.unparsed.iter().filter(|found| found.has_only_marks()).map(|found| &found.target);
        let times = plan.targets.iter().chain(curable).filter(|target| is_time(&target.data_type));
        let date = plan.time.map(|time| &plan.targets[time]).or_else(|| times.min_by_key(|time| !has_clock(time)));
        let Some((date, source)) = date.and_then(|date| Some((date, date.source?))) else {
            if plan.targets.iter().any(|target| names::is_time(&target.name)) {
                let text = "No time column was recognized. --time and --time-format describe one.";
                self.report.notes.push(Note::new(text).with_options(&["time", "time_format"]));
            }
            return Ok(());
        };
        let dates = &staged.profiles[source];
        let repeats = dates.distinct_strings() * 2 <= dates.values + 1;
        let clock = staged.profiles.iter().position(|other| {
            let is_clock = other.classes.any(Classes::TIME_OF_DAY)
                || ["hour", "hr", "hh"].contains(&&*other.name)
                || (repeats && other.name == "time" && dates.name != "time");
            is_clock && !has_clock(date) && (repeats || names::is_time(&other.name))
        });
        if plan.time.is_some() && clock.is_none() {
            return Ok(());
        }
        let dated_rows = count_times(date, &[source], staged, self.settings)?;
        let mut value = date.name.clone();
        let mut text = match plan.time {
            Some(_) => format!("The time column {value} has no time of day."),
            None => format!(
                "{value} is not the time column: it has no time in {}.",
                plural(staged.rows - dated_rows, "row")
            ),
        };
        // Dates that repeat may have their hours in a column that was not recognized.
        let mut is_lossless = has_clock(date) || !repeats;
        if let Some(clock) = clock {
            value = format!("{value},{}", staged.profiles[clock].name);
            is_lossless = count_times(date, &[source, clock], staged, self.settings)? == dated_rows;
            is_lossless &= plan.targets.iter().all(|target| target.name != self.settings.joined_time_name);
        }
        let effect = if plan.time.is_some() { "include it" } else { "reject those rows" };
        let note = if !is_lossless || dated_rows == 0 || value.matches(',').count() != usize::from(clock.is_some()) {
            text += " --time and --time-format describe a time.";
            Note::warning(text).with_options(&["time", "time_format"])
        } else {
            text += &format!(" Pass --time {} to {effect}.", Shell::current().quote(&value));
            Note::new(text).with_options(&["time"]).with_value(value).with_replace()
        };
        self.report.notes.push(note);
        Ok(())
    }
}

/// Counts the rows that have a time if the input columns `parts` are joined. The first is the source of `date`.
fn count_times(date: &Target, parts: &[usize], staged: &Staged, settings: &Settings) -> Result<u64, Error> {
    let data_type = if has_clock(date) { date.data_type.clone() } else { utc_timestamp(TimeUnit::Microsecond) };
    let probe = Target { data_type, ..date.clone() };
    let mut count = 0;
    for (_, slice) in staged.slices(1) {
        let mut block = slice.load()?;
        let Some(joined) = block.joined(parts)? else { continue };
        block.columns.insert(parts[0], joined);
        let times = probe.parse(&block, settings)?.column;
        count += (times.len() - times.null_count()) as u64;
    }
    Ok(count)
}

fn has_clock(time: &Target) -> bool {
    time.data_type != DataType::Date32
}
