//! Defines window functions that compute a struct for each row from the whole partition.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{Field, FieldRef, Fields};
use datafusion::common::Result;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{LimitEffect, PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use datafusion::physical_expr::PhysicalExpr;
use overlay_functions::identified_by;

/// Computes the results of a partition from its arguments and its number of rows.
type Evaluate = fn(&[ArrayRef], usize) -> Result<ArrayRef>;

/// Returns a function that takes the given number of `arguments` of any type, and returns structs with `fields`.
pub fn function(name: &'static str, arguments: usize, fields: Fields, evaluate: Evaluate) -> Arc<WindowUDF> {
    let signature = Signature::any(arguments, Volatility::Immutable);
    Arc::new(WindowUDF::from(Function { name, signature, fields, evaluate }))
}

/// A function, which its name identifies.
#[derive(Debug, Clone)]
struct Function {
    name: &'static str,
    signature: Signature,
    fields: Fields,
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

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new_struct(args.name(), self.fields.clone(), true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }

    fn limit_effect(&self, _: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        LimitEffect::Unknown
    }
}

impl PartitionEvaluator for Function {
    fn evaluate_all(&mut self, arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        (self.evaluate)(arguments, rows)
    }
}
