//! Decides which rows of a group of requests are accepted, and which of those certainly have new keys.
//!
//! The others are *late*, and need a lookup: corrections, repeated rows, further fields of a row, and filled gaps.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use arrow::error::ArrowError;
use overlay_cluster::tables::TableCatalog;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::stats::{Bounds, unix_seconds};
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{Date, DateRange, TableSchema, Team};
use overlay_devices::ARRIVAL_COLUMN;
use overlay_storage::points::ConflictRule;
use overlay_storage::rows::{sort_partial_rows, time_ranges};
use overlay_transport::services::{RejectedRows, RowOutcome};
use rustc_hash::FxHashSet;

use super::CELLS_MAX;
use super::deferral::are_within;
use super::key_index::{self, KeyIndex};
use super::points::{FittedRows, fit, is_keyed_by_time};
use crate::write::queues::RowWrite;

/// The maximum number of series that are written to one table in an hour. Each takes about 80 bytes of memory.
pub const SERIES_MAX: usize = 1_000_000;
/// The maximum number of time ranges in a segment. Each has its own runs, and becomes a partition.
pub const TIME_RANGES_MAX: usize = 1024;
/// A write that gives a segment more time ranges first checks that the catalog has room for their partitions. A later
/// flush could not report a full catalog to the client.
const UNCHECKED_TIME_RANGES: usize = 32;

/// Says whether a request may change the values that a table has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Overwrite,
    /// Its token may only append.
    Append,
    /// It is a caretaker's, and may not even add fields to a stored row.
    Insert,
    /// It has waited on a paused node, and may be older than the stored values.
    Delayed,
    /// It is an upload, which is declined unless all its keys are new.
    Upload,
}

/// What the decisions depend on.
pub struct Classifier {
    pub schema: TableSchema,
    /// The Unix time in seconds before which rows have expired.
    pub expired_before_s: Option<i64>,
    /// The teams that have too few live nodes to store their dates.
    pub teams_down: Vec<(Team, DateRange)>,
    /// The starts of the time ranges in the log's current segment, in Unix seconds.
    pub time_ranges: BTreeSet<i64>,
    pub catalog: Arc<TableCatalog>,
}

/// The decisions for one request.
pub struct Decision {
    pub outcome: RowOutcome,
    /// The reason why some or all of its rows cannot be written now.
    pub failure: Option<Failure>,
    pub access: Access,
    /// The rows to write.
    pub rows: FittedRows,
    /// Which of `rows` may have a stored key.
    pub is_late: BooleanBuffer,
}

impl Classifier {
    /// Decides on a request, and records its keys in `index`.
    pub fn decide(&mut self, index: &mut KeyIndex, write: RowWrite, access: Access) -> Result<Decision, ArrowError> {
        let schema = &self.schema;
        let mut outcome = RowOutcome::default();
        let without_rows = |outcome, failure| {
            let rows = FittedRows::all(RecordBatch::new_empty(Arc::clone(schema.arrow())));
            Ok(Decision { outcome, failure, access, rows, is_late: BooleanBuffer::new_unset(0) })
        };
        let rows = match &write.upload_schema {
            Some(upload_schema) if upload_schema != schema => return without_rows(RowOutcome::DECLINED, None),
            Some(_) => FittedRows::all(write.rows),
            None => fit(schema, write.rows, &mut outcome.rejected)?,
        };
        let mut keys = key_index::keys(schema, &rows.rows);
        let mut rows = reject_expired(schema, rows, &mut keys, self.expired_before_s, &mut outcome.rejected)?;

        let mut ranges: BTreeSet<i64> = time_ranges(schema, &rows.rows)?.into_keys().collect();
        let mut failure = check_teams(&self.teams_down, ranges.iter()).err();
        let is_divisible = ranges.len() > 1;
        ranges.extend(&self.time_ranges);
        if ranges.len() > TIME_RANGES_MAX && is_divisible {
            return without_rows(RowOutcome::DECLINED, None);
        }
        failure = failure.or_else(|| self.check_room(ranges.len()).err());
        if access == Access::Upload {
            let may_exceed_series = index.series() + keys.len() > SERIES_MAX;
            if !outcome.rejected.is_empty() || failure.is_some() || may_exceed_series {
                return without_rows(RowOutcome::DECLINED, None);
            }
        } else if failure.is_some() {
            return without_rows(RowOutcome::default(), failure);
        }
        self.time_ranges = ranges;

        let mut is_late: BooleanBuffer = keys.iter().map(|key| !index.is_new(*key)).collect();
        let is_admitted: BooleanBuffer = keys.iter().map(|key| index.insert(*key, SERIES_MAX)).collect();
        if let Some(rejected) = rows.rejection(&!&is_admitted, || {
            format!("too many series: a table takes {SERIES_MAX} combinations of tags in an hour; make the varying tag a field")
        }) {
            outcome.rejected.push(rejected);
            rows = rows.select(&is_admitted)?;
            is_late = is_admitted.set_indices().map(|row| is_late.value(row)).collect();
        }
        Ok(Decision { outcome, failure: None, access, rows, is_late })
    }

