//! Conditions that a column has one of a set of keys: ranges, lists, and the keys of joins.
//!
//! They are tested on the stored codes and cannot fail, so a scan orders them by the selectivity that it observes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::buffer::{BooleanBuffer, Buffer};
use arrow::datatypes::{DataType, Schema};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, InListExpr, Literal};
use overlay_columnar::key_set::KeySet;
use overlay_columnar::zone_rows::ZoneRows;

use super::key_filter::KeyFilter;
use super::memo::Memo;
use crate::lookup::Lookup;
use crate::range_predicate::{RangePredicate, Term, constant_key};

/// The cost of testing a bitmap, relative to that of testing ranges.
const BITMAP_COST: u64 = 4;

/// The fewest rows from which it is judged that a Bloom filter removes too few.
const JUDGED_ROWS_MIN: u64 = 1 << 16;

/// The condition that the key of `column` is in `keys`.
pub(super) struct KeyCondition {
    pub column: usize,
    pub keys: Arc<KeySet>,
    /// The part of the predicate that need not be evaluated as well, if this was derived from one.
    pub replaced: Option<Arc<dyn PhysicalExpr>>,
    /// The codes of the keys in each dictionary.
    codes: Memo<Buffer, Arc<KeySet>>,
    tested_rows: AtomicU64,
    removed_rows: AtomicU64,
}

impl KeyCondition {
    pub fn new(column: usize, keys: Arc<KeySet>) -> KeyCondition {
        KeyCondition {
            column,
            keys,
            replaced: None,
            codes: Memo::default(),
            tested_rows: AtomicU64::new(0),
            removed_rows: AtomicU64::new(0),
        }
    }

