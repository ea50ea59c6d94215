//! Writes the session time zone into every expression that depends on it.
//!
//! An *instant* is a TIMESTAMPTZ value, and a *wall-clock time* is a TIMESTAMP without a time zone. Within a plan, the
//! Arrow type of an instant always has the time zone UTC. After type coercion every conversion is a cast, and this rule
//! replaces the casts between instants, wall-clock times and strings by the functions of
//! [`overlay_functions::datetime`]. Nothing coerces types afterwards, so the expressions written here must be well
//! typed.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType::{self, Date32, Date64, Duration, Interval, Time32, Time64, Timestamp};
use arrow::datatypes::TimeUnit;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::functions::datetime::{to_char, to_timestamp_micros};
use datafusion::functions::math::expr_fn::floor;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF, TryCast, cast, lit};
use overlay_core::time_zone::TimeZone;
use overlay_functions::canonical::CanonicalForm;
use overlay_functions::datetime::calendar::{SECOND, TimeField};
use overlay_functions::datetime::signatures::{TIMESTAMP, in_micros, is_instant, is_string, timestamptz};
use overlay_functions::datetime::text::{parse_interval, parse_timestamp};
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_functions::datetime::{FIELD_FUNCTIONS, call};
use overlay_functions::string_limits;
use overlay_functions::{sql_err, sql_error};

use super::range_frames;

/// DataFusion's `to_char`, with our bound on the size of its result.
static TO_CHAR: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| string_limits::with_size_limits(vec![to_char()]).swap_remove(0));

/// Rewrites one expression whose operands have been rewritten.
pub fn rewrite(expr: Expr, columns: &DFSchema, time_zone: TimeZone) -> Result<Transformed<Expr>> {
    let session = SessionTime { columns, time_zone };
    let rewritten = match &expr {
        Expr::Cast(Cast { expr, field }) => session.rewrite_cast(expr, field.data_type(), true)?,
        Expr::TryCast(TryCast { expr, field }) => session.rewrite_cast(expr, field.data_type(), false)?,
        Expr::BinaryExpr(binary) if time_zone != TimeZone::UTC => session.rewrite_addition(binary)?,
        Expr::ScalarFunction(function) => session.rewrite_call(function)?,
        Expr::WindowFunction(window) if time_zone != TimeZone::UTC => {
            range_frames::check_local_days(&window.params, columns).map(|()| None)?
        }
        _ => None,
    };
    Ok(rewritten.map_or(Transformed::no(expr), Transformed::yes))
}

/// Returns the value of a string literal.
pub fn literal_str(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

struct SessionTime<'a> {
    columns: &'a DFSchema,
    time_zone: TimeZone,
}

