//! Fits *points* to a table. They are rows without a schema, as [`super::LiveTables::write_points`] describes them.
//!
//! As in InfluxDB, the tags and the time identify a row. Each value is stored exactly, or its row is rejected.

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, filter};
use arrow::datatypes::{DataType, FieldRef};
use arrow::error::ArrowError;
use overlay_columnar::line_protocol::{FIELD_SUFFIX, TAG_SUFFIX};
use overlay_columnar::sql_type::type_name;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::{
    COLUMNS_MAX, ColumnDef, ColumnRole, DATABASE_OPTION, Granularity, TableDefinition, dictionary_type,
};
use overlay_storage::upsert::overwriting_rows;
use overlay_storage::widening::convert_exactly;
use overlay_transport::services::RejectedRows;

use super::targets::{Targets, accepts, are_columns_of, database, is_tag, lacks_database, stored_fields};

/// Some rows of a request, in the schema of their table.
#[derive(Clone)]
pub struct FittedRows {
    pub rows: RecordBatch,
    /// The position of each row in the request.
    pub positions: Vec<u32>,
    /// The columns outside the key whose values were tags. Rows that differ in them must not merge.
    pub labels: Vec<usize>,
}

impl FittedRows {
    /// Wraps all rows of a request.
    pub fn all(rows: RecordBatch) -> FittedRows {
        FittedRows { positions: (0..to_u32(rows.num_rows())).collect(), rows, labels: Vec::new() }
    }

    /// Returns the rows that `mask` selects.
    pub fn select(&self, mask: &BooleanBuffer) -> Result<FittedRows, ArrowError> {
        if mask.count_set_bits() == mask.len() {
            return Ok(self.clone());
        }
        let rows = arrow::compute::filter_record_batch(&self.rows, &BooleanArray::new(mask.clone(), None))?;
        let positions = mask.set_indices().map(|row| self.positions[row]).collect();
        Ok(FittedRows { rows, positions, labels: self.labels.clone() })
    }

    /// Lists the rows that `mask` selects as rejected, if there are any.
    pub fn rejection(&self, mask: &BooleanBuffer, reason: impl FnOnce() -> String) -> Option<RejectedRows> {
        let rows: Vec<u32> = mask.set_indices().map(|row| self.positions[row]).collect();
        (!rows.is_empty()).then(|| RejectedRows { rows, reason: reason() })
    }

