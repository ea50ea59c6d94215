//! The operation that a scanning node applies to a zone's matching rows before sending them ([`PartialStage`]).

use std::collections::BinaryHeap;

use arrow::array::{BooleanBufferBuilder, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortColumn, SortOptions, lexsort_to_indices};
use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use overlay_columnar::ordered;
use overlay_columnar::zone_rows::{ZoneColumnView, ZoneRows};
use overlay_core::TableSchema;
use overlay_core::plural::plural;
use parking_lot::Mutex;

use super::predicate::{Matches, ZoneFilter};
use super::zone_groups::ZoneGroups;
use crate::message::{PartialStage, TopRows};
use crate::storage::zone_index::Bounds;

/// A stage, ready to be applied to zones.
pub enum ZoneStage {
    Groups(ZoneGroups),
    Top(TopK),
}

impl ZoneStage {
    /// Prepares a stage for the rows that `filter` selects from zones with the schema `table`.
    ///
    /// # Errors
    /// Fails if the stage is invalid. Our planner never produces such a stage, but requests from other nodes are not
    /// trusted.
    pub fn new(
        stage: &PartialStage,
        functions: &TaskContext,
        table: &TableSchema,
        filter: &ZoneFilter,
    ) -> Result<ZoneStage> {
        match stage {
            PartialStage::Aggregate(aggregate) => {
                Ok(ZoneStage::Groups(ZoneGroups::new(aggregate.bind(functions, table.arrow())?, table)?))
            }
            PartialStage::Top(top) => {
                let columns = table.columns.len();
                let is_in_range = top.order.iter().all(|order| order.column < columns);
                if !is_in_range || top.order.is_empty() || top.order.len() > columns {
                    let columns = plural(columns, "column");
                    return plan_err!("invalid top-k sort keys {:?} for a table with {columns}", top.order);
                }
                let may_have_nulls = !filter.rejects_nulls(top.order[0].column);
                Ok(ZoneStage::Top(TopK { top: top.clone(), best: Mutex::default(), may_have_nulls }))
            }
        }
    }
}

/// A top-k stage that skips rows that cannot improve on those of the zones scanned so far.
///
/// A skipped row sorts after `count` other rows, so it is not in the result whether or not those rows reach the reader.
pub struct TopK {
    top: TopRows,
    /// The best ranks of the first sort key so far, at most `top.count`.
    best: Mutex<BinaryHeap<i128>>,
    /// Whether the first sort key can be null in a matching row.
    may_have_nulls: bool,
}

impl TopK {
    /// Returns the most rows that a zone emits.
    pub(super) fn count(&self) -> usize {
        self.top.count
    }

    /// Returns the matching rows of a zone that may be among the first.
    pub(super) fn select(&self, zone: &ZoneRows, matches: Matches) -> Result<Matches> {
        if matches.rows == 0 {
            return Ok(matches);
        }
        let rows = matches.mask().cloned().unwrap_or_else(|| BooleanBuffer::new_set(zone.len()));
        let matches = top_matches(&self.top, zone, Matches::from_mask(self.within_threshold(zone, rows)).simplified())?;
        if matches.rows == 0 {
            return Ok(matches);
        }
        if let Some(keys) = ordered::keys(zone.select(&[self.top.order[0].column], matches.mask())?.column(0)) {
            let mut best = self.best.lock();
            for key in &keys {
                best.push(self.rank(key));
                if best.len() > self.top.count {
                    best.pop();
                }
            }
        }
        Ok(matches)
    }

    /// Maps a value of the first sort key to a number that ascends in sort order.
    fn rank(&self, key: Option<i64>) -> i128 {
        let order = self.top.order[0];
        match key {
            Some(key) => i128::from(if order.descending { !key } else { key }),
            None if order.nulls_first => i128::MIN,
            None => i128::MAX,
        }
    }

    /// Returns the worst rank among the best rows so far, once there are enough of them.
    fn threshold(&self) -> Option<i128> {
        Some(self.best.lock()).filter(|best| best.len() == self.top.count).and_then(|best| best.peek().copied())
    }

    /// Returns the first sort key's column, if it is [`ordered`].
    pub(super) fn ordered_column(&self, table: &TableSchema) -> Option<usize> {
        Some(self.top.order[0].column).filter(|column| ordered::is_ordered(&table.columns[*column].data_type))
    }

