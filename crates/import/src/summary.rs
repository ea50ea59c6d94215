//! Explains the decisions of an import, as a report for people and as a spec that repeats them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use arrow::datatypes::DataType;
use overlay_core::TableSchema;
use overlay_core::plural::{agree, plural};

use crate::convert::Target;
use crate::plan::{Plan, date_format_hint};
use crate::preset::readings;
use crate::profile::{Profile, WORDS_MAX, is_wide_decimal};
use crate::read::{Inputs, SourceFile};
use crate::rejects::shorten;
use crate::settings::Settings;
use crate::sql_types::{is_string, is_time, type_name};
use crate::values::Classes;
use crate::values::time::DateOrder;
use crate::{ColumnReport, Format, ImportSpec, NO_TIME, Report};

/// The number of columns that a note names.
const LISTED_MAX: usize = 8;

/// The report and the resolved spec, which are filled in as the import proceeds.
pub struct Summary<'a> {
    pub report: Report,
    pub spec: ImportSpec,
    settings: &'a Settings,
}

impl<'a> Summary<'a> {
    /// Describes the files. A reader option is resolved only if all files agree on it.
    pub fn new(inputs: &Inputs, settings: &'a Settings) -> Summary<'a> {
        fn unanimous<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
            values.next().filter(|first| values.all(|value| value == *first))
        }
        let files = || inputs.files.iter();
        let layouts = || files().filter_map(|file| file.csv);
        let given = settings.spec.clone();
        let spec = ImportSpec {
            format: given.format.or(unanimous(files().filter_map(|file| file.format))),
            encoding: given.encoding.or(unanimous(files().filter_map(SourceFile::encoding_name)).filter(|name| {
                // Other files may be ASCII, which UTF-16 does not extend.
                !name.starts_with("utf-16") || files().all(|file| file.encoding.is_some())
            })),
            delimiter: given.delimiter.or(unanimous(layouts().map(|csv| csv.delimiter))),
            skip_lines: given.skip_lines.or(unanimous(layouts().map(|csv| csv.skip_lines))),
            header: given.header.or(unanimous(layouts().map(|csv| csv.has_header))),
            ..given
        };
        let assumptions = spec.preset.iter().flat_map(|preset| preset.assumptions.clone());
        let mut report = Report {
            layout: spec.preset.as_ref().map(ToString::to_string),
            assumptions: assumptions
                .chain(spec.readings.iter().flat_map(|given| readings::assumptions(&spec, given.stamp)))
                .collect(),
            formats: files().filter_map(describe_format).collect::<BTreeSet<_>>().into_iter().collect(),
            files: inputs.files.len() as u64,
            skipped_files: inputs.skipped.clone(),
            empty_files: inputs.empty.clone(),
            ..Report::default()
        };
        if let Some(file) = files().find(|file| !file.footer.is_empty()) {
            let lines = plural(files().map(|file| file.footer.len()).sum::<usize>(), "line");
            let last = shorten(file.footer[file.footer.len() - 1].trim_end_matches([',', ';', '\t', '|']));
            report.notes.push(format!("Ignored {lines} after the last row, such as {last:?} in {}.", file.name));
        }
        Summary { report, spec, settings }
    }

