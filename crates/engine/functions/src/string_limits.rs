//! Limits the output size of string functions that can expand their input.
//!
//! The memory pool does not track an expression's result until an operator retains it, and constant expressions are
//! evaluated during planning. Each function whose output can exceed its input therefore computes an upper bound before
//! it runs. All other functions return no more than their input, or a few bytes per row.
//!
//! The `||` operator is replaced by such a function, which column names still show as the operator.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::compute::kernels::concat_elements::concat_elements_dyn;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::cast::as_int64_array;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF,
};

use crate::sql_err;
use crate::strict::{self, Notation};
use crate::string_reservations::reserve_array;
use crate::wrapped_function::{is_wrapped, wrap_function};

/// The maximum output size of one function call on one batch: about a kilobyte per row. The limit applies to each call
/// in a statement separately.
pub const BATCH_STRING_BYTES_MAX: u64 = 8 << 20;
/// The maximum size of a constant computed from other constants, equal to the size limit of a statement.
pub const CONSTANT_BYTES_MAX: u64 = 64 << 10;
/// The longest encoding of a character in UTF-8.
const CHARACTER_BYTES_MAX: u64 = 4;

/// An upper bound on a function's output length, in terms of the lengths of its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// The total length of the arguments times this factor. For example, an uppercase letter can be longer than its
    /// lowercase form, and `%A` expands to `Wednesday`.
    Sum(u64),
    /// The total length of the arguments, plus a separator (the first argument) between each pair, as in `concat_ws`.
    Separated,
    /// The length of the first argument times the length of the argument with this index. For example, `replace` may
    /// insert its replacement at every position of the input.
    Product(usize),
    /// As many characters as the second argument says, as in `lpad`.
    Padded,
    /// The length of the first argument times the value of the second.
    Repeated,
}

/// The functions that allocate strings, with their growth. Other functions return no more than their input.
pub const GROWTH_BY_FUNCTION: [(&str, Growth); 18] = [
    ("concat", Growth::Sum(1)),
    ("concat_ws", Growth::Separated),
    ("encode", Growth::Sum(2)),
    // This bounds its arguments. The function checks the size of its output as it writes it.
    ("format", Growth::Sum(1)),
    ("initcap", Growth::Sum(3)),
    ("levenshtein", Growth::Product(1)),
    ("lower", Growth::Sum(3)),
    ("lpad", Growth::Padded),
    ("overlay", Growth::Sum(1)),
    ("regexp_match", Growth::Product(1)),
    ("regexp_replace", Growth::Product(2)),
    ("repeat", Growth::Repeated),
    ("replace", Growth::Product(2)),
    ("rpad", Growth::Padded),
    ("to_char", Growth::Sum(8)),
    // The output is no longer than the input, but it is a copy instead of a slice.
    ("reverse", Growth::Sum(1)),
    ("translate", Growth::Sum(4)),
    ("upper", Growth::Sum(3)),
];

/// Adds the size check to the functions listed in [`GROWTH_BY_FUNCTION`], and returns the others unchanged.
pub fn with_size_limits(functions: Vec<Arc<ScalarUDF>>) -> Vec<Arc<ScalarUDF>> {
    let add_limit = |function: Arc<ScalarUDF>| match growth(function.name()) {
        Some(_) => wrap_function(function, invoke_bounded),
        None => function,
    };
    functions.into_iter().map(add_limit).collect()
}

fn growth(name: &str) -> Option<Growth> {
    GROWTH_BY_FUNCTION.iter().find(|(function, _)| *function == name).map(|(_, growth)| *growth)
}

fn invoke_bounded(function: &ScalarUDF, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    if let Some(growth) = growth(function.name()) {
        if let (Growth::Padded | Growth::Repeated, Some(counts)) = (growth, args.args.get_mut(1)) {
            clamp_counts(counts)?;
        }
        check_output_size(function.name(), growth, &args)?;
    }
    invoke_reserved(function, args)
}

/// Limits counts to a range in which their sum cannot overflow. A negative count means 0, and the largest exceeds every
/// limit.
fn clamp_counts(counts: &mut ColumnarValue) -> Result<()> {
    let clamp = |count: i64| count.clamp(0, i64::from(i32::MAX));
    match counts {
        ColumnarValue::Scalar(ScalarValue::Int64(count)) => *count = count.map(clamp),
        ColumnarValue::Scalar(other) => return internal_err!("expected a 64-bit count, got {}", other.data_type()),
        ColumnarValue::Array(array) => {
            let clamped = as_int64_array(array.as_ref())?.unary::<_, Int64Type>(clamp);
            *array = Arc::new(clamped);
        }
    }
    Ok(())
}

/// Calls the function and charges an array result to the query's memory.
fn invoke_reserved(function: &ScalarUDF, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    let options = Arc::clone(&args.config_options);
    Ok(match function.inner().invoke_with_args(args)? {
        ColumnarValue::Array(result) => ColumnarValue::Array(reserve_array(result, &options)?),
        scalar => scalar,
    })
}

