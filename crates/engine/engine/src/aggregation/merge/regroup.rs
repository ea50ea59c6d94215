//! Rolls groups up to fewer keys than the scanning nodes grouped by.
//!
//! Aggregates such as `count(DISTINCT site)` and `min(site_name)` depend only on the set of values in a group. Scanning
//! nodes therefore add their arguments to the grouping as *extra keys*. For example, `count(DISTINCT site) … GROUP BY
//! parameter` is grouped by parameter and site, and this module then counts the groups of each parameter. Such
//! aggregates need no state of their own, and a value that occurs on two nodes is counted once.

use arrow::error::ArrowError;

use super::{AccumulatorColumn, DistinctKeys, FinalAggregate, GroupMerger};

/// The source of a result column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResultColumn {
    /// Computed from the next partial state.
    State(FinalAggregate),
    /// Computed from the values of the extra key with this zero-based index.
    Values(usize, ExtraKeyAggregate),
}

/// An aggregate over the values of an extra key. NULLs are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtraKeyAggregate {
    /// The number of distinct values.
    Count,
    /// The minimum string in byte order.
    Min,
    /// The maximum string in byte order.
    Max,
}

impl GroupMerger {
    /// Regroups by the first `key_count` keys and computes `columns`. The remaining keys are the extra keys.
    pub fn roll_up(mut self, key_count: usize, columns: &[ResultColumn]) -> Result<GroupMerger, ArrowError> {
        if key_count == self.keys.len() {
            return Ok(self);
        }
        let (groups, values) = self.split_groups(key_count);
        let group_count = self.group_count_for(key_count);
        let mut states = std::mem::take(&mut self.accumulators).into_iter();
        for column in columns {
            let column = match *column {
                ResultColumn::State(aggregate) => {
                    let mut merged = AccumulatorColumn::new(aggregate);
                    merged.grow(group_count);
                    if let Some(state) = states.next() {
                        merged.add(&groups, state.states().iter())?;
                    }
                    merged
                }
                ResultColumn::Values(index, aggregate) => {
                    let key = &self.keys[key_count + index];
                    let pairs = groups.iter().copied().zip(values[index].iter().copied());
                    let pairs = pairs.filter(|(_, value)| !key.is_null(*value));
                    match aggregate {
                        // With a single extra key, each value occurs only once per group.
                        ExtraKeyAggregate::Count => {
                            AccumulatorColumn::Counts(count_distinct(pairs, group_count, values.len() > 1))
                        }
                        ExtraKeyAggregate::Min => {
                            AccumulatorColumn::Strings(extreme_strings(pairs, group_count, key, str::lt))
                        }
                        ExtraKeyAggregate::Max => {
                            AccumulatorColumn::Strings(extreme_strings(pairs, group_count, key, str::gt))
                        }
                    }
                }
            };
            self.accumulators.push(column);
        }
        self.keys.truncate(key_count);
        self.pairs.truncate(key_count.saturating_sub(1));
        self.group_count = group_count;
        Ok(self)
    }

    /// Returns an upper bound on the additional bytes that [`GroupMerger::roll_up`] needs. Reserve this amount before
    /// calling it.
    pub fn roll_up_bytes(&self, key_count: usize, columns: &[ResultColumn]) -> usize {
        /// The size of the widest state, that of moments: 64 bytes as a partial state and as many in an accumulator.
        const STATE_BYTES: usize = 64 + 64;
        /// The size of a count or of a pointer to a shared string.
        const VALUES_BYTES: usize = 16;
        if key_count == self.keys.len() {
            return 0;
        }
        // Each group needs its key ids, plus one pair of ids for sorting.
        let id_bytes = (self.keys.len() - key_count + 3) * size_of::<u32>();
        let state_bytes = if self.accumulators.is_empty() { 0 } else { STATE_BYTES };
        self.group_count * (id_bytes + state_bytes) + self.group_count_for(key_count) * columns.len() * VALUES_BYTES
    }

    /// Returns the number of groups over the first `key_count` keys.
    fn group_count_for(&self, key_count: usize) -> usize {
        match key_count {
            0 => 1,
            1 => self.keys[0].len(),
            _ => self.pairs[key_count - 2].pairs_by_id.len(),
        }
    }

    /// Returns, for each group, its parent group over the first `key_count` keys and the value id of each extra key.
    fn split_groups(&self, key_count: usize) -> (Vec<u32>, Vec<Vec<u32>>) {
        let mut groups: Vec<u32> = (0..self.group_count as u32).collect();
        let mut values = Vec::with_capacity(self.keys.len() - key_count);
        for index in (key_count..self.keys.len()).rev() {
            let Some(previous) = index.checked_sub(1) else {
                // For the first key, group ids equal value ids.
                let root_groups = vec![0; groups.len()];
                values.push(std::mem::replace(&mut groups, root_groups));
                break;
            };
            let pairs = &self.pairs[previous].pairs_by_id;
            values.push(groups.iter().map(|group| pairs[*group as usize].1).collect());
            groups.iter_mut().for_each(|group| *group = pairs[*group as usize].0);
        }
        values.reverse();
        (groups, values)
    }
}

fn count_distinct(pairs: impl Iterator<Item = (u32, u32)>, groups: usize, may_repeat: bool) -> Vec<i64> {
    let mut counts = vec![0; groups];
    let mut add = |(group, _): (u32, u32)| counts[group as usize] += 1;
    match may_repeat {
        false => pairs.for_each(&mut add),
        true => {
            let mut pairs: Vec<(u32, u32)> = pairs.collect();
            pairs.sort_unstable();
            pairs.dedup();
            pairs.into_iter().for_each(&mut add);
        }
    }
    counts
}

/// Returns each group's first string in the order defined by `is_before`.
fn extreme_strings(
    pairs: impl Iterator<Item = (u32, u32)>,
    groups: usize,
    key: &DistinctKeys,
    is_before: impl Fn(&str, &str) -> bool,
) -> Vec<Option<std::sync::Arc<str>>> {
    let mut strings = vec![None; groups];
    for (group, value) in pairs {
        let Some(text) = key.string(value) else { continue };
        let best = &mut strings[group as usize];
        if best.as_ref().is_none_or(|best: &std::sync::Arc<str>| is_before(text, best)) {
            *best = Some(std::sync::Arc::clone(text));
        }
    }
    strings
}
