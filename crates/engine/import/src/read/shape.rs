//! Applies the steps of a spec that need no types to a block: null values, selecting columns, unpivot and joining the
//! parts of the time.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{Array, ArrayRef, BooleanArray, TimestampMicrosecondArray, UInt64Array};
use arrow::compute::{nullif, take};

use crate::preset::columns::Headings;
use crate::read::profile::{Column, Origin, Profile};
use crate::settings::Settings;
use crate::strings::{TextBuilder, as_text, constant_text, to_text, without_unused_values};
use crate::values::is_null_marker;
use crate::{ArrivalTime, Error, Reject, Unpivot, names};

/// A block as a reader returns it.
pub struct Rows {
    pub columns: Vec<Column>,
    /// The line or row number of each row.
    pub lines: Vec<u64>,
    pub rejects: Vec<Reject>,
}

/// A block that is ready to be staged.
pub struct Shaped {
    /// The profiled columns of each set of rows. There is one set for each group of unpivoted columns.
    pub parts: Vec<Vec<(Profile, ArrayRef)>>,
    pub lines: ArrayRef,
    pub rejects: Vec<Reject>,
}

/// Shapes a block of an input.
pub fn shape_input(mut rows: Rows, headings: &Headings, settings: &Settings) -> Result<Shaped, Error> {
    if !settings.spec.nulls.is_empty() {
        for column in &mut rows.columns {
            column.values = with_nulls(&column.values, &settings.spec.nulls)?;
        }
    }
    for (name, nulls) in &settings.spec.column_nulls {
        if let Some(index) = names::find(rows.columns.iter().map(|column| column.label.as_str()), name) {
            rows.columns[index].values = with_nulls(&rows.columns[index].values, nulls)?;
        }
    }
    if let Some(arrival) = &settings.arrival_time {
        rows.columns.push(arrival_column(arrival, &rows)?);
    }
    let selected = settings.patterns.select(&rows.columns, rows.lines.len())?;
    let parts = match &settings.spec.unpivot {
        Some(unpivot) => unpivoted(&rows, selected.as_deref(), headings, unpivot, settings)?,
        None => vec![selected.unwrap_or(rows.columns)],
    };
    profiled(parts, rows.lines, rows.rejects, settings, settings.spec.select.is_none())
}

/// Shapes a block of the select's output.
pub fn shape_output(rows: Rows, settings: &Settings) -> Result<Shaped, Error> {
    profiled(vec![rows.columns], rows.lines, rows.rejects, settings, true)
}

fn arrival_column(ArrivalTime { column, unix_us }: &ArrivalTime, rows: &Rows) -> Result<Column, Error> {
    if find(&rows.columns, column).is_some() {
        return Err(Error::usage(format!("arrival_time names the column {column:?}, which the input already has"))
            .with_hint("choose another name, or omit arrival_time"));
    }
    let values = TimestampMicrosecondArray::from_value(*unix_us, rows.lines.len()).with_timezone("UTC");
    Ok(Column { label: column.clone(), origin: Origin::Typed, values: Arc::new(values) })
}

fn profiled(
    parts: Vec<Vec<Column>>,
    lines: Vec<u64>,
    rejects: Vec<Reject>,
    settings: &Settings,
    is_final: bool,
) -> Result<Shaped, Error> {
    let profile = |column: Column| Ok((Profile::of(&column, settings.time_format.as_ref())?, column.values));
    let parts = parts.into_iter().map(|mut columns| {
        if is_final && let Some(joined) = joined_time(&columns, settings)? {
            columns.retain(|column| !column.label.eq_ignore_ascii_case(&joined.label));
            columns.push(joined);
        }
        columns.into_iter().map(profile).collect()
    });
    Ok(Shaped { parts: parts.collect::<Result<_, Error>>()?, lines: Arc::new(UInt64Array::from(lines)), rejects })
}

fn find<'a>(columns: &'a [Column], name: &str) -> Option<&'a Column> {
    names::find(columns.iter().map(|column| column.label.as_str()), name).map(|index| &columns[index])
}

/// Replaces the given values with null in a string or numeric column.
fn with_nulls(column: &ArrayRef, nulls: &[String]) -> Result<ArrayRef, Error> {
    if as_text(column).is_none() && !column.data_type().is_numeric() {
        return Ok(Arc::clone(column));
    }
    let text = to_text(column)?;
    let (keys, values) = as_text(&text).expect("the column was converted to text");
    let number = |text: &str| match text.contains(',') {
        true => text.replace(',', ".").parse::<f64>().ok(),
        false => text.parse().ok(),
    };
    let numbers: Vec<f64> = nulls.iter().filter_map(|null| number(null)).collect();
    let is_null = BooleanArray::from_unary(values, |value| {
        nulls.iter().any(|null| null == value || null == value.trim_ascii())
            || (!numbers.is_empty() && number(value.trim_ascii()).is_some_and(|value| numbers.contains(&value)))
    });
    if is_null.true_count() == 0 {
        return Ok(Arc::clone(column));
    }
    let is_null = take(&is_null, keys, None)?;
    Ok(without_unused_values(nullif(column, arrow::array::as_boolean_array(&is_null))?)?)
}

