//! Partial aggregation of a zone, producing one row of states per group ([`crate::aggregation`]).
//!
//! Rows are processed in their stored encoding. Groups are found by the codes of their keys, through a direct lookup table
//! if there are few codes. Consecutive rows of one group are aggregated as a span.
//!
//! - `operand` evaluates keys and arguments, with `branches`; `number_codes` encodes the numeric keys.
//! - `groups` assigns rows to groups, and computes the states from `inputs`.
//! - `extremes` skips the zones that cannot change a minimum or maximum.
//! - `segments` aggregates the segments of summaries instead of rows, with `periods` and `segment_states`.

mod branches;
mod extremes;
mod groups;
mod inputs;
mod number_codes;
mod operand;
pub(super) mod periods;
mod segment_states;
pub(crate) mod segments;

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Builder, new_null_array};
use arrow::compute::{cast, concat, take};
use arrow::datatypes::{DataType, Int32Type, SchemaRef};
use datafusion::common::HashMap;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;
use overlay_core::table::dictionary_type;

use super::predicate::Matches;
use crate::aggregation::merge::{FinalAggregate, GroupMerger};
use crate::aggregation::{BoundAggregate, BoundState, StateKind, encode_as_integers};

use crate::storage::pre_aggregates::{PreAggregates, StateColumn};
use crate::storage::zone_index::ZoneIndex;
use extremes::Extremes;
use groups::Groups;
use inputs::Inputs;
use number_codes::number_codes;
use operand::Operand;
pub(crate) use operand::resolution;

/// The number of codes up to which a direct lookup table is always used. A table is allocated per zone, and at 256 KiB
/// it still fits in the CPU cache.
const LOOKUP_CODES_MAX: usize = 1 << 16;

/// The most slots per row of a larger lookup table. Filling it then still takes less time than hashing the rows.
const LOOKUP_CODES_PER_ROW_MAX: usize = 8;

/// The number of combinations of fields from which a few zones have too many groups; see [`ZoneGroups::has_many_groups`].
const MANY_GROUPS: usize = 1 << 10;

/// The fewest rows from which it is judged that grouping does not reduce them.
const INEFFECTIVE_ROWS_MIN: usize = 1 << 16;

/// The most values of a dictionary that is converted even for fewer rows, because other zones will use it too.
const SMALL_DICTIONARY_MAX: usize = 1 << 12;

/// A partial aggregate, ready to be applied to zones.
pub struct ZoneGroups {
    keys: Vec<Operand>,
    /// The number of trailing `keys` that are arguments of DISTINCT aggregates. They may be grouped separately; see
    /// [`Self::grouping_sets`].
    extra_keys: usize,
    states: Vec<State>,
    table: TableSchema,
    /// The schema of the emitted states.
    schema: SchemaRef,
    /// The names of the output columns in [`PreAggregates`], if this aggregate can be cached there.
    pre_aggregate_columns: Option<Vec<StateColumn>>,
    has_many_groups: AtomicBool,
    /// Set once many rows have formed nearly as many groups. Each further row is then its own group, which costs no lookup.
    is_ineffective: AtomicBool,
    /// `None` unless the aggregate only finds minima and maxima of columns.
    extremes: Option<Extremes>,
}

struct State {
    bound: BoundState,
    arguments: Vec<Operand>,
    /// The index of an earlier state that is equal, as those of `sum` and `avg` are.
    same_as: Option<usize>,
}

/// The forms of an expression's values that are computed on first use.
#[derive(Debug, Default)]
struct Derived {
    /// For a key: the code of each value and the exclusive upper bound of the codes.
    codes: OnceLock<(Vec<u32>, usize)>,
    /// For the argument of a state.
    inputs: OnceLock<Inputs>,
}

/// How a row maps to an index into its column's values.
enum ValueIndexing {
    /// By row number.
    Rows,
    /// By the number of the row's run.
    Runs,
    /// By one dictionary code per row.
    Codes(Vec<u16>),
}

/// The values of an expression over a zone. Includes every value that occurs, and possibly some that do not.
struct Values {
    indexing: ValueIndexing,
    values: ArrayRef,
    derived: Arc<Derived>,
}

/// Integer codes for the values of a key. Equal values have equal codes.
struct KeyCodes<'a> {
    indexing: &'a ValueIndexing,
    codes: &'a [u32],
    /// The exclusive upper bound of the codes.
    count: usize,
}

