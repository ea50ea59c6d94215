//! `AT TIME ZONE` and `INTERVAL` in the parsed statement.
//!
//! - DataFusion 55 plans `AT TIME ZONE` as a change of label (datafusion#12218). It becomes `timezone(zone, time)`.
//! - Its interval literals take neither `02:00:00` nor, in a window frame, an unquoted number.
//! - DuckDB's `INTERVAL (n) HOUR` is a product.
//! - `make_date(year(t), month(t), 1)` needs integers, and our fields are floats.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Interval,
    Value, ValueWithSpan,
};

use super::function_call::call;

/// Rewrites one expression.
pub fn rewrite(expr: &mut Expr) {
    let take = |expr: &mut Expr| std::mem::replace(expr, Expr::value(Value::Null));
    match expr {
        Expr::AtTimeZone { timestamp, time_zone } => *expr = call("timezone", vec![take(time_zone), take(timestamp)]),
        Expr::Function(Function { name, args: FunctionArguments::List(list), .. })
            if matches!(&*name.to_string().to_lowercase(), "make_date" | "make_time") =>
        {
            for arg in &mut list.args {
                if let FunctionArg::Unnamed(FunctionArgExpr::Expr(field @ (Expr::Function(_) | Expr::Extract { .. }))) =
                    arg
                {
                    let (expr, data_type) = (Box::new(take(field)), DataType::Int(None));
                    *field = Expr::Cast { kind: CastKind::Cast, expr, data_type, array: false, format: None };
                }
            }
        }
        Expr::Interval(Interval { value, leading_field, .. }) => match value.as_mut() {
            Expr::Value(ValueWithSpan { value, .. }) => {
                if let Value::Number(text, _) | Value::SingleQuotedString(text) = value {
                    *value = Value::SingleQuotedString(spell_out_interval(text));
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

/// Replaces `[-]H:MM[:SS]` in an interval by hours, minutes and seconds, which Arrow can parse.
pub fn spell_out_interval(text: &str) -> String {
    let spell_out = |word: &str| {
        if !word.contains(':') || word.matches(':').count() > 2 {
            return word.to_owned();
        }
        let sign = if word.starts_with('-') { "-" } else { "" };
        let parts = word.trim_start_matches(['+', '-']).split(':').zip(["hours", "minutes", "seconds"]);
        parts.map(|(count, unit)| format!("{sign}{count} {unit}")).collect::<Vec<_>>().join(" ")
    };
    text.split_whitespace().map(spell_out).collect::<Vec<_>>().join(" ")
}
