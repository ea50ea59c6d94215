//! An optimization barrier: a function that returns its first argument.
//!
//! The function declares no ordering, bounds or simplification, so no optimizer rule can see through it. Additional
//! arguments only make the call depend on the columns that they reference. Column names show only the first argument.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::strict_return_field;

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let signature = Signature::variadic_any(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(Opaque { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// Hides `value` from the optimizer and makes it depend on `columns`.
pub fn opaque(value: Expr, columns: impl IntoIterator<Item = Expr>) -> Expr {
    let args = std::iter::once(value).chain(columns).collect();
    function().call(args)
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
        Ok(first(args)?.schema_name().to_string())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        first(arg_types).cloned()
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        strict_return_field(self, &args, &args.arg_fields[..1])
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        first(args.args)
    }
}

fn first<T>(args: impl IntoIterator<Item = T>) -> Result<T> {
    args.into_iter().next().ok_or_else(|| internal_datafusion_err!("opaque requires at least one argument"))
}