    /// Describes how columns of the input are read. `is_new` tells whether this import decides a column's type.
    pub fn add_input_columns(&mut self, targets: &[Target], profiles: &[Profile], is_new: impl Fn(usize) -> bool) {
        let columns: Vec<_> = with_profiles(targets, profiles).collect();
        for (_, target, profile) in columns.iter().filter(|(index, ..)| is_new(*index)) {
            let is_listed = self.spec.types.keys().any(|name| name.eq_ignore_ascii_case(&profile.name));
            let is_nameable = crate::sql_types::parse_type(&type_name(&target.data_type)).is_ok();
            if profile.has_text && profile.types.is_empty() && !is_listed && is_nameable {
                self.spec.types.insert(profile.name.clone(), type_name(&target.data_type));
            }
        }
        if columns.iter().any(|(_, target, _)| target.has_decimal_comma) {
            self.spec.decimal = Some(',');
            self.report.notes.push("Numbers are read with a decimal comma.".to_owned());
        }
        let columns: Vec<_> = columns.into_iter().filter(|(index, ..)| is_new(*index)).collect();
        let inferred = || columns.iter().filter(|(_, target, _)| !target.is_declared).map(|(_, t, p)| (*t, *p));
        let strings = || inferred().filter(|(target, profile)| profile.has_text && is_string(&target.data_type));
        let notes = &mut self.report.notes;

        if columns.iter().any(|(_, target, profile)| target.name != profile.label) {
            notes.push("Column names are folded to lower case, as SQL folds names that are not quoted.".to_owned());
        }
        if let Some(names) = list(strings().filter(|(_, profile)| profile.values == 0)) {
            notes.push(format!("VARCHAR for lack of values: {names}. Pass --type to choose another type."));
        }
        let is_code = |profile: &Profile| profile.classes.only(Classes::NUMERIC);
        if let Some(names) = list(strings().filter(|(_, profile)| is_code(profile))) {
            notes.push(format!("VARCHAR because a number would lose zeros, digits or separators: {names}."));
        }
        let is_nearly_numeric = |profile: &Profile| {
            let is_measured = profile.distinct_strings() > 2 * WORDS_MAX as u64 && !profile.classes.any(Classes::CODE);
            is_measured
                && (1..WORDS_MAX).contains(&profile.words.len())
                && profile.classes.only(Classes::NUMERIC | Classes::TEXT)
        };
        let nearly_numeric = || strings().filter(|(_, profile)| is_nearly_numeric(profile));
        if let Some((names, (_, first))) = list(nearly_numeric()).zip(nearly_numeric().next()) {
            let word = &first.words[0];
            notes.push(format!(
                "VARCHAR because of values such as {word:?}: {names}. Pass --null {word:?} if it means none."
            ));
        }
        for (target, profile) in strings().filter(|(_, profile)| profile.classes.only(Classes::DATES)) {
            let (name, hint) = (&target.name, date_format_hint(profile));
            notes.push(format!("{name} is VARCHAR because its dates do not show whether the day is first; {hint}."));
        }
        let is_narrowed = |(target, profile): &(&Target, &Profile)| {
            target.data_type == DataType::Float64
                && profile.types.iter().chain(&profile.empty_type).any(is_wide_decimal)
        };
        if let Some(names) = list(inferred().filter(is_narrowed)) {
            notes.push(format!(
                "DOUBLE instead of a wide DECIMAL, with the same digits: {names}. Pass --type to keep it."
            ));
        }
    }

    /// Describes how times are read.
    pub fn add_times(&mut self, targets: &[Target], profiles: &[Profile]) {
        let times = || with_profiles(targets, profiles).filter(|(_, target, _)| is_time(&target.data_type));
        for (_, target, profile) in times().filter(|_| self.spec.readings.is_none()) {
            let has_naive_type =
                profile.types.iter().any(|data_type| matches!(data_type, DataType::Timestamp(_, None)));
            let is_zoned = matches!(target.data_type, DataType::Timestamp(_, Some(_)));
            if (has_naive_type || profile.classes.any(Classes::NAIVE)) && (is_zoned || target.is_time) {
                let zone = self.spec.time_zone.as_deref().filter(|_| is_zoned).unwrap_or("UTC");
                self.report.assumed_time_zone = Some(zone.to_owned());
            }
        }
        for (order, first) in [(DateOrder::Day, "day"), (DateOrder::Month, "month")] {
            let proven = times().filter(|(_, target, _)| target.date_order == order && !target.uses_format);
            if let Some(names) = list(proven.map(|(_, target, profile)| (target, profile))) {
                self.report.notes.push(format!("The {first} is read first, as some dates require: {names}."));
            }
        }
    }

    /// Reports the values of `interval_s`.
    pub fn add_intervals(&mut self, intervals_s: &BTreeSet<i64>) {
        self.report.assumptions.extend(intervals_s.iter().take(LISTED_MAX).map(|interval| match interval {
            0 => "The times of a series are irregular, so they are instants.".to_owned(),
            _ => format!("Most rows of a series are {interval} seconds apart."),
        }));
    }

    /// Suggests a better time column for a new table.
    pub fn add_time_advice(&mut self, plan: &Plan, profiles: &[Profile]) {
        if self.settings.spec.time.is_some() {
            return;
        }
        let columns = || with_profiles(&plan.targets, profiles);
        let of_day = |(_, _, profile): &(usize, &Target, &Profile)| profile.classes.only(Classes::TIME_OF_DAY);
        let note = match plan.time.map(|time| (time, &plan.targets[time])) {
            Some((time, date)) if date.data_type == DataType::Date32 => {
                let clock = columns().skip(time).find(of_day).or_else(|| columns().find(of_day));
                clock.map(|(_, clock, _)| {
                    format!("Pass --time '{},{}' to include the time of day.", date.name, clock.name)
                })
            }
            Some(_) => None,
            None => columns().find(|(_, target, _)| is_time(&target.data_type)).map(|(_, Target { name, .. }, _)| {
                format!("{name} has nulls, so it is not the time column. Pass --time '{name}' to reject those rows.")
            }),
        };
        self.report.notes.extend(note);
    }

