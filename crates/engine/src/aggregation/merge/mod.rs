//! Brings the partial states of all zones together: one row a group.
//!
//! Keys are numbered as they are first seen, each column for itself; a group is a pair of a number before and the next
//! key's. What is added up gives the same bits in any order; the groups come out in the order in which they were first
//! seen.

mod pairs;
mod regroup;

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{
    Array, ArrayRef, AsArray, DictionaryArray, Float64Array, Int32Array, Int64Array, RecordBatch, StringArray,
};
use arrow::datatypes::{DataType, Float64Type, Int64Type, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::HashMap;
use datafusion::common::hash_map::{Entry, EntryRef};

use super::exact_float_sum::ExactFloatSum;
use super::{OpenState, StateKind, exact_cast, of_numbers};
use pairs::{Pairs, places_needed};

pub use regroup::{ResultColumn, ValuesTotal};

/// Of a hash table of keys: an entry, its byte of control, and an eighth that stays free.
const KEY_ENTRY_BYTES: usize = 29;

/// What a state ends as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Total {
    Count,
    /// Of floats.
    Sum,
    /// Of floats.
    Mean,
    /// Of whole numbers; an error if it does not fit into 64 bits.
    WholeSum,
    Min,
    Max,
}

impl Total {
    /// One that a state of this kind can end as, for who merges states and looks at no total.
    pub fn of(state: &OpenState) -> Total {
        match state.kind {
            StateKind::Count => Total::Count,
            StateKind::Sum if state.is_float => Total::Sum,
            StateKind::Sum => Total::WholeSum,
            StateKind::Min => Total::Min,
            StateKind::Max => Total::Max,
        }
    }

    /// The state that it needs.
    pub fn state(self) -> StateKind {
        match self {
            Total::Count => StateKind::Count,
            Total::Sum | Total::Mean | Total::WholeSum => StateKind::Sum,
            Total::Min => StateKind::Min,
            Total::Max => StateKind::Max,
        }
    }
}

/// The groups so far.
#[derive(Debug)]
pub struct Merge {
    keys: Vec<DistinctKeys>,
    /// For each key after the first, the group of each pair.
    pairs: Vec<Pairs>,
    totals: Vec<Column>,
    groups: usize,
}

/// The values of one key, numbered.
#[derive(Debug)]
enum DistinctKeys {
    Texts {
        ids: HashMap<Arc<str>, u32>,
        texts: Vec<Option<Arc<str>>>,
        /// The number of NULL.
        null: Option<u32>,
        /// All of them, once groups are asked for.
        spelled: OnceLock<ArrayRef>,
        /// What the texts take, here and there.
        text_bytes: usize,
        /// The dictionary that was read last, and the numbers of those of its texts that were met: zones of a partition
        /// share one.
        known: Option<(ArrayRef, Vec<Option<u32>>)>,
    },
    Numbers {
        ids: HashMap<Option<i64>, u32>,
        numbers: Vec<Option<i64>>,
    },
}

/// One total, by group.
#[derive(Debug)]
enum Column {
    Counts(Vec<i64>),
    Floats {
        is_mean: bool,
        sums: Vec<(i64, ExactFloatSum)>,
    },
    Wholes(Vec<(i64, i128)>),
    Extremes {
        is_min: bool,
        found: Vec<Option<i64>>,
    },
    /// Of groups by fewer keys; nothing is added to them.
    Texts(Vec<Option<Arc<str>>>),
}

/// The number of a value, the next one if it is new.
fn number_of<K: Eq + std::hash::Hash + Clone>(ids: &mut HashMap<K, u32>, values: &mut Vec<K>, value: K) -> u32 {
    match ids.entry(value) {
        Entry::Occupied(known) => *known.get(),
        Entry::Vacant(new) => {
            // As many as there are rows at the most, and a node holds fewer than 2^32.
            let id = values.len() as u32;
            values.push(new.key().clone());
            *new.insert(id)
        }
    }
}

impl DistinctKeys {
    fn of(data_type: &DataType) -> DistinctKeys {
        match data_type {
            DataType::Dictionary(..) => DistinctKeys::Texts {
                ids: HashMap::default(),
                texts: Vec::new(),
                null: None,
                spelled: OnceLock::new(),
                text_bytes: 0,
                known: None,
            },
            _ => DistinctKeys::Numbers { ids: HashMap::default(), numbers: Vec::new() },
        }
    }

