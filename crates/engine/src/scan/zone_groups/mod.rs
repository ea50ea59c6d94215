//! A zone's rows as partial states: one row a group instead of the rows ([`crate::aggregation`]).
//!
//! Rows are looked at as they are kept. What stays the same over a run is looked up once a run, and an expression over
//! one column is computed for its distinct values, not for its rows. A group is then found by the codes of its keys, in
//! a table where they are few, and rows that follow each other in one group are added up as a span.

mod groups;

use std::cell::OnceCell;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Builder, new_null_array};
use arrow::compute::{cast, concat, take};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use datafusion::common::HashMap;
use datafusion::error::{DataFusionError, Result};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use overlay_columnar::zone_rows::{ColumnOfZone, ZoneRows};

use super::predicate::{EvaluationError, Matches, over_own_columns};
use crate::aggregation::merge::{Merge, Total};
use crate::aggregation::{OpenAggregate, OpenState, StateKind, to_numbers};
use crate::storage::count_index;
use crate::storage::pre_aggregates::{PreAggregates, StateColumn};
use groups::Groups;

/// As many codes are looked up in a table; more are hashed. The table is made for each zone: 256 KiB are still in the
/// cache.
const TABLE_MAX: usize = 1 << 16;

/// A partial aggregate, ready to be applied to zones.
#[derive(Debug)]
pub struct ZoneGroups {
    keys: Vec<Operand>,
    further_keys: usize,
    states: Vec<(OpenState, Option<Operand>)>,
    table: SchemaRef,
    /// Of what is given.
    schema: SchemaRef,
    /// What its columns are called among [`PreAggregates`], if they are such.
    pre_aggregated: Option<Vec<StateColumn>>,
}

/// An expression over only the columns that it asks about, which are these.
#[derive(Debug)]
struct Operand {
    expr: Arc<dyn PhysicalExpr>,
    columns: Vec<usize>,
    schema: SchemaRef,
}

/// Where the value of a row stands.
enum Places {
    /// At the place of the row.
    Rows,
    /// At the place of its run.
    Runs,
    /// At these places.
    Codes(Vec<u16>),
}

/// The values of an expression over a zone: each that occurs at least once, and perhaps some that do not.
struct Values {
    places: Places,
    values: ArrayRef,
}

/// Numbers for the values of a key, the same for those that are equal.
struct KeyCodes<'a> {
    places: &'a Places,
    codes: Vec<u32>,
    /// They are below this.
    count: usize,
}

impl ZoneGroups {
    /// For zones of a table of this schema.
    pub fn new(open: OpenAggregate, table: &SchemaRef) -> Result<ZoneGroups> {
        let operand = |expr: &Arc<dyn PhysicalExpr>| {
            let (expr, columns) = over_own_columns(expr, table)?;
            Ok(Operand { expr, schema: Arc::new(table.project(&columns)?), columns })
        };
        let OpenAggregate { keys, further_keys, states, schema } = open;
        let keys = keys.iter().map(operand).collect::<Result<Vec<_>>>()?;
        let states = states.into_iter().map(|state| {
            // Small whole numbers are asked for as floats or as wide ones; they are added up as they are.
            let argument = state.argument.as_ref().filter(|_| state.kind == StateKind::Sum);
            let whole = argument.and_then(|argument| whole_number(argument, table));
            let argument = whole.or_else(|| state.argument.clone());
            let argument = argument.as_ref().map(operand).transpose()?;
            Ok((state, argument))
        });
        let states = states.collect::<Result<Vec<_>>>()?;
        let pre_aggregated = pre_aggregated(&keys, &states, table);
        Ok(ZoneGroups { keys, further_keys, states, table: Arc::clone(table), schema, pre_aggregated })
    }

    /// Of the states.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Whether no two partitions are likely to have a group in common, because a key is the day or a part of it.
    pub fn keeps_days_apart(&self) -> bool {
        self.keys[..self.keys.len() - self.further_keys].iter().any(|key| is_day_or_finer(&key.expr, &key.schema))
    }

    /// For the states of several zones.
    pub fn merge(&self) -> Merge {
        let totals: Vec<Total> = self.states.iter().map(|(state, _)| Total::of(state)).collect();
        Merge::new(&self.schema, self.keys.len(), &totals)
    }

    /// The states of the rows that match: one row a group, none where no row matches.
    ///
    /// # Errors
    /// An [`EvaluationError`] where an expression fails on a row that matches.
    pub fn of(&self, zone: &ZoneRows, matches: &Matches) -> Result<RecordBatch> {
        if matches.rows == 0 {
            return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
        }
        self.group(zone, matches).or_else(|_| {
            // It may have failed on a value that no matching row has: once more, with those rows alone.
            let mut columns: Vec<usize> = self.operands().flat_map(|operand| &operand.columns).copied().collect();
            columns.sort_unstable();
            columns.dedup();
            self.of_batch(&zone.select(&columns, matches.kept())?, &columns)
        })
    }

