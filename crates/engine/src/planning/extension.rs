//! The interface through which a subject area, such as air quality, adds SQL functions and views to the engine.

use std::sync::Arc;

use datafusion::logical_expr::{ScalarUDF, WindowUDF};

pub use super::sql::analysis::Rewrite;
use super::views::View;

/// Additional functions. Every node of a cluster must have the same ones. They are allowed in every statement and scan,
/// so their time and output must be proportional to their input.
#[derive(Debug, Clone, Default)]
pub struct Extension {
    pub scalar_functions: Vec<Arc<ScalarUDF>>,
    pub window_functions: Vec<Arc<WindowUDF>>,
    /// Applied bottom-up to every expression of a plan, once its operands have been coerced.
    pub rewrites: &'static [Rewrite],
    pub views: &'static [View],
}

impl Extension {
    /// Returns the names of the functions.
    pub fn function_names(&self) -> impl Iterator<Item = &str> {
        let scalars = self.scalar_functions.iter().map(|function| function.name());
        scalars.chain(self.window_functions.iter().map(|function| function.name()))
    }
}