    fn ids(&mut self, column: &ArrayRef) -> Result<Vec<u32>, ArrowError> {
        match self {
            DistinctKeys::Numbers { ids, numbers } => {
                let column = column.as_primitive::<Int64Type>();
                // The day is the same in all groups of a zone.
                let mut last = None;
                let ids = column.iter().map(|number| match last {
                    Some((same, id)) if same == number => id,
                    _ => last.insert((number, number_of(ids, numbers, number))).1,
                });
                Ok(ids.collect())
            }
            DistinctKeys::Texts { ids, texts, null, known, text_bytes, .. } => {
                let unread = || ArrowError::ComputeError("a key is no dictionary of texts".to_owned());
                let column = column.as_any_dictionary_opt().ok_or_else(unread)?;
                let dictionary = column.values();
                let spelled = dictionary.as_string_opt::<i32>().ok_or_else(unread)?;
                let (_, met) = match known {
                    Some(known) if Arc::ptr_eq(&known.0, dictionary) => known,
                    _ => known.insert((Arc::clone(dictionary), vec![None; dictionary.len()])),
                };
                let nulls = column.nulls();
                let places = match dictionary.is_empty() {
                    // There is nothing that a place could mean, and all rows are NULL.
                    true => vec![0; column.len()],
                    false => column.normalized_keys(),
                };
                let rows = places.into_iter().enumerate().map(|(row, place)| {
                    if nulls.is_some_and(|nulls| nulls.is_null(row)) || spelled.is_null(place) {
                        return *null.get_or_insert_with(|| {
                            texts.push(None);
                            texts.len() as u32 - 1
                        });
                    }
                    *met[place].get_or_insert_with(|| match ids.entry_ref(spelled.value(place)) {
                        EntryRef::Occupied(known) => *known.get(),
                        EntryRef::Vacant(new) => {
                            let text: Arc<str> = Arc::from(spelled.value(place));
                            // With two counts here, with an offset there.
                            *text_bytes += 2 * text.len() + 20;
                            texts.push(Some(Arc::clone(&text)));
                            let id = texts.len() as u32 - 1;
                            *new.insert_with_key(text, id)
                        }
                    })
                });
                Ok(rows.collect())
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            DistinctKeys::Texts { texts, .. } => texts.len(),
            DistinctKeys::Numbers { numbers, .. } => numbers.len(),
        }
    }

    fn is_null(&self, id: u32) -> bool {
        match self {
            DistinctKeys::Texts { null, .. } => *null == Some(id),
            DistinctKeys::Numbers { numbers, .. } => numbers[id as usize].is_none(),
        }
    }

    /// The text with this number, if it is one.
    fn text(&self, id: u32) -> Option<&Arc<str>> {
        match self {
            DistinctKeys::Texts { texts, .. } => texts[id as usize].as_ref(),
            DistinctKeys::Numbers { .. } => None,
        }
    }

    /// The values with these numbers.
    fn values(&self, ids: &[u32], data_type: &DataType) -> Result<ArrayRef, ArrowError> {
        match self {
            DistinctKeys::Texts { texts, null, spelled, .. } => {
                let spelled = spelled.get_or_init(|| {
                    Arc::new(StringArray::from_iter_values(
                        texts.iter().map(|text| text.as_deref().unwrap_or_default()),
                    ))
                });
                let is_text = |id: &u32| Some(*id) != *null;
                let places: Int32Array = ids.iter().map(|id| Some(*id as i32).filter(|_| is_text(id))).collect();
                exact_cast(&DictionaryArray::try_new(places, Arc::clone(spelled))?, data_type)
            }
            DistinctKeys::Numbers { numbers, .. } => {
                let numbers: Int64Array = ids.iter().map(|id| numbers[*id as usize]).collect();
                of_numbers(&(Arc::new(numbers) as ArrayRef), data_type)
            }
        }
    }

    fn memory_bytes(&self, more: usize) -> usize {
        match self {
            // Beside the texts a pointer of two words in either place. Asked after each zone, so nothing is gone
            // through here.
            DistinctKeys::Texts { ids, texts, known, text_bytes, .. } => {
                let met = known.as_ref().map_or(0, |(_, met)| met.capacity() * 8);
                text_bytes
                    + bytes_needed(texts, more)
                    + places_needed(ids.len(), ids.capacity(), more) * KEY_ENTRY_BYTES
                    + met
            }
            DistinctKeys::Numbers { ids, numbers } => {
                bytes_needed(numbers, more) + places_needed(ids.len(), ids.capacity(), more) * KEY_ENTRY_BYTES
            }
        }
    }
}

impl Column {
    fn of(total: Total) -> Column {
        match total {
            Total::Count => Column::Counts(Vec::new()),
            Total::Sum | Total::Mean => Column::Floats { is_mean: total == Total::Mean, sums: Vec::new() },
            Total::WholeSum => Column::Wholes(Vec::new()),
            Total::Min | Total::Max => Column::Extremes { is_min: total == Total::Min, found: Vec::new() },
        }
    }

