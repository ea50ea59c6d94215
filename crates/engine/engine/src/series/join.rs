//! Joins two inputs on the keys of a series and one ordered value, usually the time, by merging each series.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{filter_record_batch, take};
use arrow::datatypes::SchemaRef;
use datafusion::common::{JoinSide, Result};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;

use super::buffer::{Pass, SeriesRows};
use super::window::sort_by_keys;
use super::{Batches, SeriesOperation};
use crate::aggregation::encode_as_integers;
use crate::batches::{BATCH_ROWS, batch_of, new_batch};

/// Marks a left row that has no partner.
const NO_ROW: u32 = u32::MAX;

/// An inner or left join.
#[derive(Debug)]
pub struct SeriesJoin {
    /// The left and right expression of the equality that is not between keys of the series.
    pub on: [Arc<dyn PhysicalExpr>; 2],
    /// Whether left rows without a partner are kept. Such a join has no filter.
    pub is_left: bool,
    pub filter: Option<JoinFilter>,
    /// The source of each output column.
    pub columns: Vec<ColumnIndex>,
    pub schema: SchemaRef,
}

impl fmt::Display for SeriesJoin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [left, right] = &self.on;
        let join_type = if self.is_left { "Left" } else { "Inner" };
        write!(f, "join_type={join_type}, on=[({left}, {right})]")?;
        self.filter.iter().try_for_each(|filter| write!(f, ", filter={}", filter.expression()))
    }
}

impl SeriesOperation for SeriesJoin {
    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        let left = Side::new(pass.decode(0, &memory)?, &self.on[0])?;
        let right = Side::new(pass.decode(1, &memory)?, &self.on[1])?;
        // A null key equals nothing.
        let can_match = pass.series.clone().map(|series| pass.keys().iter().all(|key| key.is_valid(series))).collect();
        let mut merge = Merge {
            left,
            right,
            can_match,
            series: Default::default(),
            next_left: Default::default(),
            first_right: Default::default(),
            partners: Default::default(),
        };
        Ok(Box::new(std::iter::from_fn(move || {
            let _keep_reserved = &memory;
            let [left, right] = merge.next_pairs(self.is_left)?;
            Some(self.output([&merge.left.rows.batch, &merge.right.rows.batch], left, right))
        })))
    }
}

impl SeriesJoin {
    fn output(&self, sides: [&RecordBatch; 2], left: Vec<u32>, right: Vec<u32>) -> Result<RecordBatch> {
        let rows = left.len();
        let partners = self.is_left.then(|| NullBuffer::new(ordered::collect_mask(&right, |row| row != NO_ROW)));
        let indices = [UInt32Array::from(left), UInt32Array::new(right.into(), partners)];
        let take_columns = |columns: &[ColumnIndex]| {
            let take_column = |column: &ColumnIndex| {
                let side = usize::from(column.side == JoinSide::Right);
                take(sides[side].column(column.index), &indices[side], None)
            };
            columns.iter().map(take_column).collect::<Result<Vec<ArrayRef>, _>>()
        };
        let output = new_batch(&self.schema, take_columns(&self.columns)?, rows)?;
        let Some(filter) = &self.filter else { return Ok(output) };
        let operands = batch_of(take_columns(filter.column_indices())?, rows)?;
        let mask = filter.expression().evaluate(&operands)?.into_array(rows)?;
        Ok(filter_record_batch(&output, mask.as_boolean())?)
    }
}

/// The rows of one input, with the order that sorts each series by the join value.
struct Side {
    rows: SeriesRows,
    values: Int64Array,
    /// `None` if the rows are in that order.
    order: Option<Vec<u32>>,
}

impl Side {
    fn new(rows: SeriesRows, on: &Arc<dyn PhysicalExpr>) -> Result<Side> {
        let values = encode_as_integers(&on.evaluate(&rows.batch)?.into_array(rows.batch.num_rows())?)?;
        let order = sort_by_keys(&rows, values.values());
        Ok(Side { rows, values, order })
    }

    /// Returns the row at a position in sorted order, and its value. The value behind a null is arbitrary.
    fn at(&self, position: usize) -> (usize, i64) {
        let row = self.order.as_ref().map_or(position, |order| order[position] as usize);
        (row, self.values.values()[row])
    }
}

/// The progress of a merge, in positions of the sorted order. It can stop within the partners of one row, because
/// repeated values can produce far more pairs than there are rows.
struct Merge {
    left: Side,
    right: Side,
    /// Whether each series has keys without nulls.
    can_match: Vec<bool>,
    series: usize,
    next_left: usize,
    /// The first right position whose value is not below the current left value.
    first_right: usize,
    /// The right positions that remain to be paired with the left row before `next_left`.
    partners: Range<usize>,
}

impl Merge {
    /// Returns the left and right rows of up to [`BATCH_ROWS`] pairs, or `None` at the end.
    fn next_pairs(&mut self, keeps_unmatched: bool) -> Option<[Vec<u32>; 2]> {
        let Merge { left, right, can_match, series, next_left, first_right, partners } = self;
        let mut left_rows = Vec::with_capacity(BATCH_ROWS);
        let mut right_rows = Vec::with_capacity(BATCH_ROWS);
        while left_rows.len() < BATCH_ROWS {
            if let Some(position) = partners.next() {
                let (row, _) = right.at(position);
                if right.values.is_valid(row) {
                    left_rows.push(to_u32(left.at(*next_left - 1).0));
                    right_rows.push(to_u32(row));
                }
                continue;
            }
            if *next_left == left.values.len() {
                break;
            }
            while *next_left == left.rows.offsets[*series + 1] {
                *series += 1;
                *first_right = right.rows.offsets[*series];
            }
            let (row, value) = left.at(*next_left);
            *next_left += 1;
            if can_match[*series] && left.values.is_valid(row) {
                let end = right.rows.offsets[*series + 1];
                *first_right += (*first_right..end).take_while(|position| right.at(*position).1 < value).count();
                let equal = (*first_right..end).take_while(|position| right.at(*position).1 == value).count();
                *partners = *first_right..*first_right + equal;
            }
            if keeps_unmatched && !partners.clone().any(|position| right.values.is_valid(right.at(position).0)) {
                left_rows.push(to_u32(row));
                right_rows.push(NO_ROW);
            }
        }
        (!left_rows.is_empty()).then_some([left_rows, right_rows])
    }
}