/// Fails if the result could exceed the limit.
fn check_output_size(name: &str, growth: Growth, args: &ScalarFunctionArgs) -> Result<()> {
    // A call with constants is evaluated once even for an empty batch.
    let rows = args.number_rows.max(1) as u64;
    let mut lengths: Vec<StringLengths> = args.args.iter().map(StringLengths::new).collect::<Result<_>>()?;
    if let (Growth::Padded | Growth::Repeated, Some(counts)) = (growth, args.args.get(1)) {
        lengths[1] = StringLengths::from_counts(counts)?;
    }
    let total = || lengths.iter().map(|lengths| lengths.sum(rows)).fold(0, u64::saturating_add);
    let estimate = match (growth, lengths.as_slice()) {
        (Growth::Sum(factor), _) => total().saturating_mul(factor),
        (Growth::Separated, [separator, ..]) => {
            total().saturating_add(separator.sum(rows).saturating_mul(lengths.len() as u64))
        }
        (Growth::Product(index), [first, ..]) => match lengths.get(index) {
            Some(other) => first.product(other, rows).saturating_add(total()),
            None => total(),
        },
        (Growth::Padded, [_, widths, ..]) => widths.sum(rows).saturating_mul(CHARACTER_BYTES_MAX),
        (Growth::Repeated, [text, counts]) => text.product(counts, rows),
        _ => 0,
    };
    let is_constant = lengths.iter().all(|lengths| matches!(lengths, StringLengths::Constant(_)));
    let (estimate, limit) = match is_constant {
        true => (estimate / rows, CONSTANT_BYTES_MAX),
        false => (estimate, BATCH_STRING_BYTES_MAX),
    };
    if estimate > limit {
        return sql_err!(
            ProgramLimitExceeded,
            "{name} could produce {estimate} bytes of text in one call, which exceeds the limit of {limit} bytes"
        );
    }
    Ok(())
}

/// The byte lengths of one argument's strings.
enum StringLengths {
    Constant(u64),
    PerRow(Vec<u64>),
}

impl StringLengths {
    fn new(value: &ColumnarValue) -> Result<StringLengths> {
        Ok(match value {
            ColumnarValue::Scalar(value) => StringLengths::Constant(match value {
                ScalarValue::Binary(bytes) | ScalarValue::LargeBinary(bytes) | ScalarValue::BinaryView(bytes) => {
                    bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
                }
                text => text.try_as_str().flatten().map_or(0, |text| text.len() as u64),
            }),
            ColumnarValue::Array(array) => match array.data_type() {
                data_type if data_type.is_string() || data_type.is_binary() => {
                    StringLengths::PerRow(byte_lengths(array)?)
                }
                // Other types, such as patterns, positions and times, do not count.
                _ => StringLengths::Constant(0),
            },
        })
    }

    /// Takes the lengths from integers, to which [`clamp_counts`] has been applied.
    fn from_counts(counts: &ColumnarValue) -> Result<StringLengths> {
        Ok(match counts {
            ColumnarValue::Scalar(ScalarValue::Int64(Some(count))) => StringLengths::Constant(*count as u64),
            ColumnarValue::Scalar(_) => StringLengths::Constant(0),
            ColumnarValue::Array(array) => {
                let counts = as_int64_array(array.as_ref())?;
                StringLengths::PerRow(counts.iter().map(|count| count.unwrap_or(0) as u64).collect())
            }
        })
    }

    fn at(&self, row: usize) -> u64 {
        match self {
            StringLengths::Constant(length) => *length,
            StringLengths::PerRow(lengths) => lengths.get(row).copied().unwrap_or(0),
        }
    }

    fn sum(&self, rows: u64) -> u64 {
        match self {
            StringLengths::Constant(length) => length.saturating_mul(rows),
            StringLengths::PerRow(lengths) => lengths.iter().sum(),
        }
    }

    /// Returns the sum over all rows of the product of the two lengths.
    fn product(&self, other: &StringLengths, rows: u64) -> u64 {
        match (self, other) {
            (StringLengths::Constant(constant), other) | (other, StringLengths::Constant(constant)) => {
                other.sum(rows).saturating_mul(*constant)
            }
            (StringLengths::PerRow(lengths), other) => {
                let products = lengths.iter().enumerate().map(|(row, length)| length.saturating_mul(other.at(row)));
                products.fold(0, u64::saturating_add)
            }
        }
    }
}

/// Returns the byte length of each string, or 0 for NULL.
fn byte_lengths(strings: &ArrayRef) -> Result<Vec<u64>> {
    let lengths = cast(&length(strings)?, &DataType::Int64)?;
    Ok(lengths.as_primitive::<Int64Type>().iter().map(|length| length.unwrap_or(0) as u64).collect())
}

/// Replaces `a || b` with the bounded function, and adds the size check to functions with special SQL syntax, such as
/// `OVERLAY … PLACING`. Must run after type coercion.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_string = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type.is_string());
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right })
            if is_string(&left) && is_string(&right) =>
        {
            Ok(Transformed::yes(function().call(vec![*left, *right])))
        }
        Expr::ScalarFunction(ScalarFunction { func, args }) if growth(func.name()).is_some() && !is_wrapped(&func) => {
            Ok(Transformed::yes(wrap_function(func, invoke_bounded).call(args)))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Returns the function that implements `||`, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let notation = Notation::Infix(Operator::StringConcat);
        wrap_function(strict::function("text_join", notation, None, concat_type, concat), bounded_concat)
    });
    Arc::clone(&FUNCTION)
}

/// Returns the result type of a concatenation, which can hold both operands.
fn concat_type([left, right]: [&DataType; 2]) -> DataType {
    match (left, right) {
        (DataType::Utf8, DataType::Utf8) => DataType::Utf8,
        (DataType::Utf8View, _) | (_, DataType::Utf8View) => DataType::Utf8View,
        _ => DataType::LargeUtf8,
    }
}

fn concat([left, right]: [&ArrayRef; 2]) -> Result<ArrayRef> {
    let data_type = concat_type([left.data_type(), right.data_type()]);
    Ok(concat_elements_dyn(&cast(left, &data_type)?, &cast(right, &data_type)?)?)
}

/// Checks the size of the result in advance, and counts it as memory of the query.
fn bounded_concat(function: &ScalarUDF, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    check_output_size("||", Growth::Sum(1), &args)?;
    invoke_reserved(function, args)
}