    fn grow(&mut self, groups: usize) {
        match self {
            Column::Counts(counts) => counts.resize(groups, 0),
            Column::Floats { sums, .. } => sums.resize(groups, Default::default()),
            Column::Wholes(sums) => sums.resize(groups, Default::default()),
            Column::Extremes { found, .. } => found.resize(groups, None),
            Column::Texts(found) => found.resize(groups, None),
        }
    }

    /// Adds the states of some rows, each to its group; takes the columns that are its own.
    fn add<'a>(&mut self, groups: &[u32], mut columns: impl Iterator<Item = &'a ArrayRef>) -> Result<(), ArrowError> {
        let mut next = || columns.next().ok_or_else(|| ArrowError::SchemaError("a state lacks a column".to_owned()));
        let rows = groups.iter().map(|group| *group as usize).enumerate();
        match self {
            Column::Counts(counts) => {
                let added = counts_of(next()?)?;
                for (row, group) in rows {
                    counts[group] = counts[group].checked_add(added[row]).ok_or_else(too_much)?;
                }
            }
            Column::Floats { sums, .. } => {
                let (count, high, low) = (counts_of(next()?)?, whole(next()?)?, whole(next()?)?);
                let beyond = present(next()?)?.as_primitive::<Float64Type>().values();
                for (row, group) in rows {
                    let units = joined(high[row], low[row]);
                    sums[group].0 = sums[group].0.checked_add(count[row]).ok_or_else(too_much)?;
                    sums[group].1.add(ExactFloatSum { units, beyond: beyond[row] });
                }
            }
            Column::Wholes(sums) => {
                let (count, high, low) = (counts_of(next()?)?, whole(next()?)?, whole(next()?)?);
                for (row, group) in rows {
                    let (sum, added) = (&mut sums[group], joined(high[row], low[row]));
                    sum.0 = sum.0.checked_add(count[row]).ok_or_else(too_much)?;
                    sum.1 = sum.1.checked_add(added).ok_or_else(too_much)?;
                }
            }
            Column::Extremes { is_min, found } => {
                let values = next()?.as_primitive::<Int64Type>();
                for (row, group) in rows.filter(|(row, _)| values.is_valid(*row)) {
                    let value = values.value(row);
                    let best = found[group].get_or_insert(value);
                    *best = if *is_min { value.min(*best) } else { value.max(*best) };
                }
            }
            Column::Texts(_) => {}
        }
        Ok(())
    }

    fn finish(&self, groups: Range<usize>, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
        Ok(match self {
            Column::Counts(counts) => Arc::new(Int64Array::from(counts[groups].to_vec())),
            Column::Floats { is_mean, sums } => {
                let total = |(count, sum): &(i64, ExactFloatSum)| match count {
                    0 => None,
                    count => Some(if *is_mean { sum.mean(*count) } else { sum.sum() }),
                };
                Arc::new(sums[groups].iter().map(total).collect::<Float64Array>())
            }
            Column::Wholes(sums) => {
                let total = |(count, sum): &(i64, i128)| match (count, i64::try_from(*sum)) {
                    (0, _) => Ok(None),
                    (_, Ok(sum)) => Ok(Some(sum)),
                    _ => Err(ArrowError::ArithmeticOverflow(format!("the sum {sum} does not fit into 64 bits"))),
                };
                Arc::new(sums[groups].iter().map(total).collect::<Result<Int64Array, _>>()?)
            }
            Column::Extremes { found, .. } => {
                of_numbers(&(Arc::new(found[groups].iter().copied().collect::<Int64Array>()) as ArrayRef), data_type)?
            }
            Column::Texts(found) => {
                exact_cast(&found[groups].iter().map(Option::as_deref).collect::<StringArray>(), data_type)?
            }
        })
    }

