//! Fits the rows of a table that was created again to the columns that it had earlier, in a backup.
//!
//! Columns are matched by name, and the time column by its role. The earlier columns keep their order, roles and key,
//! and their types as far as those can hold the later values. No value changes, and no two rows become one. Rows from
//! line protocol get the columns and the tag for their database that the earlier table would have given them.
//!
//! [`sides`] applies the same rules to the sides of a network split.

pub mod sides;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_columnar::line_protocol::{DATABASE_TAG, FIELD_SUFFIX, TAG_SUFFIX};
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, DATABASE_OPTION, TableDefinition, dictionary_type};
use overlay_core::widening::is_widening;

use crate::rows::{concat_rows, sort_rows, time_ranges};
use crate::upsert::overwriting_rows;
use crate::widening::convert_exactly;
use crate::{Error, PartitionReplica};

/// The reason for refusing rows that only the later key tells apart.
pub const SAME_KEY: &str = "some of its rows would have the same key in the backup's table";

/// The columns of a merged table. The methods return the reason, as a string, if the later table does not fit.
#[derive(Clone)]
pub struct Merge {
    schema: TableSchema,
    later: TableSchema,
    /// For each column of `schema`, the column of `later` that has its values.
    sources: Vec<Option<usize>>,
}

impl Merge {
    /// Adds the columns that only `later` has to `earlier`. A declaration of `later` takes precedence.
    pub fn new(earlier: &TableSchema, later: &TableSchema) -> Result<Merge, String> {
        if earlier.is_view() || later.is_view() {
            return Err("only one of the two is a view".to_owned());
        }
        if earlier.time_column().is_some() != later.time_column().is_some() {
            return Err("only one of the two has a time column".to_owned());
        }
        let mut definition = TableDefinition::clone(earlier);
        let mut sources: Vec<Option<usize>> = vec![None; earlier.columns.len()];
        let is_from_lines =
            later.has_unique_key && later.series_key.iter().all(|key| later.columns[*key].is_optional_key);
        for (index, column) in later.columns.iter().enumerate() {
            let is_key = later.series_key.contains(&index);
            let suffix = if is_key { TAG_SUFFIX } else { FIELD_SUFFIX };
            let plain_name = column.name.strip_suffix(suffix).unwrap_or(column.name.as_str());
            let suffixed_name = format!("{plain_name}{suffix}");
            let target = match column.role {
                ColumnRole::Time => earlier.time_column(),
                _ if is_from_lines => find_column(earlier, &suffixed_name)
                    .or(find_column(earlier, plain_name).filter(|old| takes(earlier, *old, is_key))),
                _ => find_column(earlier, &column.name),
            };
            // A tag and a field of one name may find the same column. The second gets its own.
            let Some(target) = target.filter(|target| sources[*target].is_none()) else {
                let name =
                    if find_column(earlier, &column.name).is_some() { suffixed_name } else { column.name.clone() };
                definition.series_key.extend(is_key.then_some(sources.len()));
                definition.columns.push(ColumnDef { name, nullable: true, ..column.clone() });
                sources.push(Some(index));
                continue;
            };
            let old = &mut definition.columns[target];
            if old.role == ColumnRole::Time && column.role != ColumnRole::Time {
                return Err(format!("column {:?} is the time column only in the backup", column.name));
            }
            if old.is_untyped {
                old.data_type = column.data_type.clone();
                old.is_untyped = column.is_untyped;
            }
            if old.is_untyped || !column.is_untyped {
                sources[target] = Some(index);
            }
        }
        if later.declaration.is_some() {
            definition.declaration = later.declaration.clone();
        }
        let mut options = later.reader_options.clone();
        // The earlier rows without a tag for their database must not pass to another one.
        if earlier.reader_options.contains_key(DATABASE_OPTION) || find_column(earlier, DATABASE_TAG).is_some() {
            options.remove(DATABASE_OPTION);
        }
        definition.reader_options.extend(options);
        if other_database(&definition, later).is_some() && find_column(&definition, DATABASE_TAG).is_none() {
            let column = ColumnDef::new(DATABASE_TAG, dictionary_type(), ColumnRole::Tag);
            definition.series_key.push(sources.len());
            definition.columns.push(ColumnDef { is_optional_key: true, ..column });
            sources.push(None);
        }
        let schema = TableSchema::new(definition).map_err(|error| error.0)?;
        Ok(Merge { schema, later: later.clone(), sources })
    }

    /// Returns the schema of the merged table, which [includes](TableSchema::includes) the earlier one.
    pub fn schema(&self) -> &TableSchema {
        &self.schema
    }