    /// The states of rows that have these columns of the table. Fails as [`ZoneGroups::of`] does.
    pub fn of_batch(&self, rows: &RecordBatch, columns: &[usize]) -> Result<RecordBatch> {
        let mut by_column = vec![None; self.table.fields().len()];
        for (column, values) in columns.iter().zip(rows.columns()) {
            by_column[*column] = Some(Arc::clone(values));
        }
        let rows = ZoneRows::of_columns(&self.table, by_column, rows.num_rows());
        self.group(&rows, &Matches::all(&rows))
    }

    /// The states of all rows of a zone without a look at them, if they were kept.
    pub fn kept_in(&self, kept: &PreAggregates) -> Option<RecordBatch> {
        RecordBatch::try_new(Arc::clone(&self.schema), kept.get(self.pre_aggregated.as_ref()?)?).ok()
    }

    /// The states of all rows of a zone, which are kept if they are pre-aggregates. Fails as [`ZoneGroups::of`] does.
    pub fn of_all(&self, zone: &ZoneRows, kept: &PreAggregates) -> Result<RecordBatch> {
        let all = Matches::all(zone);
        let Some(names) = &self.pre_aggregated else { return self.of(zone, &all) };
        self.group(zone, &all).inspect(|states| kept.keep(names, states.columns()))
    }

    fn operands(&self) -> impl Iterator<Item = &Operand> {
        self.keys.iter().chain(self.states.iter().filter_map(|(_, argument)| argument.as_ref()))
    }

    fn group(&self, zone: &ZoneRows, matches: &Matches) -> Result<RecordBatch> {
        let keys = self.keys.iter().map(|key| key.values(zone)).collect::<Result<Vec<_>>>()?;
        let sets = self.grouping_sets(zone, matches, &keys)?;
        let count: usize = sets.iter().map(|set| set.groups.rows.len()).sum();
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.schema.fields().len());
        let runs = RunOfRow::new(zone);
        for (place, key) in keys.iter().enumerate() {
            let mut places = UInt32Builder::with_capacity(count);
            for GroupingSet { keys, groups } in &sets {
                match keys.contains(&place) {
                    true => places.append_slice(&key.places_of(&groups.rows, &runs)),
                    false => places.append_nulls(groups.rows.len()),
                }
            }
            let values = take(&key.values, &places.finish(), None)?;
            columns.push(if values.as_any_dictionary_opt().is_some() { values } else { to_numbers(&values)? });
        }
        // Rows are added up in the first set alone.
        for (state, argument) in &self.states {
            let argument = argument.as_ref().map(|argument| argument.values(zone)).transpose()?;
            let before = columns.len();
            sets[0].groups.add_up(state, argument.as_ref(), &runs, &mut columns)?;
            for column in columns[before..].iter_mut().filter(|column| column.len() < count) {
                *column = padded(column, state.kind, count)?;
            }
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// At least one. The sites and the hours of a day are some hundred groups one after the other, and one for every row
    /// together.
    fn grouping_sets(&self, zone: &ZoneRows, matches: &Matches, values: &[Values]) -> Result<Vec<GroupingSet>> {
        let by = |keys: Vec<usize>| {
            let groups = Groups::of(zone, matches, keys.iter().map(|key| &values[*key]))?;
            Ok(GroupingSet { keys, groups })
        };
        let further = values.len() - self.further_keys..values.len();
        if further.len() > 1 && values[further.clone()].iter().any(|key| !matches!(key.places, Places::Runs)) {
            let sets = further.clone().map(|key| by((0..further.start).chain([key]).collect()));
            let sets = sets.collect::<Result<Vec<_>>>()?;
            // No reader believes that a zone has more groups than rows.
            if sets.iter().map(|set| set.groups.rows.len()).sum::<usize>() <= matches.rows {
                return Ok(sets);
            }
        }
        Ok(vec![by((0..values.len()).collect())?])
    }
}

/// The groups by some of the keys, which are named by their places.
struct GroupingSet {
    keys: Vec<usize>,
    groups: Groups,
}

/// A column of a state for so many groups, the last of which have no rows.
fn padded(column: &ArrayRef, kind: StateKind, groups: usize) -> Result<ArrayRef> {
    let missing = groups - column.len();
    let nothing = match kind {
        StateKind::Count | StateKind::Sum => cast(&Int64Array::from_value(0, missing), column.data_type())?,
        StateKind::Min | StateKind::Max => new_null_array(column.data_type(), missing),
    };
    Ok(concat(&[column, &nothing])?)
}

/// The names of the states' columns, if the key is the parameter and they are of measurements as the table has them.
fn pre_aggregated(
    keys: &[Operand],
    states: &[(OpenState, Option<Operand>)],
    table: &SchemaRef,
) -> Option<Vec<StateColumn>> {
    let (parameter, _) = count_index::columns_of(table)?;
    if !matches!(keys, [key] if key.column() == Some(parameter)) {
        return None;
    }
    let mut names = vec![StateColumn::Key];
    for (state, argument) in states {
        let argument = match argument {
            Some(argument) => Some(argument.column().filter(|column| table.field(*column).is_nullable())?),
            None => None,
        };
        let name = |part| StateColumn::State { kind: state.kind, argument, is_float: state.is_float, part };
        names.extend((0..state.width()).map(name));
    }
    Some(names)
}

/// Whether it is the time of a row, its hour or its date.
fn is_day_or_finer(expr: &Arc<dyn PhysicalExpr>, columns: &SchemaRef) -> bool {
    let is_fine = |unit: &Arc<dyn PhysicalExpr>| {
        unit.downcast_ref::<Literal>()
            .is_some_and(|unit| matches!(unit.value().try_as_str().flatten(), Some("hour" | "day")))
    };
    matches!(expr.data_type(columns), Ok(DataType::Timestamp(..) | DataType::Date32))
        && match expr.children().as_slice() {
            [] => expr.is::<Column>(),
            [time] => is_day_or_finer(time, columns),
            [unit, time] => is_fine(unit) && is_day_or_finer(time, columns),
            _ => false,
        }
}

/// What is turned into a float or made wider, if it is a small whole number before.
fn whole_number(expr: &Arc<dyn PhysicalExpr>, table: &SchemaRef) -> Option<Arc<dyn PhysicalExpr>> {
    let cast = expr
        .downcast_ref::<CastExpr>()
        .filter(|cast| matches!(cast.cast_type(), DataType::Float64 | DataType::Int64))?;
    let is_small = matches!(cast.expr().data_type(table), Ok(DataType::Int8 | DataType::Int16));
    is_small.then(|| Arc::clone(cast.expr()))
}

impl Operand {
    /// Which column of the table it is, if it is nothing more.
    fn column(&self) -> Option<usize> {
        self.columns.first().copied().filter(|_| self.expr.is::<Column>())
    }