    /// The states of all groups, as they were added.
    fn states(&self) -> Vec<ArrayRef> {
        let whole = |numbers: Vec<i64>| Arc::new(Int64Array::from(numbers)) as ArrayRef;
        let sums = |sums: &mut dyn Iterator<Item = (i64, i128)>| {
            let (counts, (high, low)): (_, (_, _)) = sums.map(|(count, sum)| (count, halves(sum))).unzip();
            vec![whole(counts), whole(high), whole(low)]
        };
        match self {
            Column::Counts(counts) => vec![whole(counts.clone())],
            Column::Wholes(of_groups) => sums(&mut of_groups.iter().copied()),
            Column::Floats { sums: of_groups, .. } => {
                let mut columns = sums(&mut of_groups.iter().map(|(count, sum)| (*count, sum.units)));
                columns.push(Arc::new(Float64Array::from_iter_values(of_groups.iter().map(|(_, sum)| sum.beyond))));
                columns
            }
            Column::Extremes { found, .. } => vec![Arc::new(found.iter().copied().collect::<Int64Array>())],
            Column::Texts(_) => Vec::new(),
        }
    }

    fn memory_bytes(&self, more: usize) -> usize {
        match self {
            Column::Counts(counts) => bytes_needed(counts, more),
            Column::Floats { sums, .. } => bytes_needed(sums, more),
            Column::Wholes(sums) => bytes_needed(sums, more),
            Column::Extremes { found, .. } => bytes_needed(found, more),
            // The texts themselves belong to the keys.
            Column::Texts(found) => bytes_needed(found, more),
        }
    }
}

/// What a table takes while so many more are added.
fn bytes_needed<T>(table: &Vec<T>, more: usize) -> usize {
    places_needed(table.len(), table.capacity(), more) * size_of::<T>()
}

/// A column of a state without a gap; another node may say anything.
fn present(column: &ArrayRef) -> Result<&ArrayRef, ArrowError> {
    match column.null_count() {
        0 => Ok(column),
        gaps => Err(ArrowError::ComputeError(format!("{gaps} partial states lack a number"))),
    }
}

fn whole(column: &ArrayRef) -> Result<&[i64], ArrowError> {
    Ok(present(column)?.as_primitive::<Int64Type>().values())
}

fn counts_of(column: &ArrayRef) -> Result<&[i64], ArrowError> {
    let counts = whole(column)?;
    match counts.iter().find(|count| **count < 0) {
        None => Ok(counts),
        Some(count) => Err(ArrowError::ComputeError(format!("a partial state counts {count} values"))),
    }
}

/// There are not so many rows, nor numbers of 64 bits, on any node: somebody says what is not.
fn too_much() -> ArrowError {
    ArrowError::ArithmeticOverflow("partial states add up to more than there can be".to_owned())
}

/// A sum from its upper and its lower half.
fn joined(high: i64, low: i64) -> i128 {
    i128::from(high) << 64 | i128::from(low as u64)
}

/// The upper and the lower half of a sum: the inverse of [`joined`].
pub fn halves(sum: i128) -> (i64, i64) {
    ((sum >> 64) as i64, sum as i64)
}

impl Merge {
    /// For states of this schema: so many keys, then the columns of these totals.
    pub fn new(states: &SchemaRef, keys: usize, totals: &[Total]) -> Merge {
        let keys: Vec<DistinctKeys> =
            states.fields().iter().take(keys).map(|field| DistinctKeys::of(field.data_type())).collect();
        let pairs = keys.iter().skip(1).map(|_| Pairs::default()).collect();
        let mut totals: Vec<Column> = totals.iter().map(|total| Column::of(*total)).collect();
        // Without keys there is a group even of no rows.
        let groups = usize::from(keys.is_empty());
        totals.iter_mut().for_each(|total| total.grow(groups));
        Merge { keys, pairs, totals, groups }
    }

    /// Adds the states of a zone.
    ///
    /// # Errors
    /// For a batch that is not of the schema.
    pub fn add(&mut self, states: &RecordBatch) -> Result<(), ArrowError> {
        let mut columns = states.columns().iter();
        let mut groups = vec![0; states.num_rows()];
        for (place, (keys, column)) in self.keys.iter_mut().zip(&mut columns).enumerate() {
            let ids = keys.ids(column)?;
            if place == 0 {
                groups = ids;
                self.groups = keys.len();
                continue;
            }
            let pairs = &mut self.pairs[place - 1];
            for (group, id) in groups.iter_mut().zip(ids) {
                *group = pairs.number(*group, id);
            }
            self.groups = pairs.parts.len();
        }
        for total in &mut self.totals {
            total.grow(self.groups);
            total.add(&groups, &mut columns)?;
        }
        Ok(())
    }

    /// How many groups there are.
    pub fn len(&self) -> usize {
        self.groups
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.groups == 0
    }

