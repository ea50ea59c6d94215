//! Preserves the NULL result of `IN` lists.
//!
//! DataFusion 55 merges two lists on the same column as sets and loses any NULL in them. `x IN ('a', 'b') AND x NOT IN
//! ('c', NULL)` then returns rows, although it is never true. Because `x IN (a, b)` is equivalent to `x = a OR x = b`,
//! elements that may be NULL can be moved out of the list.
//!
//! If the merged list is empty, it becomes a constant, although the result is NULL if `x` is (datafusion#24246). Lists
//! also arise from equalities and from inlined subqueries, so they are hidden during every simplification.

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, lit};
use overlay_functions::opaque::opaque;

use crate::analysis::map_named_expressions;
use crate::limits::bounded_rules::Rule;
use crate::policy::is_regex;
use crate::semantics::session_time::literal_str;
use crate::walk::{Walk, any_expr};

/// Distinguishes the calls of `opaque` that [`reveal`] removes.
const MARKER: &str = "hidden list";

/// Guards the rule that simplifies expressions.
pub fn guard(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    if !any_expr(&plan, |expr| tested_column(expr).is_some())? {
        return rule.apply(plan);
    }
    let is_filter = matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::TableScan(_));
    let hidden = map_named_expressions(plan, |expr| hide(expr, is_filter))?;
    let simplified = rule.apply(hidden.data)?;
    if !hidden.transformed {
        return Ok(simplified);
    }
    // The rule may have split an aggregate into two nodes.
    simplified.map_data(|plan| Ok(plan.transform_down(|node| map_named_expressions(node, reveal))?.data))
}

/// Hides the tests that could be merged incorrectly. `is_filter` means that a NULL result is equivalent to false.
pub fn hide(expr: Expr, is_filter: bool) -> Result<Transformed<Expr>> {
    let mut tested = Vec::new();
    expr.apply(|part| {
        tested.extend(tested_column(part).cloned());
        Ok(TreeNodeRecursion::Continue)
    })?;
    hide_repeated(expr, is_filter, &tested)
}

fn hide_repeated(expr: Expr, is_filter: bool, tested: &[Column]) -> Result<Transformed<Expr>> {
    let is_repeated = |column: &Column| tested.iter().filter(|other| *other == column).nth(1).is_some();
    // Only negated lists can be merged to true.
    let may_be_negated_list = match &expr {
        Expr::InList(list) => list.negated,
        Expr::BinaryExpr(binary) => is_regex(binary.op),
        _ => false,
    };
    let must_hide = (!is_filter || may_be_negated_list) && tested_column(&expr).is_some_and(is_repeated);
    let is_connective = matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }));
    let rewritten = expr.map_children(|child| hide_repeated(child, is_filter && is_connective, tested))?;
    Ok(if must_hide { Transformed::yes(opaque(rewritten.data, [lit(MARKER)])) } else { rewritten })
}

/// Reverses [`hide`].
pub fn reveal(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| match expr {
        Expr::ScalarFunction(mut call)
            if call.name() == "opaque" && call.args.get(1).and_then(literal_str) == Some(MARKER) =>
        {
            Ok(Transformed::yes(call.args.swap_remove(0)))
        }
        other => Ok(Transformed::no(other)),
    })
}

/// Returns a column of `expr`, if it is a list or a test that the simplifier may turn into one.
fn tested_column(expr: &Expr) -> Option<&Column> {
    let is_test = match expr {
        Expr::InList(_) | Expr::Like(_) => true,
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            (matches!(op, Operator::Eq | Operator::NotEq) || is_regex(*op))
                && !(left.any_column_refs() && right.any_column_refs())
        }
        _ => false,
    };
    is_test.then(|| expr.column_refs().into_iter().min())?
}

/// Splits an IN list into its non-NULL constants and individual comparisons.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(InList { expr, list, negated }) = expr else { return Ok(Transformed::no(expr)) };
    if list.iter().all(is_non_null_constant) {
        return Ok(Transformed::no(Expr::InList(InList { expr, list, negated })));
    }
    let (values, non_constants): (Vec<Expr>, Vec<Expr>) = list.into_iter().partition(is_non_null_constant);
    let in_values = (!values.is_empty()).then(|| Expr::InList(InList { expr: expr.clone(), list: values, negated }));
    let comparisons = non_constants.into_iter().map(|element| match (is_null(&element), negated) {
        (true, _) => lit(ScalarValue::Boolean(None)),
        (false, true) => expr.as_ref().clone().not_eq(element),
        (false, false) => expr.as_ref().clone().eq(element),
    });
    let all = in_values.into_iter().chain(comparisons).reduce(if negated { Expr::and } else { Expr::or });
    // The parser rejects empty lists.
    Ok(Transformed::yes(all.unwrap_or_else(|| lit(negated))))
}

/// Returns whether `expr` is a non-NULL constant, ignoring casts and negation.
fn is_non_null_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => !value.is_null(),
        Expr::Cast(cast) => is_non_null_constant(&cast.expr),
        Expr::Negative(inner) => is_non_null_constant(inner),
        _ => false,
    }
}

/// Returns whether `expr` is the constant NULL, ignoring casts.
pub fn is_null(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => value.is_null(),
        Expr::Cast(cast) => is_null(&cast.expr),
        _ => false,
    }
}
