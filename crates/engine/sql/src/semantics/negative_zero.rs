//! Ensures that no value in a query is -0.0 or a negative NaN.
//!
//! In SQL, -0.0 equals 0. DataFusion 55 respects this only in comparisons; NULLIF, IN, CASE, `count(DISTINCT)`, ORDER
//! BY and joins treat the two as different. `overlay_storage::rows` never stores -0.0, so it can only be computed, as by
//! `ceil(-0.4)` or `-1 * 0.0`. This rewrite normalizes the result of each outermost arithmetic expression.
//!
//! In PostgreSQL, NaN is greater than every number. On x86, an invalid operation such as the difference of two
//! infinities gives a NaN with its sign bit set, which Arrow orders below all numbers. The same normalization clears it.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast, WindowFunctionDefinition, lit,
};
use overlay_functions::canonical::CanonicalForm;

use crate::analysis::map_named_expressions;
use crate::upstream::cast_labels;
use crate::walk::Walk;

/// Functions that return a negative zero only if an argument is one.
const ZERO_PRESERVING_FUNCTIONS: [&str; 11] = [
    "coalesce",
    "date_part",
    "nullif",
    "nvl",
    "nvl2",
    "greatest",
    "least",
    "abs",
    "opaque",
    "positive_zero",
    cast_labels::NAME,
];
/// Aggregates whose result does not depend on the sign of a zero.
const SIGN_INSENSITIVE_AGGREGATES: [&str; 3] = ["sum", "avg", "count"];
/// Aggregates that return one of their arguments.
const SELECTING_AGGREGATES: [&str; 6] = ["min", "max", "first_value", "last_value", "nth_value", "any_value"];
/// Functions that are undefined for some numbers.
const PARTIAL_FUNCTIONS: &str = "acos acosh asin atanh cos cot ln log log10 log2 power sin sqrt tan";

/// Normalizes the results of aggregates in the node that reads them.
pub fn rewrite_results(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let results = Vec::from_iter(plan.inputs().into_iter().flat_map(computed_floats));
    if results.is_empty() {
        return Ok(Transformed::no(plan));
    }
    map_named_expressions(plan, |expr| {
        expr.transform_up(|expr| match &expr {
            Expr::Column(column) if results.contains(column) => {
                Ok(Transformed::yes(CanonicalForm::PositiveZero.wrap(expr)))
            }
            _ => Ok(Transformed::no(expr)),
        })
    })
}

/// Returns the float columns of `plan` that an aggregate function has computed, and no projection has normalized.
fn computed_floats(plan: &LogicalPlan) -> Vec<Column> {
    let (calls, mut columns) = match plan {
        LogicalPlan::Aggregate(aggregate) => (&aggregate.aggr_expr, Vec::new()),
        LogicalPlan::Window(window) => (&window.window_expr, computed_floats(&window.input)),
        LogicalPlan::Filter(filter) => return computed_floats(&filter.input),
        _ => return Vec::new(),
    };
    let fields = plan.schema().iter().skip(plan.schema().fields().len() - calls.len());
    let computed = fields.zip(calls).filter(|((_, field), call)| field.data_type().is_floating() && is_computed(call));
    columns.extend(computed.map(|(field, _)| Column::from(field)));
    columns
}

fn is_computed(call: &Expr) -> bool {
    match call {
        Expr::Alias(alias) => is_computed(&alias.expr),
        Expr::AggregateFunction(call) => !SELECTING_AGGREGATES.contains(&call.func.name()),
        Expr::WindowFunction(call) => {
            matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_))
                && !SELECTING_AGGREGATES.contains(&call.fun.name())
        }
        _ => true,
    }
}

