//! Groups by fewer keys than holders grouped by.
//!
//! `count(DISTINCT site)` and `min(site_name)` ask which values a group has. So holders group by those columns as well, and
//! what is asked for follows from which groups there are: it needs no state of its own, and a value that two holders
//! have is one value.

use arrow::error::ArrowError;

use super::{Column, DistinctKeys, Merge, Total};

/// What becomes of a column of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResultColumn {
    /// It follows from the next state.
    State(Total),
    /// It follows from the values of this further key, counted from 0.
    Values(usize, ValuesTotal),
}

/// What the values of a further key come to; NULL is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValuesTotal {
    /// How many different ones there are.
    Count,
    /// The least text, byte by byte.
    Min,
    /// The greatest.
    Max,
}

impl Merge {
    /// The groups by the first so many keys, with these columns. All other keys are further ones.
    ///
    /// # Errors
    /// For sums and counts that are more than there can be.
    pub fn by_fewer_keys(mut self, keys: usize, wanted: &[ResultColumn]) -> Result<Merge, ArrowError> {
        if keys == self.keys.len() {
            return Ok(self);
        }
        let (groups, values) = self.taken_apart(keys);
        let count = self.count_by(keys);
        let mut states = std::mem::take(&mut self.totals).into_iter();
        for column in wanted {
            let column = match *column {
                ResultColumn::State(total) => {
                    let mut merged = Column::of(total);
                    merged.grow(count);
                    if let Some(state) = states.next() {
                        merged.add(&groups, state.states().iter())?;
                    }
                    merged
                }
                ResultColumn::Values(place, total) => {
                    let key = &self.keys[keys + place];
                    let found = groups.iter().copied().zip(values[place].iter().copied());
                    let found = found.filter(|(_, value)| !key.is_null(*value));
                    match total {
                        // With a single further key no value comes twice.
                        ValuesTotal::Count => Column::Counts(counted(found, count, values.len() > 1)),
                        ValuesTotal::Min => Column::Texts(best(found, count, key, |text, best| text < best)),
                        ValuesTotal::Max => Column::Texts(best(found, count, key, |text, best| text > best)),
                    }
                }
            };
            self.totals.push(column);
        }
        self.keys.truncate(keys);
        self.pairs.truncate(keys.saturating_sub(1));
        self.groups = count;
        Ok(self)
    }

    /// What [`Merge::by_fewer_keys`] takes beside the groups while it works, at the most: to be reserved before.
    pub fn bytes_for_fewer_keys(&self, keys: usize, wanted: &[ResultColumn]) -> usize {
        /// A sum as a state, which is the widest of all, and once more as a total.
        const STATE_BYTES: usize = 32 + 48;
        /// A count, or a text that is shared.
        const VALUES_BYTES: usize = 16;
        if keys == self.keys.len() {
            return 0;
        }
        // Of each group its numbers by key, and a pair of them to be sorted.
        let numbers = (self.keys.len() - keys + 3) * size_of::<u32>();
        let one_state = if self.totals.is_empty() { 0 } else { STATE_BYTES };
        self.groups * (numbers + one_state) + self.count_by(keys) * wanted.len() * VALUES_BYTES
    }

    /// How many groups the first so many keys make.
    fn count_by(&self, keys: usize) -> usize {
        match keys {
            0 => 1,
            1 => self.keys[0].len(),
            _ => self.pairs[keys - 2].parts.len(),
        }
    }

    /// Of each group its group by the first so many keys; and for each further key its value's number.
    fn taken_apart(&self, keys: usize) -> (Vec<u32>, Vec<Vec<u32>>) {
        let mut groups: Vec<u32> = (0..self.groups as u32).collect();
        let mut values = Vec::with_capacity(self.keys.len() - keys);
        for place in (keys..self.keys.len()).rev() {
            let Some(before) = place.checked_sub(1) else {
                // The groups of the first key are its values.
                let all = vec![0; groups.len()];
                values.push(std::mem::replace(&mut groups, all));
                break;
            };
            let parts = &self.pairs[before].parts;
            values.push(groups.iter().map(|group| parts[*group as usize].1).collect());
            groups.iter_mut().for_each(|group| *group = parts[*group as usize].0);
        }
        values.reverse();
        (groups, values)
    }
}

fn counted(found: impl Iterator<Item = (u32, u32)>, groups: usize, may_repeat: bool) -> Vec<i64> {
    let mut counts = vec![0; groups];
    let mut add = |(group, _): (u32, u32)| counts[group as usize] += 1;
    match may_repeat {
        false => found.for_each(&mut add),
        true => {
            let mut found: Vec<(u32, u32)> = found.collect();
            found.sort_unstable();
            found.dedup();
            found.into_iter().for_each(&mut add);
        }
    }
    counts
}

/// Of each group the text that comes before all others.
fn best(
    found: impl Iterator<Item = (u32, u32)>,
    groups: usize,
    key: &DistinctKeys,
    is_before: impl Fn(&str, &str) -> bool,
) -> Vec<Option<std::sync::Arc<str>>> {
    let mut texts = vec![None; groups];
    for (group, value) in found {
        let Some(text) = key.text(value) else { continue };
        let best = &mut texts[group as usize];
        if best.as_ref().is_none_or(|best: &std::sync::Arc<str>| is_before(text, best)) {
            *best = Some(std::sync::Arc::clone(text));
        }
    }
    texts
}
