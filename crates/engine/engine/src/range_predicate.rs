//! Predicates that are conjunctions of simple conditions on single columns.
//!
//! Range queries, point queries and most hand-written filters have this form. For these predicates, a zone is decided
//! from its column bounds, counted from its index, or compared in a tight loop; see [`crate::storage::zone_index`].
//! DataFusion evaluates all other predicates and remains the reference implementation: a test compares the two on
//! random rows and predicates.
//!
//! The results are identical for these reasons:
//! - DataFusion compares floats by total order, except that the two zeros are equal. The keys of
//!   [`ordered`] follow that order, so every comparison with a constant is an integer range.
//! - Strings are compared only for equality.
//! - A comparison with NULL is never true, so a row with NULL in a tested column never matches.
//! - An unrecognized expression yields `None`, never an approximation.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, Literal, NotExpr,
};
use overlay_columnar::float_order::order_key;
use overlay_columnar::ordered;
use overlay_core::pinned_table::PinnedPartition;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};

/// A condition on one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    /// The value's [`ordered`] key is in `low..=high`. The range is empty if `low > high`.
    Number { column: usize, low: i64, high: i64 },
    /// The string equals one of `any_of`.
    Text { column: usize, any_of: Vec<String> },
}

impl Term {
    /// Returns the index of the tested column.
    pub fn column(&self) -> usize {
        match self {
            Term::Number { column, .. } | Term::Text { column, .. } => *column,
        }
    }
}

/// A conjunction of terms, with at most one term of each kind per column. An empty conjunction matches every row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangePredicate {
    pub terms: Vec<Term>,
}