/// Normalizes any negative zero that the expression may compute.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_float = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type.is_floating());
    let strip = |expr: Box<Expr>| Box::new(CanonicalForm::PositiveZero.strip(*expr));
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_arithmetic(op) && (is_float(&left) || is_float(&right)) =>
        {
            let may_have_negative_zero =
                [&left, &right].into_iter().any(|side| CanonicalForm::PositiveZero.is_applied_to(side));
            let result = Expr::BinaryExpr(BinaryExpr::new(strip(left), op, strip(right)));
            match may_have_negative_zero
                || !matches!(op, Operator::Plus | Operator::Minus)
                || may_be_negative_nan(&result)?
            {
                true => Transformed::yes(CanonicalForm::PositiveZero.wrap(result)),
                // The sum or difference of two positive zeros is never negative.
                false => Transformed::no(result),
            }
        }
        // DataFusion compares with a constant correctly, and removing the wrapper lets statistics decide the
        // comparison.
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if op.supports_propagation()
                && (is_constant(&left) || is_constant(&right))
                && !may_be_negative_nan(&left)?
                && !may_be_negative_nan(&right)? =>
        {
            Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(strip(left), op, strip(right))))
        }
        Expr::Literal(ScalarValue::Float64(Some(value)), _) if value == 0.0 && value.is_sign_negative() => {
            Transformed::yes(lit(0.0))
        }
        Expr::Negative(inner) if is_float(&inner) => {
            Transformed::yes(CanonicalForm::PositiveZero.wrap(Expr::Negative(strip(inner))))
        }
        Expr::Cast(Cast { expr: ref value, ref field }) | Expr::TryCast(TryCast { expr: ref value, ref field })
            if may_round_to_zero(value, field.data_type(), columns) =>
        {
            Transformed::yes(CanonicalForm::PositiveZero.wrap(expr))
        }
        Expr::ScalarFunction(call) if !ZERO_PRESERVING_FUNCTIONS.contains(&call.name()) => {
            let call = Expr::ScalarFunction(call);
            match is_float(&call) {
                true => Transformed::yes(CanonicalForm::PositiveZero.wrap(call)),
                false => Transformed::no(call),
            }
        }
        Expr::AggregateFunction(mut call)
            if !call.params.distinct && SIGN_INSENSITIVE_AGGREGATES.contains(&call.func.name()) =>
        {
            call.params.args = call.params.args.into_iter().map(|arg| CanonicalForm::PositiveZero.strip(arg)).collect();
            Transformed::yes(Expr::AggregateFunction(call))
        }
        other => Transformed::no(other),
    })
}

fn is_arithmetic(op: Operator) -> bool {
    matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo)
}

/// Returns whether the expression contains an operation that can be invalid, or that can give NaN a sign.
fn may_be_negative_nan(expr: &Expr) -> Result<bool> {
    expr.exists(|node| {
        Ok(match node {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_arithmetic(*op) => {
                *op == Operator::Modulo || !(is_ordinary_number(left) || is_ordinary_number(right))
            }
            Expr::Negative(inner) => !is_ordinary_number(inner),
            Expr::ScalarFunction(call) if CanonicalForm::PositiveZero.is_applied_to(node) => {
                matches!(call.args[..], [Expr::Cast(_) | Expr::TryCast(_)])
            }
            Expr::ScalarFunction(call) => PARTIAL_FUNCTIONS.split_whitespace().any(|name| name == call.name()),
            _ => false,
        })
    })
}

/// Returns whether `expr` is a finite constant other than zero.
fn is_ordinary_number(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => {
            matches!(value.cast_to(&DataType::Float64), Ok(ScalarValue::Float64(Some(value))) if value.is_normal())
        }
        Expr::Cast(cast) => is_ordinary_number(&cast.expr),
        _ => false,
    }
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(..) => true,
        Expr::Cast(cast) => is_constant(&cast.expr),
        _ => false,
    }
}

/// Returns whether a cast may produce -0.0, as a cast from a string or to a narrower float can.
fn may_round_to_zero(expr: &Expr, to: &DataType, columns: &DFSchema) -> bool {
    let is_exact = |from: DataType| match from.is_floating() {
        true => from.primitive_width() <= to.primitive_width(),
        false => from.is_numeric() || from.is_null() || from == DataType::Boolean,
    };
    to.is_floating() && !expr.get_type(columns).is_ok_and(is_exact)
}
