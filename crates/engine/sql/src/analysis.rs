//! Analyzer rules that rewrite a logical plan so that DataFusion follows SQL semantics.
//!
//! Some rules run before DataFusion's type coercion. Others run after it, because only then do the columns of
//! subqueries have their final types. Each rewrite sees one expression at a time, with the types of its columns. Output
//! column names are preserved.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use datafusion::optimizer::{Analyzer, AnalyzerRule};
use overlay_core::time_zone::TimeZone;
use overlay_functions::sql_error;
use overlay_functions::string_limits;

use crate::semantics::volatile_calls::VolatileCalls;
use crate::semantics::{
    aggregate_filters, common_types, decimals, integers, intervals, literals, negative_zero, number_types, outer_types,
    range_frames, rounded_casts, session_time, sliding_windows, times, windows,
};
use crate::syntax::{aggregate_macros, values};
use crate::upstream::{
    aggregate_order, aggregate_subqueries, boolean_tests, cast_equalities, in_lists, in_subqueries, join_using,
    multiset_operations, offsets, running_extrema, simplifications, string_arguments,
};
use crate::walk::{PlanWalk, Walk};

/// The name of DataFusion's type coercion rule.
const TYPE_COERCION: &str = "type_coercion";

/// Rewrites one expression whose children have already been rewritten.
pub type Rewrite = fn(Expr, &DFSchema) -> Result<Transformed<Expr>>;

/// Rewrites one plan node whose inputs have already been rewritten.
type RewriteNode = fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// The rewrites that run before type coercion.
const BEFORE_COERCION: RewritePass = RewritePass {
    name: "rewrite_before_coercion",
    nodes_first: &[
        join_using::using_to_on,
        common_types::rewrite_node,
        multiset_operations::rewrite,
        aggregate_subqueries::rewrite,
        offsets::rewrite,
        in_subqueries::rewrite,
    ],
    top_down: &[common_types::rewrite_list, in_lists::rewrite, boolean_tests::rewrite],
    bottom_up: &[
        number_types::rewrite,
        simplifications::rewrite,
        common_types::rewrite,
        range_frames::rewrite,
        intervals::rewrite_windows,
        aggregate_filters::rewrite,
        aggregate_macros::rewrite,
        aggregate_order::rewrite,
        decimals::rewrite,
    ],
    // This rewrite replaces a node with several others, so the node's expressions must be rewritten first.
    extension: &[],
    nodes_last: &[integers::rewrite_unsigned_sums, running_extrema::rewrite],
    changes_types: false,
    applies_time_zone: false,
};
/// The rewrites that depend on operand types and may change them.
const TYPE_DEPENDENT: RewritePass = RewritePass {
    name: "rewrite_type_dependent",
    nodes_first: &[],
    top_down: &[],
    bottom_up: &[
        common_types::rewrite_nullif,
        integers::rewrite,
        decimals::rewrite,
        rounded_casts::rewrite,
        literals::rewrite,
        sliding_windows::rewrite,
        string_arguments::rewrite,
        string_limits::rewrite,
    ],
    extension: &[],
    nodes_last: &[values::refresh_types],
    changes_types: true,
    applies_time_zone: false,
};
/// The rewrites that concern how values are compared. They run once the types are final.
const AFTER_COERCION: RewritePass = RewritePass {
    name: "rewrite_after_coercion",
    nodes_first: &[],
    top_down: &[],
    bottom_up: &[
        negative_zero::rewrite,
        intervals::rewrite,
        cast_equalities::move_constant_right,
        cast_equalities::rewrite,
        times::hide_date_difference,
        aggregate_order::match_distinct_key,
    ],
    extension: &[],
    nodes_last: &[intervals::rewrite_keys, negative_zero::rewrite_results, windows::project_keys, windows::regroup],
    changes_types: false,
    applies_time_zone: true,
};

/// Returns all analyzer rules: DataFusion's, and these passes with the rewrites of an extension.
pub fn rules(extension: &'static [Rewrite]) -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    let mut rules: Vec<Arc<dyn AnalyzerRule + Send + Sync>> = vec![Arc::new(VolatileCalls)];
    for rule in Analyzer::new().rules {
        let is_coercion = rule.name() == TYPE_COERCION;
        if is_coercion {
            rules.push(Arc::new(BEFORE_COERCION));
        }
        rules.push(rule);
        if is_coercion {
            rules.push(Arc::new(RewritePass { extension, ..TYPE_DEPENDENT }));
            rules.push(Arc::new(AFTER_COERCION));
        }
    }
    rules
}

/// Applies all passes in order to an expression over one table. `coerce` performs type coercion.
pub fn rewrite_expression(
    expr: Expr,
    schema: &DFSchema,
    time_zone: TimeZone,
    coerce: impl Fn(Expr) -> Result<Expr>,
) -> Result<Expr> {
    let typed = coerce(BEFORE_COERCION.rewrite(expr, schema, time_zone)?.data)?;
    let rewritten = TYPE_DEPENDENT.rewrite(typed, schema, time_zone)?;
    let typed = if rewritten.transformed { coerce(rewritten.data)? } else { rewritten.data };
    Ok(AFTER_COERCION.rewrite(typed, schema, time_zone)?.data)
}