impl ZoneGroups {
    /// Prepares the aggregate for zones with the schema `table`.
    pub fn new(aggregate: BoundAggregate, table: &TableSchema) -> Result<ZoneGroups> {
        let operand = |expr: &Arc<dyn PhysicalExpr>| Operand::new(expr, table);
        let BoundAggregate { keys, extra_keys, states: bound_states, schema } = aggregate;
        let keys = keys.iter().map(operand).collect::<Result<Vec<_>>>()?;
        let mut states = Vec::<State>::new();
        for bound in bound_states {
            let argument = |argument| {
                // The planner casts small integers to floats or 64-bit integers; sum them without the cast.
                let uncast = uncast_small_integer(argument, table.arrow()).filter(|_| bound.kind == StateKind::Sum);
                operand(uncast.as_ref().unwrap_or(argument))
            };
            let arguments = bound.arguments.iter().map(argument).collect::<Result<_>>()?;
            let same_as = states.iter().position(|earlier| earlier.bound == bound);
            states.push(State { bound, arguments, same_as });
        }
        let pre_aggregate_columns = pre_aggregate_names(&keys, &states, table);
        let has_many_groups = AtomicBool::new(false);
        let is_ineffective = AtomicBool::new(false);
        let extremes = Extremes::new(&states).filter(|_| keys.is_empty());
        Ok(ZoneGroups {
            keys,
            extra_keys,
            states,
            table: table.clone(),
            schema,
            pre_aggregate_columns,
            has_many_groups,
            is_ineffective,
            extremes,
        })
    }

    /// Returns whether the bounds of a zone show that it cannot change the states of the zones aggregated so far.
    pub fn excludes(&self, index: &ZoneIndex, zone: usize) -> bool {
        self.extremes.as_ref().is_some_and(|extremes| extremes.excludes(index, zone))
    }

    /// Returns whether a job should aggregate all of its zones together. With many groups, merging one set of states
    /// per zone costs more than the aggregation itself.
    pub fn has_many_groups(&self) -> bool {
        self.has_many_groups.load(Ordering::Relaxed) && !self.is_ineffective.load(Ordering::Relaxed)
    }

    /// Returns the schema of the states.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns whether a key is the date or a finer time unit, so that partitions are unlikely to share groups.
    pub fn has_per_partition_groups(&self) -> bool {
        self.keys[..self.keys.len() - self.extra_keys].iter().any(|key| {
            key.columns.first().copied() == self.table.time_column() && is_day_or_finer(&key.expr, &key.schema)
        })
    }

    /// Returns whether there are keys, and all of them depend only on tags.
    pub fn is_by_tags(&self) -> bool {
        !self.keys.is_empty() && self.has_only_tag_keys()
    }

    /// Returns whether no key depends on a column other than a tag.
    pub fn has_only_tag_keys(&self) -> bool {
        self.keys.iter().flat_map(|key| &key.columns).all(|column| self.table.is_tag(*column))
    }

    /// Returns whether the states of a whole zone can be cached; see [`ZoneGroups::aggregate_all`].
    pub fn has_pre_aggregates(&self) -> bool {
        self.pre_aggregate_columns.is_some()
    }

    /// Returns the number of keys and states, which determines the cost of a row.
    pub fn operand_count(&self) -> usize {
        self.keys.len() + self.states.len()
    }

    /// Creates a merger for the states of several zones.
    pub fn new_merger(&self) -> GroupMerger {
        let totals: Vec<FinalAggregate> =
            self.states.iter().map(|state| FinalAggregate::for_state(&state.bound)).collect();
        GroupMerger::new(&self.schema, self.keys.len(), &totals)
    }

    /// Aggregates the matching rows into one row per group. The batch is empty if no row matches.
    ///
    /// # Errors
    /// Returns an [`EvaluationError`](super::predicate::EvaluationError) if an expression fails on a matching row.
    pub fn aggregate(&self, zone: &ZoneRows, matches: &Matches) -> Result<RecordBatch> {
        if matches.rows == 0 {
            return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
        }
        let mut columns: Vec<usize> = self.operands().flat_map(|operand| &operand.columns).copied().collect();
        columns.sort_unstable();
        columns.dedup();
        let states = match matches.mask() {
            // In place, expressions would be evaluated for the other rows too.
            Some(mask) if matches.rows * 2 <= zone.len() => {
                let rows = zone.filter(&columns, mask)?;
                self.group(&rows, &Matches::all(&rows))
            }
            _ => self.group(zone, matches),
        };
        // The failing value may belong only to non-matching rows, so retry with just the matching ones.
        states.or_else(|_| self.aggregate_batch(&zone.select(&columns, matches.mask())?, &columns))
    }

