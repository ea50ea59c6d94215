//! Replaces the named and omitted arguments of date and time functions with positional ones.

use datafusion::sql::sqlparser::ast::{Expr, FunctionArg, FunctionArguments, Value};

use super::function_call::{call, name_of, string_constant};
use super::gap_fill::arguments::by_position;
use crate::rejection::SqlRejection;

/// Rewrites one expression, but not its operands.
///
/// # Errors
/// Fails if an argument is missing, unknown or repeated.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let Expr::Function(function) = &*expr else { return Ok(()) };
    let FunctionArguments::List(list) = &function.args else { return Ok(()) };
    let has_names = list.args.iter().any(|arg| !matches!(arg, FunctionArg::Unnamed(_)));
    let name = name_of(function);
    let (args, usage) = match name.as_str() {
        "time_bucket" if has_names || list.args.len() > 3 => {
            (bucket_arguments(&list.args), r#"bucket_width, ts [, timezone] [, origin] [, "offset"]"#)
        }
        "make_interval" => (interval_arguments(&list.args), "years, months, weeks, days, hours, mins, secs"),
        "make_timestamp" | "make_timestamptz" if has_names => {
            (timestamp_arguments(&list.args), "year, month, mday, hour, min, sec")
        }
        _ => return Ok(()),
    };
    let Some(args) = args else {
        return Err(SqlRejection::FunctionArguments(format!("invalid arguments; use {name}({usage})")));
    };
    *expr = call(&name, args);
    Ok(())
}

/// Chooses one of the forms of [`overlay_functions::datetime::signatures::time_bucket`]. In the form with three
/// arguments, a string is always a time zone.
fn bucket_arguments(args: &[FunctionArg]) -> Option<Vec<Expr>> {
    let [width, time, time_zone, origin, offset] =
        by_position(args, ["bucket_width", "ts", "timezone", "origin", "offset"])?;
    let mut args = vec![width?, time?];
    match (time_zone, origin, offset) {
        (None, None, None) => {}
        (Some(time_zone), None, None) if string_constant(&time_zone).is_some() => args.push(time_zone),
        (None, Some(shift), None) | (None, None, Some(shift)) if string_constant(&shift).is_none() => args.push(shift),
        (time_zone, origin, offset) => {
            args.extend(time_zone);
            args.extend([origin, offset].map(|shift| shift.unwrap_or_else(|| Expr::value(Value::Null))));
        }
    }
    Some(args)
}

fn interval_arguments(args: &[FunctionArg]) -> Option<Vec<Expr>> {
    let fields = by_position(args, ["years", "months", "weeks", "days", "hours", "mins", "secs"])?;
    let zero = || Expr::value(Value::Number("0".to_owned(), false));
    Some(fields.into_iter().map(|field| field.unwrap_or_else(zero)).collect())
}

fn timestamp_arguments(args: &[FunctionArg]) -> Option<Vec<Expr>> {
    let [fields @ .., time_zone] = by_position(args, ["year", "month", "mday", "hour", "min", "sec", "timezone"])?;
    let mut args: Vec<Expr> = fields.into_iter().collect::<Option<_>>()?;
    args.extend(time_zone);
    Some(args)
}
