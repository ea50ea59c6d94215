//! Scalar functions that are defined by a kernel over arrays.
//!
//! They are immutable, take a fixed number of arguments, and return NULL only if an argument is NULL.

use std::fmt;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::functions::utils::make_scalar_function;
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::{identified_by, strict_return_field};

/// How a call appears in the name of a result column.
#[derive(Clone, Copy)]
pub enum Notation {
    /// `name(a,b)`.
    Call,
    /// `a + b`.
    Infix(Operator),
    /// Only the argument.
    Hidden,
}

/// Creates a function of `N` arguments. They are coerced to `arg_types` if given, and may otherwise have any type.
pub fn function<const N: usize>(
    name: &'static str,
    notation: Notation,
    arg_types: Option<[DataType; N]>,
    return_type: impl Fn([&DataType; N]) -> DataType + Send + Sync + 'static,
    kernel: impl Fn([&ArrayRef; N]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Arc<ScalarUDF> {
    let signature = match arg_types {
        Some(types) => Signature::exact(types.into(), Volatility::Immutable),
        None => Signature::any(N, Volatility::Immutable),
    };
    let return_type = Box::new(move |types: &[DataType]| Ok(return_type(take_function_args(name, types)?)));
    let invoke = Box::new(make_scalar_function(move |args| kernel(take_function_args(name, args)?), Vec::new()));
    Arc::new(ScalarUDF::new_from_impl(StrictFunction { name, notation, signature, return_type, invoke }))
}

type ArgumentsFn<A, R> = Box<dyn Fn(&[A]) -> Result<R> + Send + Sync>;

/// A function defined by a kernel. Equality and hashing use only its name.
struct StrictFunction {
    name: &'static str,
    notation: Notation,
    signature: Signature,
    return_type: ArgumentsFn<DataType, DataType>,
    invoke: ArgumentsFn<ColumnarValue, ColumnarValue>,
}

impl fmt::Debug for StrictFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

identified_by!(StrictFunction.name);

impl ScalarUDFImpl for StrictFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let args: Vec<String> = args.iter().map(|arg| arg.schema_name().to_string()).collect();
        Ok(match self.notation {
            Notation::Call => format!("{}({})", self.name, args.join(",")),
            Notation::Infix(operator) => args.join(&format!(" {operator} ")),
            Notation::Hidden => args.concat(),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        (self.return_type)(arg_types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        strict_return_field(self, &args, args.arg_fields)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        (self.invoke)(&args.args)
    }
}
