//! SQL functions that supplement or replace DataFusion's. They are available on the Leader and on the scanning nodes.
//!
//! This crate has the code that runs for every row. The rewrites that insert calls of it are in `overlay-sql`.
//!
//! - [`checked_arithmetic`] and [`checked_sum`] detect integer overflow.
//! - [`datetime`] provides date and time functions, and [`interval_multiply`] multiplies intervals.
//! - [`distance`] computes great-circle distances, and [`width_bucket`] the bins of a histogram.
//! - [`sliding_window`] aggregates over moving window frames, and [`last_where`] carries a value forward.
//! - [`moments`] computes variances, correlations and regressions, and [`time_weight`] means over time.
//! - [`percentile`] and [`ordered_sets`] compute percentiles and the mode, and [`extremes`] minima and maxima.
//! - [`batch_totals`] computes sums and extremes without converting each row.
//! - [`canonical`] converts equal values to one representation, and [`rounding`] rounds floats.
//! - [`mod@format`] fills the placeholders of a template.
//! - [`string_limits`] bounds the output of string functions, and [`string_reservations`] charges it to the query's
//!   memory.
//! - [`opaque`] hides an expression from the optimizer, and [`list_of`] builds lists.
//! - [`single_row`] checks the number of rows of a scalar subquery.
//! - [`error`] passes Overlay's own errors through DataFusion.
//! - [`wrapped_function`], [`finalized_accumulator`] and `strict` are helpers for defining functions.
//!
//! # Example
//!
//! ```
//! use datafusion::prelude::{col, lit};
//! use overlay_functions::distance;
//!
//! let distance = distance::function().call(vec![col("lat"), col("lon"), lit(37.5), lit(-122.5)]);
//! assert!(distance.to_string().starts_with("distance_km(lat"));
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod batch_totals;
pub mod canonical;
pub mod checked_arithmetic;
pub mod checked_sum;
pub mod datetime;
pub mod distance;
pub mod error;
pub mod extremes;
pub mod finalized_accumulator;
pub mod format;
pub mod interval_multiply;
pub mod last_where;
pub mod list_of;
pub mod moments;
pub mod opaque;
pub mod ordered_sets;
pub mod percentile;
pub mod rounding;
pub mod single_row;
pub mod sliding_window;
mod strict;
pub mod string_limits;
pub mod string_reservations;
pub mod time_weight;
pub mod width_bucket;
pub mod wrapped_function;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ReturnFieldArgs, ScalarUDFImpl};

/// Implements trait methods by calling the method of the same name on `$inner`.
#[macro_export]
macro_rules! delegate {
    (to $inner:expr; $(fn $method:ident(&$self:ident $(, $arg:ident: $type:ty)*) -> $result:ty;)*) => {
        $(fn $method(&$self $(, $arg: $type)*) -> $result {
            $inner.$method($($arg),*)
        })*
    };
}

/// Implements `PartialEq`, `Eq` and `Hash` by one field. DataFusion requires them of functions and expressions, whose
/// other fields may be code, which cannot be compared.
#[macro_export]
macro_rules! identified_by {
    ($type:ident.$field:ident) => {
        impl PartialEq for $type {
            fn eq(&self, other: &$type) -> bool {
                PartialEq::eq(&self.$field, &other.$field)
            }
        }

        impl Eq for $type {}

        impl std::hash::Hash for $type {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                std::hash::Hash::hash(&self.$field, state);
            }
        }
    };
}

/// Returns the result field of a function that is NULL only if one of `strict_args` is NULL.
///
/// DataFusion assumes that every function is nullable. Inserting a call would then change the plan's schema, which
/// DataFusion rejects.
fn strict_return_field(
    function: &dyn ScalarUDFImpl,
    args: &ReturnFieldArgs<'_>,
    strict_args: &[FieldRef],
) -> Result<FieldRef> {
    let types: Vec<DataType> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
    let is_nullable = strict_args.iter().any(|field| field.is_nullable());
    Ok(Arc::new(Field::new(function.name(), function.return_type(&types)?, is_nullable)))
}

/// Casts `values`, failing if one is out of range for `data_type`.
pub fn exact_cast(values: &dyn Array, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(values, data_type, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Returns the result of a function, which is a scalar if all its arguments are.
pub fn column_or_scalar(result: ArrayRef, args: &[ColumnarValue]) -> Result<ColumnarValue> {
    Ok(match args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_))) {
        true => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
        false => ColumnarValue::Array(result),
    })
}