    fn values(&self, zone: &ZoneRows) -> Result<Values> {
        let own = match self.columns.as_slice() {
            [column] => Values::of_column(zone, *column)?,
            several => {
                let by_run = |column: &usize| match zone.column(*column) {
                    ColumnOfZone::Runs(values) => Some(values),
                    _ => None,
                };
                let (places, batch) = match several.iter().map(by_run).collect::<Option<Vec<_>>>() {
                    Some(runs) => (Places::Runs, RecordBatch::try_new(Arc::clone(&self.schema), runs)?),
                    None => (Places::Rows, zone.select(several, None)?),
                };
                return Ok(Values { places, values: self.computed(&batch)? });
            }
        };
        if self.expr.is::<Column>() {
            return Ok(own);
        }
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), vec![own.values])?;
        Ok(Values { places: own.places, values: self.computed(&batch)? })
    }

    fn computed(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let computed = self.expr.evaluate(batch).and_then(|values| values.into_array(batch.num_rows()));
        computed.map_err(|error| EvaluationError::of(&self.expr, batch, error))
    }
}

impl Values {
    fn of_column(zone: &ZoneRows, column: usize) -> Result<Values> {
        Ok(match zone.column(column) {
            ColumnOfZone::Rows(values) => Values { places: Places::Rows, values },
            ColumnOfZone::Runs(values) => Values { places: Places::Runs, values },
            ColumnOfZone::Coded(coded, rows) => {
                Values { places: Places::Codes(coded.codes(rows)), values: coded.table_of_codes() }
            }
            ColumnOfZone::Nothing => return Err(DataFusionError::Internal(format!("column {column} was not read"))),
        })
    }

    fn places_of(&self, rows: &[u32], runs: &RunOfRow) -> Vec<u32> {
        match &self.places {
            Places::Rows => rows.to_vec(),
            Places::Runs => runs.of(rows),
            Places::Codes(codes) => rows.iter().map(|row| u32::from(codes[*row as usize])).collect(),
        }
    }

