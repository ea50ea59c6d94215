//! Stores the reader options of a table's first import in its schema, and applies them to later files.
//!
//! A table of readings takes files of many publishers, so each preset has options of its own.

use overlay_core::TableSchema;

use crate::plan::Plan;
use crate::settings::Settings;
use crate::values::Classes;
use crate::values::time::DateOrder;
use crate::{Error, ImportSpec, Note, Options, names};

/// Returns the options that were stored for files of the same layout as `spec`, if the import uses any.
pub fn load(spec: &ImportSpec, options: &Options) -> Result<Option<ImportSpec>, Error> {
    let table = options.existing.as_ref().map(|table| &table.schema).or(options.replaced.as_ref());
    let table = table.filter(|_| !options.is_verbatim);
    let Some(text) = table.and_then(|table| table.reader_options.get(layout_name(spec))) else { return Ok(None) };
    let stored = ImportSpec::from_toml(text)?;
    Ok(Some(match &options.replaced {
        // The time is part of the key, which stays.
        Some(table) if table.has_unique_key => {
            let mut kept = ImportSpec { time: stored.time.clone(), nulls: Vec::new(), ..value_options(stored) };
            kept.column_nulls.clear();
            let key = table.series_key.iter().map(|column| table.columns[*column].name.as_str());
            kept.file_columns.retain(|name, _| names::find(key.clone(), name).is_some());
            kept
        }
        // Replacing is how wrong options are dropped, but omitting these would shift every row unnoticed.
        Some(_) => ImportSpec { time_zone: stored.time_zone, stamp: stored.stamp, ..ImportSpec::default() },
        None => storable(stored),
    }))
}

/// Returns the schema with the options of this import, if it is the first of its layout.
pub fn store(schema: TableSchema, plan: &Plan, settings: &Settings, options: &Options) -> Result<TableSchema, Error> {
    let order = plan
        .targets
        .iter()
        .filter(|target| !target.uses_format)
        .map(|target| target.date_order)
        .find(|order| *order != DateOrder::Year);
    let day_first = order.map(|order| order == DateOrder::Day).or(settings.chosen.day_first);
    let text = storable(ImportSpec { day_first, ..settings.chosen.clone() }).to_toml();
    if settings.spec.preset.is_none() && (options.existing.is_some() || text.is_empty()) {
        return Ok(schema);
    }
    let mut layouts = schema.reader_options.clone();
    layouts.entry(layout_name(&settings.spec).to_owned()).or_insert(text);
    schema.with_reader_options(layouts).map_err(|error| Error::usage(format!("cannot store the options: {error}")))
}

/// Returns the part of `stored` that applies to a file. `text` is its start, if it is delimited text.
pub fn applicable(stored: &ImportSpec, text: Option<&str>, options: &Options) -> ImportSpec {
    let columns = options.existing.iter().flat_map(|table| &table.schema.columns).map(|column| column.name.as_str());
    let is_column = |label: &str| names::find(columns.clone(), label.trim_matches('"')).is_some();
    // An export or a correction has the table's own header, whatever the first file looked like.
    let has_own_header = |text: &str| text.lines().next().is_some_and(|line| line.split(',').all(is_column));
    let mut reader = ImportSpec { types: Default::default(), select: None, ..stored.clone() };
    // A later file may lack the lines that the first one had to skip.
    let lines: Vec<&str> = text.unwrap_or_default().lines().collect();
    reader.skip_lines.take_if(|count| *count > 0 && is_like_row(&lines, 0, *count));
    let below_header = reader.skip_lines.unwrap_or(0).saturating_add(1);
    reader
        .unit_lines
        .take_if(|count| *count > 0 && is_like_row(&lines, below_header, below_header.saturating_add(*count)));
    match text {
        _ if has_steps(&options.spec) => value_options(reader),
        Some(text) if !has_own_header(text) => reader,
        _ if reader.skip_lines.unwrap_or(0) == 0 && reader.header != Some(false) && text.is_some() => {
            // Between commas, a decimal comma needs quotes.
            let decimal = reader.decimal.filter(|_| text.is_some_and(|text| text.contains('"')));
            ImportSpec { delimiter: None, decimal, names: Vec::new(), ..reader }
        }
        _ => ImportSpec { time: reader.time.clone(), records: reader.records.clone(), ..value_options(reader) },
    }
}

