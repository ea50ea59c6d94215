//! Explains the decisions of an import, as a report for people and as a spec that repeats them.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use overlay_core::TableSchema;
use overlay_core::plural::{agree, plural};

use crate::convert::Target;
use crate::plan::date_format_hint;
use crate::preset::readings;
use crate::read::profile::{Profile, is_wide_decimal};
use crate::read::{Inputs, SourceFile};
use crate::rejects::shorten;
use crate::report::unparsed::Unparsed;
use crate::settings::Settings;
use crate::sql_types::{is_string, is_time, type_name};
use crate::values::Classes;
use crate::values::time::DateOrder;
use crate::{ColumnReport, Format, ImportSpec, NO_TIME, Note, Report};

/// The number of columns that a note names.
pub(super) const LISTED_MAX: usize = 8;

/// The report and the resolved spec, which are filled in as the import proceeds.
pub struct Summary<'a> {
    pub report: Report,
    pub spec: ImportSpec,
    pub(super) unparsed: Vec<Unparsed>,
    /// The advised null values, each as `COLUMN=VALUE`.
    pub(super) nulls: Vec<String>,
    pub(super) settings: &'a Settings,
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
            format: given.format.or(unanimous(files().filter_map(|file| file.format.filter(|_| !file.is_workbook)))),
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
        report
            .notes
            .extend(BTreeSet::from_iter(files().flat_map(|file| &file.notes)).into_iter().take(LISTED_MAX).cloned());
        if let Some(file) = files().find(|file| !file.footer.is_empty()) {
            let lines = plural(files().map(|file| file.footer.len()).sum::<usize>(), "line");
            let last = shorten(file.footer[file.footer.len() - 1].trim_end_matches([',', ';', '\t', '|']));
            report
                .notes
                .push(Note::new(format!("Ignored {lines} after the last row, such as {last:?} in {}.", file.name)));
        }
        Summary { report, spec, unparsed: Vec::new(), nulls: Vec::new(), settings }
    }

    /// Describes how columns of the input are read. `is_new` tells whether this import decides a column's type.
    pub fn add_input_columns(&mut self, targets: &[Target], profiles: &[Profile], is_new: impl Fn(usize) -> bool) {
        let columns: Vec<_> = with_profiles(targets, profiles).collect();
        for (_, target, profile) in columns.iter().filter(|(index, ..)| is_new(*index)) {
            let is_listed = self.spec.types.keys().any(|name| name.eq_ignore_ascii_case(&profile.name));
            let is_nameable = crate::sql_types::parse_type(&type_name(&target.data_type)).is_ok();
            if profile.has_text && profile.types.is_empty() && !is_listed && !target.is_untyped && is_nameable {
                self.spec.types.insert(profile.name.clone(), type_name(&target.data_type));
            }
        }
        if columns.iter().any(|(_, target, _)| target.has_decimal_comma) {
            self.spec.decimal = Some(',');
            self.report.notes.push(Note::new("Numbers are read with a decimal comma."));
        }
        let columns: Vec<_> = columns.into_iter().filter(|(index, ..)| is_new(*index)).collect();
        let inferred = || columns.iter().filter(|(_, target, _)| !target.is_declared).map(|(_, t, p)| (*t, *p));
        let strings = || inferred().filter(|(target, profile)| profile.has_text && is_string(&target.data_type));
        let notes = &mut self.report.notes;

        if columns.iter().any(|(_, target, profile)| target.name != profile.label) {
            notes.push(Note::new("Column names are folded to lower case, as SQL folds names that are not quoted."));
        }
        if let Some(names) = list(inferred().filter(|(target, _)| target.is_untyped)) {
            notes.push(Note::new(format!("No values yet, so the first one will decide the type: {names}.")));
        }
        let is_code = |profile: &Profile| profile.classes.only(Classes::NUMERIC);
        if let Some(names) = list(strings().filter(|(_, profile)| is_code(profile))) {
            let text = format!(
                "VARCHAR because a number would lose zeros, digits or separators: {names}. --type overrides that."
            );
            notes.push(Note::new(text).with_options(&["type"]));
        }
        if let Some(names) =
            list(strings().filter(|(_, profile)| profile.words.iter().any(|word| word.starts_with(['{', '[']))))
        {
            notes.push(Note::warning(format!("nested values are stored as JSON text: {names}.")));
        }
        for (target, profile) in strings().filter(|(_, profile)| profile.classes.only(Classes::DATES)) {
            let name = &target.name;
            let hint = date_format_hint(profile);
            let text = format!("{name} is VARCHAR because its dates do not show whether the day is first; {hint}.");
            notes.push(Note::new(text).with_options(&["time_format"]));
        }
        let is_narrowed = |(target, profile): &(&Target, &Profile)| {
            target.data_type == DataType::Float64
                && profile.types.iter().chain(&profile.empty_type).any(is_wide_decimal)
        };
        if let Some(names) = list(inferred().filter(is_narrowed)) {
            let text =
                format!("DOUBLE instead of a wide DECIMAL, with the same digits: {names}. --type overrides that.");
            notes.push(Note::new(text).with_options(&["type"]));
        }
    }

    /// Describes how times are read.
    pub fn add_times(&mut self, targets: &[Target], profiles: &[Profile]) {
        let times = || with_profiles(targets, profiles).filter(|(_, target, _)| is_time(&target.data_type));
        for (_, target, profile) in times().filter(|_| self.spec.readings.is_none() || self.spec.preset.is_none()) {
            let has_time_zone = matches!(target.data_type, DataType::Timestamp(_, Some(_)));
            if profile.has_local_times() && (has_time_zone || target.is_time) {
                let time_zone = self.spec.time_zone.as_deref().filter(|_| has_time_zone).unwrap_or("UTC");
                self.report.assumed_time_zone = Some(time_zone.to_owned());
            }
        }
        for (order, first) in [(DateOrder::Day, "day"), (DateOrder::Month, "month")] {
            let proven = times().filter(|(_, target, _)| target.date_order == order && !target.uses_format);
            if let Some(names) = list(proven.map(|(_, target, profile)| (target, profile))) {
                self.report
                    .notes
                    .push(Note::new(format!("The {first} is read first, as some dates require: {names}.")));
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
        let report = &mut self.report;
        let spec = &mut self.spec;
        (report.columns, report.granularity) = (columns.collect(), schema.granularity);
        (report.time, report.sort) = (schema.time_column().map(name), names(&schema.sort_columns()));
        report.key = if schema.has_unique_key { report.sort.clone() } else { Vec::new() };

        for (old, new) in existing
            .iter()
            .flat_map(|table| &table.columns)
            .zip(&schema.columns)
            .filter(|(old, new)| old.data_type != new.data_type)
        {
            let [from, to] = [old, new].map(|column| type_name(&column.data_type));
            report.notes.push(Note::new(match old.is_untyped {
                true => format!("{} has its first values, and becomes {to}.", new.name),
                false => format!("{} is widened from {from} to {to}, also in the stored rows.", new.name),
            }));
        }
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
    }

    /// Adds the warnings that depend on all rows.
    pub fn add_warnings(&mut self) {
        let report = &mut self.report;
        if report.rows_duplicate > 0 {
            let rows = plural(report.rows_duplicate, "row");
            let were = agree(report.rows_duplicate, "was", "were");
            let key = report.key.join(", ");
            let text = format!("{rows} {were} replaced by a later row with the same key ({key}).");
            report.notes.push(Note::warning(text));
        }
    }
}

pub(super) fn with_profiles<'a>(
    targets: &'a [Target],
    profiles: &'a [Profile],
) -> impl Iterator<Item = (usize, &'a Target, &'a Profile)> {
    targets.iter().enumerate().filter_map(|(index, target)| Some((index, target, &profiles[target.source?])))
}

