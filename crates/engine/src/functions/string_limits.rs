//! Functions that make long texts out of short ones, held to a bound before they make them.
//!
//! What an expression computes is in no account of memory until an operator keeps it, and constants are computed while
//! a statement is planned. So each function that can give more than it is given works out first how much that may be.
//! The others give no more than their arguments have, or a few bytes a row.
//!
//! `||` is such a function as well; in the names of columns it reads as the operator.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, Int64Array};
use arrow::compute::cast;
use arrow::compute::kernels::concat_elements::concat_elements_dyn;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, Int32Type, Int64Type};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF,
};

use super::strict::{self, Notation};
use super::string_reservations::reserved;
use super::wrapped_function::{is_wrapped, wrapped};

/// The most that one call makes for a batch of rows: a kilobyte for each of some thousand. More: a statement that makes
/// texts of texts takes so much for each of its calls.
pub const TEXTS_BYTES_MAX: u64 = 8 << 20;
/// The most that a constant has that is computed of others; no statement is longer.
pub const CONSTANT_BYTES_MAX: u64 = 64 << 10;

/// How long the text of a row may be that a function makes of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// As long as all of them, so many times: a letter may have a longer one as its capital, `%A` becomes `Wednesday`.
    Sum(u64),
    /// All of them, with the first between every two.
    Separated,
    /// The argument of this place may stand, or be compared, at every place of the first.
    Product(usize),
}

/// What is known of the functions that make texts. Those not named here give no more than they are given.
pub const GROWING: [(&str, Growth); 14] = [
    ("concat", Growth::Sum(1)),
    ("concat_ws", Growth::Separated),
    ("encode", Growth::Sum(2)),
    ("initcap", Growth::Sum(3)),
    ("levenshtein", Growth::Product(1)),
    ("lower", Growth::Sum(3)),
    ("overlay", Growth::Sum(1)),
    ("regexp_match", Growth::Product(1)),
    ("regexp_replace", Growth::Product(2)),
    ("replace", Growth::Product(2)),
    ("to_char", Growth::Sum(8)),
    // No longer than what it is given, but a copy, where others give a part of that.
    ("reverse", Growth::Sum(1)),
    ("translate", Growth::Sum(4)),
    ("upper", Growth::Sum(3)),
];

/// The functions, those of [`GROWING`] held to the bound.
pub fn bounded(functions: Vec<Arc<ScalarUDF>>) -> Vec<Arc<ScalarUDF>> {
    let bound = |function: Arc<ScalarUDF>| match growth(function.name()) {
        Some(_) => wrapped(function, call),
        None => function,
    };
    functions.into_iter().map(bound).collect()
}

fn growth(name: &str) -> Option<Growth> {
    GROWING.iter().find(|(growing, _)| *growing == name).map(|(_, growth)| *growth)
}

fn call(function: &ScalarUDF, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    if let Some(growth) = growth(function.name()) {
        check(function.name(), growth, &args)?;
    }
    let options = Arc::clone(&args.config_options);
    Ok(match function.inner().invoke_with_args(args)? {
        ColumnarValue::Array(made) => ColumnarValue::Array(reserved(made, &options)?),
        same_for_all => same_for_all,
    })
}

/// Fails if the result may be too long.
fn check(name: &str, growth: Growth, args: &ScalarFunctionArgs) -> Result<()> {
    let rows = args.number_rows as u64;
    let lengths: Vec<TextLengths> = args.args.iter().map(TextLengths::of).collect::<Result<_>>()?;
    let all = || lengths.iter().map(|lengths| lengths.sum(rows)).fold(0, u64::saturating_add);
    let made = match (growth, lengths.as_slice()) {
        (Growth::Sum(times), _) => all().saturating_mul(times),
        (Growth::Separated, [between, ..]) => {
            all().saturating_add(between.sum(rows).saturating_mul(lengths.len() as u64))
        }
        (Growth::Product(place), [first, ..]) => match lengths.get(place) {
            Some(other) => first.product(other, rows).saturating_add(all()),
            None => all(),
        },
        _ => 0,
    };
    let is_constant = lengths.iter().all(|lengths| matches!(lengths, TextLengths::Same(_)));
    let (made, bound) = match is_constant {
        true => (made / rows.max(1), CONSTANT_BYTES_MAX),
        false => (made, TEXTS_BYTES_MAX),
    };
    if made > bound {
        return exec_err!("{name} may make {made} bytes of text at once; at most {bound} are made");
    }
    Ok(())
}

