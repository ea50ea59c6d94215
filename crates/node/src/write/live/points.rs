//! Fits *points* to a table. They are rows without a schema, as [`super::LiveTables::write_points`] describes them.
//!
//! The rules are InfluxDB's: the tags and the time identify a row, and a field keeps the type of its first value.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter;
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;
use overlay_columnar::sql_type::type_name;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::{COLUMNS_MAX, ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_transport::services::RejectedRows;

use super::convert;

/// Some rows of a request, in the schema of their table.
#[derive(Clone)]
pub struct FittedRows {
    pub rows: RecordBatch,
    /// The position of each row in the request.
    pub positions: Vec<u32>,
}

impl FittedRows {
    /// Wraps all rows of a request.
    pub fn all(rows: RecordBatch) -> FittedRows {
        FittedRows { positions: (0..to_u32(rows.num_rows())).collect(), rows }
    }

    /// Returns the rows that `mask` selects.
    pub fn select(&self, mask: &BooleanBuffer) -> Result<FittedRows, ArrowError> {
        if mask.count_set_bits() == mask.len() {
            return Ok(self.clone());
        }
        let rows = arrow::compute::filter_record_batch(&self.rows, &BooleanArray::new(mask.clone(), None))?;
        Ok(FittedRows { rows, positions: mask.set_indices().map(|row| self.positions[row]).collect() })
    }

    /// Lists the rows that `mask` selects as rejected, if there are any.
    pub fn rejection(&self, mask: &BooleanBuffer, reason: impl FnOnce() -> String) -> Option<RejectedRows> {
        let rows: Vec<u32> = mask.set_indices().map(|row| self.positions[row]).collect();
        (!rows.is_empty()).then(|| RejectedRows { rows, reason: reason() })
    }
}

/// Returns the schema that has a column for each tag and field of `points`, as far as [`COLUMNS_MAX`] allows.
///
/// # Errors
/// Returns the reason why the table cannot take points, or why its schema would be invalid.
pub fn extended_schema(table: Option<&TableSchema>, points: &RecordBatch) -> Result<TableSchema, String> {
    if table.is_some_and(|table| table.is_view()) {
        return Err("the name belongs to a view, which stores no rows; use another measurement".to_owned());
    }
    if table.is_some_and(|table| !is_keyed_by_time(table)) {
        return Err("the table has no time column or no unique key; use another measurement".to_owned());
    }
    // The usual case, which needs no search.
    if let Some(table) = table.filter(|table| table.arrow().fields() == points.schema_ref().fields()) {
        return Ok(table.clone());
    }
    let columns = table.iter().flat_map(|table| &table.columns);
    let mut names: BTreeSet<&str> = columns.map(|column| column.name.as_str()).collect();
    let (time, fields) = points.schema_ref().fields().split_first().ok_or("the points have no time")?;
    let time = table.is_none().then(|| ColumnDef::new(time.name(), time.data_type().clone(), ColumnRole::Time));
    names.extend(time.iter().map(|time| time.name.as_str()));
    let room = COLUMNS_MAX - names.len();
    let added: Vec<_> = fields.iter().filter(|field| names.insert(field.name())).take(room).collect();
    let mut definition = match table {
        Some(table) if added.is_empty() => return Ok(table.clone()),
        Some(table) => TableDefinition::clone(table),
        None => TableDefinition {
            columns: time.iter().cloned().collect(),
            has_unique_key: true,
            granularity: Some(Granularity::Month),
            ..TableDefinition::default()
        },
    };
    for field in added {
        definition.series_key.extend(is_tag(field).then_some(definition.columns.len()));
        definition.columns.push(match field.data_type() {
            _ if is_tag(field) => {
                ColumnDef { is_optional_key: true, ..ColumnDef::new(field.name(), dictionary_type(), ColumnRole::Tag) }
            }
            data_type => ColumnDef::new(field.name(), data_type.clone(), ColumnRole::Field),
        });
    }
    TableSchema::new(definition).map_err(|error| error.to_string())
}

/// Returns whether a table can have a log.
pub fn is_keyed_by_time(schema: &TableSchema) -> bool {
    schema.has_unique_key && schema.granularity.is_some()
}

/// Converts points to the columns of a table. Rows that do not fit are added to `rejected`.
pub fn fit(
    schema: &TableSchema,
    points: RecordBatch,
    rejected: &mut Vec<RejectedRows>,
) -> Result<FittedRows, ArrowError> {
    let points = FittedRows::all(points);
    let mut fields = points.rows.schema_ref().fields().iter().enumerate().skip(1);
    if points.rows.schema_ref() == schema.arrow() && fields.all(|(column, field)| accepts(schema, column, field)) {
        return Ok(points);
    }
    let row_count = points.rows.num_rows();
    let mut is_kept = BooleanBuffer::new_set(row_count);
    let mut reject = |rows: BooleanBuffer, reason: &dyn Fn() -> String| {
        rejected.extend(points.rejection(&(&rows & &is_kept), reason));
        is_kept = &is_kept & &!&rows;
    };
    let by_name: BTreeMap<&str, usize> = schema.columns.iter().map(|column| column.name.as_str()).zip(0..).collect();
    let mut columns: Vec<Option<ArrayRef>> = vec![None; schema.columns.len()];
    for (position, (field, values)) in points.rows.schema_ref().fields().iter().zip(points.rows.columns()).enumerate() {
        let name = field.name();
        let target = if position == 0 { schema.time_column() } else { by_name.get(name.as_str()).copied() };
        let Some(target) = target else {
            reject(has_value(values), &|| format!("cannot add {name:?}: a table has at most {COLUMNS_MAX} columns"));
            continue;
        };
        let column = &schema.columns[target];
        let describe = || match column.role {
            ColumnRole::Time => "the time".to_owned(),
            _ if schema.series_key.contains(&target) => format!("a tag of type {}", type_name(&column.data_type)),
            _ => format!("a field of type {}", type_name(&column.data_type)),
        };
        if position > 0 && !accepts(schema, target, field) {
            let kind = if is_tag(field) { "tag".to_owned() } else { format!("{} field", type_name(field.data_type())) };
            reject(has_value(values), &|| {
                format!("field type conflict: the {kind} {name:?} is already {}", describe())
            });
            continue;
        }
        let converted = convert(values, &column.data_type)?;
        if converted.logical_null_count() > values.logical_null_count() {
            let is_lost = &has_value(values) & &!&has_value(&converted);
            reject(is_lost, &|| format!("the value of {name:?} does not fit its column, which is {}", describe()));
        }
        columns[target] = Some(converted);
    }
    let complete = |(column, values): (&ColumnDef, Option<ArrayRef>)| {
        let values = values.unwrap_or_else(|| new_null_array(&column.data_type, row_count));
        if !column.nullable && values.logical_null_count() > 0 {
            reject(!&has_value(&values), &|| format!("the table requires a value for {:?}", column.name));
        }
        values
    };
    let mut columns: Vec<ArrayRef> = schema.columns.iter().zip(columns).map(complete).collect();
    let positions: Vec<u32> = is_kept.set_indices_u32().collect();
    if positions.len() < row_count {
        let mask = BooleanArray::new(is_kept, None);
        columns = columns.iter().map(|column| filter(column, &mask)).collect::<Result<_, _>>()?;
    }
    Ok(FittedRows { rows: RecordBatch::try_new(schema.arrow().clone(), columns)?, positions })
}

fn is_tag(field: &Field) -> bool {
    matches!(field.data_type(), DataType::Dictionary(..))
}

/// Returns whether a column takes the values of `field`. An imported table has narrower types, and keys of any type.
fn accepts(schema: &TableSchema, column: usize, field: &Field) -> bool {
    let ColumnDef { data_type, role, is_untyped, .. } = &schema.columns[column];
    let is_key_or_tag = *role == ColumnRole::Tag || schema.series_key.contains(&column);
    match field.data_type() {
        _ if *role == ColumnRole::Time || *is_untyped || is_tag(field) != is_key_or_tag => false,
        DataType::Dictionary(..) => arrow::compute::can_cast_types(field.data_type(), data_type),
        DataType::Float64 => data_type.is_numeric() && !data_type.is_integer(),
        DataType::Int64 => data_type.is_integer() && *data_type != DataType::UInt64,
        DataType::Utf8 => matches!(data_type, DataType::Utf8 | DataType::Dictionary(..)),
        other => other == data_type,
    }
}

fn has_value(values: &ArrayRef) -> BooleanBuffer {
    values.logical_nulls().map_or_else(|| BooleanBuffer::new_set(values.len()), |nulls| nulls.into_inner())
}