/// Joins the names of columns, or returns `None` if there are none.
fn list<'a, T>(columns: impl Iterator<Item = (&'a Target, T)>) -> Option<String> {
    let names: Vec<&str> = columns.map(|(target, _)| target.name.as_str()).collect();
    match names.len() {
        0 => None,
        1..=LISTED_MAX => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..LISTED_MAX].join(", "), count - LISTED_MAX)),
    }
}

fn describe_format(file: &SourceFile) -> Option<String> {
    let name = match file.format? {
        _ if file.is_workbook => "Excel",
        Format::Csv => "CSV",
        Format::Json => "JSON",
        Format::Parquet => "Parquet",
        Format::Arrow => "Arrow",
    };
    let mut parts = vec![name.to_owned()];
    parts.extend(file.encoding_name());
    if let Some(csv) = file.csv {
        match csv.delimiter {
            _ if file.is_workbook => {}
            ' ' => parts.push("delimited by spaces".to_owned()),
            delimiter => parts.push(format!("delimiter {delimiter:?}")),
        }
        parts.push(if csv.has_header { "header" } else { "no header" }.to_owned());
        parts.extend((csv.skip_lines > 0).then(|| format!("after {}", plural(csv.skip_lines, "skipped line"))));
    }
    Some(parts.join(", "))
}