    /// Returns a condition that `expr` implies, if that selects some values of one column of integers or dates.
    pub fn implied_by(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> Option<KeyCondition> {
        let (column, keys) = if let Some(filter) = expr.downcast_ref::<KeyFilter>() {
            (filter.column.downcast_ref::<Column>()?.index(), Arc::clone(&filter.keys))
        } else if let Some(lookup) = expr.downcast_ref::<Lookup>() {
            let (column, keys) = lookup.as_key_set()?;
            (column.index(), Arc::new(KeySet::from_keys(&[keys])))
        } else {
            let mut ranges = Vec::new();
            let column = collect_ranges(expr, table, &mut ranges)?;
            (column, Arc::new(KeySet::from_ranges(ranges)?))
        };
        let data_type = table.fields().get(column)?.data_type();
        if !data_type.is_integer() && *data_type != DataType::Date32 {
            return None;
        }
        let replaced = (keys.is_exact() || expr.is::<KeyFilter>()).then(|| Arc::clone(expr));
        Some(KeyCondition { replaced, ..KeyCondition::new(column, keys) })
    }

    /// Returns the rows of `candidates` that match, or `None` if the column has no keys or was not loaded.
    pub fn mask(&self, zone: &ZoneRows, candidates: &BooleanBuffer) -> Option<BooleanBuffer> {
        let Some((coded, _)) = zone.coded(self.column) else {
            return zone.rows_in(self.column, &self.keys, candidates);
        };
        if let Some(&[(low, high)]) = self.keys.ranges() {
            return zone.rows_between(self.column, low, high, candidates);
        }
        let dictionary = coded.dictionary_buffer();
        let codes = self.codes.get(dictionary, Buffer::ptr_eq, || Ok::<_, ()>(Arc::new(coded.codes_in(&self.keys))));
        zone.rows_with_codes(self.column, codes.ok()?.as_ref(), candidates)
    }

    /// Like [`KeyCondition::mask`] for the conjunction of `conditions`.
    pub fn mask_of_all(conditions: &[KeyCondition], zone: &ZoneRows, mut rows: BooleanBuffer) -> Option<BooleanBuffer> {
        if let [only] = conditions
            && only.keys.is_exact()
        {
            return only.mask(zone, &rows);
        }
        let mut in_order = Vec::from_iter(conditions.iter().filter(|condition| !condition.is_useless()));
        // Other threads change the costs during the sort.
        in_order.sort_by_cached_key(|condition| condition.cost());
        let mut count = rows.count_set_bits() as u64;
        for condition in in_order {
            if count == 0 {
                break;
            }
            rows = condition.mask(zone, &rows)?;
            let tested = std::mem::replace(&mut count, rows.count_set_bits() as u64);
            condition.tested_rows.fetch_add(tested, Ordering::Relaxed);
            condition.removed_rows.fetch_add(tested - count, Ordering::Relaxed);
        }
        Some(rows)
    }

    /// Returns whether this only precedes an exact test, and has spared it less than a quarter of many rows.
    fn is_useless(&self) -> bool {
        let tested = self.tested_rows.load(Ordering::Relaxed);
        let is_optional = !self.keys.is_exact() && self.replaced.is_none();
        is_optional && tested >= JUDGED_ROWS_MIN && self.removed_rows.load(Ordering::Relaxed) < tested / 4
    }

    /// Returns the relative cost of removing 1,000 rows so far. It is 0 at first, so that each condition is measured.
    fn cost(&self) -> u64 {
        let per_row = if self.keys.ranges().is_some() { 1 } else { BITMAP_COST };
        1000 * per_row * self.tested_rows.load(Ordering::Relaxed) / (self.removed_rows.load(Ordering::Relaxed) + 1)
    }
}

/// Adds the inclusive ranges of keys for which `expr` is true, and returns their column. Returns `None` unless `expr`
/// is a disjunction of lists, ranges and inequalities of one column.
fn collect_ranges(expr: &Arc<dyn PhysicalExpr>, table: &Schema, ranges: &mut Vec<(i64, i64)>) -> Option<usize> {
    if let Some(either) = expr.downcast_ref::<BinaryExpr>().filter(|it| *it.op() == Operator::Or) {
        let column = collect_ranges(either.right(), table, ranges)?;
        return (collect_ranges(either.left(), table, ranges)? == column).then_some(column);
    }
    if let Some(list) = expr.downcast_ref::<InListExpr>().filter(|list| !list.negated()) {
        let column = list.expr().downcast_ref::<Column>()?.index();
        for item in list.list() {
            let key = constant_key(item.downcast_ref::<Literal>()?.value(), table.fields().get(column)?.data_type())?;
            ranges.push((key, key));
        }
        return Some(column);
    }
    if let Some(unequal) = expr.downcast_ref::<BinaryExpr>().filter(|it| *it.op() == Operator::NotEq) {
        let column = unequal.left().downcast_ref::<Column>()?.index();
        let constant = unequal.right().downcast_ref::<Literal>()?.value();
        let key = constant_key(constant, table.fields().get(column)?.data_type())?;
        ranges.extend([(i64::MIN, key.checked_sub(1)?), (key.checked_add(1)?, i64::MAX)]);
        return Some(column);
    }
    let range = RangePredicate::from_expr(expr, table)?;
    let [Term::Number { column, low, high }] = range.terms[..] else { return None };
    ranges.push((low, high));
    Some(column)
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};

    use super::*;

    #[test]
    fn most_selective_condition_moves_to_the_front() {
        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(1..=100));
        let zone = ZoneRows::plain(&RecordBatch::try_from_iter([("id", values)]).unwrap());
        let conditions = [90, 5].map(|high| KeyCondition::new(0, Arc::new(KeySet::between(1, high))));
        for _ in 0..2 {
            let rows = KeyCondition::mask_of_all(&conditions, &zone, BooleanBuffer::new_set(100)).unwrap();
            assert_eq!(rows.count_set_bits(), 5);
        }
        assert_eq!(conditions.map(|condition| condition.tested_rows.into_inner()), [100 + 5, 90 + 100]);
    }
}
