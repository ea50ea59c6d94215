//! The functions and rewrites that a subject area, such as air quality, adds to SQL.

use std::sync::Arc;

use datafusion::logical_expr::{AggregateUDF, ScalarUDF, WindowUDF};

use crate::analysis::Rewrite;

/// Additional functions. Every node of a cluster must have the same ones. They are allowed in every statement and scan,
/// so their time and output must be proportional to their input.
#[derive(Debug, Clone, Default)]
pub struct SqlExtension {
    pub scalar_functions: Vec<Arc<ScalarUDF>>,
    /// Rewrites of the syntax recognise these by [`is_aggregate`](crate::limits::allow_list::is_aggregate).
    pub aggregate_functions: Vec<Arc<AggregateUDF>>,
    pub window_functions: Vec<Arc<WindowUDF>>,
    /// Applied bottom-up to every expression of a plan, once its operands have been coerced.
    pub rewrites: &'static [Rewrite],
    pub explain_missing_view: Option<ExplainMissingView>,
}

/// Given a name that is not one of the listed tables, returns a message if it is that of a view that a table lacks.
pub type ExplainMissingView = fn(&str, &[String]) -> Option<String>;

impl SqlExtension {
    /// Returns the names of the functions.
    pub fn function_names(&self) -> impl Iterator<Item = &str> {
        let scalars = self.scalar_functions.iter().map(|function| function.name());
        let aggregates = self.aggregate_functions.iter().map(|function| function.name());
        scalars.chain(aggregates).chain(self.window_functions.iter().map(|function| function.name()))
    }
}
