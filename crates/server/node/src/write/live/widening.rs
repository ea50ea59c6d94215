//! Chooses wider types for the columns of a table, if some points need them. The rules are those of an upload.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, dictionary_type};
use overlay_core::widening::is_widening;
use overlay_import::{common_type, has_fixed_type};
use overlay_storage::widening::{convert_exactly, widen_column};

use super::targets::{Targets, are_columns_of, stored_fields};

/// The new definitions of some columns, by their index.
pub type WiderColumns = BTreeMap<usize, ColumnDef>;

/// Adds to `wider` the columns of `table` that must change to hold the values of `points`, and that may.
pub fn add_wider_columns(table: &TableSchema, points: &RecordBatch, wider: &mut WiderColumns) {
    let fields = stored_fields(table, points);
    if are_columns_of(table, fields) {
        return;
    }
    let targets = Targets::new(table);
    for (position, (field, values)) in fields.iter().zip(points.columns()).enumerate() {
        let target = if position == 0 { table.time_column() } else { targets.find(field) };
        let Some(index) = target else { continue };
        let column = wider.get(&index).unwrap_or(&table.columns[index]);
        if let Some(data_type) = wider_type(column, values)
            && !has_fixed_type(table, index)
        {
            let column = ColumnDef { data_type, is_untyped: false, ..column.clone() };
            wider.insert(index, column);
        }
    }
}

/// Converts rows of the schema `stored` to the types that their columns have in `wider`.
pub fn widen_rows(rows: &RecordBatch, stored: &TableSchema, wider: &TableSchema) -> Result<RecordBatch, ArrowError> {
    let mut columns = Vec::new();
    for ((values, old), new) in rows.columns().iter().zip(&stored.columns).zip(&wider.columns) {
        columns.push((&new.name, widen_column(values, old, &new.data_type)?));
    }
    RecordBatch::try_from_iter(columns)
}

/// Returns the type that `column` needs for `values`, unless that is its own.
fn wider_type(column: &ColumnDef, values: &ArrayRef) -> Option<DataType> {
    use DataType::{Dictionary, Int64, Timestamp, Utf8};
    let stored = &column.data_type;
    let input = values.data_type();
    if (input == stored && !column.is_untyped) || values.logical_null_count() == values.len() {
        return None;
    }
    if column.is_untyped {
        return Some(match input {
            Utf8 | Dictionary(..) if *stored == Utf8 => Utf8,
            Utf8 | Dictionary(..) => dictionary_type(),
            _ => input.clone(),
        });
    }
    let candidates = match input {
        Timestamp(_, input_zone) => {
            let zone = if let Timestamp(_, zone) = stored { zone } else { input_zone };
            let units = [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond];
            Vec::from(units.map(|unit| Timestamp(unit, zone.clone())))
        }
        Utf8 | DataType::Boolean => return None,
        _ => vec![common_type(stored.clone(), &Int64), common_type(stored.clone(), input)],
    };
    // Widening rewrites the table, so it must be needed by some value.
    let mut best = None;
    let mut nulls_min = convert_exactly(values, stored).logical_null_count();
    for candidate in candidates.into_iter().filter(|candidate| is_widening(stored, candidate)) {
        if nulls_min == values.logical_null_count() {
            break;
        }
        let nulls = convert_exactly(values, &candidate).logical_null_count();
        if nulls < nulls_min {
            nulls_min = nulls;
            best = Some(candidate);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Float64Array, Int64Array, StringArray, TimestampNanosecondArray};
    use arrow::compute::cast;
    use overlay_core::table::ColumnRole;

    use super::*;

    #[test]
    fn type_becomes_only_as_wide_as_a_value_needs() {
        use DataType::{Date32, Decimal128, Float32, Float64, Int8, Int64, Timestamp};
        let float = |value: f64| Arc::new(Float64Array::from(vec![value])) as ArrayRef;
        let integer = |value: i64| Arc::new(Int64Array::from(vec![value])) as ArrayRef;
        let string = |value: &str| Arc::new(StringArray::from(vec![value])) as ArrayRef;
        let tag = |value: &str| cast(&string(value), &dictionary_type()).unwrap();
        let time = |ns: i64| Arc::new(TimestampNanosecondArray::from(vec![ns]).with_timezone("UTC")) as ArrayRef;
        for (stored, values, expected) in [
            (Int64, float(7.0), None),
            (Int64, float(7.33), Some(Float64)),
            (Int8, float(300.0), Some(Int64)),
            (Int8, integer(300), Some(Int64)),
            (Int8, tag("300"), Some(Int64)),
            (Int8, tag("007"), None),
            (Int8, string("300"), None),
            (Float64, integer((1 << 53) + 1), None),
            (Float32, float(0.5), None),
            (Float32, float(7.33), Some(Float64)),
            (Decimal128(4, 2), float(7.33), None),
            (Decimal128(4, 2), float(7.333), Some(Float64)),
            (Decimal128(4, 2), integer(300), Some(Decimal128(22, 2))),
            (Timestamp(TimeUnit::Second, None), time(1_000_000), Some(Timestamp(TimeUnit::Millisecond, None))),
            (Date32, time(0), None),
            (Date32, time(1), Some(Timestamp(TimeUnit::Nanosecond, Some("UTC".into())))),
        ] {
            let column = ColumnDef::new("v", stored, ColumnRole::Field);
            assert_eq!(wider_type(&column, &values), expected, "{column:?} {values:?}");
        }
    }
}