    /// Checks a later partition, and widens the types that cannot hold its values.
    pub fn admit(mut self, partition: &PartitionReplica) -> Result<Result<Merge, String>, Error> {
        if !self.schema.has_unique_key {
            return Ok(Err("the backup's table has no unique key by which to match rows".to_owned()));
        }
        let rows = self.later_rows(partition)?;
        let checked = self.widen_for(&rows).and_then(|()| self.convert_rows(&rows));
        Ok(checked.map(|_| self))
    }

    /// Converts a later partition into one for each time range. All later partitions must have been admitted.
    pub fn convert(&self, partition: &PartitionReplica) -> Result<Result<Vec<PartitionReplica>, String>, Error> {
        let ranges = match self.convert_rows(&self.later_rows(partition)?) {
            Ok(ranges) => ranges,
            Err(reason) => return Ok(Err(reason)),
        };
        let replicas = ranges.iter().map(|rows| PartitionReplica::from_rows(&self.schema, rows, partition.id().digest));
        replicas.collect::<Result<_, _>>().map(Ok)
    }

    /// Returns the columns that are a part of the key only in the later table.
    pub fn labels(&self) -> Vec<usize> {
        let mut labels = Vec::new();
        for (column, source) in self.sources.iter().enumerate() {
            if self.is_later_key(*source) && !self.schema.series_key.contains(&column) {
                labels.push(column);
            }
        }
        labels
    }

    /// Returns whether a `converted` row would replace an `earlier` one that has other [labels](Self::labels).
    pub fn overwrites(&self, earlier: &PartitionReplica, converted: &PartitionReplica) -> Result<bool, Error> {
        let rows = overwriting_rows(&self.schema, &earlier.rows()?, &converted.rows()?, &self.labels());
        let rows = rows.map_err(|error| Error::Encode { date: earlier.id().date, source: error.into() })?;
        Ok(rows.count_set_bits() > 0)
    }

    fn is_later_key(&self, source: Option<usize>) -> bool {
        source.is_some_and(|source| self.later.series_key.contains(&source))
    }

    fn later_rows(&self, partition: &PartitionReplica) -> Result<RecordBatch, Error> {
        let rows = concat_rows(&self.later, &[partition.rows()?]);
        rows.map_err(|error| Error::Encode { date: partition.id().date, source: error.into() })
    }

    fn widen_for(&mut self, rows: &RecordBatch) -> Result<(), String> {
        let mut definition = TableDefinition::clone(&self.schema);
        for (column, source) in definition.columns.iter_mut().zip(&self.sources) {
            let Some(values) = source.map(|source| rows.column(source)) else { continue };
            let wider = in_zone_of(&column.data_type, values.data_type());
            if is_widening(&column.data_type, &wider) && cast_exactly(values, &column.data_type, false).is_none() {
                column.data_type = wider;
            }
        }
        self.schema = TableSchema::new(definition).map_err(|error| error.0)?;
        Ok(())
    }

    /// Returns the sorted rows of each time range.
    fn convert_rows(&self, rows: &RecordBatch) -> Result<Vec<RecordBatch>, String> {
        let schema = &self.schema;
        let describe = |error: ArrowError| format!("its rows do not fit the backup's columns: {error}");
        let mut columns = Vec::new();
        for (ColumnDef { name, data_type, .. }, source) in schema.columns.iter().zip(&self.sources) {
            if name == DATABASE_TAG
                && let Some(database) = other_database(schema, &self.later)
            {
                let tags = self.database_tags(rows, database).map_err(describe)?;
                columns.push(cast(&tags, data_type).map_err(describe)?);
                continue;
            }
            let Some(values) = source.map(|source| rows.column(source)) else {
                columns.push(new_null_array(data_type, rows.num_rows()));
                continue;
            };
            columns.push(cast_exactly(values, data_type, self.is_later_key(*source)).ok_or_else(|| {
                let later = values.data_type();
                format!(
                    "column {name:?} has values of type {later} that do not fit its type in the backup, {data_type}"
                )
            })?);
        }
        let converted = RecordBatch::try_new(Arc::clone(schema.arrow()), columns).map_err(describe)?;
        let sorted = sort_rows(schema, &[converted]).map_err(describe)?;
        if sorted.num_rows() < rows.num_rows() {
            return Err(SAME_KEY.to_owned());
        }
        if schema.granularity.is_none() {
            return Ok(vec![sorted]);
        }
        Ok(time_ranges(schema, &sorted).map_err(describe)?.into_values().collect())
    }