    /// Describes the table.
    pub fn add_table(&mut self, schema: &TableSchema, existing: Option<&TableSchema>) {
        let name = |column: usize| schema.columns[column].name.clone();
        let names = |columns: &[usize]| columns.iter().copied().map(name).collect::<Vec<_>>();
        let columns = schema.columns.iter().enumerate().map(|(index, column)| ColumnReport {
            name: column.name.clone(),
            sql_type: type_name(&column.data_type),
            role: column.role,
            is_added: existing.is_some_and(|table| index >= table.columns.len()),
        });
        let (report, spec) = (&mut self.report, &mut self.spec);
        (report.columns, report.granularity) = (columns.collect(), schema.granularity);
        (report.time, report.sort) = (schema.time_column().map(name), names(&schema.sort_columns()));
        report.key = if schema.has_unique_key { report.sort.clone() } else { Vec::new() };

        // A name that `time` cannot express was inferred, and will be inferred again.
        let is_special = |name: &String| name.contains(',') || name.eq_ignore_ascii_case(NO_TIME);
        if self.settings.time_parts.is_empty() && !report.time.as_ref().is_some_and(is_special) {
            spec.time = Some(report.time.clone().unwrap_or_else(|| NO_TIME.to_owned()));
        }
        spec.granularity = schema.granularity;
        (spec.key, spec.sort) = match schema.has_unique_key {
            true => (Some(report.key.clone()), None),
            false => (None, Some(names(&schema.series_key))),
        };
        spec.tags = Some((0..schema.columns.len()).filter(|column| schema.is_tag(*column)).map(name).collect());
        spec.count_index = Some(schema.count_index.map_or(Vec::new(), |(tag, field)| names(&[tag, field])));
    }

    /// Adds the warnings that depend on all rows.
    pub fn add_warnings(&mut self) {
        let report = &mut self.report;
        if self.settings.met_repeated_time.load(Ordering::Relaxed) {
            report
                .notes
                .push("Some local times occur twice, as summer time ends. The later instant is used.".to_owned());
        }
        if report.rows_duplicate > 0 {
            let (rows, were) = (plural(report.rows_duplicate, "row"), agree(report.rows_duplicate, "was", "were"));
            let key = report.key.join(", ");
            report.notes.push(format!("Warning: {rows} {were} replaced by a later row with the same key ({key})."));
        }
    }
}

fn with_profiles<'a>(
    targets: &'a [Target],
    profiles: &'a [Profile],
) -> impl Iterator<Item = (usize, &'a Target, &'a Profile)> {
    targets.iter().enumerate().filter_map(|(index, target)| Some((index, target, &profiles[target.source?])))
}

/// Joins the names of columns, or returns `None` if there are none.
fn list<'a>(columns: impl Iterator<Item = (&'a Target, &'a Profile)>) -> Option<String> {
    let names: Vec<&str> = columns.map(|(target, _)| target.name.as_str()).collect();
    match names.len() {
        0 => None,
        1..=LISTED_MAX => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..LISTED_MAX].join(", "), count - LISTED_MAX)),
    }
}

fn describe_format(file: &SourceFile) -> Option<String> {
    let name = match file.format? {
        Format::Csv => "CSV",
        Format::Json => "JSON",
        Format::Parquet => "Parquet",
        Format::Arrow => "Arrow",
    };
    let mut parts = vec![name.to_owned()];
    parts.extend(file.encoding_name());
    if let Some(csv) = file.csv {
        parts.push(if csv.delimiter == ' ' {
            "delimited by spaces".to_owned()
        } else {
            format!("delimiter {:?}", csv.delimiter)
        });
        parts.push(if csv.has_header { "header" } else { "no header" }.to_owned());
        parts.extend((csv.skip_lines > 0).then(|| format!("after {}", plural(csv.skip_lines, "skipped line"))));
    }
    Some(parts.join(", "))
}
