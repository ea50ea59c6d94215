//! Finds the zones whose bounds overlap one of [`ScanJobs::needed_ranges`].

use overlay_core::stats::PartitionStats;

use super::ScanJobs;
use crate::range_predicate::RangePredicate;
use crate::storage::disk_partition::OpenPartition;
use crate::storage::store::MemoryPartition;
use crate::storage::zone_index::Verdict;

/// The most ranges with which the zones of a partition are compared. That takes about as long as reading a zone.
const RANGES_MAX: usize = 256;

impl ScanJobs {
    /// Returns whether each zone of a partition is needed, or `None` if that is unknown.
    pub(super) fn needed_zones(&self, partition: &MemoryPartition) -> Option<Vec<bool>> {
        let mut needed = vec![false; partition.zones.len()];
        for range in overlapping(self.needed_ranges.as_deref()?, &partition.stats)? {
            let terms = partition.index.resolve(range)?;
            for (zone, is_needed) in needed.iter_mut().enumerate() {
                *is_needed |= terms.verdict(zone) != Verdict::NoRow;
            }
        }
        Some(needed)
    }

    /// Like [`ScanJobs::needed_zones`], for some `zones` of a file.
    pub(super) fn needed_file_zones(
        &self,
        file: &OpenPartition,
        stats: &PartitionStats,
        zones: &[usize],
    ) -> Option<Vec<bool>> {
        let mut needed = vec![false; zones.len()];
        for range in overlapping(self.needed_ranges.as_deref()?, stats)? {
            let decisions = Vec::from_iter(range.terms.iter().map(|term| file.decide(term, zones)));
            for (index, is_needed) in needed.iter_mut().enumerate() {
                *is_needed |= decisions.iter().all(|of_term| of_term[index] != Some(false));
            }
        }
        Some(needed)
    }
}

/// Returns the ranges that overlap a partition, or `None` if there are too many.
fn overlapping<'a>(ranges: &'a [RangePredicate], stats: &PartitionStats) -> Option<Vec<&'a RangePredicate>> {
    let ranges = Vec::from_iter(ranges.iter().filter(|range| range.may_match(stats)));
    (ranges.len() <= RANGES_MAX).then_some(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_ranges_exclude_nothing() {
        let ranges = vec![RangePredicate::default(); RANGES_MAX + 1];
        assert!(overlapping(&ranges[1..], &PartitionStats::default()).is_some());
        assert!(overlapping(&ranges, &PartitionStats::default()).is_none());
    }
}