    /// Returns the best rank that a row of a zone can have, given its bounds in [`TopK::ordered_column`].
    pub(super) fn best_rank(&self, bounds: &Bounds) -> i128 {
        let best_value = self.rank(Some(if self.top.order[0].descending { bounds.high } else { bounds.low }));
        if bounds.has_nulls && self.may_have_nulls { best_value.min(self.rank(None)) } else { best_value }
    }

    /// Returns whether no row of a zone is among the first, given its bounds in [`TopK::ordered_column`].
    pub(super) fn excludes(&self, bounds: &Bounds) -> bool {
        self.threshold().is_some_and(|threshold| self.best_rank(bounds) > threshold)
    }

    /// Removes the `rows` whose first sort key ranks after the best rows so far.
    pub(super) fn within_threshold(&self, zone: &ZoneRows, rows: BooleanBuffer) -> BooleanBuffer {
        let Some(rank) = self.threshold().filter(|rank| *rank != i128::MAX) else { return rows };
        let order = self.top.order[0];
        let between = |low, high| zone.rows_between(order.column, low, high, &rows);
        let within = match i64::try_from(rank) {
            // The best rows are all null.
            Err(_) => between(i64::MIN, i64::MAX).map(|values| &rows & &!&values),
            Ok(i64::MAX) => None,
            // Removing the worse values keeps the nulls.
            Ok(rank) if order.nulls_first && self.may_have_nulls => {
                let worse = if order.descending { between(i64::MIN, !rank - 1) } else { between(rank + 1, i64::MAX) };
                worse.map(|worse| &rows & &!&worse)
            }
            Ok(rank) if order.descending => between(!rank, i64::MAX),
            Ok(rank) => between(i64::MIN, rank),
        };
        within.unwrap_or(rows)
    }
}

/// Narrows the matches to a superset of the top-k rows. If the first sort key is dictionary-encoded, a histogram of its
/// codes leaves few rows to sort.
fn top_candidates(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Matches {
    let Some(order) = top.order.first() else { return matches };
    let ZoneColumnView::Coded(coded, rows) = zone.column(order.column) else { return matches };
    let codes = coded.codes(rows);
    let value_count = coded.value_count();
    // The rank of a code in sort order. Nulls rank before or after all values.
    let rank = |code: u16| match usize::from(code) {
        null_code if null_code == value_count && order.nulls_first => 0,
        null_code if null_code == value_count => value_count + 1,
        code if order.descending => value_count - code,
        code => code + 1,
    };
    let mut rows_per_rank = vec![0_usize; value_count + 2];
    matches.for_each_span(zone, |span| codes[span].iter().for_each(|code| rows_per_rank[rank(*code)] += 1));
    let mut rows = 0;
    let cutoff_rank = rows_per_rank.iter().position(|count| {
        rows += count;
        rows >= top.count
    });
    // Include one more rank, because 0.0 and -0.0 are adjacent and may sort either way.
    let cutoff_rank = cutoff_rank.map_or(value_count + 1, |cutoff_rank| cutoff_rank + 1);
    let candidate_mask = BooleanBuffer::collect_bool(zone.len(), |row| rank(codes[row]) <= cutoff_rank);
    Matches::from_mask(match matches.mask() {
        Some(mask) => mask & &candidate_mask,
        None => candidate_mask,
    })
}

/// Returns the first `top.count` matching rows in sort order.
fn top_matches(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Result<Matches> {
    if matches.rows <= top.count {
        return Ok(matches);
    }
    let matches = top_candidates(top, zone, matches);
    let columns: Vec<usize> = top.order.iter().map(|order| order.column).collect();
    let values = zone.select(&columns, matches.mask())?;
    let sort_columns = values.columns().iter().zip(&top.order).map(|(values, order)| SortColumn {
        values: values.clone(),
        options: Some(SortOptions { descending: order.descending, nulls_first: order.nulls_first }),
    });
    let top_indices: UInt32Array = lexsort_to_indices(&sort_columns.collect::<Vec<_>>(), Some(top.count))?;
    let matching_rows: Option<Vec<usize>> = matches.mask().map(|bits| bits.set_indices().collect());
    let mut mask = BooleanBufferBuilder::new(zone.len());
    mask.append_n(zone.len(), false);
    for row in top_indices.values() {
        let row = *row as usize;
        mask.set_bit(matching_rows.as_ref().map_or(row, |rows| rows[row]), true);
    }
    Ok(Matches::from_mask(mask.finish()))
}
