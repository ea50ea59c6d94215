//! Ensures that an aggregate with `FILTER (WHERE …)` evaluates its arguments only for the rows that pass the filter.
//!
//! DataFusion 55 evaluates the arguments of grouped and window aggregates for all rows and applies the filter
//! afterwards, so `avg(sqrt(x)) FILTER (WHERE x >= 0)` fails on a negative `x`. Each computed argument becomes `CASE
//! WHEN filter THEN argument END`, which also keeps common-subexpression elimination from evaluating it early.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Case, Expr, ExprSchemable, WindowFunctionDefinition, lit};
use overlay_functions::last_where;

/// The window aggregates for which the guard replaces the filter. The engine's `series` module computes them itself,
/// and cannot read a filter from DataFusion's window expression.
const NULL_IGNORING_FUNCTIONS: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// Guards the arguments and sort keys of an aggregate that has a filter. The filter of an ASOF join becomes an
/// argument instead; see [`last_where`].
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::WindowFunction(call) = &mut expr
        && NULL_IGNORING_FUNCTIONS.contains(&call.fun.name())
        && let [value] = call.params.args.as_mut_slice()
        && let Some(filter) = call.params.filter.take()
    {
        guard(value, &filter, columns);
        return Ok(Transformed::yes(expr));
    }
    if let Expr::WindowFunction(call) = &mut expr
        && matches!(&call.fun, WindowFunctionDefinition::AggregateUDF(function) if function.name() == "last_value")
        && matches!(call.params.args[..], [Expr::Column(_)])
        && call.params.window_frame.is_ever_expanding()
        && call.params.null_treatment.is_none()
        && !call.params.distinct
        && let Some(filter) = call.params.filter.take()
    {
        call.fun = last_where::function().into();
        call.params.args.push(*filter);
        return Ok(Transformed::yes(expr));
    }
    let (filter, args, keys) = match &mut expr {
        Expr::AggregateFunction(call) => (&call.params.filter, &mut call.params.args, &mut call.params.order_by[..]),
        Expr::WindowFunction(call) => (&call.params.filter, &mut call.params.args, &mut [][..]),
        _ => return Ok(Transformed::no(expr)),
    };
    let Some(filter) = filter else { return Ok(Transformed::no(expr)) };
    let mut is_changed = false;
    for value in args.iter_mut().chain(keys.iter_mut().map(|key| &mut key.expr)) {
        // A bare column cannot fail to evaluate. Constants must stay constant, such as the delimiter of `string_agg`.
        if matches!(value, Expr::Column(_)) || !value.any_column_refs() {
            continue;
        }
        guard(value, filter, columns);
        is_changed = true;
    }
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Makes `value` NULL unless `filter` holds.
fn guard(value: &mut Expr, filter: &Expr, columns: &DFSchema) {
    let is_boolean = value.get_type(columns).is_ok_and(|data_type| data_type == DataType::Boolean);
    let filter = Box::new(filter.clone());
    let then = Box::new(std::mem::take(value));
    *value = Expr::Case(match is_boolean {
        // The optimizer rewrites a searched Boolean CASE to AND and OR, which do not guard evaluation.
        true => Case::new(Some(filter), vec![(Box::new(lit(true)), then)], None),
        false => Case::new(None, vec![(filter, then)], None),
    });
}