    /// Fails unless the segment may have this many time ranges.
    fn check_room(&self, ranges: usize) -> Result<(), Failure> {
        if ranges <= UNCHECKED_TIME_RANGES.max(self.time_ranges.len()) {
            return Ok(());
        }
        if ranges > TIME_RANGES_MAX {
            let message =
                format!("the table has unflushed rows in {TIME_RANGES_MAX} time ranges; see the Leader's log");
            return Err(Failure::new(Reason::NotReplicated, message));
        }
        Ok(self.catalog.check_room_for(ranges)?)
    }
}

impl Decision {
    /// Returns whether any row of the request is accepted, which may repeat a stored one.
    pub fn has_accepted_rows(&self) -> bool {
        let rejected: BTreeSet<_> = self.outcome.rejected.iter().flat_map(|group| &group.rows).collect();
        !self.outcome.is_declined && self.rows.positions.iter().any(|position| !rejected.contains(position))
    }

    pub fn has_late_rows(&self) -> bool {
        self.is_late.count_set_bits() > 0
    }

    pub fn conflict_rule(&self) -> ConflictRule {
        match self.access {
            Access::Overwrite => ConflictRule::Protect(self.rows.labels.clone()),
            Access::Append | Access::Delayed => {
                let columns = 0..self.rows.rows.num_columns();
                // A repeated reading arrives at another time, and keeps its first arrival.
                match self.rows.rows.schema_ref().column_with_name(ARRIVAL_COLUMN) {
                    Some((ignored, _)) => {
                        let protected = columns.filter(|column| *column != ignored).collect();
                        ConflictRule::ProtectAndIgnore { protected, ignored }
                    }
                    None => ConflictRule::Protect(columns.collect()),
                }
            }
            Access::Insert | Access::Upload => ConflictRule::NewKeysOnly,
        }
    }

    /// Records which rows have broken the [rule](Self::conflict_rule).
    pub fn reject_conflicts(&mut self, is_conflict: &BooleanBuffer) {
        let reason = || match self.access {
            Access::Append => {
                "an append token cannot change a stored value; use a token with the role write".to_owned()
            }
            Access::Insert => "a line has the key of a stored row, which a caretaker cannot change".to_owned(),
            Access::Delayed => "the line waited on a paused node, and the row has other values; repeat it".to_owned(),
            Access::Overwrite | Access::Upload => self.rows.label_conflict(),
        };
        match self.rows.rejection(is_conflict, reason) {
            Some(_) if self.access == Access::Upload => self.outcome = RowOutcome::DECLINED,
            rejected => self.outcome.rejected.extend(rejected),
        }
    }

    /// Drops the late rows within these Unix times in seconds, because the rows with their keys cannot be read.
    pub fn fail_within(
        &mut self,
        schema: &TableSchema,
        times: Bounds<i64>,
        failure: &Failure,
    ) -> Result<(), ArrowError> {
        let mut is_kept = !&(&are_within(schema, &self.rows.rows, times) & &self.is_late);
        if is_kept.count_set_bits() == is_kept.len() {
            return Ok(());
        }
        if self.access == Access::Upload {
            self.outcome = RowOutcome::DECLINED;
            is_kept = BooleanBuffer::new_unset(is_kept.len());
        } else {
            self.failure = Some(failure.clone());
        }
        self.rows = self.rows.select(&is_kept)?;
        self.is_late = is_kept.set_indices().map(|row| self.is_late.value(row)).collect();
        Ok(())
    }
}