    /// These groups as rows with these columns: the keys, then the totals.
    ///
    /// # Errors
    /// For a sum that its column has no place for.
    pub fn rows(&self, groups: Range<usize>, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
        let mut columns = self.key_columns(groups.clone(), schema)?;
        let types = schema.fields().iter().skip(self.keys.len()).map(|field| field.data_type());
        for (total, wanted) in self.totals.iter().zip(types) {
            columns.push(total.finish(groups.clone(), wanted)?);
        }
        RecordBatch::try_new(Arc::clone(schema), columns)
    }

    /// All groups as the states of one zone would be: what other nodes, and another merge, can add.
    ///
    /// # Errors
    /// For more texts than the column has codes.
    pub fn states(&self, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
        let mut columns = self.key_columns(0..self.groups, schema)?;
        columns.extend(self.totals.iter().flat_map(Column::states));
        RecordBatch::try_new(Arc::clone(schema), columns)
    }

    fn key_columns(&self, groups: Range<usize>, schema: &SchemaRef) -> Result<Vec<ArrayRef>, ArrowError> {
        // From the last key to the first: each pair names its group of the keys before.
        let mut ids: Vec<Vec<u32>> = Vec::with_capacity(self.keys.len());
        let mut places: Vec<u32> = groups.map(|group| group as u32).collect();
        for Pairs { parts, .. } in self.pairs.iter().rev() {
            ids.push(places.iter().map(|place| parts[*place as usize].1).collect());
            places.iter_mut().for_each(|place| *place = parts[*place as usize].0);
        }
        if !self.keys.is_empty() {
            ids.push(places);
        }
        let keys = self.keys.iter().zip(ids.iter().rev()).zip(schema.fields());
        keys.map(|((keys, ids), field)| keys.values(ids, field.data_type())).collect()
    }

    /// What the groups take in memory while so many states are added, at a good guess: to be reserved before.
    pub fn memory_bytes(&self, more: usize) -> usize {
        let pairs = self.pairs.iter().map(|pairs| pairs.memory_bytes(more));
        let keys = self.keys.iter().map(|keys| keys.memory_bytes(more));
        let totals = self.totals.iter().map(|total| total.memory_bytes(more));
        keys.chain(pairs).chain(totals).sum()
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{Field, Schema};

    use super::*;

    /// The state of a mean without keys: so many values, which come to so many tenths.
    fn state(count: Option<i64>, tenths: i64) -> RecordBatch {
        let whole = |name, number: Option<i64>| (name, Arc::new(Int64Array::from(vec![number])) as ArrayRef);
        let beyond = ("beyond", Arc::new(Float64Array::from(vec![0.0])) as ArrayRef);
        RecordBatch::try_from_iter([whole("count", count), whole("high", Some(tenths)), whole("low", Some(0)), beyond])
            .unwrap()
    }

    fn merged(states: &[RecordBatch]) -> Result<Merge, ArrowError> {
        let mut merge = Merge::new(&states[0].schema(), 0, &[Total::Mean]);
        states.iter().try_for_each(|state| merge.add(state))?;
        Ok(merge)
    }

    #[test]
    fn memory_is_asked_for_before_tables_double() {
        let states = |from: i64| {
            let numbers = Arc::new(Int64Array::from_iter_values(from..from + 100)) as ArrayRef;
            RecordBatch::try_from_iter([("key", Arc::clone(&numbers)), ("count", numbers)]).unwrap()
        };
        let mut merge = Merge::new(&states(0).schema(), 1, &[Total::Count]);
        merge.add(&states(0)).unwrap();
        for from in (100..5_000).step_by(100) {
            let asked = merge.memory_bytes(100);
            merge.add(&states(from)).unwrap();
            assert!(merge.memory_bytes(0) <= asked, "after {from} groups");
        }
    }

    #[test]
    fn states_that_somebody_made_up_are_refused() {
        let schema = Arc::new(Schema::new(vec![Field::new("mean", DataType::Float64, true)]));
        let right = merged(&[state(Some(1), 174), state(Some(1), 176)]).unwrap().rows(0..1, &schema).unwrap();
        assert_eq!(right.column(0).as_primitive::<Float64Type>().value(0), 17.5);
        for (made_up, words) in [
            (vec![state(Some(-1), 0)], "counts -1 values"),
            (vec![state(None, 0)], "lack a number"),
            (vec![state(Some(i64::MAX), 0), state(Some(1), 0)], "more than there can be"),
        ] {
            let refused = merged(&made_up).map(|merge| merge.len()).unwrap_err().to_string();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
