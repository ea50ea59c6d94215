//! The aggregates of [`overlay_air_rules::trend`]. Like `regr_slope` and its relatives, each takes a value and a time,
//! and returns one scalar, which every client can read. Their state is the sum and the count of each month.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::cast::{as_binary_array, as_float64_array, as_timestamp_second_array};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};
use overlay_air_rules::trend::{MonthlyMeans, NoTrend};
use overlay_core::Date;
use overlay_functions::sql_err;

use super::scalar::{Argument, finite};

/// The memory of a month in a B-tree whose nodes are half full.
const MONTH_BYTES: usize = 48;

/// Returns the functions.
pub fn functions() -> Vec<Arc<AggregateUDF>> {
    let outputs = [Output::Slope, Output::Low, Output::High, Output::P, Output::Direction, Output::PlainSlope];
    Vec::from(outputs.map(|output| {
        Arc::new(AggregateUDF::from(Function { output, signature: Signature::user_defined(Volatility::Immutable) }))
    }))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Output {
    Slope,
    Low,
    High,
    P,
    Direction,
    PlainSlope,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    output: Output,
    signature: Signature,
}

impl AggregateUDFImpl for Function {
    fn name(&self) -> &str {
        match self.output {
            Output::Slope => "trend_slope",
            Output::Low => "trend_low",
            Output::High => "trend_high",
            Output::P => "trend_p",
            Output::Direction => "trend_direction",
            Output::PlainSlope => "theil_sen",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        if let [value, time] = given
            && let Some(value) = Argument::Number.coerce(value)
            && let Some(time) = Argument::Instant.coerce(time).or(Argument::WallClock.coerce(time))
        {
            return Ok(vec![value, time]);
        }
        sql_err!(UndefinedFunction, "invalid arguments; use {}(value, time) with a timestamp or a date", self.name())
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(if self.output == Output::Direction { DataType::Utf8 } else { DataType::Float64 })
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "months"), DataType::Binary, true))])
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Months { output: self.output, means: MonthlyMeans::default() }))
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

#[derive(Debug)]
struct Months {
    output: Output,
    means: MonthlyMeans,
}

impl Months {
    fn add(&mut self, time_s: i64, sum: f64, count: f64) -> Result<()> {
        let Some(day) = Date::from_unix_seconds(time_s) else {
            return sql_err!(InvalidParameterValue, "a trend needs years from 0 to 9999, not the Unix time {time_s}");
        };
        self.means.add(day, sum, count);
        Ok(())
    }

    fn interval(&self) -> Option<[f64; 2]> {
        self.means.trend().ok()?.interval
    }

    fn direction(&self) -> Option<String> {
        // Like other aggregates, this one is NULL without input.
        self.means.totals().next()?;
        Some(match self.means.trend() {
            Ok(trend) if trend.interval.is_none() => NoTrend::TooShort.to_string(),
            Ok(trend) => trend.direction().name().to_owned(),
            Err(reason) => reason.to_string(),
        })
    }
}

impl Accumulator for Months {
    fn update_batch(&mut self, args: &[ArrayRef]) -> Result<()> {
        let [values, times] = args else { return exec_err!("a trend takes two arguments") };
        let values = as_float64_array(values)?;
        for (row, time_s) in as_timestamp_second_array(times)?.iter().enumerate() {
            if let Some((time_s, value)) = time_s.zip(finite(values, row)) {
                self.add(time_s, value, 1.0)?;
            }
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let mut bytes = Vec::new();
        for (month, sum, count) in self.means.totals() {
            bytes.extend(month.first().unix_seconds().to_le_bytes());
            bytes.extend(sum.to_le_bytes());
            bytes.extend(count.to_le_bytes());
        }
        Ok(vec![ScalarValue::Binary(Some(bytes))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for state in as_binary_array(&states[0])?.iter().flatten() {
            let (words, rest) = state.as_chunks::<8>();
            let (months, odd_words) = words.as_chunks::<3>();
            if !rest.is_empty() || !odd_words.is_empty() {
                return exec_err!("the state of a trend has an invalid length of {} bytes", state.len());
            }
            for &[time_s, sum, count] in months {
                self.add(i64::from_le_bytes(time_s), f64::from_le_bytes(sum), f64::from_le_bytes(count))?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(match self.output {
            Output::Slope => ScalarValue::Float64(self.means.trend().ok().map(|trend| trend.slope)),
            Output::Low => ScalarValue::Float64(self.interval().map(|[low, _]| low)),
            Output::High => ScalarValue::Float64(self.interval().map(|[_, high]| high)),
            Output::P => ScalarValue::Float64(self.means.trend().ok().map(|trend| trend.p)),
            Output::Direction => ScalarValue::Utf8(self.direction()),
            Output::PlainSlope => ScalarValue::Float64(self.means.plain_slope()),
        })
    }

    fn size(&self) -> usize {
        size_of::<Months>() + MONTH_BYTES * self.means.totals().len().next_multiple_of(6)
    }
}

#[cfg(test)]
mod tests {
    use overlay_sql::limits::allow_list::TRENDS;

    use super::*;

    #[test]
    fn the_dialect_knows_every_function() {
        assert_eq!(Vec::from_iter(functions().iter().map(|function| function.name())), TRENDS);
    }
}
