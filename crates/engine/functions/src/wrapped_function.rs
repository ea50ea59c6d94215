//! Wraps a DataFusion function to intercept its invocation.
//!
//! The wrapper preserves the function's name, signature, return type and optimizer properties.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::interval_arithmetic::Interval;
use datafusion::logical_expr::preimage::PreimageResult;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    ColumnarValue, Documentation, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use crate::{delegate, identified_by};

/// Invokes a wrapped function.
pub type InvokeFn = fn(&ScalarUDF, ScalarFunctionArgs) -> Result<ColumnarValue>;

/// Wraps `function` so that it is invoked through `call`.
pub fn wrap_function(function: Arc<ScalarUDF>, call: InvokeFn) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(WrappedFunction { function, call, prepare_types: <[_]>::to_vec }))
}

/// Wraps `function` so that `prepare_types` maps the argument types before its own type coercion runs.
pub fn with_prepared_types(
    function: Arc<ScalarUDF>,
    prepare_types: fn(&[DataType]) -> Vec<DataType>,
) -> Arc<ScalarUDF> {
    let call: InvokeFn = |function, args| function.inner().invoke_with_args(args);
    Arc::new(ScalarUDF::new_from_impl(WrappedFunction { function, call, prepare_types }))
}

/// Returns whether `function` was wrapped by this module.
pub fn is_wrapped(function: &ScalarUDF) -> bool {
    function.inner().is::<WrappedFunction>()
}

#[derive(Debug)]
struct WrappedFunction {
    function: Arc<ScalarUDF>,
    call: InvokeFn,
    prepare_types: fn(&[DataType]) -> Vec<DataType>,
}

// Compares only the inner functions, because a process wraps each function in only one way.
identified_by!(WrappedFunction.function);

impl ScalarUDFImpl for WrappedFunction {
    delegate! {
        to self.function.inner();
        fn name(&self) -> &str;
        fn aliases(&self) -> &[String];
        fn schema_name(&self, args: &[Expr]) -> Result<String>;
        fn signature(&self) -> &Signature;
        fn return_type(&self, arg_types: &[DataType]) -> Result<DataType>;
        fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef>;
        fn is_strict(&self) -> bool;
        fn short_circuits(&self) -> bool;
        fn preimage(&self, args: &[Expr], literal: &Expr, info: &SimplifyContext) -> Result<PreimageResult>;
        fn evaluate_bounds(&self, input: &[&Interval]) -> Result<Interval>;
        fn propagate_constraints(&self, interval: &Interval, inputs: &[&Interval]) -> Result<Option<Vec<Interval>>>;
        fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties>;
        fn preserves_lex_ordering(&self, inputs: &[ExprProperties]) -> Result<bool>;
        fn strictly_order_preserving(&self, inputs: &[ExprProperties]) -> Result<bool>;
        fn documentation(&self) -> Option<&Documentation>;
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        (self.call)(&self.function, args)
    }

    /// Wraps the simplified call too, because the optimizer creates new function instances that do not come from the
    /// session.
    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        Ok(match self.function.inner().simplify(args, info)? {
            ExprSimplifyResult::Simplified(Expr::ScalarFunction(mut simplified)) if !is_wrapped(&simplified.func) => {
                simplified.func = wrap_function(simplified.func, self.call);
                ExprSimplifyResult::Simplified(Expr::ScalarFunction(simplified))
            }
            other => other,
        })
    }

    fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>> {
        self.function.inner().coerce_types(&(self.prepare_types)(arg_types))
    }
}