    fn codes(&self) -> Result<KeyCodes<'_>> {
        let has_nulls = self.values.null_count() > 0;
        let (codes, count) = match self.values.as_any_dictionary_opt() {
            Some(texts) if texts.values().is_empty() => (vec![0; texts.len()], 0),
            Some(texts) => {
                let codes = texts.normalized_keys().into_iter().map(|code| code as u32);
                (codes.collect(), texts.values().len())
            }
            None => {
                let numbers = to_numbers(&self.values)?;
                let mut known: HashMap<i64, u32> = HashMap::default();
                // Equal ones often follow each other: the classes of ascending values, the categories of a site.
                let mut last = None;
                let codes = numbers.as_primitive::<Int64Type>().values().iter().map(|number| match last {
                    Some((same, code)) if same == number => code,
                    _ => {
                        let next = known.len() as u32;
                        last.insert((number, *known.entry(*number).or_insert(next))).1
                    }
                });
                (codes.collect::<Vec<u32>>(), known.len())
            }
        };
        let mut coded = KeyCodes { places: &self.places, codes, count: count + usize::from(has_nulls) };
        if has_nulls && let Some(nulls) = self.values.nulls() {
            let missing = coded.codes.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid);
            missing.for_each(|(code, _)| *code = count as u32);
        }
        Ok(coded)
    }
}

/// Which run a row is of.
struct RunOfRow<'a> {
    zone: &'a ZoneRows,
    starts: OnceCell<Vec<u32>>,
}

impl<'a> RunOfRow<'a> {
    fn new(zone: &'a ZoneRows) -> RunOfRow<'a> {
        RunOfRow { zone, starts: OnceCell::new() }
    }

    /// The first row of each run after the first.
    fn starts(&self) -> &[u32] {
        self.starts.get_or_init(|| self.zone.rows_of_runs().skip(1).map(|rows| rows.start as u32).collect())
    }

    fn of(&self, rows: &[u32]) -> Vec<u32> {
        let (starts, mut run) = (self.starts(), 0);
        let runs = rows.iter().map(|row| {
            // Where each run is a group it is the next one.
            run = match starts.get(run..run + 2) {
                Some([start, end]) if (start..end).contains(&row) => run + 1,
                _ => starts.partition_point(|start| start <= row),
            };
            run as u32
        });
        runs.collect()
    }

    fn of_each_row(&self) -> Vec<u32> {
        let mut runs = Vec::with_capacity(self.zone.len());
        for (run, start) in self.starts().iter().enumerate() {
            runs.resize(*start as usize, run as u32);
        }
        runs.resize(self.zone.len(), self.starts().len() as u32);
        runs
    }
}

/// A code for each row, the same where all keys are equal; and above all codes the next number.
fn joint_codes(zone: &ZoneRows, keys: &[KeyCodes<'_>]) -> (Vec<u32>, usize) {
    let mut runs = None;
    let mut joint: Option<(Vec<u32>, usize)> = None;
    for KeyCodes { places, codes, count } in keys {
        let own: Vec<u32> = match places {
            Places::Codes(places) if codes.iter().copied().eq(0..codes.len() as u32) => {
                places.iter().map(|place| u32::from(*place)).collect()
            }
            Places::Codes(places) => places.iter().map(|place| codes[usize::from(*place)]).collect(),
            Places::Runs => {
                let runs = runs.get_or_insert_with(|| RunOfRow::new(zone).of_each_row());
                runs.iter().map(|run| codes[*run as usize]).collect()
            }
            Places::Rows => codes.clone(),
        };
        joint = Some(match joint {
            None => (own, *count),
            Some((mut before, before_count)) if before_count * count <= TABLE_MAX => {
                before.iter_mut().zip(&own).for_each(|(joint, code)| *joint = *joint * *count as u32 + code);
                (before, before_count * count)
            }
            Some((mut before, before_count)) => {
                let count = refine(&mut before, before_count, own.into_iter(), *count);
                (before, count)
            }
        });
    }
    joint.unwrap_or_else(|| (vec![0; zone.len()], 1))
}

/// Divides so many groups by one more key of so many codes, and says how many they are then. They are numbered as they come.
fn refine(groups: &mut [u32], group_count: usize, codes: impl Iterator<Item = u32>, code_count: usize) -> usize {
    const UNSEEN: u32 = u32::MAX;
    let mut count = 0;
    let mut number = |known: &mut u32| {
        if *known == UNSEEN {
            *known = count;
            count += 1;
        }
        *known
    };
    if group_count * code_count <= TABLE_MAX {
        let mut known = vec![UNSEEN; group_count * code_count];
        for (group, code) in groups.iter_mut().zip(codes) {
            *group = number(&mut known[*group as usize * code_count + code as usize]);
        }
    } else {
        let mut known: HashMap<(u32, u32), u32> = HashMap::with_capacity(groups.len());
        for (group, code) in groups.iter_mut().zip(codes) {
            *group = number(known.entry((*group, code)).or_insert(UNSEEN));
        }
    }
    count as usize
}
