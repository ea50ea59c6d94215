//! Selects the latest matching row of each series in a zone.
//!
//! The rows of a series are adjacent and ascend in time, so that row is the last match in a run of equal tags. Finding it
//! decodes nothing, and the reader receives one row per series and zone.

use arrow::array::BooleanBufferBuilder;
use overlay_columnar::zone_rows::ZoneRows;

use super::predicate::{Matches, ZoneFilter};

/// The average length of a zone's runs from which their last rows are selected. Shorter runs are left in place, which
/// costs less than copying a row of each.
const RUN_ROWS_MIN: usize = 64;

/// Narrows `matches` to a superset of the latest ones for each combination of the tags that `filter` projects.
pub(super) fn select(filter: &ZoneFilter, zone: &ZoneRows, matches: Matches) -> Matches {
    let table = filter.table();
    let tags = filter.projection().iter().filter(|column| table.is_tag(**column));
    let is_constant_in_runs = tags.chain(&table.series_key).all(|column| zone.all_run_values(*column).is_some());
    let runs = zone.runs().len();
    if !is_constant_in_runs || runs == 0 || zone.len() < runs * RUN_ROWS_MIN {
        return matches;
    }
    let mut latest = BooleanBufferBuilder::new(zone.len());
    latest.append_n(zone.len(), false);
    for run in zone.run_ranges().filter(|run| !run.is_empty()) {
        let end = match matches.mask() {
            Some(mask) => mask.slice(run.start, run.len()).set_slices().last().map_or(0, |(_, end)| end),
            None => run.len(),
        };
        if end > 0 {
            latest.set_bit(run.start + end - 1, true);
        }
    }
    Matches::from_mask(latest.finish())
}
