//! Rewrites date and time expressions in the parsed statement.
//!
//! - DataFusion 55 plans `AT TIME ZONE` as a cast that only changes the time zone in the type (datafusion#12218). It is
//!   rewritten to `timezone(time_zone, time)`.
//! - DataFusion's interval literals accept neither `02:00:00` nor, in a window frame, an unquoted number. Both are
//!   rewritten to strings that it accepts.
//! - DataFusion applies a minus sign before an interval literal to the first field only, so the literal is
//!   parenthesized.
//! - DataFusion takes the type of a `CASE` from the first branch. A string that may be a time is left untyped until
//!   [`crate::semantics::common_types`] has seen the other branches.
//! - DuckDB's `INTERVAL (n) HOUR` becomes a multiplication.
//! - `make_date(year(t), month(t), 1)` needs integers, but `year` and `month` return floats, so the arguments are cast.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Interval,
    Value, ValueWithSpan,
};
use overlay_functions::datetime::text::{expand_interval_time, parse_timestamp};

use super::function_call::call;

/// Rewrites one expression.
pub fn rewrite(expr: &mut Expr) {
    let take = |expr: &mut Expr| std::mem::replace(expr, Expr::value(Value::Null));
    match expr {
        Expr::AtTimeZone { timestamp, time_zone } => *expr = call("timezone", vec![take(time_zone), take(timestamp)]),
        Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
            let integer_arg_count = match &*name.to_string().to_lowercase() {
                "make_date" => 3,
                "make_time" => 2,
                _ => 0,
            };
            for arg in list.args.iter_mut().take(integer_arg_count) {
                if let FunctionArg::Unnamed(FunctionArgExpr::Expr(field)) = arg {
                    let expr = Box::new(take(field));
                    let data_type = DataType::Int(None);
                    *field = Expr::Cast { kind: CastKind::Cast, expr, data_type, array: false, format: None };
                }
            }
        }
        Expr::Case { conditions, else_result, .. } => {
            let is_literal = |expr: &Expr| matches!(expr, Expr::Value(_));
            if !conditions.iter().map(|branch| &branch.result).chain(else_result.as_deref()).all(is_literal) {
                for branch in conditions.iter_mut().filter(|branch| is_time_literal(&branch.result)) {
                    branch.result = call("untyped", vec![take(&mut branch.result)]);
                }
            }
        }
        Expr::UnaryOp { expr: operand, .. } if matches!(**operand, Expr::Interval(_)) => {
            **operand = Expr::Nested(Box::new(take(operand)));
        }
        Expr::Interval(Interval { value, leading_field, .. }) => match value.as_mut() {
            Expr::Value(ValueWithSpan { value, .. }) => {
                if let Value::Number(text, _) | Value::SingleQuotedString(text) = value {
                    *value = Value::SingleQuotedString(expand_interval_time(text));
                }
            }
            count @ Expr::Nested(_) if leading_field.is_some() => {
                let left = Box::new(std::mem::replace(count, Expr::value(Value::SingleQuotedString("1".to_owned()))));
                let product = Expr::BinaryOp { left, op: BinaryOperator::Multiply, right: Box::new(take(expr)) };
                *expr = Expr::Nested(Box::new(product));
            }
            _ => {}
        },
        _ => {}
    }
}

fn is_time_literal(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. })
        if parse_timestamp(text, None).is_ok())
}