/// Returns one set of columns for each group. The sets share the arrays of the columns that stay, which are
/// `selected` if that is given.
fn unpivoted(
    Rows { columns, lines, .. }: &Rows,
    selected: Option<&[Column]>,
    headings: &Headings,
    unpivot: &Unpivot,
    settings: &Settings,
) -> Result<Vec<Vec<Column>>, Error> {
    let rows = lines.len();
    // Files may have different columns, so a listed one that is missing is an error only if no file has it.
    let listed: Vec<_> = unpivot.columns.iter().chain(&unpivot.keep).map(|name| find(columns, name)).collect();
    for (column, found) in listed.iter().zip(&settings.unpivot_found) {
        found.fetch_or(column.is_some(), Ordering::Relaxed);
    }
    let is_listed = |column: &Column| listed.iter().flatten().any(|other| other.label == column.label);
    let unlisted = columns.iter().filter(|column| !is_listed(column));
    let is_data = |column: &&Column| column.origin != Origin::Unnamed || column.values.null_count() < rows;
    let (kept, turned): (Vec<_>, Vec<_>) = if let Some(pattern) = &settings.patterns.unpivoted {
        let matches = |column: &&Column| {
            pattern.is_match(&column.label) && (unpivot.alternatives || !settings.patterns.selects(column))
        };
        let (turned, kept): (Vec<_>, _) = unlisted.filter(is_data).partition(matches);
        (kept, turned.into_iter().map(Some).collect())
    } else if unpivot.keep.is_empty() {
        (unlisted.collect(), listed.clone())
    } else {
        (listed.iter().flatten().copied().collect(), unlisted.filter(is_data).map(Some).collect())
    };
    let kept = selected.map_or(kept, |selected| selected.iter().collect());
    if !turned.len().is_multiple_of(unpivot.values.len()) {
        let count = turned.len();
        let size = unpivot.values.len();
        return Err(Error::usage(format!("cannot unpivot {count} columns in groups of {size}")));
    }
    let new_names =
        || std::iter::once(&unpivot.name).chain(&unpivot.values).chain(unpivot.headings.keys()).map(String::as_str);
    let all_names = || kept.iter().map(|column| column.label.as_str()).chain(new_names());
    if let Some(name) = new_names().find(|new| all_names().filter(|name| name.eq_ignore_ascii_case(new)).count() > 1) {
        return Err(Error::usage(format!("unpivot would create a second column named {name:?}"))
            .with_hint("set unpivot.name and unpivot.values"));
    }
    let parts = turned.chunks(unpivot.values.len()).filter_map(|group| {
        let position = columns.element_offset(group[0]?)?;
        let label = constant_text(&group[0]?.label, rows);
        let name = Column { label: unpivot.name.clone(), origin: Origin::Typed, values: label };
        let values = group.iter().zip(&unpivot.values);
        let values = values.filter_map(|(column, label)| Some(Column { label: label.clone(), ..(*column)?.clone() }));
        Some(
            kept.iter()
                .copied()
                .cloned()
                .chain([name])
                .chain(values)
                .chain(headings.of_column(position, rows))
                .collect(),
        )
    });
    Ok(parts.collect())
}

/// Joins the parts of the time with spaces. Returns `None` if there are none, or the block lacks one.
fn joined_time(columns: &[Column], settings: &Settings) -> Result<Option<Column>, Error> {
    let parts: Option<Vec<_>> = settings.time_parts.iter().map(|name| find(columns, name)).collect();
    parts.filter(|parts| !parts.is_empty()).map(|parts| join(&parts, &settings.joined_time_name)).transpose()
}

/// Joins one or more columns with spaces. The result is null where any part is.
pub fn join(parts: &[&Column], label: &str) -> Result<Column, Error> {
    Ok(Column {
        label: label.to_owned(),
        origin: Origin::Text,
        values: join_arrays(parts.iter().map(|part| &part.values))?,
    })
}

/// Like [`join`], for the values alone.
pub fn join_arrays<'a>(parts: impl Iterator<Item = &'a ArrayRef>) -> Result<ArrayRef, Error> {
    let parts = parts.map(to_text).collect::<Result<Vec<_>, _>>()?;
    let rows = parts[0].len();
    let parts = parts.iter().filter_map(|part| as_text(part)).collect::<Vec<_>>();
    let mut builder = TextBuilder::with_capacity(rows);
    let mut joined = Vec::new();
    for row in 0..rows {
        joined.clear();
        let is_complete = parts.iter().all(|(keys, values)| {
            let value = if keys.is_null(row) { "" } else { values.value(keys.value(row) as usize).trim_ascii() };
            joined.extend_from_slice(value.as_bytes());
            joined.push(b' ');
            !is_null_marker(value)
        });
        if is_complete { builder.push(joined.trim_ascii_end()) } else { builder.push_null() }
    }
    Ok(builder.finish()?)
}
