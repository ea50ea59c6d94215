//! Decides for each row of a group of requests whether it enters the log, takes the ordinary write path, or is rejected.
//!
//! Only new keys enter the log. The other rows are *late*: corrections, further fields of a row, and filled gaps.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use arrow::error::ArrowError;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::stats::unix_seconds;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{Date, DateRange, TableSchema, Team};
use overlay_storage::rows::{sort_partial_rows, time_ranges};
use overlay_transport::services::RowOutcome;

use super::key_index::{self, KeyIndex};
use super::points::{FittedRows, fit};
use crate::write::queues::RowWrite;

/// The maximum number of series that are written to one table in an hour. Each takes about 80 bytes of memory.
pub const SERIES_MAX: usize = 1_000_000;
/// The maximum number of time ranges in a segment. Each becomes a partition, and a flush has nobody to tell that the
/// catalog is full.
const TIME_RANGES_MAX: usize = 32;

/// What the decisions depend on.
pub struct Classifier {
    pub schema: TableSchema,
    /// The Unix time in seconds before which rows have expired.
    pub expired_before_s: Option<i64>,
    /// The teams that have too few live nodes to store their dates.
    pub teams_down: Vec<(Team, DateRange)>,
    /// The starts of the time ranges in the log's current segment, in Unix seconds.
    pub time_ranges: BTreeSet<i64>,
}

/// The decisions for one request.
#[derive(Default)]
pub struct Decision {
    pub outcome: RowOutcome,
    pub late_rows: Option<FittedRows>,
    /// The reason why none of its rows can be written now.
    pub failure: Option<Failure>,
}

impl Classifier {
    /// Decides on each request, and records its keys in `index`. Also returns the rows for the log, sorted.
    pub fn decide(
        mut self,
        index: &mut KeyIndex,
        writes: Vec<RowWrite>,
    ) -> Result<(Vec<Decision>, RecordBatch), ArrowError> {
        let mut new_rows = Vec::new();
        let decisions: Result<_, _> =
            writes.into_iter().map(|write| self.decide_one(index, write, &mut new_rows)).collect();
        Ok((decisions?, upsert_fields(&self.schema, &new_rows)?))
    }

    fn decide_one(
        &mut self,
        index: &mut KeyIndex,
        write: RowWrite,
        new_rows: &mut Vec<RecordBatch>,
    ) -> Result<Decision, ArrowError> {
        let schema = &self.schema;
        let mut outcome = RowOutcome::default();
        let declined = || Decision { outcome: RowOutcome::DECLINED, ..Decision::default() };
        let mut rows = match &write.upload_schema {
            Some(upload_schema) if upload_schema != schema => return Ok(declined()),
            Some(_) => FittedRows::all(write.rows),
            None => fit(schema, write.rows, &mut outcome.rejected)?,
        };
        let mut keys = key_index::keys(schema, &rows.rows);
        if let Some((limit_s, time)) = self.expired_before_s.zip(schema.time_column()) {
            let last_second = |value| schema.last_second_of(unix_seconds(value, &schema.columns[time].data_type));
            let is_expired: BooleanBuffer = keys.iter().map(|(_, time)| last_second(*time) < limit_s).collect();
            let begin = Date::from_unix_seconds(limit_s).unwrap_or(Date::NONE);
            outcome.rejected.extend(rows.rejection(&is_expired, || {
                format!("points beyond retention policy: the table keeps the rows from {begin} on")
            }));
            keys.retain(|(_, time)| last_second(*time) >= limit_s);
            rows = rows.select(&!&is_expired)?;
        }

        let mut ranges: BTreeSet<i64> = time_ranges(schema, &rows.rows)?.into_keys().collect();
        let failure = check_teams(&self.teams_down, ranges.iter()).err();
        ranges.extend(&self.time_ranges);
        let has_room = ranges.len() <= TIME_RANGES_MAX;
        let is_new: BooleanBuffer = keys.iter().map(|key| has_room && index.is_new(*key)).collect();
        if write.upload_schema.is_some() {
            let may_exceed_series = index.written_series() + keys.len() > SERIES_MAX;
            if is_new.count_set_bits() < keys.len()
                || !outcome.rejected.is_empty()
                || failure.is_some()
                || may_exceed_series
            {
                return Ok(declined());
            }
        } else if failure.is_some() {
            return Ok(Decision { failure, ..Decision::default() });
        }
        if has_room {
            self.time_ranges = ranges;
        }
        let is_admitted: BooleanBuffer = keys.iter().map(|key| index.insert(*key, SERIES_MAX)).collect();
        outcome.rejected.extend(rows.rejection(&!&is_admitted, || {
            format!("too many series: a table takes {SERIES_MAX} combinations of tags in an hour; make the varying tag a field")
        }));
        new_rows.push(rows.select(&(&is_admitted & &is_new))?.rows);
        let is_late = &is_admitted & &!&is_new;
        let late_rows = (is_late.count_set_bits() > 0).then(|| rows.select(&is_late)).transpose()?;
        Ok(Decision { outcome, late_rows, failure: None })
    }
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
pub fn optional_fields(schema: &TableSchema) -> UnstatedColumns {
    let is_optional = |column: &usize| schema.columns[*column].nullable && !schema.series_key.contains(column);
    UnstatedColumns((0..schema.columns.len()).filter(is_optional).collect())
}

/// Sorts rows, and merges the fields of those with one key.
pub fn upsert_fields(schema: &TableSchema, batches: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
    sort_partial_rows(schema, batches, &optional_fields(schema))
}