impl RangePredicate {
    /// Converts a physical expression, or returns `None` if it does not have this form.
    pub fn from_expr(predicate: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<RangePredicate> {
        let mut conjunction = RangePredicate::default();
        conjunction.add(predicate, schema)?;
        Some(conjunction)
    }

    fn add(&mut self, predicate: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<()> {
        if let Some(binary) = predicate.downcast_ref::<BinaryExpr>() {
            if *binary.op() == Operator::And {
                self.add(binary.left(), schema)?;
                return self.add(binary.right(), schema);
            }
            if *binary.op() == Operator::Or {
                let left = RangePredicate::from_expr(binary.left(), schema)?;
                let right = RangePredicate::from_expr(binary.right(), schema)?;
                let ([Term::Text { column, any_of }], [Term::Text { column: right_column, any_of: right_strings }]) =
                    (left.terms.as_slice(), right.terms.as_slice())
                else {
                    return None;
                };
                return (column == right_column)
                    .then(|| self.insert_text(*column, [any_of.clone(), right_strings.clone()].concat()));
            }
            if let Some(constant) = binary.right().downcast_ref::<Literal>() {
                return self.add_comparison(binary.left(), *binary.op(), constant.value(), schema);
            }
            let constant = binary.left().downcast_ref::<Literal>()?;
            return self.add_comparison(binary.right(), binary.op().swap()?, constant.value(), schema);
        }
        if let Some(not_null) = predicate.downcast_ref::<IsNotNullExpr>() {
            let column = not_null.arg().downcast_ref::<Column>()?.index();
            let data_type = schema.fields().get(column)?.data_type();
            return ordered::is_ordered(data_type).then(|| self.insert_number(column, i64::MIN, i64::MAX));
        }
        let negated = predicate.downcast_ref::<NotExpr>().map(NotExpr::arg);
        if let flag = negated.unwrap_or(predicate)
            && flag.is::<Column>()
        {
            return self.add_comparison(flag, Operator::Eq, &ScalarValue::Boolean(Some(negated.is_none())), schema);
        }
        let list = predicate.downcast_ref::<InListExpr>().filter(|list| !list.negated())?;
        let column = string_column_index(list.expr(), schema)?;
        let strings = list.list().iter().map(|value| string_value(value.downcast_ref::<Literal>()?.value()));
        self.insert_text(column, strings.collect::<Option<Vec<String>>>()?);
        Some(())
    }

    fn add_comparison(
        &mut self,
        operand: &Arc<dyn PhysicalExpr>,
        operator: Operator,
        constant: &ScalarValue,
        schema: &Schema,
    ) -> Option<()> {
        if let Some(column) = string_column_index(operand, schema) {
            if operator != Operator::Eq {
                return None;
            }
            self.insert_text(column, vec![string_value(constant)?]);
            return Some(());
        }
        let (column, operand_type) = ordered_column(operand, schema)?;
        let value = constant_key(constant, operand_type)?;
        // `> i64::MAX` and `< i64::MIN` match nothing, which is represented by the empty range `(1, 0)`.
        let (low, high) = match operator {
            Operator::Eq => (value, value),
            Operator::GtEq => (value, i64::MAX),
            Operator::LtEq => (i64::MIN, value),
            Operator::Gt => value.checked_add(1).map_or((1, 0), |low| (low, i64::MAX)),
            Operator::Lt => value.checked_sub(1).map_or((1, 0), |high| (i64::MIN, high)),
            _ => return None,
        };
        self.insert_number(column, low, high);
        Some(())
    }

    /// Adds a numeric range, intersecting it with any existing range on the column.
    pub fn insert_number(&mut self, column: usize, low: i64, high: i64) {
        for term in &mut self.terms {
            if let Term::Number { column: existing_column, low: existing_low, high: existing_high } = term
                && *existing_column == column
            {
                *existing_low = low.max(*existing_low);
                *existing_high = high.min(*existing_high);
                return;
            }
        }
        self.terms.push(Term::Number { column, low, high });
    }

    /// Adds a set of allowed strings, intersecting it with any existing set on the column.
    pub fn insert_text(&mut self, column: usize, mut strings: Vec<String>) {
        strings.sort_unstable();
        strings.dedup();
        for term in &mut self.terms {
            if let Term::Text { column: existing_column, any_of } = term
                && *existing_column == column
            {
                any_of.retain(|text| strings.binary_search(text).is_ok());
                return;
            }
        }
        self.terms.push(Term::Text { column, any_of: strings });
    }

    /// Returns whether a partition with these statistics may contain a matching row. Missing statistics never exclude a
    /// partition.
    pub fn may_match(&self, stats: &PartitionStats) -> bool {
        self.terms.iter().all(|term| match (term, stats.column(term.column())) {
            (Term::Number { low, high, .. }, column_stats) => {
                let bounds = column_stats.and_then(key_bounds);
                low <= high && bounds.is_none_or(|Bounds { min, max }| *low <= max && min <= *high)
            }
            (Term::Text { any_of, .. }, Some(ColumnStats::Texts(texts))) => {
                any_of.iter().any(|text| texts.contains(text))
            }
            (Term::Text { any_of, .. }, _) => !any_of.is_empty(),
        })
    }

    /// Returns `false` if the partition has statistics, and they prove that none of its rows matches.
    pub fn may_match_partition(&self, partition: &PinnedPartition) -> bool {
        partition.stats.as_ref().is_none_or(|stats| self.may_match(stats))
    }
}

/// Returns a partition's bounds for one column, in the representation of [`Term::Number`].
pub(crate) fn key_bounds(stats: &ColumnStats) -> Option<Bounds<i64>> {
    match stats {
        ColumnStats::Integers(bounds) => Some(*bounds),
        // Statistics have no NaN bounds; one would be meaningless in the total order.
        ColumnStats::Floats(bounds) if bounds.min.is_nan() || bounds.max.is_nan() => None,
        ColumnStats::Floats(bounds) => Some(Bounds { min: order_key(bounds.min), max: order_key(bounds.max) }),
        ColumnStats::Texts(_) => None,
    }
}

/// Returns the index of the string column that `operand` refers to, looking through a cast from dictionary to string.
fn string_column_index(operand: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<usize> {
    let column = match operand.downcast_ref::<CastExpr>() {
        Some(cast) if cast.cast_type().is_string() => cast.expr().downcast_ref::<Column>()?,
        Some(_) => return None,
        None => operand.downcast_ref::<Column>()?,
    };
    match schema.fields().get(column.index())?.data_type() {
        DataType::Dictionary(_, values) if **values == DataType::Utf8 => Some(column.index()),
        _ => None,
    }
}

fn string_value(value: &ScalarValue) -> Option<String> {
    match value {
        ScalarValue::Dictionary(_, value) => string_value(value),
        value => value.try_as_str().flatten().map(str::to_owned),
    }
}

/// Returns the column that `operand` refers to and the operand's type, looking through a cast that preserves keys.
fn ordered_column<'a>(operand: &'a Arc<dyn PhysicalExpr>, schema: &'a Schema) -> Option<(usize, &'a DataType)> {
    let cast = operand.downcast_ref::<CastExpr>();
    let column = cast.map_or(operand, CastExpr::expr).downcast_ref::<Column>()?.index();
    match (schema.fields().get(column)?.data_type(), cast.map(CastExpr::cast_type)) {
        (data_type, None) | (DataType::Float32, Some(data_type @ DataType::Float64)) => Some((column, data_type)),
        _ => None,
    }
}

/// Returns the key of a constant that is not null, if it is comparable with the keys of `operand_type`.
pub(crate) fn constant_key(value: &ScalarValue, operand_type: &DataType) -> Option<i64> {
    let is_comparable = match (value.data_type(), operand_type) {
        (DataType::Timestamp(unit, _), DataType::Timestamp(operand_unit, _)) => unit == *operand_unit,
        (data_type, _) => data_type == *operand_type,
    };
    match value {
        _ if !is_comparable => None,
        // The most common types need no array.
        ScalarValue::Int64(key) | ScalarValue::TimestampMicrosecond(key, _) => *key,
        ScalarValue::Float64(number) => number.map(order_key),
        _ => ordered::keys(&value.to_array().ok()?)?.iter().next()?,
    }
}

#[cfg(test)]
mod tests {
    use overlay_columnar::float_order::float_from_key;
    use overlay_core::stats::Bounds;

    use super::*;

    #[test]
    fn float_keys_follow_total_order() {
        let values = [
            -f64::NAN,
            f64::NEG_INFINITY,
            f64::MIN,
            -5.0,
            -f64::MIN_POSITIVE,
            0.0,
            f64::MIN_POSITIVE,
            0.1,
            5.0,
            f64::MAX,
            f64::INFINITY,
            f64::NAN,
        ];
        for (a, b) in values.iter().flat_map(|a| values.iter().map(move |b| (a, b))) {
            assert_eq!(order_key(*a).cmp(&order_key(*b)), a.total_cmp(b), "{a} {b}");
        }
        assert_eq!(order_key(-0.0), order_key(0.0));
        for value in values {
            assert_eq!(float_from_key(order_key(value)).to_bits(), value.to_bits(), "{value}");
        }
    }

    #[test]
    fn prunes_partition_only_with_usable_statistics() {
        let schema = Arc::clone(overlay_core::observations::table().arrow());
        let column = schema.index_of("concentration").unwrap();
        let stats_with_bounds = |min, max| {
            let mut columns = vec![None; schema.fields().len()];
            columns[column] = Some(ColumnStats::Floats(Bounds { min, max }));
            PartitionStats::new(1, columns)
        };
        let check = |stats: &PartitionStats, low: f64, high: f64, expected: bool| {
            let mut conjunction = RangePredicate::default();
            conjunction.insert_number(column, order_key(low), order_key(high));
            assert_eq!(conjunction.may_match(stats), expected, "{low} {high}");
        };
        check(&PartitionStats::from_row_count(1), 5.0, 6.0, true);
        let stats = stats_with_bounds(0.0, 5.0);
        check(&stats, 5.0, 6.0, true);
        check(&stats, 5.1, 6.0, false);
        check(&stats, -0.0, -0.0, true);
        check(&stats, 3.0, 2.0, false);
        check(&stats_with_bounds(f64::NAN, f64::NAN), 5.1, 6.0, true);
    }
}