impl SessionTime<'_> {
    fn time_zone_name(&self) -> Expr {
        lit(self.time_zone.name())
    }

    /// Returns the replacement for a cast, if it needs one. A non-strict cast returns NULL for an invalid string.
    fn rewrite_cast(&self, value: &Expr, to: &DataType, is_strict: bool) -> Result<Option<Expr>> {
        let from = value.get_type(self.columns)?;
        let converted = match (&from, to) {
            (number, Timestamp(..) | Date32 | Date64 | Time32(_) | Time64(_)) if number.is_numeric() => {
                return sql_err!(
                    CannotCoerce,
                    "cannot cast a number to a date or time; quote it, as in '2020-08-21', or use \
                         to_timestamp(seconds)"
                );
            }
            (Timestamp(..) | Date32 | Date64 | Duration(_) | Interval(_), number) if number.is_numeric() => {
                return sql_err!(
                    CannotCoerce,
                    "cannot cast a date, time or interval to a number; use extract(epoch FROM ...) to get seconds"
                );
            }
            (string, Timestamp(..) | Date32) if is_string(string) => self.parse(value, is_instant(to), is_strict)?,
            (Duration(_), Interval(_)) => CanonicalForm::Days.wrap(value.clone()),
            (string, Interval(_)) if is_string(string) => match literal_str(value).filter(|_| is_strict) {
                Some(text) => lit(ScalarValue::IntervalMonthDayNano(Some(parse_interval(text)?))),
                None => call("parse_interval", vec![cast(value.clone(), DataType::Utf8), lit(is_strict)])?,
            },
            (Timestamp(_, Some(_)), string) if is_string(string) => {
                call("to_text", vec![value.clone(), self.time_zone_name()])?
            }
            (Timestamp(..) | Time32(_) | Time64(_) | Duration(_) | Interval(_) | DataType::Float64, string)
                if is_string(string) =>
            {
                call("to_text", vec![value.clone()])?
            }
            // The first cast finds the shortest digits that identify the 32-bit float.
            (DataType::Float32, string) if is_string(string) => {
                call("to_text", vec![cast(cast(value.clone(), DataType::Utf8), DataType::Float64)])?
            }
            (Timestamp(_, Some(_)), Date32 | Date64 | Time32(_) | Time64(_)) => self.to_wall_clock(value.clone())?,
            (Date32 | Date64, Timestamp(_, Some(_))) => self.to_instant(cast(value.clone(), TIMESTAMP))?,
            (Timestamp(..), Timestamp(unit, _)) => {
                let converted = match (is_instant(&from), is_instant(to)) {
                    (true, false) => self.to_wall_clock(value.clone())?,
                    (false, true) => self.to_instant(value.clone())?,
                    _ => value.clone(),
                };
                self.in_unit(converted, *unit)?
            }
            _ => return Ok(None),
        };
        Ok(Some(match converted {
            Expr::Literal(constant, _) => lit(constant.cast_to(to)?),
            typed if typed.get_type(self.columns)? == *to => typed,
            other => cast(other, to.clone()),
        }))
    }

    /// Converts an instant to the session's wall clock. In UTC the cast that follows is enough.
    fn to_wall_clock(&self, instant: Expr) -> Result<Expr> {
        match instant.get_type(self.columns)? {
            Timestamp(_, Some(label)) if self.time_zone == TimeZone::UTC && &*label == "UTC" => Ok(instant),
            Timestamp(_, Some(_)) => call("timezone", vec![self.time_zone_name(), instant]),
            _ => Ok(instant),
        }
    }

    fn to_instant(&self, wall_clock: Expr) -> Result<Expr> {
        call("timezone", vec![self.time_zone_name(), wall_clock])
    }

    /// Prepares a timestamp for a cast to another unit.
    fn in_unit(&self, time: Expr, unit: TimeUnit) -> Result<Expr> {
        let source_type = time.get_type(self.columns)?;
        let Timestamp(source_unit, _) = source_type else { return Ok(time) };
        let step = match unit {
            // A widening cast is unsafe: DataFusion 55 removes it from a comparison by truncating the other operand.
            _ if source_unit < unit => return call("in_microseconds", vec![time]),
            // Arrow's cast rounds toward 1970, and time ranges cannot be derived from it.
            TimeUnit::Microsecond if source_unit > unit => return call("in_microseconds", vec![time]),
            TimeUnit::Second if source_unit > unit => SECOND,
            TimeUnit::Millisecond if source_unit > unit => 1000,
            _ => return Ok(time),
        };
        // Round to the nearest unit, as PostgreSQL does.
        let interval = |micros: i64| lit(ScalarValue::new_interval_mdn(0, 0, micros * 1000));
        call("date_bin", vec![interval(step), cast(time, in_micros(&source_type)) + interval(step / 2)])
    }

    /// Parses a string as a timestamp. A literal is parsed during planning, so an error is reported before any row is
    /// read.
    fn parse(&self, string: &Expr, is_instant: bool, is_strict: bool) -> Result<Expr> {
        if let Some(text) = literal_str(string).filter(|_| is_strict) {
            let time = parse_timestamp(text, is_instant.then(|| self.time_zone.into()))?;
            return Ok(lit(ScalarValue::TimestampMicrosecond(Some(time), is_instant.then(|| "UTC".into()))));
        }
        let args = [cast(string.clone(), DataType::Utf8), lit(is_strict)];
        call("parse_timestamp", args.into_iter().chain(is_instant.then(|| self.time_zone_name())).collect())
    }

    /// Adds days and months to an instant on the session's wall clock.
    fn rewrite_addition(&self, BinaryExpr { left, op, right }: &BinaryExpr) -> Result<Option<Expr>> {
        if !matches!(op, Operator::Plus | Operator::Minus) {
            return Ok(None);
        }
        let (time, interval) = match (left.get_type(self.columns)?, right.get_type(self.columns)?) {
            (Timestamp(_, Some(_)), Interval(_) | Duration(_)) => (left, right),
            (Interval(_) | Duration(_), Timestamp(_, Some(_))) => (right, left),
            _ => return Ok(None),
        };
        if matches!(&**interval, Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(n)), _) if n.months == 0 && n.days == 0)
        {
            return Ok(None);
        }
        let args = vec![Expr::clone(time), Expr::clone(interval), lit(*op == Operator::Minus), self.time_zone_name()];
        call("add_interval", args).map(Some)
    }

    /// Returns the replacement of a call, if it needs one.
    fn rewrite_call(&self, function: &ScalarFunction) -> Result<Option<Expr>> {
        let has_instant = |expr: &Expr| expr.get_type(self.columns).is_ok_and(|data_type| is_instant(&data_type));
        let has_string = |expr: &Expr| expr.get_type(self.columns).is_ok_and(|data_type| is_string(&data_type));
        let local_now = || call("timezone", vec![self.time_zone_name(), call("now", Vec::new())?]);
        let with_args = |args: Vec<Expr>| function.func.call(args);
        Ok(Some(match (function.name(), function.args.as_slice()) {
            ("timezone", [time_zone, _])
            | ("date_part" | "date_trunc" | "time_bucket", [_, _, time_zone])
            | ("time_bucket", [_, _, time_zone, _, _]) => {
                let parsed = literal_str(time_zone).map(str::parse::<TimeZoneRules>).transpose();
                return parsed.map(|_| None).map_err(|error| sql_error!(InvalidParameterValue, "{error}"));
            }
            ("date_part" | "extract", [field, time]) => self.date_part(field.clone(), time)?,
            ("second", [time]) => floor(self.date_part(lit("second"), time)?),
            (name, [time]) if FIELD_FUNCTIONS.contains(&name) => self.date_part(lit(name), time)?,
            ("date_trunc", [unit, time]) => {
                literal_str(unit).map(str::parse::<TimeField>).transpose()?;
                with_args(self.with_time_zone_argument(vec![unit.clone(), time.clone()], has_instant(time)))
            }
            ("generate_series", args @ [first, _, _]) => {
                with_args(self.with_time_zone_argument(args.to_vec(), has_instant(first)))
            }
            ("date_diff", args @ [unit, first, _]) => {
                literal_str(unit).map(str::parse::<TimeField>).transpose()?;
                with_args(self.with_time_zone_argument(args.to_vec(), has_instant(first)))
            }
            ("age", [first, second]) if has_instant(first) => {
                with_args(vec![self.to_wall_clock(first.clone())?, self.to_wall_clock(second.clone())?])
            }
            ("make_timestamptz", args) if args.len() == 6 => {
                with_args(self.with_time_zone_argument(args.to_vec(), true))
            }
            ("date", [date]) => date.clone(),
            ("localtimestamp", []) => local_now()?,
            ("current_date", []) => cast(local_now()?, Date32),
            ("current_time", []) => cast(local_now()?, Time64(TimeUnit::Nanosecond)),
            ("dayname", [time]) => self.format(time, lit("%A"))?,
            ("monthname", [time]) => self.format(time, lit("%B"))?,
            ("strftime", [format, time] | [time, format]) if has_string(format) => {
                self.format(time, lit(chrono_format(literal_str(format))?))?
            }
            ("to_char", [time, format]) if has_instant(time) => self.format(time, format.clone())?,
            ("to_date" | "to_time" | "to_local_time", [time]) if has_instant(time) => {
                with_args(vec![self.to_wall_clock(time.clone())?])
            }
            ("to_date", [text]) if has_string(text) => cast(self.parse(text, false, true)?, Date32),
            ("to_date", [number]) if number.get_type(self.columns)?.is_numeric() => {
                return sql_err!(
                    UndefinedFunction,
                    "to_date requires a string argument, as in to_date('20200821', '%Y%m%d')"
                );
            }
            ("to_timestamp", [time]) if has_instant(time) => time.clone(),
            (name, [text]) if name.starts_with("to_timestamp") && has_string(text) => {
                with_args(vec![self.parse(text, true, true)?])
            }
            (name, [time])
                if name.starts_with("to_timestamp") && matches!(time.get_type(self.columns)?, Timestamp(_, None)) =>
            {
                with_args(vec![self.to_instant(time.clone())?])
            }
            (name, args @ [_, formats @ ..]) if name.starts_with("to_timestamp") && !formats.is_empty() => {
                let parsed = match name {
                    "to_timestamp" => {
                        cast(to_timestamp_micros(&ConfigOptions::default()).call(args.to_vec()), timestamptz())
                    }
                    _ => with_args(args.to_vec()),
                };
                self.correct_parsed_time_zone(parsed, formats)?
            }
            _ => return Ok(None),
        }))
    }

    fn with_time_zone_argument(&self, mut args: Vec<Expr>, is_instant: bool) -> Vec<Expr> {
        args.extend((is_instant && self.time_zone != TimeZone::UTC).then(|| self.time_zone_name()));
        args
    }

    fn date_part(&self, field: Expr, time: &Expr) -> Result<Expr> {
        let parsed = literal_str(&field).map(str::parse::<TimeField>).transpose()?;
        let is_instant = is_instant(&time.get_type(self.columns)?);
        let args = match time {
            // Merging the two calls makes extracting a local hour as fast as extracting a UTC hour.
            Expr::ScalarFunction(inner)
                if inner.name() == "timezone"
                    && !is_instant
                    && literal_str(&inner.args[0]).is_some()
                    && parsed.is_some_and(|field| !field.needs_offset()) =>
            {
                vec![field, inner.args[1].clone(), inner.args[0].clone()]
            }
            _ => self.with_time_zone_argument(vec![field, time.clone()], is_instant),
        };
        call("date_part", args)
    }

    /// Formats a time. Arrow formats an instant in the time zone of its type, so it is first cast to the session's
    /// time zone.
    fn format(&self, time: &Expr, format: Expr) -> Result<Expr> {
        let labelled = match time.get_type(self.columns)? {
            Timestamp(unit, Some(_)) => cast(time.clone(), Timestamp(unit, Some(self.time_zone.name().into()))),
            _ => time.clone(),
        };
        Ok(TO_CHAR.call(vec![labelled, format]))
    }

    /// Corrects an instant that DataFusion parsed as UTC because the format has no offset.
    fn correct_parsed_time_zone(&self, parsed: Expr, formats: &[Expr]) -> Result<Expr> {
        let has_offset = |format| {
            literal_str(format).map(|format| ["%z", ":z", "%#z", "%+", "%s"].iter().any(|part| format.contains(part)))
        };
        let offsets: Option<Vec<bool>> = formats.iter().map(has_offset).collect();
        match offsets.filter(|offsets| offsets.iter().all(|has_offset| *has_offset == offsets[0])) {
            _ if self.time_zone == TimeZone::UTC => Ok(parsed),
            Some(offsets) if offsets[0] => Ok(parsed),
            Some(_) if !formats.iter().filter_map(literal_str).any(|format| format.contains("%Z")) => {
                self.to_instant(call("timezone", vec![lit("UTC"), parsed])?)
            }
            _ => sql_err!(
                FeatureNotSupported,
                "outside UTC, to_timestamp needs one constant format without %Z, such as '%Y-%m-%d %H:%M'"
            ),
        }
    }
}

/// Translates a DuckDB `strftime` format to the chrono format that `to_char` expects.
fn chrono_format(format: Option<&str>) -> Result<String> {
    let Some(format) = format else {
        return sql_err!(
            FeatureNotSupported,
            "the format of strftime must be a constant; use CASE to choose between several calls"
        );
    };
    let mut translated = String::new();
    let mut characters = format.chars();
    while let Some(character) = characters.next() {
        translated.push(character);
        match (character == '%').then(|| characters.next()).flatten() {
            Some('g') => translated.push_str("3f"),
            Some('f') => translated.push_str("6f"),
            Some('n') => translated.push_str("9f"),
            Some('c') => translated.push_str("F %T"),
            Some('x') => translated.push('F'),
            Some(specifier @ ('z' | 'Z')) => {
                return sql_err!(FeatureNotSupported, "strftime does not support %{specifier}; use to_char with %:z");
            }
            other => translated.extend(other),
        }
    }
    Ok(translated)
}
