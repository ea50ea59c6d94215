//! Unites the columns of the sides of a network split by name, and merges the values of a row that both have changed.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch, UInt32Array, make_comparator};
use arrow::compute::take;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_core::widening::is_widening;

use super::{Merge, find_column, in_zone_of, other_database};
use crate::rows::{SortOrder, concat_rows, sort_rows};
use crate::widening::widen;
use crate::{Error, PartitionReplica};

/// The rows that two sides have both changed.
pub struct MergedRows {
    pub rows: PartitionReplica,
    /// The same rows if the other side were preferred.
    pub overruled: PartitionReplica,
    /// The number of rows in which the two differ.
    pub overruled_count: u64,
}

/// Returns the columns of `first`, followed by those that only `second` has. Types are widened. Of two columns that have
/// one name and no common type, the second gets a number, as in `pm::2`. The declaration is that of `first`.
///
/// If both sides `take_readings`, any key column that one lacks becomes optional, so that the sensors of both can go on.
///
/// # Errors
/// Returns the reason if these are different tables.
pub fn unite(first: &TableSchema, second: &TableSchema, take_readings: bool) -> Result<TableSchema, String> {
    let merge = Merge::new(first, &with_distinct_names(second, first)?)?;
    if merge.sources[..first.columns.len()].iter().all(Option::is_none) && !first.includes(second) {
        return Err("they have no column in common".to_owned());
    }
    let is_extension = first.includes(second) || second.includes(first);
    let mut definition = TableDefinition::clone(&merge.schema);
    let mut has_same_key = first.has_unique_key == second.has_unique_key;
    for (index, column) in definition.columns.iter_mut().enumerate() {
        let source = merge.sources[index];
        let is_key = merge.schema.series_key.contains(&index);
        let is_shared = source.is_some() && index < first.columns.len();
        column.is_optional_key |= take_readings && is_key && !is_shared;
        let fits_key = if is_shared { is_key == merge.is_later_key(source) } else { !is_key || column.is_optional_key };
        has_same_key &= fits_key || is_extension || !first.has_unique_key;
        let Some(other) = source.map(|source| &second.columns[source]) else {
            column.nullable = true;
            continue;
        };
        column.nullable |= other.nullable;
        let wider = in_zone_of(&column.data_type, &other.data_type);
        if is_widening(&column.data_type, &wider) {
            column.data_type = wider;
        }
    }
    if !has_same_key {
        return Err("they have different keys".to_owned());
    }
    TableSchema::new(definition).map_err(|error| error.0)
}

/// Returns whether rows of the schema `own` need more than wider types to have the `united` one.
pub fn needs_conversion(united: &TableSchema, own: &TableSchema) -> bool {
    !united.includes(own) || other_database(united, own).is_some()
}

/// Returns the rows of a partition of a table with the schema `own` as partitions that `united` extends, or the reason
/// why they do not fit. Columns that `united` lacks are dropped.
pub fn convert(
    united: &TableSchema,
    own: &TableSchema,
    partition: PartitionReplica,
) -> Result<Result<Vec<PartitionReplica>, String>, Error> {
    if united.includes(partition.schema()) && other_database(united, own).is_none() {
        let widened = if united.extends(partition.schema()) { partition } else { widen(&partition, united)? };
        return Ok(Ok(vec![widened]));
    }
    match with_distinct_names(own, united).and_then(|renamed| Merge::new(united, &renamed)) {
        Ok(merge) => Merge { schema: united.clone(), ..merge }.convert(&partition),
        Err(reason) => Ok(Err(reason)),
    }
}

/// Numbers the columns of `schema` whose namesakes in `other` have no common type with them. Drops the declaration.
fn with_distinct_names(schema: &TableSchema, other: &TableSchema) -> Result<TableSchema, String> {
    let mut definition = TableDefinition { declaration: None, ..TableDefinition::clone(schema) };
    for (index, column) in definition.columns.iter_mut().enumerate() {
        let name = column.name.clone();
        let mut number = 1;
        // A tag and a field of one name get suffixes instead.
        while let Some(namesake) = find_column(other, &column.name)
            && column.role != ColumnRole::Time
            && !schema.series_key.contains(&index)
            && !other.series_key.contains(&namesake)
            && !have_common_type(column, &other.columns[namesake])
        {
            number += 1;
            column.name = format!("{name}::{number}");
        }
    }
    TableSchema::new(definition).map_err(|error| error.0)
}

fn have_common_type(left: &ColumnDef, right: &ColumnDef) -> bool {
    let is_text = |column: &ColumnDef| matches!(column.data_type, DataType::Utf8 | DataType::Dictionary(..));
    left.is_untyped
        || right.is_untyped
        || left.data_type == right.data_type
        || (is_text(left) && is_text(right))
        || is_widening(&left.data_type, &right.data_type)
        || is_widening(&right.data_type, &left.data_type)
}

/// Merges rows that have the same keys, value by value. `other` has each key of `preferred`, and `ancestor` some.
///
/// A value that only one side has changed is taken from that side. Otherwise the preferred one wins, unless it is null.
pub fn merge_rows(
    schema: &TableSchema,
    preferred: &PartitionReplica,
    other: &[PartitionReplica],
    ancestor: &[PartitionReplica],
) -> Result<MergedRows, Error> {
    let partitions = std::iter::once(preferred).chain(other).chain(ancestor);
    let batches = partitions.map(PartitionReplica::rows).collect::<Result<Vec<_>, _>>()?;
    let merged = merge_values(schema, &batches);
    let ([rows, overruled], overruled_count) =
        merged.map_err(|error| Error::Encode { date: preferred.id().date, source: error.into() })?;
    let rows = PartitionReplica::from_rows(schema, &rows, 0)?;
    Ok(MergedRows { rows, overruled: PartitionReplica::from_rows(schema, &overruled, 0)?, overruled_count })
}

