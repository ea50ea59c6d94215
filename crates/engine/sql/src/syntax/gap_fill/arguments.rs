//! Gives the calls of gap filling fixed lists of positional arguments.
//!
//! | Function | Arguments |
//! |---|---|
//! | `time_bucket_gapfill` | width, time, start, finish, and the time zone if there is one |
//! | `locf` | value, `prev`, `treat_null_as_missing` |
//! | `interpolate` | value, the time and value of `prev`, the time and value of `next` |

use datafusion::sql::sqlparser::ast::{
    DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, OrderByKind, Query, SelectItem, SetExpr, Value,
    ValueWithSpan,
};
use overlay_functions::datetime::text::parse_timestamp;

use super::BUCKET;
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::normalize_ident;
use crate::syntax::function_call::{arguments, call, name_of};

/// The literal that stands for an omitted start or finish.
pub(super) const OMITTED: bool = false;

/// Rewrites one expression, but not its operands.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let Expr::Function(function) = &*expr else { return Ok(()) };
    let FunctionArguments::List(list) = &function.args else { return Ok(()) };
    let name = name_of(function);
    let null = || Expr::value(Value::Null);
    let (args, usage) = match name.as_str() {
        BUCKET => (bucket_arguments(&list.args), "bucket_width, ts [, timezone] [, start, finish]"),
        "locf" => {
            let args = by_position(&list.args, ["value", "prev", "treat_null_as_missing"]);
            let args =
                args.filter(|args| args[0].is_some()).map(|args| args.map(|arg| arg.unwrap_or_else(null)).into());
            (args, "avg(x) [, prev] [, treat_null_as_missing => true]")
        }
        "interpolate" => {
            let args = by_position(&list.args, ["value", "prev", "next"]).and_then(|[value, previous, next]| {
                let previous = split_point(previous.unwrap_or_else(null))?;
                let next = split_point(next.unwrap_or_else(null))?;
                Some(std::iter::once(value?).chain(previous).chain(next).collect())
            });
            (args, "avg(x) [, prev] [, next]), where each is (time, value) or (SELECT (time, value) FROM …")
        }
        _ => return Ok(()),
    };
    let args =
        args.ok_or_else(|| SqlRejection::FunctionArguments(format!("invalid arguments; use {name}({usage})")))?;
    *expr = call(&name, args);
    Ok(())
}

/// Matches arguments to parameters. Returns `None` if there are too many, or if a name is unknown or repeated.
pub(crate) fn by_position<const N: usize>(args: &[FunctionArg], parameters: [&str; N]) -> Option<[Option<Expr>; N]> {
    let mut values = [const { None }; N];
    for (index, arg) in args.iter().enumerate() {
        let (index, value) = match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (index, value),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => {
                // TimescaleDB's manual calls the parameter `ts` by this name.
                let name = Some(normalize_ident(name)).filter(|name| name != "time");
                (parameters.iter().position(|parameter| *parameter == name.as_deref().unwrap_or("ts"))?, value)
            }
            _ => return None,
        };
        if values.get_mut(index)?.replace(value.clone()).is_some() {
            return None;
        }
    }
    Some(values)
}

fn bucket_arguments(args: &[FunctionArg]) -> Option<Vec<Expr>> {
    let positional = |index: usize| match args.get(index)? {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    };
    // A parameter has no type yet. In the third position, it is a time zone unless exactly one bound follows.
    let is_zone_parameter = |value: &Expr| {
        let is_parameter =
            matches!(value, Expr::Value(ValueWithSpan { value: Value::Placeholder(_) | Value::Null, .. }));
        is_parameter && (args.len() == 3 || positional(4).is_some_and(|last| !is_time_zone(last)))
    };
    let [width, time, start, finish, time_zone] =
        if positional(2).is_some_and(|third| is_time_zone(third) || is_zone_parameter(third)) {
            let [width, time, time_zone, start, finish] =
                by_position(args, ["bucket_width", "ts", "timezone", "start", "finish"])?;
            [width, time, start, finish, time_zone]
        } else {
            by_position(args, ["bucket_width", "ts", "start", "finish", "timezone"])?
        };
    let bounds = [start, finish].map(|bound| bound.unwrap_or_else(|| Expr::value(Value::Boolean(OMITTED))));
    Some([width?, time?].into_iter().chain(bounds).chain(time_zone).collect())
}

/// Returns whether `value` is a string that is not meant as a time.
fn is_time_zone(value: &Expr) -> bool {
    match value {
        Expr::Nested(inner) => is_time_zone(inner),
        Expr::Case { conditions, .. } => conditions.iter().any(|branch| is_time_zone(&branch.result)),
        Expr::Function(function) if name_of(function) == "coalesce" => {
            arguments(function).into_iter().any(is_time_zone)
        }
        Expr::Cast { data_type, .. } => matches!(data_type, DataType::Text | DataType::Varchar(_)),
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
            !text.starts_with(|first: char| first.is_ascii_digit()) && parse_timestamp(text, None).is_err()
        }
        _ => false,
    }
}

/// Splits a time and a value, or a subquery that selects them, into two expressions.
fn split_point(point: Expr) -> Option<[Expr; 2]> {
    match point {
        Expr::Value(ValueWithSpan { value: Value::Null, .. }) => Some([point.clone(), point]),
        Expr::Nested(inner) => split_point(*inner),
        Expr::Tuple(fields) => fields.try_into().ok(),
        Expr::Function(row) if name_of(&row) == "row" => {
            split_point(Expr::Tuple(arguments(&row).into_iter().cloned().collect()))
        }
        Expr::Cast { expr, data_type, .. } if data_type.to_string().eq_ignore_ascii_case("record") => {
            split_point(*expr)
        }
        Expr::Subquery(query) => {
            let SetExpr::Select(select) = query.body.as_ref() else { return None };
            // The PostgreSQL port has given every column an alias.
            let [SelectItem::UnnamedExpr(fields) | SelectItem::ExprWithAlias { expr: fields, .. }] =
                select.projection.as_slice()
            else {
                return None;
            };
            // The two halves would then come from different rows.
            if select.distinct.is_some() || orders_by_position(&query) {
                return None;
            }
            Some(split_point(fields.clone())?.map(|field| {
                let mut query = query.clone();
                if let SetExpr::Select(select) = query.body.as_mut() {
                    select.projection = vec![SelectItem::UnnamedExpr(field)];
                }
                Expr::Subquery(query)
            }))
        }
        _ => None,
    }
}

fn orders_by_position(query: &Query) -> bool {
    match query.order_by.as_ref().map(|order_by| &order_by.kind) {
        Some(OrderByKind::Expressions(keys)) => keys.iter().any(|key| matches!(key.expr, Expr::Value(_))),
        _ => false,
    }
}