    /// Returns the merged table's [`DATABASE_TAG`] for each later row. Those without one belong to `later_database`.
    fn database_tags(&self, rows: &RecordBatch, later_database: &str) -> Result<StringArray, ArrowError> {
        let own = self.schema.reader_options.get(DATABASE_OPTION).map(String::as_str);
        let tags = match rows.column_by_name(DATABASE_TAG) {
            Some(tags) => cast(tags, &DataType::Utf8)?,
            None => new_null_array(&DataType::Utf8, rows.num_rows()),
        };
        let databases = tags.as_string::<i32>().iter().map(|tag| tag.unwrap_or(later_database));
        let merged: StringArray = databases.map(|name| (Some(name) != own).then_some(name)).collect();
        Ok(merged)
    }
}

/// Returns the type `later`. If both are timestamps, it has the zone of `earlier`.
fn in_zone_of(earlier: &DataType, later: &DataType) -> DataType {
    match (earlier, later) {
        (DataType::Timestamp(_, zone), DataType::Timestamp(unit, _)) => DataType::Timestamp(*unit, zone.clone()),
        _ => later.clone(),
    }
}

fn find_column(table: &TableDefinition, name: &str) -> Option<usize> {
    table.columns.iter().position(|column| column.name == name)
}

/// Returns whether line protocol writes a tag, or else a field, to the column that has its name.
fn takes(table: &TableDefinition, column: usize, is_tag: bool) -> bool {
    let is_key = table.series_key.contains(&column);
    if is_tag { is_key || table.columns[column].role == ColumnRole::Tag } else { !is_key }
}

/// Returns the database of the later table, unless it is also that of the merged one.
fn other_database<'a>(merged: &TableDefinition, later: &'a TableDefinition) -> Option<&'a str> {
    let database = later.reader_options.get(DATABASE_OPTION)?;
    (merged.reader_options.get(DATABASE_OPTION) != Some(database)).then_some(database.as_str())
}

/// Converts values by the rules of line protocol, if none changes. A key of integers may also become text, because an
/// upload that created the table may have had only numeric names.
fn cast_exactly(values: &ArrayRef, to: &DataType, is_key: bool) -> Option<ArrayRef> {
    if values.data_type() == to {
        return Some(Arc::clone(values));
    }
    if values.logical_null_count() == values.len() {
        return Some(new_null_array(to, values.len()));
    }
    let is_same_kind = match (values.data_type(), to) {
        (DataType::Dictionary(..), _) => true,
        (from, DataType::Utf8 | DataType::Dictionary(..)) => *from == DataType::Utf8 || (is_key && from.is_integer()),
        (from, _) => (from.is_numeric() && to.is_numeric()) || (from.is_temporal() && to.is_temporal()),
    };
    if !is_same_kind {
        return None;
    }
    let converted = convert_exactly(values, to);
    (converted.logical_null_count() == values.logical_null_count()).then_some(converted)
}

#[cfg(test)]
mod tests {
    use arrow::array::{BooleanArray, Float32Array, Float64Array, Int64Array};
    use arrow::datatypes::TimeUnit;
    use arrow::util::display::array_value_to_string;
    use overlay_core::table::Granularity;

    use super::*;

    /// Declares a table whose key is its time and its tags.
    fn schema(columns: Vec<ColumnDef>, granularity: Granularity) -> TableSchema {
        let series_key = (0..columns.len()).filter(|index| columns[*index].role == ColumnRole::Tag).collect();
        let granularity = Some(granularity);
        let definition =
            TableDefinition { columns, series_key, has_unique_key: true, granularity, ..Default::default() };
        TableSchema::new(definition).unwrap()
    }

    fn earlier() -> TableSchema {
        let columns = vec![
            ColumnDef::new("sensor", DataType::Int64, ColumnRole::Tag),
            ColumnDef::new("at", DataType::Timestamp(TimeUnit::Second, None), ColumnRole::Time),
            ColumnDef::new("pm", DataType::Int32, ColumnRole::Field),
            ColumnDef::new("rh", DataType::Float64, ColumnRole::Field),
            ColumnDef::new("place", dictionary_type(), ColumnRole::Field),
        ];
        schema(columns, Granularity::Day)
    }