/// Returns the merged and the overruled rows, and the number in which they differ.
fn merge_values(schema: &TableSchema, batches: &[RecordBatch]) -> Result<([RecordBatch; 2], u64), ArrowError> {
    let all = concat_rows(schema, batches)?;
    let order = SortOrder::new(&all, &schema.sort_columns())?;
    let mut is_overruled = vec![false; order.groups().count()];
    let mut merged = Vec::new();
    let mut overruled = Vec::new();
    for values in all.columns() {
        let compare = make_comparator(values, values, Default::default())?;
        let mut winners = Vec::new();
        let mut losers = Vec::new();
        for (group, is_overruled) in order.groups().zip(&mut is_overruled) {
            let preferred = group[0];
            let other = *group.get(1).unwrap_or(&preferred);
            let is_unchanged = |row: u32| match group.get(2) {
                Some(ancestor) => compare(row as usize, *ancestor as usize).is_eq(),
                None => values.is_null(row as usize),
            };
            let (winner, loser) = if is_unchanged(other) || compare(preferred as usize, other as usize).is_eq() {
                (preferred, preferred)
            } else if is_unchanged(preferred) {
                (other, other)
            } else if values.is_null(preferred as usize) {
                (other, preferred)
            } else {
                (preferred, other)
            };
            *is_overruled |= winner != loser;
            winners.push(winner);
            losers.push(loser);
        }
        merged.push(take(values, &UInt32Array::from(winners), None)?);
        overruled.push(take(values, &UInt32Array::from(losers), None)?);
    }
    let sorted = |columns| sort_rows(schema, &[RecordBatch::try_new(Arc::clone(schema.arrow()), columns)?]);
    let count = is_overruled.into_iter().filter(|is_overruled| *is_overruled).count();
    Ok(([sorted(merged)?, sorted(overruled)?], count as u64))
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array};
    use overlay_core::table::dictionary_type;

    use super::*;

    /// Parses columns such as `id:key pm:int`. The table has a unique key if a column is a `key` or an optional `tag`.
    fn schema(text: &str) -> TableSchema {
        let mut definition = TableDefinition::default();
        for (index, column) in text.split(' ').enumerate() {
            let (name, kind) = column.rsplit_once(':').unwrap();
            let data_type = match kind {
                "key" | "int" | "required" => DataType::Int64,
                "tag" => dictionary_type(),
                "double" => DataType::Float64,
                _ => DataType::Utf8,
            };
            let role = if kind == "tag" { ColumnRole::Tag } else { ColumnRole::Field };
            let column = ColumnDef::new(name, data_type, role);
            definition.columns.push(ColumnDef {
                is_optional_key: kind == "tag",
                nullable: kind != "required",
                ..column
            });
            if matches!(kind, "key" | "tag") {
                definition.series_key.push(index);
                definition.has_unique_key = true;
            }
        }
        TableSchema::new(definition).unwrap()
    }

    #[test]
    fn unites_columns_by_name() {
        for (first, second, united) in [
            ("id:key a:int", "id:key b:text", "id:key a:int b:text"),
            ("id:key a:int b:int", "id:key b:double a:int", "id:key a:int b:double"),
            ("id:key a:int", "id:key a:text", "id:key a:int a::2:text"),
            ("s:tag x:tag v:int", "v:int y:tag s:tag", "s:tag x:tag v:int y:tag"),
            ("id:key a:required", "id:key", "id:key a:int"),
            ("a:int b:int", "c:int a:int", "a:int b:int c:int"),
        ] {
            assert_eq!(unite(&schema(first), &schema(second), false), Ok(schema(united)), "{first}; {second}");
        }
    }

    #[test]
    fn does_not_unite_different_tables() {
        for (first, second) in [
            ("id:key a:int", "name:key a:int"),
            ("id:key a:int", "id:int a:key"),
            ("id:key a:int", "id:int a:int"),
            ("a:int", "b:int"),
        ] {
            assert!(unite(&schema(first), &schema(second), false).is_err(), "{first}; {second}");
            assert!(unite(&schema(second), &schema(first), false).is_err(), "{second}; {first}");
        }
    }

    #[test]
    fn merges_each_value_against_the_ancestor() {
        let schema = schema("id:key a:int b:int");
        // 0 stands for null.
        let batch = |rows: &[[i64; 3]]| {
            let values = |index: usize| rows.iter().map(move |row| Some(row[index]).filter(|value| *value != 0));
            let columns = (0..3).map(|index| Arc::new(Int64Array::from_iter(values(index))) as ArrayRef);
            RecordBatch::try_new(Arc::clone(schema.arrow()), columns.collect()).unwrap()
        };
        let ancestor = batch(&[[1, 1, 1], [2, 1, 1], [3, 1, 1], [4, 1, 1]]);
        let preferred = batch(&[[1, 2, 1], [2, 2, 1], [3, 0, 1], [4, 0, 1], [5, 2, 0], [6, 2, 0]]);
        let other = batch(&[[1, 1, 3], [2, 3, 3], [3, 1, 3], [4, 3, 1], [5, 0, 3], [6, 3, 0]]);
        let merged = batch(&[[1, 2, 3], [2, 2, 3], [3, 0, 3], [4, 3, 1], [5, 2, 3], [6, 2, 0]]);
        let overruled = batch(&[[1, 2, 3], [2, 3, 3], [3, 0, 3], [4, 0, 1], [5, 2, 3], [6, 3, 0]]);
        assert_eq!(merge_values(&schema, &[preferred, other, ancestor]).unwrap(), ([merged, overruled], 3));
    }
}