    /// Aggregates a batch that contains the given table columns. Fails like [`ZoneGroups::aggregate`].
    pub fn aggregate_batch(&self, rows: &RecordBatch, columns: &[usize]) -> Result<RecordBatch> {
        let mut by_column = vec![None; self.table.columns.len()];
        for (column, values) in columns.iter().zip(rows.columns()) {
            by_column[*column] = Some(Arc::clone(values));
        }
        let rows = ZoneRows::from_columns(self.table.arrow(), by_column, rows.num_rows());
        self.group(&rows, &Matches::all(&rows))
    }

    /// Returns the states for a whole zone from its pre-aggregates, if they are cached.
    pub fn cached_states(&self, cache: &PreAggregates) -> Option<RecordBatch> {
        RecordBatch::try_new(Arc::clone(&self.schema), cache.get(self.pre_aggregate_columns.as_ref()?)?).ok()
    }

    /// Returns the states for all `rows` of a partition if its index has them: without keys, the count and the bounds.
    pub fn states_from_bounds(&self, index: &ZoneIndex, rows: u64) -> Option<RecordBatch> {
        let column = |state: &State| {
            let bounds = || {
                let zones = index.bounds(state.arguments.first()?.column()?)?;
                Some(zones.iter().filter(|bounds| bounds.low <= bounds.high))
            };
            let value = match state.bound.kind {
                StateKind::Count if state.arguments.is_empty() => i64::try_from(rows).ok(),
                StateKind::Min => bounds()?.map(|bounds| bounds.low).min(),
                StateKind::Max => bounds()?.map(|bounds| bounds.high).max(),
                _ => return None,
            };
            Some(Arc::new(Int64Array::from(vec![value])) as ArrayRef)
        };
        self.keys.is_empty().then_some(())?;
        RecordBatch::try_new(Arc::clone(&self.schema), self.states.iter().map(column).collect::<Option<_>>()?).ok()
    }

    /// Aggregates all rows of a zone, and caches the states if they qualify as pre-aggregates. Fails like
    /// [`ZoneGroups::aggregate`].
    pub fn aggregate_all(&self, zone: &ZoneRows, cache: &PreAggregates) -> Result<RecordBatch> {
        let states = self.aggregate(zone, &Matches::all(zone))?;
        self.pre_aggregate_columns.iter().for_each(|names| cache.insert(names, states.columns()));
        Ok(states)
    }

    fn operands(&self) -> impl Iterator<Item = &Operand> {
        self.keys.iter().chain(self.states.iter().flat_map(|state| &state.arguments))
    }

