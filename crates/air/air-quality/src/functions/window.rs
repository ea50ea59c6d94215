//! Defines window functions that compute a result for each row from the whole partition.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use overlay_functions::identified_by;

/// Computes the results of a partition from its arguments and its number of rows.
type Evaluate = fn(&[ArrayRef], usize) -> Result<ArrayRef>;

/// The arguments that a function accepts.
#[derive(Debug, Clone, Copy)]
pub enum Arguments {
    /// This many, of any type.
    Any(usize),
    /// Those for whose types this returns the types to cast them to.
    Coerced(fn(&[DataType]) -> Result<Vec<DataType>>),
}

/// Returns a function whose results have the type `returns`, and may be NULL.
pub fn function(name: &'static str, arguments: Arguments, returns: DataType, evaluate: Evaluate) -> Arc<WindowUDF> {
    let signature = match arguments {
        Arguments::Any(count) => Signature::any(count, Volatility::Immutable),
        Arguments::Coerced(_) => Signature::user_defined(Volatility::Immutable),
    };
    Arc::new(WindowUDF::from(Function { name, arguments, signature, returns, evaluate }))
}

/// A function, which its name identifies.
#[derive(Debug, Clone)]
struct Function {
    name: &'static str,
    arguments: Arguments,
    signature: Signature,
    returns: DataType,
    evaluate: Evaluate,
}

identified_by!(Function.name);

impl WindowUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        match self.arguments {
            Arguments::Any(_) => Ok(given.to_vec()),
            Arguments::Coerced(coerce) => coerce(given),
        }
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(args.name(), self.returns.clone(), true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }
}

impl PartitionEvaluator for Function {
    fn evaluate_all(&mut self, arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        (self.evaluate)(arguments, rows)
    }
}
