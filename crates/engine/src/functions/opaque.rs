//! An expression that DataFusion computes and draws no conclusions from.
//!
//! A function that gives its first argument back. It has no order, no bounds and no simpler form, so no rule looks
//! through it; further arguments only tie it to the columns that they name. In the names of columns only the first is
//! seen.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::null_where_an_argument_is;

/// The function, for the registry of a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let signature = Signature::variadic_any(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(Opaque { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// The value, tied to these columns.
pub fn opaque(value: Expr, columns: impl IntoIterator<Item = Expr>) -> Expr {
    let args = std::iter::once(value).chain(columns).collect();
    Expr::ScalarFunction(ScalarFunction::new_udf(function(), args))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Opaque {
    signature: Signature,
}

impl ScalarUDFImpl for Opaque {
    fn name(&self) -> &str {
        "opaque"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        match args.first() {
            Some(value) => Ok(value.schema_name().to_string()),
            None => internal_err!("opaque has an argument"),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        match arg_types.first() {
            Some(value) => Ok(value.clone()),
            None => internal_err!("opaque has an argument"),
        }
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        null_where_an_argument_is(self, &args, &args.arg_fields[..1])
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.into_iter().next() {
            Some(value) => Ok(value),
            None => internal_err!("opaque has an argument"),
        }
    }
}