    fn group(&self, zone: &ZoneRows, matches: &Matches) -> Result<RecordBatch> {
        let keys =
            self.keys.iter().map(|key| key.values(zone)?.with_dictionary_strings()).collect::<Result<Vec<_>>>()?;
        let sets = self.grouping_sets(zone, matches, &keys)?;
        let count: usize = sets.iter().map(|set| set.groups.representative_rows.len()).sum();
        self.adapt(&keys, matches.rows, count);
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.schema.fields().len());
        let runs = RunLookup::new(zone);
        for (key_index, key) in keys.iter().enumerate() {
            let mut indices = UInt32Builder::with_capacity(count);
            for GroupingSet { keys, groups } in &sets {
                match keys.contains(&key_index) {
                    true => indices.append_slice(&key.indices_of(&groups.representative_rows, &runs)),
                    false => indices.append_nulls(groups.representative_rows.len()),
                }
            }
            let values = take(&key.values, &indices.finish(), None)?;
            columns.push(if values.as_any_dictionary_opt().is_some() {
                values
            } else {
                Arc::new(encode_as_integers(&values)?)
            });
        }
        // Only the first grouping set carries aggregate values.
        let mut first_columns: Vec<usize> = Vec::with_capacity(self.states.len());
        for State { bound: state, arguments, same_as } in &self.states {
            let first_state_column = columns.len();
            first_columns.push(first_state_column);
            if let Some(first) = same_as.map(|earlier| first_columns[earlier]) {
                columns.extend_from_within(first..first + state.width());
                continue;
            }
            if state.kind == StateKind::Moments {
                let values = arguments.iter().map(|argument| argument.of_rows(zone)).collect::<Result<Vec<_>>>()?;
                columns.extend(sets[0].groups.moments(&values, matches));
            } else {
                let argument = arguments.first().map(|argument| argument.values(zone)).transpose()?;
                sets[0].groups.aggregate(state, argument.as_ref(), matches, &runs, &mut columns)?;
            }
            for column in columns[first_state_column..].iter_mut().filter(|column| column.len() < count) {
                *column = pad_states(column, state.kind, count)?;
            }
        }
        self.extremes.iter().for_each(|extremes| extremes.update(&columns));
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Chooses how to group further rows, given that `rows` rows with these `keys` have formed `groups` groups.
    fn adapt(&self, keys: &[Values], rows: usize, groups: usize) {
        if groups < MANY_GROUPS || self.is_ineffective.load(Ordering::Relaxed) {
            return;
        }
        let fields = keys.iter().filter(|key| !matches!(key.indexing, ValueIndexing::Runs));
        let combinations =
            fields.filter_map(|key| key.codes().ok()).fold(1_usize, |all, key| all.saturating_mul(key.count));
        let has_many_groups = combinations >= MANY_GROUPS;
        self.has_many_groups.fetch_or(has_many_groups, Ordering::Relaxed);
        // Single rows would give the combinations of several extra keys, of which there are far more.
        let is_ineffective =
            has_many_groups && rows >= INEFFECTIVE_ROWS_MIN && groups * 2 > rows && self.extra_keys <= 1;
        self.is_ineffective.fetch_or(is_ineffective && !self.has_pre_aggregates(), Ordering::Relaxed);
    }

    /// Returns at least one grouping set. Each DISTINCT key gets its own set, unless that yields more groups than rows.
    /// For example, one day's sites and hours form a few hundred groups separately, but one group per row in
    /// combination.
    fn grouping_sets(&self, zone: &ZoneRows, matches: &Matches, values: &[Values]) -> Result<Vec<GroupingSet>> {
        if self.is_ineffective.load(Ordering::Relaxed) {
            return Ok(vec![GroupingSet {
                keys: (0..values.len()).collect(),
                groups: Groups::of_single_rows(zone, matches),
            }]);
        }
        let group_by = |keys: Vec<usize>| {
            let groups = Groups::build(zone, matches, keys.iter().map(|key| &values[*key]))?;
            Ok(GroupingSet { keys, groups })
        };
        let distinct = values.len() - self.extra_keys..values.len();
        if distinct.len() > 1 && values[distinct.clone()].iter().any(|key| !matches!(key.indexing, ValueIndexing::Runs))
        {
            let sets = distinct.clone().map(|key| group_by((0..distinct.start).chain([key]).collect()));
            let sets = sets.collect::<Result<Vec<_>>>()?;
            // Receivers reject a zone that has more groups than rows.
            if sets.iter().map(|set| set.groups.representative_rows.len()).sum::<usize>() <= matches.rows {
                return Ok(sets);
            }
        }
        Ok(vec![group_by((0..values.len()).collect())?])
    }
}

/// The groups formed by a subset of the keys, identified by index.
struct GroupingSet {
    keys: Vec<usize>,
    groups: Groups,
}

/// Pads a state column to `groups` entries with the state of an empty group.
fn pad_states(column: &ArrayRef, kind: StateKind, groups: usize) -> Result<ArrayRef> {
    let missing = groups - column.len();
    let padding = match kind {
        StateKind::Count | StateKind::Sum | StateKind::Moments => {
            cast(&Int64Array::from_value(0, missing), column.data_type())?
        }
        StateKind::Min | StateKind::Max => new_null_array(column.data_type(), missing),
    };
    Ok(concat(&[column, &padding])?)
}

