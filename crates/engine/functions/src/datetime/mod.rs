//! Date and time functions with PostgreSQL's semantics, or DuckDB's where PostgreSQL has no such function.
//!
//! They replace DataFusion's functions, which relabel an instant instead of converting it, end at the year 2262, and
//! fail in skipped and repeated hours. No function reads a session setting. The planner passes the session time zone as
//! the last argument, so a plan has the same meaning on every node and in every cache.
//!
//! - [`calendar`] implements calendar arithmetic, and [`time_zone_rules`] time zone conversion.
//! - [`buckets`] divides time into buckets.
//! - [`text`] parses and formats values.
//! - [`signatures`] defines argument and result types.
//! - `kernels` and `fields` evaluate the functions on arrays, and [`distinct_times`] avoids evaluating repeated times.

pub mod buckets;
pub mod calendar;
pub mod distinct_times;
mod fields;
mod kernels;
pub mod signatures;
pub mod text;
pub mod time_zone_rules;

use std::sync::{Arc, LazyLock};

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};

use signatures::{CallTypes, TIMESTAMP, timestamptz};

use crate::{identified_by, sql_error};

/// Functions that only the planner may call.
pub const INTERNAL_FUNCTIONS: [&str; 7] = [
    "add_interval",
    "in_microseconds",
    "interpolate_between",
    "parse_interval",
    "parse_timestamp",
    "to_text",
    "untyped",
];

/// DuckDB's shorthand functions, each of which extracts the field with the same name.
pub const FIELD_FUNCTIONS: [&str; 14] = [
    "minute",
    "hour",
    "day",
    "dayofmonth",
    "dayofweek",
    "dayofyear",
    "weekday",
    "isodow",
    "week",
    "month",
    "quarter",
    "year",
    "isoyear",
    "epoch",
];

type TypeRule = fn(&[DataType]) -> CallTypes;
type Kernel = fn(&[ArrayRef], &DataType) -> Result<ArrayRef>;

/// Returns all functions. Those without a kernel are replaced by other expressions during planning.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    static FUNCTIONS: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(|| {
        use {kernels as k, signatures as s};
        #[rustfmt::skip]
        let table: [(&str, &str, TypeRule, Option<Kernel>); _] = [
            ("timezone", "'America/Los_Angeles', utc", s::timezone, Some(k::timezone)),
            ("date_part", "'hour', utc", s::date_part, Some(k::date_part)),
            ("extract", "hour FROM utc", s::date_part, None),
            ("date_trunc", "'day', utc [, time_zone]", s::date_trunc, Some(k::date_trunc)),
            ("date_bin", "INTERVAL '3 hours', utc, origin", s::date_bin, Some(k::date_bin)),
            ("time_bucket", "INTERVAL '1 hour', utc [, origin|offset|time_zone]", s::time_bucket, Some(k::time_bucket)),
            ("time_bucket_gapfill", "INTERVAL '1 hour', utc", s::time_bucket_gapfill, None),
            ("locf", "avg(x)", |types| Some((types.to_vec(), types.first()?.clone())), None),
            ("interpolate", "avg(x), where x is a number", s::interpolate, None),
            ("interpolate_between", "", s::interpolate_between, Some(buckets::interpolate)),
            ("date_diff", "'hour', earlier, later", s::date_diff, Some(k::date_diff)),
            ("age", "[later, ]earlier", s::age, Some(fields::age)),
            ("make_interval", "days => 1, hours => 12", s::make_interval, Some(fields::make_interval)),
            ("make_timestamp", "2020, 9, 10, 1, 0, 0", s::make_timestamp, Some(fields::make_timestamp)),
            ("make_timestamptz", "2020, 9, 10, 1, 0, 0 [, time_zone]", s::make_timestamptz, Some(fields::make_timestamp)),
            ("to_timestamp", "seconds since 1970", s::to_timestamp, Some(k::to_timestamp)),
            ("generate_series", "first, last, step", s::generate_series, Some(k::generate_series)),
            ("hours", "'2020-08-10', '2020-08-12T23:00'", s::hours, Some(k::hours)),
            ("add_interval", "", s::add_interval, Some(k::add_interval)),
            ("in_microseconds", "", s::in_microseconds, Some(k::in_microseconds)),
            ("parse_timestamp", "", s::timestamp_from_text, Some(k::timestamp_from_text)),
            ("parse_interval", "", s::interval_from_text, Some(k::interval_from_text)),
            ("to_text", "", s::to_text, Some(k::to_text)),
            ("untyped", "", |types| (types.len() == 1).then(|| (types.to_vec(), DataType::Null)), None),
            ("second", "time", s::named_field, None),
            ("dayname", "time", s::day_or_month_name, None),
            ("monthname", "time", s::day_or_month_name, None),
            ("strftime", "utc, '%Y-%m-%d'", s::strftime, None),
            ("date", "time", s::date, None),
            ("now", "", |types| nullary(types, timestamptz()), None),
            ("localtimestamp", "", |types| nullary(types, TIMESTAMP), None),
            ("current_date", "", |types| nullary(types, DataType::Date32), None),
            ("current_time", "", |types| nullary(types, DataType::Time64(TimeUnit::Nanosecond)), None),
        ];
        let fields = FIELD_FUNCTIONS.map(|name| (name, "time", s::named_field as TypeRule, None));
        table.into_iter().chain(fields).map(DateTimeFunction::udf).collect()
    });
    FUNCTIONS.iter().cloned()
}