/// Describes the stored options that this import uses or overrides.
pub fn notes(settings: &Settings, options: &Options) -> Vec<Note> {
    let given = &options.spec;
    let differences = |a: ImportSpec, b: ImportSpec| {
        let known = dotted_lines(&b);
        dotted_lines(&a).into_iter().filter(|line| !known.contains(line)).collect::<Vec<_>>().join(", ")
    };
    let mut notes = Vec::new();
    // Combining specs sorts their null values, so both sides are combined with something.
    let reused = differences(given.clone().over(settings.inherited.clone()), given.clone().over(ImportSpec::default()));
    if !reused.is_empty() {
        notes.push(Note::new(format!("As in the table's first import: {reused}.")));
    }
    if options.existing.is_none() || (settings.stored.is_none() && settings.spec.preset.is_some()) {
        return notes;
    }
    let stored = settings.stored.clone().unwrap_or_default();
    if stored.select.is_some() && settings.spec.select.is_none() {
        notes
            .push(Note::warning("the select of the table's first import is not applied; pass its --spec to apply it."));
    }
    let changed = differences(value_options(settings.chosen.clone()), value_options(stored));
    if !changed.is_empty() {
        notes.push(Note::new(format!(
            "For these rows only: {changed}. To change the table's options, import all files with --replace."
        )));
    }
    notes
}

/// Returns the settings of a spec as lines of TOML that need no section, such as `column_nulls.gust = ["999.9"]`.
fn dotted_lines(spec: &ImportSpec) -> Vec<String> {
    let mut section = String::new();
    let mut lines = Vec::new();
    for line in spec.to_toml().lines().filter(|line| !line.is_empty()) {
        match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(name) => section = format!("{name}."),
            None => lines.push(format!("{section}{line}")),
        }
    }
    lines
}

/// Returns whether the line at `index` has a date or starts with a digit, and has the shape of the one at `row`.
fn is_like_row(lines: &[&str], index: usize, row: usize) -> bool {
    let kinds = |line: &&str| -> Vec<bool> {
        line.split([',', ';', '|', '\t'])
            .map(|field| Classes::of(field.trim_matches('"'), None).any(Classes::DATES))
            .collect()
    };
    let starts_with_digit = |line: &&str| line.trim_start_matches('"').starts_with(|c: char| c.is_ascii_digit());
    lines.get(index).is_some_and(|line| {
        (starts_with_digit(line) || kinds(line).contains(&true))
            && lines.get(row).is_none_or(|row| kinds(row) == kinds(line))
    })
}

fn layout_name(spec: &ImportSpec) -> &str {
    spec.preset.as_ref().map_or("", |preset| &preset.name)
}

/// Returns whether the spec makes other columns from those of the input.
pub fn has_steps(spec: &ImportSpec) -> bool {
    spec.select.is_some() || spec.unpivot.is_some() || !spec.columns.is_empty()
}

/// Returns the options that hold for later files. A select often has constants for one file, so only its presence is
/// recorded. A node therefore never runs SQL that came with an upload.
fn storable(spec: ImportSpec) -> ImportSpec {
    if has_steps(&spec) {
        return ImportSpec { select: spec.select.as_ref().map(|_| String::new()), ..value_options(spec) };
    }
    let values = value_options(spec.clone());
    let ImportSpec { delimiter, quote, decimal, skip_lines, header, unit_lines, pad_rows, .. } = spec;
    let ImportSpec { names, records, sheet, time, types, .. } = spec;
    // The other encodings are detected in each file.
    let encoding = spec.encoding.filter(|name| !names::mentions(name, &["UTF", "LATIN1"]));
    ImportSpec {
        encoding,
        delimiter,
        quote,
        decimal,
        skip_lines,
        header,
        unit_lines,
        pad_rows,
        names,
        records,
        sheet,
        time,
        types,
        ..values
    }
}

/// Returns the options that determine what values mean, in any format. A constant is not among them, because it
/// would label the file of another sensor.
fn value_options(spec: ImportSpec) -> ImportSpec {
    let ImportSpec { nulls, column_nulls, file_columns, time_format, day_first, time_zone, stamp, .. } = spec;
    ImportSpec { nulls, column_nulls, file_columns, time_format, day_first, time_zone, stamp, ..ImportSpec::default() }
}