/// Returns the pre-aggregate names of the state columns. Returns `None` unless the only key is the leading tag and every
/// argument is a plain column.
fn pre_aggregate_names(keys: &[Operand], states: &[State], table: &TableSchema) -> Option<Vec<StateColumn>> {
    let leading_tag = table.leading_tag()?;
    if !matches!(keys, [key] if key.column() == Some(leading_tag)) {
        return None;
    }
    let mut names = vec![StateColumn::Key];
    for State { bound: state, arguments, .. } in states {
        let argument = match arguments.as_slice() {
            [] => None,
            [argument] if state.kind != StateKind::Moments => Some(argument.column()?),
            _ => return None,
        };
        let name = |part| StateColumn::State { kind: state.kind, argument, is_float: state.is_float, part };
        names.extend((0..state.width()).map(name));
    }
    Some(names)
}

/// Returns whether the expression is a row's time, or that time truncated to the hour or day.
fn is_day_or_finer(expr: &Arc<dyn PhysicalExpr>, columns: &SchemaRef) -> bool {
    let is_hour_or_day = |unit: &Arc<dyn PhysicalExpr>| {
        unit.downcast_ref::<Literal>()
            .is_some_and(|unit| matches!(unit.value().try_as_str().flatten(), Some("hour" | "day")))
    };
    matches!(expr.data_type(columns), Ok(DataType::Timestamp(..) | DataType::Date32))
        && match expr.children().as_slice() {
            [] => expr.is::<Column>(),
            [time] => is_day_or_finer(time, columns),
            [unit, time] => is_hour_or_day(unit) && is_day_or_finer(time, columns),
            _ => false,
        }
}

/// Returns the operand of a cast from a small integer to `Float64` or `Int64`.
fn uncast_small_integer(expr: &Arc<dyn PhysicalExpr>, table: &SchemaRef) -> Option<Arc<dyn PhysicalExpr>> {
    let cast = expr
        .downcast_ref::<CastExpr>()
        .filter(|cast| matches!(cast.cast_type(), DataType::Float64 | DataType::Int64))?;
    let is_small = matches!(cast.expr().data_type(table), Ok(DataType::Int8 | DataType::Int16));
    is_small.then(|| Arc::clone(cast.expr()))
}

impl Values {
    fn new(indexing: ValueIndexing, values: ArrayRef) -> Values {
        Values { indexing, values, derived: Arc::default() }
    }

    /// Encodes plain strings as a dictionary of this zone, whose keys can serve as codes.
    fn with_dictionary_strings(self) -> Result<Values> {
        let is_plain = self.values.data_type() == &DataType::Utf8;
        Ok(if is_plain { Values::new(self.indexing, cast(&self.values, &dictionary_type())?) } else { self })
    }

    fn indices_of(&self, rows: &[u32], runs: &RunLookup) -> Vec<u32> {
        match &self.indexing {
            ValueIndexing::Rows => rows.to_vec(),
            ValueIndexing::Runs => runs.runs_of(rows),
            ValueIndexing::Codes(codes) => rows.iter().map(|row| u32::from(codes[*row as usize])).collect(),
        }
    }

    fn codes(&self) -> Result<KeyCodes<'_>> {
        let (codes, count) = get_or_compute(&self.derived.codes, || self.assign_codes())?;
        Ok(KeyCodes { indexing: &self.indexing, codes, count: *count })
    }

    /// Returns the inputs of `state`, which must be the same in every call.
    fn inputs(&self, state: &BoundState) -> Result<&Inputs> {
        get_or_compute(&self.derived.inputs, || Inputs::new(state, &self.values))
    }

    fn assign_codes(&self) -> Result<(Vec<u32>, usize)> {
        let has_nulls = self.values.null_count() > 0;
        let (mut codes, count) = match self.values.as_dictionary_opt::<Int32Type>() {
            Some(strings) => {
                let entries = strings.values().len();
                // The key of a null is arbitrary.
                let keys =
                    strings.keys().values().iter().map(|key| (*key as u32).min(entries.saturating_sub(1) as u32));
                if entries <= strings.len().max(SMALL_DICTIONARY_MAX / 16) {
                    (keys.collect(), entries)
                } else {
                    // Few codes allow direct lookups, even in combination with other keys.
                    let mut codes = vec![0; strings.len()];
                    let count = refine(&mut codes, 1, keys, entries);
                    (codes, count)
                }
            }
            None => number_codes(&encode_as_integers(&self.values)?),
        };

        if has_nulls && let Some(nulls) = self.values.nulls() {
            let missing = codes.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid);
            missing.for_each(|(code, _)| *code = count as u32);
        }
        Ok((codes, count + usize::from(has_nulls)))
    }
}

