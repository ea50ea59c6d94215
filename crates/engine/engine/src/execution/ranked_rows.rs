//! Finds the rows that sort first in each partition of a window.

use arrow::array::{Array, ArrayRef, Int64Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::SortOptions;
use datafusion::common::Result;

use crate::aggregation::encode_as_integers;

/// The partition of each row, and a rank that ascends in sort order.
pub struct RankedRows {
    ranks: Vec<i64>,
    partitions: Vec<u32>,
    is_descending: bool,
}

impl RankedRows {
    /// Ranks rows by their `values`. Fails if those are not numbers, times or Booleans.
    pub fn new(values: &ArrayRef, options: SortOptions, partitions: Vec<u32>) -> Result<RankedRows> {
        let ranks = ascending_ranks(&encode_as_integers(values)?, options);
        Ok(RankedRows { ranks, partitions, is_descending: options.descending })
    }

    /// Updates `best`, which has the best `count` ranks of each partition, the worst first.
    pub fn insert_into(&self, best: &mut [i64], count: usize) {
        // This test has no branches, so its cache misses overlap.
        let mut rows: Vec<usize> = self.are_among(best, count).set_indices().collect();
        // Times ascend, so this order finds the best rows first.
        if self.is_descending {
            rows.reverse();
        }
        for row in rows {
            let rank = self.ranks[row];
            let best = &mut best[self.partitions[row] as usize * count..][..count];
            if rank < best[0] {
                let position = best.partition_point(|other| *other > rank) - 1;
                best.copy_within(1..=position, 0);
                best[position] = rank;
            }
        }
    }

    /// Returns which rows rank no worse than the worst of the `count` ranks that `best` has for their partition.
    pub fn are_among(&self, best: &[i64], count: usize) -> BooleanBuffer {
        let RankedRows { ranks, partitions, .. } = self;
        BooleanBuffer::collect_bool(ranks.len(), |row| ranks[row] <= best[partitions[row] as usize * count])
    }
}

/// Returns a number for each of `values` that never descends in the sort order of `options`.
pub(crate) fn ascending_ranks(values: &Int64Array, options: SortOptions) -> Vec<i64> {
    let flip = if options.descending { -1 } else { 0 };
    let mut ranks: Vec<i64> = values.values().iter().map(|key| key ^ flip).collect();
    if let Some(nulls) = values.nulls() {
        let null_rank = if options.nulls_first { i64::MIN } else { i64::MAX };
        (!nulls.inner()).set_indices().for_each(|row| ranks[row] = null_rank);
    }
    ranks
}
