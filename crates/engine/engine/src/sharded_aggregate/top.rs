//! Selects the groups of a table that may be among the first of a sort, before their rows are built.

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::{SortOptions, take};
use datafusion::common::Result;
use overlay_columnar::ordered;

use super::keys::KeyCodec;
use super::table::GroupTable;
use crate::execution::ranked_rows::ascending_ranks;

/// The rows that a sort with a limit needs.
#[derive(Debug, Clone)]
pub struct TopGroups {
    /// The leading sort keys, which are output columns of the grouping.
    pub order: Vec<(usize, SortOptions)>,
    /// Whether the sort has no further keys.
    pub is_complete: bool,
    /// The limit with its offset, at least 1.
    pub count: usize,
}

/// Returns those of `candidates` that are among the first. Groups that only a string tells apart are all retained.
pub(super) fn first_groups(
    top: &TopGroups,
    mut candidates: Vec<u32>,
    keys: &KeyCodec,
    table: &GroupTable,
    results: &[ArrayRef],
) -> Result<Vec<u32>> {
    let mut selected = Vec::new();
    for (position, (column, options)) in top.order.iter().enumerate() {
        let wanted = top.count - selected.len();
        let values = match column.checked_sub(keys.layout.key_count()) {
            _ if candidates.len() <= wanted => None,
            None => keys.numbers(*column, table, &candidates),
            Some(call) => ordered::keys(&take(&results[call], &UInt32Array::from(candidates.clone()), None)?),
        };
        let Some(values) = values else { break };
        let ranks = ascending_ranks(&values, *options);
        let last = *ranks.clone().select_nth_unstable(wanted - 1).1;
        let mut ties = Vec::new();
        for (group, rank) in candidates.into_iter().zip(ranks) {
            if rank < last {
                selected.push(group);
            } else if rank == last {
                ties.push(group);
            }
        }
        candidates = ties;
        // NULL has the rank of an extreme number, so a tie there may not be a real one.
        if last == i64::MIN || last == i64::MAX {
            break;
        }
        if top.is_complete && position + 1 == top.order.len() {
            candidates.truncate(top.count - selected.len());
        }
    }
    selected.extend(candidates);
    Ok(selected)
}