/// A group of rewrites that share one traversal of the plan, because planning dominates the time of a small query.
struct RewritePass {
    name: &'static str,
    /// Applied to each plan node before its expressions are rewritten.
    nodes_first: &'static [RewriteNode],
    /// Applied top-down, so their output is visited again.
    top_down: &'static [Rewrite],
    /// Applied bottom-up.
    bottom_up: &'static [Rewrite],
    /// Applied after `bottom_up`.
    extension: &'static [Rewrite],
    /// Applied to each plan node after its expressions are rewritten.
    nodes_last: &'static [RewriteNode],
    /// Whether type coercion must run again after a rewrite.
    changes_types: bool,
    /// Whether [`session_time`] runs before `bottom_up`.
    applies_time_zone: bool,
}

impl RewritePass {
    fn rewrite(&self, expr: Expr, columns: &DFSchema, time_zone: TimeZone) -> Result<Transformed<Expr>> {
        if matches!(expr, Expr::Column(_)) {
            return Ok(Transformed::no(expr));
        }
        expr.transform_down_up(
            |expr| apply_in_sequence(expr, self.top_down, |rewrite, expr| rewrite(expr, columns)),
            |expr| {
                if matches!(expr, Expr::Column(_)) {
                    return Ok(Transformed::no(expr));
                }
                let zoned = match self.applies_time_zone {
                    true => session_time::rewrite(expr, columns, time_zone)?,
                    false => Transformed::no(expr),
                };
                let apply = |rewrites| {
                    move |expr| apply_in_sequence(expr, rewrites, |rewrite: &Rewrite, expr| rewrite(expr, columns))
                };
                zoned.transform_data(apply(self.bottom_up))?.transform_data(apply(self.extension))
            },
        )
    }

    /// Rewrites the expressions of one node, preserving output column names.
    fn rewrite_expressions(&self, plan: LogicalPlan, time_zone: TimeZone) -> Result<Transformed<LogicalPlan>> {
        let columns = input_columns(&plan)?;
        map_named_expressions(plan, |expr| self.rewrite(expr, &columns, time_zone))
    }
}

/// Applies `rewrite` to each expression of one node, preserving output column names.
pub fn map_named_expressions(
    plan: LogicalPlan,
    rewrite: impl Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    let rewrite = |expr: Expr| {
        let name = names.save(&expr);
        let rewritten = rewrite(expr)?;
        Ok(match rewritten.transformed {
            true => rewritten.update_data(|expr| name.restore(expr)),
            false => rewritten,
        })
    };
    plan.map_exprs(|expr| match expr {
        // Each key of a grouping set is a column with a name of its own.
        Expr::GroupingSet(_) => expr.map_children(rewrite),
        _ => rewrite(expr),
    })
}

impl fmt::Debug for RewritePass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl AnalyzerRule for RewritePass {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let time_zone = options.execution.time_zone.as_deref().map_or(Ok(TimeZone::UTC), str::parse);
        let time_zone = time_zone.map_err(|error| sql_error!(InvalidParameterValue, "{error}"))?;
        let mut is_changed = false;
        let rewritten = plan.transform_up_deep(|plan| {
            let apply = |rewrite: &RewriteNode, plan| rewrite(plan);
            let after_first_rewrites = apply_in_sequence(plan, self.nodes_first, apply)?;
            let after_expressions = self.rewrite_expressions(after_first_rewrites.data, time_zone)?;
            let after_last_rewrites = apply_in_sequence(after_expressions.data, self.nodes_last, apply)?;
            // DataFusion's own coercion may also have changed a column's type, so refresh even if nothing was
            // rewritten.
            let columns = input_columns(&after_last_rewrites.data)?;
            let refreshed = outer_types::refresh(after_last_rewrites.data, &columns)?;
            is_changed |= after_first_rewrites.transformed
                || after_expressions.transformed
                || after_last_rewrites.transformed
                || refreshed.transformed;
            match is_changed {
                // Recompute the schemas of the changed node and of all nodes above it.
                true => Ok(Transformed::yes(refreshed.data.recompute_schema()?)),
                false => Ok(Transformed::no(refreshed.data)),
            }
        })?;
        match is_changed && self.changes_types {
            true => TypeCoercion::new().analyze(rewritten.data, options),
            false => Ok(rewritten.data),
        }
    }

    fn name(&self) -> &str {
        self.name
    }
}

/// Applies `rewrites` in order, each to the output of the previous one.
fn apply_in_sequence<T, R>(
    input: T,
    rewrites: &[R],
    apply: impl Fn(&R, T) -> Result<Transformed<T>>,
) -> Result<Transformed<T>> {
    rewrites.iter().try_fold(Transformed::no(input), |before, rewrite| {
        let after = apply(rewrite, before.data)?;
        Ok(Transformed::new_transformed(after.data, before.transformed || after.transformed))
    })
}

/// Returns the columns that the expressions of `plan` may reference.
pub(crate) fn input_columns(plan: &LogicalPlan) -> Result<DFSchema> {
    let mut columns = merge_schema(&plan.inputs());
    if let LogicalPlan::TableScan(scan) = plan
        && !scan.filters.is_empty()
    {
        columns.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
    }
    Ok(columns)
}
