//! Keeps a join condition out of the join's keys while DataFusion 55 could change its meaning.
//!
//! A join has one rule for NULL in all its keys, but DataFusion adds keys to a join and moves them between joins without
//! regard to that rule. `=` then matches NULL with NULL, or `IS NOT DISTINCT FROM` does not. When it reorders joins, it
//! also loses a key that is computed from two tables.
//!
//! Such keys remain ordinary conditions until the end of each optimizer pass, when they are extracted again.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, binary_expr};

use crate::limits::bounded_rules::Rule;

/// Guards the rule that extracts the keys from a join condition.
pub fn guard(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    keys_to_conditions(plan)?.transform_data(|plan| rule.apply(plan))?.transform_data(keys_to_conditions)
}

fn keys_to_conditions(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join) = &mut plan else { return Ok(Transformed::no(plan)) };
    let is_inner = join.join_type == JoinType::Inner;
    // Semi and anti joins without a further condition, such as INTERSECT and EXCEPT, never receive more keys.
    let may_receive_keys = is_inner || join.join_type.is_outer() || join.filter.is_some();
    let conditions: Vec<Expr> = if join.null_equality == NullEquality::NullEqualsNull && may_receive_keys {
        join.null_equality = NullEquality::NullEqualsNothing;
        join.on.drain(..).map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right)).collect()
    } else {
        let keys = join.on.extract_if(.., |(left, right)| is_inner && (spans_tables(left) || spans_tables(right)));
        keys.map(|(left, right)| left.eq(right)).collect()
    };
    let is_changed = !conditions.is_empty();
    join.filter = conjunction(conditions.into_iter().chain(join.filter.take()));
    Ok(Transformed::new_transformed(plan, is_changed))
}

fn spans_tables(key: &Expr) -> bool {
    let columns = Vec::from_iter(key.column_refs());
    columns.windows(2).any(|pair| pair[0].relation != pair[1].relation)
}
