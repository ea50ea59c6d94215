//! Evaluates the keys of a grouping, and chooses the shard of each row.

use std::hash::BuildHasher;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, RecordBatch, UInt16Array, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{Int32Type, Int64Type, SchemaRef};
use datafusion::common::Result;
use datafusion::common::hash_utils::RandomState;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::reassign_expr_columns;
use overlay_columnar::ordered;
use overlay_core::table::dictionary_type;

use crate::aggregation::is_cheap_row_expression;
use crate::aggregation::merge::GroupMerger;
use crate::batches::schema_of;
use crate::execution::leaf::OverlayScanExec;
use crate::scan::predicate::project_expr;
use crate::scan::zone_groups::resolution;

/// The most rows of a sample.
const SAMPLE_ROWS_MAX: usize = 4096;

/// Marks a string whose shard has not been computed.
const NO_SHARD: u32 = u32::MAX;

/// The keys of a grouping of a leaf, and the groups that they form in a sample of adjacent rows, matching or not.
#[derive(Debug)]
pub struct GroupKeys {
    /// Each key, over only the listed columns of the leaf.
    keys: Vec<(Arc<dyn PhysicalExpr>, Vec<usize>)>,
    /// The keys as a [`GroupMerger`] takes them.
    schema: SchemaRef,
    /// The index of the key that has the most values in the sample.
    sharding_key: usize,
    /// The number of groups in the sample, at most 4,096.
    pub sample_groups: usize,
}

impl GroupKeys {
    /// Samples `keys`, which are expressions over the table. Returns `None` if there is no key or no sample in this
    /// node's memory, or if a key is neither a cheap [`ordered`] expression nor a column with a dictionary.
    pub fn sample(leaf: &OverlayScanExec, keys: &[Arc<dyn PhysicalExpr>]) -> Option<GroupKeys> {
        let table = leaf.table_schema();
        let output = &leaf.spec().schema;
        let mut types = Vec::new();
        let mut projected = Vec::new();
        for key in keys {
            let data_type = key.data_type(table).ok()?;
            let is_number = ordered::always_has_keys(&data_type) && is_cheap_row_expression(key, table);
            (is_number || key.is::<Column>() && data_type == dictionary_type()).then_some(())?;
            types.push(GroupMerger::key_type(&data_type));
            projected.push(project_expr(&reassign_expr_columns(Arc::clone(key), output).ok()?, output).ok()?);
        }
        let schema = schema_of(types.into_iter());
        let keys = GroupKeys { keys: projected, schema, sharding_key: 0, sample_groups: 0 };
        let partition = leaf.local_partition()?;
        let zone = &partition.zones.first()?.rows;
        let rows = zone.slice(0, zone.len().min(SAMPLE_ROWS_MAX)).widened(table);
        let rows = rows.select(leaf.projection(), None).ok()?;
        let mut numbering = keys.new_numbering();
        numbering.group_ids(&keys.evaluate(&rows).ok()?, rows.num_rows()).ok()?;
        Some(GroupKeys { sharding_key: numbering.key_with_most_values()?, sample_groups: numbering.len(), ..keys })
    }

    pub(super) fn new_numbering(&self) -> GroupMerger {
        GroupMerger::new(&self.schema, self.keys.len(), &[])
    }

    /// Returns the keys of the leaf's `rows`, as a [`GroupMerger`] takes them.
    pub(super) fn evaluate(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let mut keys = Vec::new();
        for (key, columns) in &self.keys {
            keys.push(GroupMerger::encode_key(&evaluate(key, &rows.project(columns)?)?)?);
        }
        Ok(keys)
    }
}

/// Evaluates an expression. One that reads only the hour or day of a time is evaluated once for each of those.
pub(super) fn evaluate(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    match evaluate_by_period(expr, rows) {
        Some(values) => Ok(values),
        None => expr.evaluate(rows)?.into_array(rows.num_rows()),
    }
}

fn evaluate_by_period(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Option<ArrayRef> {
    let resolution = resolution(expr, rows.schema_ref())?;
    is_cheap_row_expression(expr, rows.schema_ref()).then_some(())?;
    let (expr, columns) = project_expr(expr, rows.schema_ref()).ok()?;
    let times = rows.project(&columns).ok()?;
    let (starts, periods) = resolution.periods(times.columns().first()?)?;
    let starts = RecordBatch::try_new(times.schema(), vec![starts]).ok()?;
    let values = expr.evaluate(&starts).ok()?.into_array(starts.num_rows()).ok()?;
    take(&values, &UInt16Array::from(periods), None).ok()
}

/// Divides rows among shards by the hash of one key. NULL belongs to the first shard.
pub(super) struct Router {
    key: usize,
    shard_count: usize,
    /// The most recent dictionary, and the shard of each of its strings, or `NO_SHARD`.
    last_dictionary: Option<(ArrayRef, Vec<u32>)>,
}

impl Router {
    pub fn new(keys: &GroupKeys, shard_count: usize) -> Router {
        Router { key: keys.sharding_key, shard_count, last_dictionary: None }
    }

    /// Returns the rows of each shard, given the result of [`GroupKeys::evaluate`].
    pub fn divide(&mut self, keys: &[ArrayRef]) -> Vec<UInt32Array> {
        let key = &keys[self.key];
        let count = self.shard_count;
        let mut shards: Vec<u32> = match key.as_dictionary_opt::<Int32Type>() {
            Some(strings) => self.shards_of_strings(strings),
            None => key.as_primitive::<Int64Type>().values().iter().map(|key| shard_of(*key as u64, count)).collect(),
        };
        if let Some(nulls) = key.logical_nulls() {
            (!nulls.inner()).set_indices().for_each(|row| shards[row] = 0);
        }
        let mut rows = Vec::new();
        rows.resize_with(count, || Vec::<u32>::with_capacity(2 * shards.len() / count));
        for (row, shard) in shards.iter().enumerate() {
            rows[*shard as usize].push(row as u32);
        }
        rows.into_iter().map(UInt32Array::from).collect()
    }

    fn shards_of_strings(&mut self, strings: &DictionaryArray<Int32Type>) -> Vec<u32> {
        let count = self.shard_count;
        let dictionary = strings.values();
        self.last_dictionary.take_if(|(last, _)| !Arc::ptr_eq(last, dictionary));
        let (_, known) =
            self.last_dictionary.get_or_insert_with(|| (Arc::clone(dictionary), vec![NO_SHARD; dictionary.len()]));
        let entries = dictionary.as_string::<i32>();
        let shards = strings.keys().values().iter().map(|key| {
            // The key of a null is arbitrary.
            let Some(shard) = known.get_mut(*key as usize) else { return 0 };
            if *shard == NO_SHARD {
                *shard = shard_of(RandomState::with_seed(0).hash_one(entries.value(*key as usize)), count);
            }
            *shard
        });
        shards.collect()
    }
}

/// Maps a number to one of `count` shards by Fibonacci hashing.
fn shard_of(number: u64, count: usize) -> u32 {
    (((number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) * count as u64) >> 32) as u32
}
