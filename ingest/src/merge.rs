//! Merges two partitions of the same day by row key: `(parameter, full_aqs_id, utc)`.
//!
//! The result depends only on the two sets of rows, so every node computes the same partition.

use std::collections::BTreeMap;

use arrow::array::{Array, RecordBatch};
use arrow::compute::interleave;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::row_counts::RowCounts;

use crate::error::Error;
use crate::parquet_file::canonical_column;
use crate::replicas::PartitionReplica;
use crate::schema::{COLUMN_COUNT, ROW_ORDER, observations};

/// The partition that holds the result of a merge.
#[derive(Debug, Clone, PartialEq)]
pub enum MergedPartition {
    /// The existing partition already has exactly these rows.
    Existing,
    /// The incoming partition has exactly these rows.
    Incoming,
    /// A new partition with rows from both.
    New(Box<PartitionReplica>),
}

/// Inserts the rows of `incoming` into `existing`, updating rows with the same key. With `replace`, existing rows whose
/// key is not in `incoming` are removed.
///
/// # Errors
/// [`Error::CorruptPartition`] if a file cannot be decoded; [`Error::DayTooLarge`] if the result exceeds
/// [`DAY_BYTES_MAX`] of CSV.
pub fn merge(
    existing: &PartitionReplica,
    incoming: &PartitionReplica,
    replace: bool,
) -> Result<(MergedPartition, RowCounts), Error> {
    let date = incoming.id().date;
    let encode_error = |error: ArrowError| Error::Encode { date, source: error.into() };
    let batches = [existing.rows()?, incoming.rows()?];
    let (sources, counts) = select_rows(&batches).map_err(encode_error)?;
    let keeps_existing_rows = sources.iter().any(|(batch, _)| *batch == EXISTING);
    if counts.inserted + counts.updated == 0 && !(replace && keeps_existing_rows) {
        return Ok((MergedPartition::Existing, counts));
    }
    if replace || !keeps_existing_rows {
        return Ok((MergedPartition::Incoming, counts));
    }
    // The merged partition has no CSV file, but placement needs a CSV size. Estimate it by adding the mean size of an
    // incoming row for each inserted row.
    let row_bytes = incoming.entry().csv_bytes.div_ceil(incoming.entry().rows.max(1));
    let csv_bytes = existing.entry().csv_bytes.saturating_add(row_bytes.saturating_mul(counts.inserted));
    if csv_bytes > DAY_BYTES_MAX {
        return Err(Error::DayTooLarge { date, bytes: csv_bytes, limit: DAY_BYTES_MAX });
    }
    let merged = incoming.with_rows(gather(&batches, &sources).map_err(encode_error)?, csv_bytes)?;
    Ok((MergedPartition::New(Box::new(merged)), counts))
}

const EXISTING: usize = 0;
const INCOMING: usize = 1;

/// The batch and the row index that an output row is taken from.
type RowSource = (usize, usize);

/// Returns one source for each distinct key, in key order. The incoming row wins.
fn select_rows(batches: &[RecordBatch; 2]) -> Result<(Vec<RowSource>, RowCounts), ArrowError> {
    let keys = to_comparable_rows(batches, &ROW_ORDER.map(|column| column as usize))?;
    let values = to_comparable_rows(batches, &Vec::from_iter(0..COLUMN_COUNT))?;
    let mut sources: BTreeMap<_, RowSource> =
        keys[EXISTING].iter().enumerate().map(|(row, key)| (key, (EXISTING, row))).collect();
    let mut counts = RowCounts::default();
    for (row, key) in keys[INCOMING].iter().enumerate() {
        match sources.insert(key, (INCOMING, row)) {
            None => counts.inserted += 1,
            Some((batch, previous_row)) if values[batch].row(previous_row) == values[INCOMING].row(row) => {
                counts.unchanged += 1
            }
            Some(_) => counts.updated += 1,
        }
    }
    Ok((sources.into_values().collect(), counts))
}