    /// Returns the reason for rejecting a row that differs from another only in its [labels](Self::labels).
    pub fn label_conflict(&self) -> String {
        let names: Vec<_> = self.labels.iter().map(|label| self.rows.schema_ref().field(*label).name()).collect();
        format!(
            "another row has the same key and time, and differs in the tags {names:?}, which are not in the table's \
             key; import the table with them in --key"
        )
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
    let time = points.schema_ref().fields().first().ok_or("the points have no time")?;
    let new_database = database(points).filter(|_| table.is_none_or(|table| lacks_database(table)));
    let mut definition = match table {
        Some(table) if new_database.is_none() && has_all_columns(table, points) => return Ok(table.clone()),
        Some(table) => TableDefinition::clone(table),
        None => TableDefinition {
            columns: vec![ColumnDef::new(time.name(), time.data_type().clone(), ColumnRole::Time)],
            has_unique_key: true,
            granularity: Some(Granularity::Month),
            ..TableDefinition::default()
        },
    };
    definition.reader_options.extend(new_database.map(|name| (DATABASE_OPTION.to_owned(), name.to_owned())));
    let mut names: BTreeSet<String> = definition.columns.iter().map(|column| column.name.clone()).collect();
    let room = COLUMNS_MAX - names.len();
    for field in missing_fields(&definition, points).into_iter().take(room) {
        let mut name = field.name().clone();
        if !names.insert(name.clone()) {
            name.push_str(if is_tag(field) { TAG_SUFFIX } else { FIELD_SUFFIX });
        }
        definition.series_key.extend(is_tag(field).then_some(definition.columns.len()));
        definition.columns.push(if is_tag(field) {
            ColumnDef { is_optional_key: true, ..ColumnDef::new(name, dictionary_type(), ColumnRole::Tag) }
        } else {
            ColumnDef::new(name, field.data_type().clone(), ColumnRole::Field)
        });
    }
    TableSchema::new(definition).map_err(|error| error.to_string())
}

fn has_all_columns(table: &TableSchema, points: &RecordBatch) -> bool {
    are_columns_of(table, stored_fields(table, points)) || missing_fields(table, points).is_empty()
}

/// Returns the tags and fields that have no column. Of a field with several types, returns the first.
fn missing_fields<'a>(table: &TableDefinition, points: &'a RecordBatch) -> Vec<&'a FieldRef> {
    let targets = Targets::new(table);
    let mut seen = BTreeSet::new();
    let fields = stored_fields(table, points).iter().skip(1);
    fields.filter(|field| targets.find(field).is_none() && seen.insert((field.name(), is_tag(field)))).collect()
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
    let field_count = stored_fields(schema, &points).len();
    if are_columns_of(schema, &points.schema_ref().fields()[..field_count]) {
        let columns = points.columns()[..field_count].to_vec();
        return RecordBatch::try_new(schema.arrow().clone(), columns).map(FittedRows::all);
    }
    let points = FittedRows::all(points);
    let row_count = points.rows.num_rows();
    let mut is_kept = BooleanBuffer::new_set(row_count);
    let mut reject = |rows: BooleanBuffer, reason: &dyn Fn() -> String| {
        rejected.extend(points.rejection(&(&rows & &is_kept), reason));
        is_kept = &is_kept & &!&rows;
    };
    let targets = Targets::new(schema);
    let mut columns: Vec<Option<ArrayRef>> = vec![None; schema.columns.len()];
    let mut labels = Vec::new();
    let fields = &points.rows.schema_ref().fields()[..field_count];
    for (position, (field, values)) in fields.iter().zip(points.rows.columns()).enumerate() {
        let name = field.name();
        let target = if position == 0 { schema.time_column() } else { targets.find(field) };
        let Some(target) = target else {
            reject(has_value(values), &|| format!("cannot add {name:?}: a table has at most {COLUMNS_MAX} columns"));
            continue;
        };
        let column = &schema.columns[target];
        let describe = || match column.role {
            ColumnRole::Time => format!("a time of type {}", column.data_type),
            _ if schema.series_key.contains(&target) => format!("a tag of type {}", type_name(&column.data_type)),
            _ => format!("a field of type {}", type_name(&column.data_type)),
        };
        if position > 0 && !accepts(column, field) {
            let kind = if is_tag(field) { "tag".to_owned() } else { format!("{} field", type_name(field.data_type())) };
            reject(has_value(values), &|| {
                format!("field type conflict: the {kind} {name:?} is already {}", describe())
            });
            continue;
        }
        let is_label = is_tag(field) && !schema.series_key.contains(&target);
        let mut converted = match &column.data_type {
            // Outside the key, `38.50` and `38.5` may be one number.
            DataType::Float64 if is_label => cast(&cast(values, &DataType::Utf8)?, &DataType::Float64)?,
            data_type => convert_exactly(values, data_type),
        };
        if converted.logical_null_count() > values.logical_null_count() {
            let is_lost = &has_value(values) & &!&has_value(&converted);
            reject(is_lost, &|| {
                format!(
                    "the value of {name:?} cannot be stored exactly in {}, and that cannot be widened for it; change \
                     the type with ALTER TABLE",
                    describe()
                )
            });
        }
        // The lines disagree about the type, as in `7i` and `7.5`.
        if let Some(earlier) = &columns[target] {
            let is_earlier = has_value(earlier);
            reject(&is_earlier & &has_value(values), &|| format!("{name:?} appears twice, with different types"));
            converted = zip(&BooleanArray::new(is_earlier, None), earlier, &converted)?;
        }
        if is_label {
            labels.push(target);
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
    let fitted = FittedRows { rows: RecordBatch::try_new(schema.arrow().clone(), columns)?, positions, labels };
    if fitted.labels.is_empty() || fitted.positions.len() < 2 {
        return Ok(fitted);
    }
    let would_merge = overwriting_rows(schema, &fitted.rows, &fitted.rows, &fitted.labels)?;
    rejected.extend(fitted.rejection(&would_merge, || fitted.label_conflict()));
    fitted.select(&!&would_merge)
}

fn has_value(values: &ArrayRef) -> BooleanBuffer {
    values.logical_nulls().map_or_else(|| BooleanBuffer::new_set(values.len()), |nulls| nulls.into_inner())
}