/// Returns a call of one of these functions.
pub fn call(name: &str, args: Vec<Expr>) -> Result<Expr> {
    match functions().find(|function| function.name() == name) {
        Some(function) => Ok(function.call(args)),
        None => internal_err!("date/time function {name} does not exist"),
    }
}

fn nullary(types: &[DataType], result: DataType) -> CallTypes {
    types.is_empty().then(|| (Vec::new(), result))
}

#[derive(Debug)]
struct DateTimeFunction {
    name: &'static str,
    /// The arguments of a valid call, for error messages.
    example: &'static str,
    type_rule: TypeRule,
    kernel: Option<Kernel>,
    signature: Signature,
    aliases: Vec<String>,
}

impl DateTimeFunction {
    fn udf(
        (name, example, type_rule, kernel): (&'static str, &'static str, TypeRule, Option<Kernel>),
    ) -> Arc<ScalarUDF> {
        let signature = match type_rule(&[]) {
            // Functions without arguments read the clock.
            Some(_) => Signature::nullary(Volatility::Stable),
            None => Signature::user_defined(Volatility::Immutable),
        };
        let alias = match name {
            "date_part" => Some("datepart"),
            "date_diff" => Some("datediff"),
            "date_trunc" => Some("datetrunc"),
            "to_timestamp" => Some("from_unixtime"),
            "now" => Some("current_timestamp"),
            "current_date" => Some("today"),
            "current_time" => Some("localtime"),
            _ => None,
        };
        let aliases = alias.into_iter().map(str::to_owned).collect();
        Arc::new(ScalarUDF::new_from_impl(DateTimeFunction { name, example, type_rule, kernel, signature, aliases }))
    }

    fn call_types(&self, types: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
        let DateTimeFunction { name, example, .. } = self;
        (self.type_rule)(types).ok_or_else(|| sql_error!(UndefinedFunction, "invalid arguments; use {name}({example})"))
    }
}

identified_by!(DateTimeFunction.name);

impl ScalarUDFImpl for DateTimeFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        Ok(self.call_types(types)?.0)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.call_types(types)?.1)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let field = crate::strict_return_field(self, &args, args.arg_fields)?;
        let is_nullable = field.is_nullable() || self.name.starts_with("parse_");
        Ok(Arc::new(Field::clone(&field).with_nullable(is_nullable)))
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        Ok(match context.query_execution_start_time().filter(|_| self.name == "now") {
            Some(now) => {
                let now = ScalarValue::TimestampMicrosecond(Some(now.timestamp_micros()), Some("UTC".into()));
                ExprSimplifyResult::Simplified(lit(now))
            }
            None => ExprSimplifyResult::Original(args),
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let types: Vec<DataType> = args.args.iter().map(ColumnarValue::data_type).collect();
        // An expression from another node has not been through this node's type coercion.
        let call_types = (self.type_rule)(&types).filter(|(expected, _)| *expected == types);
        let (Some(kernel), Some((_, result))) = (self.kernel, call_types) else {
            return internal_err!("{} cannot be evaluated on {types:?}", self.name);
        };
        let evaluate = |args: &[ColumnarValue]| {
            if self.name == "time_bucket"
                && let Some(starts) = buckets::of_column(args, &result)?
            {
                return Ok(starts);
            }
            kernel(&ColumnarValue::values_to_arrays(args)?, &result)
        };
        // Series are not deduplicated, because their per-batch limit must count every row.
        let skips_deduplication = result.is_nested() || self.name == "in_microseconds";
        let resolution = matches!(self.name, "date_trunc" | "date_part")
            .then(|| distinct_times::Resolution::of_field(&args.args))
            .flatten();
        let values = if skips_deduplication {
            evaluate(&args.args)?
        } else {
            distinct_times::evaluate(&args.args, resolution, evaluate)?
        };
        crate::column_or_scalar(values, &args.args)
    }
}
