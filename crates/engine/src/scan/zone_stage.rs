//! The operation that a scanning node applies to a zone's matching rows before sending them ([`PartialStage`]).

use arrow::array::{BooleanBufferBuilder, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortColumn, SortOptions, lexsort_to_indices};
use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use overlay_columnar::zone_rows::{ZoneColumnView, ZoneRows};
use overlay_core::TableSchema;
use overlay_core::plural::plural;

use super::predicate::Matches;
use super::zone_groups::ZoneGroups;
use crate::message::{PartialStage, TopRows};

/// A stage, ready to be applied to zones.
pub enum ZoneStage {
    Groups(ZoneGroups),
    Top(TopRows),
}

impl ZoneStage {
    /// Prepares a stage for zones with the schema `table`.
    ///
    /// # Errors
    /// Fails if the stage is invalid. Our planner never produces such a stage, but requests from other nodes are not
    /// trusted.
    pub fn new(stage: &PartialStage, functions: &TaskContext, table: &TableSchema) -> Result<ZoneStage> {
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
                Ok(ZoneStage::Top(top.clone()))
            }
        }
    }
}

/// Narrows the matches to a superset of the top-k rows. If the first sort key is dictionary-encoded, a histogram of its
/// codes leaves few rows to sort.
fn top_candidates(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Matches {
    let Some(order) = top.order.first() else { return matches };
    let ZoneColumnView::Coded(coded, rows) = zone.column(order.column) else { return matches };
    let (codes, value_count) = (coded.codes(rows), coded.value_count());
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
pub(super) fn top_matches(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Result<Matches> {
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
