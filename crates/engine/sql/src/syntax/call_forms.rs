//! Expands the forms of function calls that DataFusion 55 lacks.
//!
//! | Call | Expansion |
//! |---|---|
//! | `lag(x, n, y) OVER w` and `lead`, if `y` is not a constant | `CASE WHEN lag(true, n, false) OVER w THEN lag(x, n) OVER w ELSE y END` |
//! | A percentile of an array of fractions | A list with one call for each fraction |
//! | `width_bucket(x, ARRAY[a, b])` | `CASE WHEN x >= b THEN 2 WHEN x >= a THEN 1 WHEN x < a THEN 0 END` |
//! | `average(time_weight(…))` | `time_weight(…)` |
//! | `mod`, `sign` and other functions of PostgreSQL | What DataFusion has under another name |

use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    NullTreatment, Value, ValueWithSpan,
};
use overlay_functions::list_of;

use super::function_call::{arguments, call, name_of};
use super::quantified::{array_elements, calls_random};
use super::subqueries::binary;
use crate::ast_walk;
use crate::rejection::SqlRejection;

const PERCENTILES: [&str; 5] =
    ["percentile_cont", "percentile_disc", "quantile_cont", "quantile_disc", "approx_percentile_cont"];

/// Returns how many copies of an operand of `function` the expansion makes, at most.
pub fn operand_copy_count(function: &Function) -> u64 {
    let name = name_of(function);
    match (name.as_str(), arguments(function).as_slice()) {
        ("lag" | "lead", [_, _, _]) => 2,
        (name, [.., last]) if name == "width_bucket" || PERCENTILES.contains(&name) => {
            elements(last).map_or(1, |elements| elements.len() as u64 + 1)
        }
        _ => super::time_patterns::operand_copy_count(function),
    }
}

/// Rewrites one expression, but not its operands.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let Expr::Function(function) = &*expr else { return Ok(()) };
    let name = name_of(function);
    let args = arguments(function);
    *expr = match (name.as_str(), args.as_slice()) {
        ("lag" | "lead", [value, offset, default]) if function.over.is_some() && may_vary(default) => {
            let shifted = with_arguments(function, &[value, offset]);
            if ignores_nulls(function) {
                call("coalesce", vec![shifted, Expr::clone(default)])
            } else {
                let [yes, no] = [true, false].map(|value| Expr::value(Value::Boolean(value)));
                let condition = with_arguments(function, &[&yes, offset, &no]);
                case(vec![CaseWhen { condition, result: shifted }], Some(Expr::clone(default)))
            }
        }
        ("width_bucket", [value, thresholds]) if let Some(thresholds) = elements(thresholds) => {
            if calls_random(value) {
                return Err(SqlRejection::unsupported("random() in width_bucket", "compute the value in a subquery"));
            }
            let nested = |expr: &Expr| Expr::Nested(Box::new(expr.clone()));
            let branch = |op, threshold: &Expr, bin: usize| CaseWhen {
                condition: binary(nested(value), op, nested(threshold)),
                result: Expr::value(Value::Number(bin.to_string(), false)),
            };
            let reached = thresholds.iter().enumerate().rev();
            let reached = reached.map(|(index, threshold)| branch(BinaryOperator::GtEq, threshold, index + 1));
            case(reached.chain([branch(BinaryOperator::Lt, &thresholds[0], 0)]).collect(), None)
        }
        (name, [others @ .., last])
            if PERCENTILES.contains(&name)
                && let Some(fractions) = elements(last) =>
        {
            let percentile = |fraction: Expr| with_arguments(function, &[others, &[&as_number(fraction)]].concat());
            call(list_of::NAME, fractions.into_iter().map(percentile).collect())
        }
        ("average", [summary @ Expr::Function(inner)])
            if name_of(inner) == "time_weight" && function.over.is_none() && function.filter.is_none() =>
        {
            Expr::clone(summary)
        }
        (name, args)
            if function.over.is_none()
                && let Some(equivalent) = equivalent(name, args) =>
        {
            equivalent
        }
        _ => return Ok(()),
    };
    Ok(())
}

/// Returns the definition of a function of PostgreSQL in terms of others. It uses each argument once.
fn equivalent(name: &str, args: &[&Expr]) -> Option<Expr> {
    let nested = |expr: Expr| Expr::Nested(Box::new(expr));
    Some(match (name, args) {
        ("age", &[time]) => call("age", vec![call("current_date", Vec::new()), time.clone()]),
        ("ceiling", &[number]) => call("ceil", vec![number.clone()]),
        ("mod", &[left, right]) => nested(binary(nested(left.clone()), BinaryOperator::Modulo, nested(right.clone()))),
        ("sign", &[number]) => {
            let zero = Expr::value(Value::Number("0".to_owned(), false));
            call("nanvl", vec![call("signum", vec![number.clone()]), zero])
        }
        ("statement_timestamp" | "transaction_timestamp", &[]) => call("now", Vec::new()),
        _ => return None,
    })
}

/// Returns a copy of a call that has other arguments and the same clauses.
fn with_arguments(function: &Function, args: &[&Expr]) -> Expr {
    let mut function = function.clone();
    if let FunctionArguments::List(list) = &mut function.args {
        list.args = args.iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::clone(arg)))).collect();
    }
    Expr::Function(function)
}

/// Returns the elements of an array literal that has some.
fn elements(array: &Expr) -> Option<Vec<Expr>> {
    // NULL stands for a parameter while a statement is described.
    let is_null = matches!(array, Expr::Value(ValueWithSpan { value: Value::Null, .. }));
    array_elements(array).filter(|elements| !elements.is_empty() && !is_null)
}

/// Unquotes an element of `'{0.25, 0.75}'`.
fn as_number(element: Expr) -> Expr {
    match element {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) if text.parse::<f64>().is_ok() => {
            Expr::value(Value::Number(text, false))
        }
        other => other,
    }
}

fn may_vary(value: &Expr) -> bool {
    ast_walk::any_expr(value, |part| {
        matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Function(_) | Expr::Subquery(_))
    })
}

fn ignores_nulls(function: &Function) -> bool {
    let clause = FunctionArgumentClause::IgnoreOrRespectNulls(NullTreatment::IgnoreNulls);
    function.null_treatment == Some(NullTreatment::IgnoreNulls)
        || matches!(&function.args, FunctionArguments::List(list) if list.clauses.contains(&clause))
}

fn case(conditions: Vec<CaseWhen>, otherwise: Option<Expr>) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions,
        else_result: otherwise.map(Box::new),
    }
}
