//! Functions that plans name, here and at the nodes that hold the rows, beside those of DataFusion.
//!
//! - [`checked_arithmetic`] and [`checked_sum`] compute whole numbers without a bit too few;
//! - [`datetime`] has the date and time functions;
//! - [`distance`] is between two places;
//! - [`air_quality`] and [`nowcast`] say what concentrations mean;
//! - [`sliding_window`] adds up over windows that move;
//! - [`moments`] computes variances, correlations and regressions;
//! - [`canonical`] gives what is equal one form, [`interval_multiply`] multiplies intervals;
//! - [`string_limits`] works out how much a function makes before it does, with [`wrapped_function`], and
//!   [`string_reservations`] counts it as memory of the query;
//! - [`opaque`] passes a value on, and keeps the optimizer from concluding anything of it.

pub mod air_quality;
pub mod canonical;
pub mod checked_arithmetic;
pub mod checked_sum;
pub mod datetime;
pub mod distance;
pub mod finalized_accumulator;
pub mod interval_multiply;
pub mod moments;
pub mod nowcast;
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

/// The field of a function that gives NULL where one of these arguments is, and nowhere else. DataFusion takes any
/// function for one that may, and then fails to bring together what it planned before and after one was put in.
fn null_where_an_argument_is(
    function: &dyn ScalarUDFImpl,
    args: &ReturnFieldArgs<'_>,
    deciding: &[FieldRef],
) -> Result<FieldRef> {
    let types: Vec<DataType> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
    let is_nullable = deciding.iter().any(|field| field.is_nullable());
    Ok(Arc::new(Field::new(function.name(), function.return_type(&types)?, is_nullable)))
}

/// A condition as a person would write it, without the functions of this module that only pass a value on.
pub fn in_words(condition: &Arc<dyn PhysicalExpr>) -> String {
    let functions: Vec<Arc<ScalarUDF>> = canonical::functions().chain([opaque::function()]).collect();
    let plain = Arc::clone(condition).transform_up(|expr| {
        let value = expr.downcast_ref::<ScalarFunctionExpr>().and_then(|call| {
            let is_ours = functions.iter().any(|function| function.name() == call.name());
            call.args().first().filter(|_| is_ours).cloned()
        });
        Ok(value.map_or_else(|| Transformed::no(expr), Transformed::yes))
    });
    fmt_sql(plain.map_or_else(|_| Arc::clone(condition), |plain| plain.data).as_ref()).to_string()
}
