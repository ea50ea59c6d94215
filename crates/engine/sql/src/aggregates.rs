//! The aggregate functions of a session: DataFusion's, with some replacements and additions.

use std::sync::Arc;

use datafusion::logical_expr::AggregateUDF;
use overlay_functions::{extremes, moments, ordered_sets, percentile, time_weight};

use crate::syntax::aggregate_macros;
use crate::upstream::aggregate_order;

/// Returns the functions to register, given DataFusion's.
pub fn functions(upstream: Vec<Arc<AggregateUDF>>) -> Vec<Arc<AggregateUDF>> {
    let replace = |function: Arc<AggregateUDF>| match function.name() {
        "percentile_cont" => percentile::exact(function),
        "min" | "max" => extremes::with_total_order(&function),
        "bool_and" => Arc::unwrap_or_clone(function).with_aliases(["every"]),
        "var" => moments::stable_replacement(Arc::unwrap_or_clone(function).with_aliases(["variance"])),
        name if aggregate_order::COLLECTING_AGGREGATES.contains(&name) => aggregate_order::self_sorting(function),
        _ => moments::stable_replacement(Arc::unwrap_or_clone(function)),
    };
    let additional_functions =
        aggregate_macros::functions().into_iter().chain(ordered_sets::functions()).chain([time_weight::function()]);
    upstream.into_iter().map(replace).chain(additional_functions).map(Arc::new).collect()
}