/// Moves the rows before the Unix time `limit_s` to `rejected`, and removes their `keys`. Returns the others.
pub fn reject_expired(
    schema: &TableSchema,
    rows: FittedRows,
    keys: &mut Vec<key_index::Key>,
    limit_s: Option<i64>,
    rejected: &mut Vec<RejectedRows>,
) -> Result<FittedRows, ArrowError> {
    let Some((limit_s, time)) = limit_s.zip(schema.time_column()) else { return Ok(rows) };
    let last_second = |value| schema.last_second_of(unix_seconds(value, &schema.columns[time].data_type));
    let is_expired: BooleanBuffer = keys.iter().map(|(_, time)| last_second(*time) < limit_s).collect();
    let begin = Date::from_unix_seconds(limit_s).unwrap_or(Date::NONE);
    rejected.extend(rows.rejection(&is_expired, || {
        format!("points beyond retention policy: the table keeps the rows from {begin} on")
    }));
    keys.retain(|(_, time)| last_second(*time) >= limit_s);
    rows.select(&!&is_expired)
}

/// Returns whether the points of several requests have the same effect if they are written as one request.
///
/// That needs all of them to fit the table as it is. Lines of one request may overwrite each other, so the keys must
/// also be distinct unless the caller may overwrite values.
pub fn can_combine(schema: &TableSchema, points: &RecordBatch, may_overwrite: bool) -> bool {
    if !is_keyed_by_time(schema) || points.num_rows() * schema.columns.len() > CELLS_MAX {
        return false;
    }
    let mut rejected = Vec::new();
    let Ok(fitted) = fit(schema, points.clone(), &mut rejected) else { return false };
    if !rejected.is_empty() || !fitted.labels.is_empty() {
        return false;
    }
    may_overwrite || FxHashSet::from_iter(key_index::keys(schema, &fitted.rows)).len() == points.num_rows()
}

/// Fails if one of the time ranges with these starts, in Unix seconds, belongs to a team that is down.
pub fn check_teams<'a>(teams_down: &[(Team, DateRange)], starts: impl Iterator<Item = &'a i64>) -> Result<(), Failure> {
    for date in starts.filter_map(|start| Date::from_unix_seconds(*start)) {
        if let Some((team, _)) = teams_down.iter().find(|(_, range)| range.contains(date)) {
            let message = format!("team {team}, which stores {date}, has no live node, or fewer than replicas_min");
            return Err(Failure::new(Reason::NotReplicated, message));
        }
    }
    Ok(())
}

/// Returns the columns in which a point without a value keeps the stored one.
fn optional_fields(schema: &TableSchema) -> UnstatedColumns {
    let is_optional = |column: &usize| schema.columns[*column].nullable && !schema.series_key.contains(column);
    UnstatedColumns((0..schema.columns.len()).filter(is_optional).collect())
}

/// Sorts rows, and merges the fields of those with one key.
pub fn upsert_fields(schema: &TableSchema, batches: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
    sort_partial_rows(schema, batches, &optional_fields(schema))
}

#[cfg(test)]
mod tests {
    use arrow::array::Date32Array;
    use arrow::datatypes::DataType;
    use overlay_cluster::tables::TableVersion;
    use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition};

    use super::*;

    #[test]
    fn divides_or_fails_requests_beyond_the_time_ranges_of_a_segment() {
        let definition = TableDefinition {
            columns: vec![ColumnDef::new("day", DataType::Date32, ColumnRole::Time)],
            has_unique_key: true,
            granularity: Some(Granularity::Day),
            ..TableDefinition::default()
        };
        let schema = TableSchema::new(definition).unwrap();
        let version = TableVersion { number: 1, created_at: 0, schema: schema.clone(), partitions: Vec::new() };
        let mut index = KeyIndex::new(&version);
        let mut classifier = Classifier {
            schema: schema.clone(),
            expired_before_s: None,
            teams_down: Vec::new(),
            time_ranges: BTreeSet::new(),
            catalog: Arc::default(),
        };
        // Returns the number of accepted rows, whether the request is declined, and the reason of its failure.
        let mut decide = |days: Vec<i32>| {
            let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![Arc::new(Date32Array::from(days))]);
            let write = RowWrite {
                table: "t".to_owned(),
                rows: rows.unwrap(),
                upload_schema: None,
                token_hashes: Vec::new(),
                billed_team: None,
                last_change: None,
            };
            let Decision { rows, outcome, failure, .. } =
                classifier.decide(&mut index, write, Access::Overwrite).unwrap();
            (rows.rows.num_rows(), outcome.is_declined, failure.and_then(|failure| failure.reason))
        };
        let limit = i32::try_from(TIME_RANGES_MAX).unwrap();
        assert_eq!(decide((0..=limit).collect()), (0, true, None));
        assert_eq!(decide((0..limit).collect()), (TIME_RANGES_MAX, false, None));
        assert_eq!(decide(vec![limit]), (0, false, Some(Reason::NotReplicated)));
        assert_eq!(decide(vec![0]), (1, false, None));
    }
}
