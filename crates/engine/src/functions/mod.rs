//! SQL functions that supplement or replace DataFusion's. They are available on the Leader and on the scanning nodes.
//!
//! - [`checked_arithmetic`] and [`checked_sum`] detect integer overflow.
//! - [`datetime`] provides date and time functions, and [`interval_multiply`] multiplies intervals.
//! - [`distance`] computes great-circle distances.
//! - [`sliding_window`] aggregates over moving window frames.
//! - [`moments`] computes variances, correlations and regressions.
//! - [`canonical`] converts equal values to one representation.
//! - [`string_limits`] bounds the output of string functions, and [`string_reservations`] charges it to the query's
//!   memory.
//! - [`opaque`] hides an expression from the optimizer.
//! - [`wrapped_function`], [`finalized_accumulator`] and `strict` are helpers for defining functions.

pub mod canonical;
pub mod checked_arithmetic;
pub mod checked_sum;
pub mod datetime;
pub mod distance;
pub mod extremes;
pub mod finalized_accumulator;
pub mod interval_multiply;
pub mod moments;
pub mod opaque;
pub mod sliding_window;
mod strict;
pub mod string_limits;
pub mod string_reservations;
pub mod wrapped_function;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::{ReturnFieldArgs, ScalarUDF, ScalarUDFImpl};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::fmt_sql;

/// Implements trait methods by calling the method of the same name on `$inner`.
macro_rules! delegate {
    (to $inner:expr; $(fn $method:ident(&$self:ident $(, $arg:ident: $type:ty)*) -> $result:ty;)*) => {
        $(fn $method(&$self $(, $arg: $type)*) -> $result {
            $inner.$method($($arg),*)
        })*
    };
}
pub(crate) use delegate;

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

/// Formats a condition as SQL, omitting the internal functions that only pass a value through.
pub fn display_condition(condition: &Arc<dyn PhysicalExpr>) -> String {
    let functions: Vec<Arc<ScalarUDF>> = canonical::functions().chain([opaque::function()]).collect();
    let stripped = Arc::clone(condition).transform_up(|expr| {
        let value = expr.downcast_ref::<ScalarFunctionExpr>().and_then(|call| {
            let is_internal = functions.iter().any(|function| function.name() == call.name());
            call.args().first().filter(|_| is_internal).cloned()
        });
        Ok(value.map_or_else(|| Transformed::no(expr), Transformed::yes))
    });
    fmt_sql(stripped.map_or_else(|_| Arc::clone(condition), |stripped| stripped.data).as_ref()).to_string()
}
