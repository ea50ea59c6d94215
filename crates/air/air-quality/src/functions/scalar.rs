//! Defines scalar SQL functions by a list of argument types and a kernel over arrays.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int32Type, TimeUnit};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use overlay_core::table::dictionary_type;
use overlay_functions::{column_or_scalar, identified_by, sql_err};

/// The type of an argument.
#[derive(Debug, Clone, Copy)]
pub enum Argument {
    /// A string. Dictionaries are preserved, so that each distinct string is processed once.
    Text,
    /// Like `Text`, or an integer code, as its digits.
    Name,
    /// Any number, as `Float64`.
    Number,
    /// An AQI, as `Float64`. `Int8` is rejected because it is the type of a category, which would always be "Good".
    Index,
    /// The name of an AQI standard, or a time in seconds.
    Standard,
    /// A `timestamptz`, in seconds.
    Instant,
    /// A `timestamp` or a date, in seconds.
    WallClock,
}

/// Computes a column from columns of equal length, which have the declared types.
pub type Kernel = fn(&[ArrayRef]) -> Result<ArrayRef>;

/// Creates a function. `usage` starts with its name and a parenthesis. If it has `[`, the last argument is optional.
pub fn function(
    usage: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: Kernel,
) -> Arc<ScalarUDF> {
    let signature = Signature::user_defined(Volatility::Immutable);
    Arc::new(ScalarUDF::new_from_impl(Function { usage, arguments, returns, kernel, signature }))
}

pub fn instant_type() -> DataType {
    DataType::Timestamp(TimeUnit::Second, Some("UTC".into()))
}

pub const WALL_CLOCK_TYPE: DataType = DataType::Timestamp(TimeUnit::Second, None);

impl Argument {
    /// Returns the type to which an argument is cast, or `None` if it is unsuitable.
    pub fn coerce(self, given: &DataType) -> Option<DataType> {
        use DataType::{Date32, Dictionary, Float64, Int8, LargeUtf8, Null, Timestamp, Utf8, Utf8View};
        match (self, given) {
            (Self::Name, _) if given.is_integer() => Some(Utf8),
            (Self::Name, _) => Self::Text.coerce(given),
            (Self::Text | Self::Standard, Dictionary(_, values)) if **values == Utf8 => Some(given.clone()),
            (Self::Text | Self::Standard, Utf8 | Utf8View | LargeUtf8 | Null | Dictionary(..)) => Some(Utf8),
            (Self::Instant | Self::Standard, Timestamp(_, Some(_)) | Null) => Some(instant_type()),
            (Self::WallClock | Self::Standard, Timestamp(_, None) | Date32 | Null) => Some(WALL_CLOCK_TYPE),
            (Self::Index, Int8) => None,
            (Self::Number | Self::Index, _) if given.is_numeric() || given.is_null() => Some(Float64),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct Function {
    usage: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: Kernel,
    signature: Signature,
}

identified_by!(Function.usage);

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.usage.split_once('(').map_or(self.usage, |(name, _)| name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let counts = self.arguments.len() - usize::from(self.usage.contains('['))..=self.arguments.len();
        match self.arguments.iter().zip(given).map(|(argument, given)| argument.coerce(given)).collect() {
            Some(types) if counts.contains(&given.len()) => Ok(types),
            _ => sql_err!(UndefinedFunction, "invalid arguments; use {}", self.usage),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.returns.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // An expression from another node has not been coerced by this one.
        let types = self.coerce_types(&args.args.iter().map(ColumnarValue::data_type).collect::<Vec<_>>())?;
        let columns = ColumnarValue::values_to_arrays(&args.args)?;
        let columns = columns.iter().zip(&types).map(|(column, data_type)| cast(column, data_type));
        column_or_scalar((self.kernel)(&columns.collect::<Result<Vec<_>, _>>()?)?, &args.args)
    }
}

/// A string column in which each distinct string is parsed at most once, and only if a row that is read has it.
pub struct Strings<T> {
    keys: Int32Array,
    values: ArrayRef,
    parsed: Vec<Option<T>>,
    parse: fn(&str) -> Result<T, String>,
}

impl<T: Clone> Strings<T> {
    pub fn new(column: &ArrayRef, parse: fn(&str) -> Result<T, String>) -> Result<Strings<T>> {
        let (keys, values) = cast(column, &dictionary_type())?.as_dictionary::<Int32Type>().clone().into_parts();
        Ok(Strings { keys, parsed: vec![None; values.len()], values, parse })
    }

    /// Returns a number that only rows with the same string share, or `None` for NULL.
    #[inline(always)]
    pub fn key(&self, row: usize) -> Option<usize> {
        self.keys.is_valid(row).then(|| self.keys.value(row) as usize)
    }

    /// Returns the parsed string of a row, or `None` if it is NULL.
    #[inline]
    pub fn get(&mut self, row: usize) -> Result<Option<T>> {
        let Some(key) = self.key(row) else { return Ok(None) };
        if self.parsed[key].is_none() && self.values.is_valid(key) {
            let parsed = (self.parse)(self.values.as_string::<i32>().value(key));
            self.parsed[key] = Some(parsed.map_err(DataFusionError::Execution)?);
        }
        Ok(self.parsed[key].clone())
    }
}

/// Returns the value of a row, or `None` if it is NULL or not finite.
#[inline]
pub fn finite(column: &Float64Array, row: usize) -> Option<f64> {
    column.is_valid(row).then(|| column.value(row)).filter(|value| value.is_finite())
}

/// Returns the string of a row, which is empty for NULL.
pub fn text(column: &ArrayRef, row: usize) -> &str {
    if column.is_valid(row) { column.as_string::<i32>().value(row) } else { "" }
}

/// Returns the values of a column, with NaN for NULL.
pub fn values_or_nan(column: &Float64Array) -> Cow<'_, [f64]> {
    if column.null_count() == 0 {
        return Cow::Borrowed(&column.values()[..]);
    }
    Cow::Owned(column.iter().map(|value| value.unwrap_or(f64::NAN)).collect())
}

/// Builds an array of type `A` from a result for each row of `arguments`.
pub fn each_row<A: Array + FromIterator<Option<T>> + 'static, T>(
    arguments: &[ArrayRef],
    compute: impl FnMut(usize) -> Result<Option<T>>,
) -> Result<ArrayRef> {
    Ok(Arc::new((0..arguments[0].len()).map(compute).collect::<Result<A>>()?))
}