/// Bytes of the texts that a function is given.
enum TextLengths {
    Same(u64),
    Each(Vec<u64>),
}

impl TextLengths {
    fn of(value: &ColumnarValue) -> Result<TextLengths> {
        Ok(match value {
            ColumnarValue::Scalar(value) => TextLengths::Same(match value {
                ScalarValue::Binary(bytes) | ScalarValue::LargeBinary(bytes) | ScalarValue::BinaryView(bytes) => {
                    bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
                }
                text => text.try_as_str().flatten().map_or(0, |text| text.len() as u64),
            }),
            ColumnarValue::Array(array) => match array.data_type() {
                data_type if data_type.is_string() || data_type.is_binary() => TextLengths::Each(bytes(array)?),
                // Patterns, places and times.
                _ => TextLengths::Same(0),
            },
        })
    }

    fn at(&self, row: usize) -> u64 {
        match self {
            TextLengths::Same(length) => *length,
            TextLengths::Each(lengths) => lengths.get(row).copied().unwrap_or(0),
        }
    }

    fn sum(&self, rows: u64) -> u64 {
        match self {
            TextLengths::Same(length) => length.saturating_mul(rows),
            TextLengths::Each(lengths) => lengths.iter().sum(),
        }
    }

    /// For each row the one times the other.
    fn product(&self, other: &TextLengths, rows: u64) -> u64 {
        match (self, other) {
            (TextLengths::Same(one), other) | (other, TextLengths::Same(one)) => other.sum(rows).saturating_mul(*one),
            (TextLengths::Each(lengths), other) => {
                let products = lengths.iter().enumerate().map(|(row, length)| length.saturating_mul(other.at(row)));
                products.fold(0, u64::saturating_add)
            }
        }
    }
}

/// The bytes of each text, 0 for NULL.
fn bytes(texts: &ArrayRef) -> Result<Vec<u64>> {
    let lengths = length(texts)?;
    let of_i32 = |lengths: &Int32Array| lengths.iter().map(|length| length.unwrap_or(0) as u64).collect();
    let of_i64 = |lengths: &Int64Array| lengths.iter().map(|length| length.unwrap_or(0) as u64).collect();
    Ok(match lengths.data_type() {
        DataType::Int32 => of_i32(lengths.as_primitive::<Int32Type>()),
        _ => of_i64(lengths.as_primitive::<Int64Type>()),
    })
}

/// Writes `a || b` as the function that is held to the bound, and holds those to it that SQL has words of its own for,
/// as OVERLAY … PLACING. To run when operands have the type that they are joined in.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_text = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type.is_string());
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right })
            if is_text(&left) && is_text(&right) =>
        {
            Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(function(), vec![*left, *right]))))
        }
        Expr::ScalarFunction(ScalarFunction { func, args }) if growth(func.name()).is_some() && !is_wrapped(&func) => {
            Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(wrapped(func, call), args))))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// `||`, for the registry of a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let notation = Notation::Infix(Operator::StringConcat);
        wrapped(strict::function("text_join", notation, None, joined_type, join), bounded_join)
    });
    Arc::clone(&FUNCTION)
}

/// The type of two joined texts: that which holds both.
fn joined_type([left, right]: [&DataType; 2]) -> DataType {
    match (left, right) {
        (DataType::Utf8, DataType::Utf8) => DataType::Utf8,
        (DataType::Utf8View, _) | (_, DataType::Utf8View) => DataType::Utf8View,
        _ => DataType::LargeUtf8,
    }
}

fn join([left, right]: [&ArrayRef; 2]) -> Result<ArrayRef> {
    let data_type = joined_type([left.data_type(), right.data_type()]);
    Ok(concat_elements_dyn(&cast(left, &data_type)?, &cast(right, &data_type)?)?)
}

/// Checks the size of the result in advance, and counts it as memory of the query.
fn bounded_join(function: &ScalarUDF, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    check("||", Growth::Sum(1), &args)?;
    let options = Arc::clone(&args.config_options);
    match function.inner().invoke_with_args(args)? {
        ColumnarValue::Array(joined) => Ok(ColumnarValue::Array(reserved(joined, &options)?)),
        scalar => Ok(scalar),
    }
}