/// Encodes `columns` of both batches in Arrow's row format, which compares bytewise.
fn to_comparable_rows(batches: &[RecordBatch; 2], columns: &[usize]) -> Result<[Rows; 2], ArrowError> {
    let schema = observations().project(columns)?;
    let converter =
        RowConverter::new(schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect())?;
    let convert = |batch: &RecordBatch| converter.convert_columns(batch.project(columns)?.columns());
    Ok([convert(&batches[EXISTING])?, convert(&batches[INCOMING])?])
}

fn gather(batches: &[RecordBatch; 2], sources: &[RowSource]) -> Result<RecordBatch, ArrowError> {
    let column = |index| {
        let inputs: [&dyn Array; 2] = batches.each_ref().map(|batch| batch.column(index).as_ref());
        canonical_column(&interleave(&inputs, sources)?)
            .ok_or_else(|| ArrowError::ComputeError(format!("column {index} has an invalid dictionary")))
    };
    RecordBatch::try_new(observations(), (0..COLUMN_COUNT).map(column).collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::Dataset;

    /// Maps (parameter, site, hour) to a concentration.
    type Readings = BTreeMap<(&'static str, u8, u8), i16>;

    /// Parses the readings from CSV text, which is the oracle for a merged partition.
    fn parse_readings(readings: &Readings) -> PartitionReplica {
        let root = tempfile::tempdir().unwrap();
        let day = root.path().join("data/20200810");
        fs::create_dir_all(&day).unwrap();
        let line = |((parameter, site, hour), value): (&(&str, u8, u8), &i16)| {
            format!(
                "41.5,-124.2,2020-08-10T{hour:02}:00,{parameter},{value},PPB,18,62,2,Site {site},Agency,6,84{site}\n"
            )
        };
        fs::write(day.join("20200810-00.csv"), readings.iter().map(line).collect::<String>()).unwrap();
        let replica =
            PartitionReplica::from_csv(&Dataset::open(root.path()).unwrap(), "20200810".parse().unwrap()).unwrap();
        assert_eq!(replica.entry().rows, readings.len() as u64);
        replica
    }

    #[test]
    fn merged_partition_equals_the_parsed_union() {
        let mut outcomes = [0; 3];
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let keys = random.u8(1..=12);
            let mut readings = || -> Readings {
                let reading = |_| {
                    let key = random.u8(..keys);
                    ((["PM2.5", "OZONE"][usize::from(key % 2)], key / 2 % 3, key / 6), [-999, 5][random.usize(..2)])
                };
                (0..keys).map(reading).collect()
            };
            let (old, new, replace) = (readings(), readings(), seed % 4 == 0);
            let mut expected = if replace { Readings::new() } else { old.clone() };
            expected.extend(&new);
            let inserted = new.keys().filter(|key| !old.contains_key(key)).count() as u64;
            let unchanged = new.iter().filter(|(key, value)| old.get(key) == Some(value)).count() as u64;
            let updated = new.len() as u64 - inserted - unchanged;

            let (existing, incoming) = (parse_readings(&old), parse_readings(&new));
            let (merged, counts) = merge(&existing, &incoming, replace).unwrap();
            assert_eq!(counts, RowCounts { inserted, updated, unchanged }, "seed {seed}");
            assert_eq!(merged == MergedPartition::Existing, expected == old, "seed {seed}");
            let (outcome, result) = match merged {
                MergedPartition::Existing => (0, existing),
                MergedPartition::Incoming => (1, incoming),
                MergedPartition::New(replica) => (2, *replica),
            };
            outcomes[outcome] += 1;
            let expected = parse_readings(&expected);
            assert_eq!(result.rows().unwrap(), expected.rows().unwrap(), "seed {seed}");
            assert_eq!(result.entry().stats, expected.entry().stats, "seed {seed}");
        }
        assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
    }
}