fn get_or_compute<T>(cell: &OnceLock<T>, compute: impl FnOnce() -> Result<T>) -> Result<&T> {
    match cell.get() {
        Some(value) => Ok(value),
        None => compute().map(|value| cell.get_or_init(|| value)),
    }
}

/// Maps row numbers to run numbers.
struct RunLookup<'a> {
    zone: &'a ZoneRows,
    starts: OnceCell<Vec<u32>>,
}

impl<'a> RunLookup<'a> {
    fn new(zone: &'a ZoneRows) -> RunLookup<'a> {
        RunLookup { zone, starts: OnceCell::new() }
    }

    /// Returns the first row of every run except the first run.
    fn starts(&self) -> &[u32] {
        self.starts.get_or_init(|| self.zone.run_ranges().skip(1).map(|rows| rows.start as u32).collect())
    }

    fn runs_of(&self, rows: &[u32]) -> Vec<u32> {
        let starts = self.starts();
        let mut run = 0;
        let runs = rows.iter().map(|row| {
            // Try the next run before a binary search. That guess is right when each run is its own group.
            run = match starts.get(run..run + 2) {
                Some([start, end]) if (start..end).contains(&row) => run + 1,
                _ => starts.partition_point(|start| start <= row),
            };
            run as u32
        });
        runs.collect()
    }

    fn runs_of_all_rows(&self) -> Vec<u32> {
        let mut runs = Vec::with_capacity(self.zone.len());
        for (run, start) in self.starts().iter().enumerate() {
            runs.resize(*start as usize, run as u32);
        }
        runs.resize(self.zone.len(), self.starts().len() as u32);
        runs
    }
}

/// Combines the keys into one code per row, so that rows with equal keys have equal codes. Also returns the exclusive
/// upper bound of the codes.
fn joint_codes(zone: &ZoneRows, keys: &[KeyCodes<'_>]) -> (Vec<u32>, usize) {
    let mut runs = None;
    let mut joint: Option<(Vec<u32>, usize)> = None;
    for KeyCodes { indexing, codes, count } in keys {
        let row_codes: Vec<u32> = match indexing {
            ValueIndexing::Codes(indices) if codes.iter().copied().eq(0..codes.len() as u32) => {
                indices.iter().map(|index| u32::from(*index)).collect()
            }
            ValueIndexing::Codes(indices) => indices.iter().map(|index| codes[usize::from(*index)]).collect(),
            ValueIndexing::Runs => {
                let runs = runs.get_or_insert_with(|| RunLookup::new(zone).runs_of_all_rows());
                runs.iter().map(|run| codes[*run as usize]).collect()
            }
            ValueIndexing::Rows => codes.to_vec(),
        };
        joint = Some(match joint {
            None => (row_codes, *count),
            Some((mut before, before_count)) if before_count * count <= LOOKUP_CODES_MAX => {
                before.iter_mut().zip(&row_codes).for_each(|(joint, code)| *joint = *joint * *count as u32 + code);
                (before, before_count * count)
            }
            Some((mut before, before_count)) => {
                let count = refine(&mut before, before_count, row_codes.into_iter(), *count);
                (before, count)
            }
        });
    }
    joint.unwrap_or_else(|| (vec![0; zone.len()], 1))
}

/// Subdivides `group_count` groups by another key with `code_count` codes. Renumbers the groups in order of first
/// appearance and returns their new count.
fn refine(groups: &mut [u32], group_count: usize, codes: impl Iterator<Item = u32>, code_count: usize) -> usize {
    const UNSEEN: u32 = u32::MAX;
    let mut count = 0;
    let mut assign_group = |slot: &mut u32| {
        if *slot == UNSEEN {
            *slot = count;
            count += 1;
        }
        *slot
    };
    if group_count * code_count <= LOOKUP_CODES_MAX.max(groups.len() * LOOKUP_CODES_PER_ROW_MAX) {
        let mut lookup = vec![UNSEEN; group_count * code_count];
        for (group, code) in groups.iter_mut().zip(codes) {
            *group = assign_group(&mut lookup[*group as usize * code_count + code as usize]);
        }
    } else {
        let mut lookup: HashMap<(u32, u32), u32> = HashMap::with_capacity(groups.len());
        for (group, code) in groups.iter_mut().zip(codes) {
            *group = assign_group(lookup.entry((*group, code)).or_insert(UNSEEN));
        }
    }
    count as usize
}