    /// Merges rows of time, place, room, sensor and pm. Returns the schema, and each partition's first row as text.
    fn merge(rows: &[[&str; 5]]) -> Result<(TableSchema, Vec<String>), String> {
        let columns = vec![
            ColumnDef::new("time", DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())), ColumnRole::Time),
            ColumnDef::new("place", dictionary_type(), ColumnRole::Tag),
            ColumnDef::new("room", dictionary_type(), ColumnRole::Tag),
            ColumnDef::new("sensor", dictionary_type(), ColumnRole::Tag),
            ColumnDef::new("pm", DataType::Float64, ColumnRole::Field),
        ];
        let later = schema(columns, Granularity::Month);
        let mut arrays = Vec::new();
        for (index, column) in later.columns.iter().enumerate() {
            let texts = StringArray::from_iter_values(rows.iter().map(|row| row[index]));
            arrays.push(cast(&texts, &column.data_type).unwrap());
        }
        let batch = RecordBatch::try_new(Arc::clone(later.arrow()), arrays).unwrap();
        let partition = PartitionReplica::from_rows(&later, &sort_rows(&later, &[batch]).unwrap(), 0).unwrap();

        let merge = Merge::new(&earlier(), &later)?.admit(&partition).unwrap()?;
        let mut first_rows = Vec::new();
        for replica in merge.convert(&partition).unwrap()? {
            let rows = replica.rows().unwrap();
            let values: Vec<_> =
                rows.columns().iter().map(|column| array_value_to_string(column, 0).unwrap()).collect();
            first_rows.push(values.join(","));
        }
        Ok((merge.schema, first_rows))
    }

    #[test]
    fn later_rows_take_the_earlier_columns_and_time_ranges() {
        let rows = [["2026-01-01T00:00:00", "hill", "a", "7", "5"], ["2026-01-02T00:00:00", "hill", "b", "8", "6"]];
        let (schema, rows) = merge(&rows).unwrap();
        assert!(schema.extends(&earlier()));
        assert_eq!(schema.series_key, [0, 5]);
        assert_eq!(rows, ["7,2026-01-01T00:00:00,5,,hill,a", "8,2026-01-02T00:00:00,6,,hill,b"]);
    }

    #[test]
    fn types_are_widened_for_values_that_need_it() {
        let (schema, rows) = merge(&[["2026-01-01T00:00:00.250", "hill", "a", "7", "5.5"]]).unwrap();
        assert!(schema.includes(&earlier()) && !schema.extends(&earlier()));
        assert_eq!(rows, ["7,2026-01-01T00:00:00.250,5.5,,hill,a"]);
    }

    #[test]
    fn values_keep_their_kind_and_their_digits() {
        let one: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let boolean: ArrayRef = Arc::new(BooleanArray::from(vec![true]));
        let text: ArrayRef = Arc::new(StringArray::from(vec!["1"]));
        let double: ArrayRef = Arc::new(Float64Array::from(vec![f64::from(0.1_f32)]));
        let real: ArrayRef = Arc::new(Float32Array::from(vec![0.1_f32]));
        for (values, to, is_key, expected) in [
            (&one, DataType::Float64, false, Some("1.0")),
            (&one, DataType::Utf8, true, Some("1")),
            (&one, DataType::Utf8, false, None),
            (&one, DataType::Boolean, false, None),
            (&one, DataType::Timestamp(TimeUnit::Second, None), false, None),
            (&boolean, DataType::Float64, false, None),
            (&text, DataType::Int64, false, None),
            (&double, DataType::Float32, false, None),
            (&real, DataType::Float64, false, Some("0.1")),
        ] {
            let converted = cast_exactly(values, &to, is_key).map(|values| array_value_to_string(&values, 0).unwrap());
            assert_eq!(converted.as_deref(), expected, "{values:?} as {to}");
        }
    }

    #[test]
    fn tag_and_field_of_one_name_both_keep_their_values() {
        let time = ColumnDef::new("time", DataType::Timestamp(TimeUnit::Second, None), ColumnRole::Time);
        let label = ColumnDef::new("room", dictionary_type(), ColumnRole::Tag);
        let keyed = schema(vec![time.clone(), label], Granularity::Day);
        let earlier = TableSchema::new(TableDefinition { series_key: Vec::new(), ..TableDefinition::clone(&keyed) });
        let field = ColumnDef::new("room", DataType::Utf8, ColumnRole::Field);
        let tag =
            ColumnDef { is_optional_key: true, ..ColumnDef::new("room::tag", dictionary_type(), ColumnRole::Tag) };
        let merge = Merge::new(&earlier.unwrap(), &schema(vec![time, field, tag], Granularity::Day)).unwrap();
        assert_eq!(merge.sources, [Some(0), Some(1), Some(2)]);
    }

    #[test]
    fn refuses_to_change_a_value_or_to_combine_rows() {
        const TIME: &str = "2026-01-01T00:00:00";
        for sensor in ["garden", "007"] {
            assert!(merge(&[[TIME, "hill", "a", sensor, "5"]]).unwrap_err().contains("\"sensor\""));
        }
        assert_eq!(merge(&[[TIME, "hill", "a", "7", "5"], [TIME, "lake", "a", "7", "6"]]).unwrap_err(), SAME_KEY);
    }
}
