//! The operation that a scanning node applies to a zone's matching rows before sending them ([`PartialStage`]).

use std::collections::BinaryHeap;

use arrow::array::{Array, BooleanBufferBuilder, UInt32Array};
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
        let matches = top_matches(&self.top, zone, self.within_threshold(zone, matches))?;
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

    /// Returns whether no row of a zone is among the first, given its bounds in [`TopK::ordered_column`].
    pub(super) fn excludes(&self, bounds: &Bounds) -> bool {
        let order = self.top.order[0];
        self.threshold().is_some_and(|threshold| {
            let best_key = if order.descending { bounds.high } else { bounds.low };
            let is_null_among_first = bounds.has_nulls && self.may_have_nulls && self.rank(None) <= threshold;
            !is_null_among_first && self.rank(Some(best_key)) > threshold
        })
    }

    /// Removes the matches whose first sort key is a value that ranks after the best rows so far.
    fn within_threshold(&self, zone: &ZoneRows, matches: Matches) -> Matches {
        let Some(rank) = self.threshold().filter(|rank| *rank != i128::MAX) else { return matches };
        let order = self.top.order[0];
        let (low, high) = match i64::try_from(rank) {
            Ok(rank) if order.descending => (!rank, i64::MAX),
            Ok(rank) => (i64::MIN, rank),
            // The best rows are all null.
            Err(_) => (1, 0),
        };
        let mask = match zone.column(order.column) {
            ZoneColumnView::Coded(coded, rows) => {
                let mut words = vec![0; zone.len().div_ceil(64)];
                let mut codes = vec![coded.codes_between(low, high)];
                let has_first_nulls = order.nulls_first && self.may_have_nulls;
                codes.extend(has_first_nulls.then(|| coded.value_count()..coded.value_count() + 1));
                for codes in codes.iter().filter(|codes| !codes.is_empty()) {
                    coded.set_matching_bits(rows.clone(), codes, rows.start, &mut words);
                }
                BooleanBuffer::new(words.into(), 0, zone.len())
            }
            ZoneColumnView::Rows(values) => match (ordered::mask_between(&values, low, high), values.nulls()) {
                (Some(mask), Some(nulls)) => &mask | &!nulls.inner(),
                (Some(mask), None) => mask,
                (None, _) => return matches,
            },
            ZoneColumnView::Runs(_) | ZoneColumnView::NotRead => return matches,
        };
        Matches::from_mask(matches.mask().map_or_else(|| mask.clone(), |matching| matching & &mask))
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
