//! Rules that write a logical plan so that DataFusion computes what SQL means.
//!
//! They run where DataFusion types a plan: some before its own rule gives all operands of an operator one type, some
//! after, because only then a column of a subquery has the type that it will have. Each looks at one expression at a
//! time, with the types of its columns; names of output columns stay as they were.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, plan_datafusion_err};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use datafusion::optimizer::{Analyzer, AnalyzerRule};
use overlay_core::time_zone::TimeZone;

use super::volatile_calls::VolatileCalls;
use super::{
    aggregate_filters, aggregate_macros, aggregate_order, aggregate_subqueries, boolean_tests, cast_equalities,
    common_types, correlated_keys, decimals, in_lists, in_subqueries, integers, intervals, join_using, limits,
    multiset_operations, negative_zero, nowcasts, outer_types, range_frames, rounded_casts, running_extrema,
    session_time, sliding_windows, string_arguments, times, windows,
};
use crate::functions::string_limits;

/// The rule of DataFusion's that gives operands their types.
const TYPES: &str = "type_coercion";

/// Rewrites one expression, of which all parts were rewritten before.
type Rewrite = fn(Expr, &DFSchema) -> Result<Transformed<Expr>>;

/// Rewrites one plan node, of which all inputs were rewritten before.
type RewriteNode = fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// Before operands have one type.
const BEFORE_TYPES: RewritePass = RewritePass {
    name: "meant_before_types",
    nodes_first: &[
        join_using::forget,
        common_types::rewrite_node,
        multiset_operations::rewrite,
        aggregate_subqueries::rewrite,
        limits::rewrite,
        in_subqueries::rewrite,
    ],
    outer_first: &[common_types::rewrite_list, in_lists::rewrite, boolean_tests::rewrite],
    inner_first: &[
        common_types::rewrite,
        range_frames::rewrite,
        intervals::rewrite_windows,
        aggregate_filters::rewrite,
        aggregate_macros::rewrite,
        aggregate_order::rewrite,
        decimals::rewrite,
    ],
    // It puts other nodes in the place of one, whose expressions must have been looked at before.
    nodes_last: &[running_extrema::rewrite],
    changes_types: false,
    applies_time_zone: false,
};
/// What depends on the types of operands, and may give them others.
const BY_TYPES: RewritePass = RewritePass {
    name: "meant_by_types",
    nodes_first: &[],
    outer_first: &[],
    inner_first: &[
        integers::rewrite,
        decimals::rewrite,
        rounded_casts::rewrite,
        sliding_windows::rewrite,
        nowcasts::rewrite,
        string_arguments::rewrite,
        string_limits::rewrite,
    ],
    nodes_last: &[],
    changes_types: true,
    applies_time_zone: false,
};
/// What depends on how values are compared.
const AFTER_TYPES: RewritePass = RewritePass {
    name: "meant_after_types",
    nodes_first: &[],
    outer_first: &[],
    inner_first: &[
        negative_zero::rewrite,
        intervals::rewrite,
        cast_equalities::to_the_right,
        cast_equalities::rewrite,
        times::hide_days,
        in_subqueries::name_value,
        aggregate_order::match_distinct_key,
    ],
    nodes_last: &[intervals::rewrite_keys, windows::regroup, correlated_keys::rewrite],
    changes_types: false,
    applies_time_zone: true,
};

/// All rules of the analyzer, DataFusion's and these.
pub fn rules() -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    let mut rules: Vec<Arc<dyn AnalyzerRule + Send + Sync>> = vec![Arc::new(VolatileCalls)];
    for rule in Analyzer::new().rules {
        let gives_types = rule.name() == TYPES;
        if gives_types {
            rules.push(Arc::new(BEFORE_TYPES));
        }
        rules.push(rule);
        if gives_types {
            rules.push(Arc::new(BY_TYPES));
            rules.push(Arc::new(AFTER_TYPES));
        }
    }
    rules
}

/// An expression over one table, rewritten by all rules in their order; `coerce` gives operands their types.
pub fn rewrite_expression(
    expr: Expr,
    schema: &DFSchema,
    zone: TimeZone,
    coerce: impl Fn(Expr) -> Result<Expr>,
) -> Result<Expr> {
    let typed = coerce(BEFORE_TYPES.rewrite(expr, schema, zone)?.data)?;
    let by_types = BY_TYPES.rewrite(typed, schema, zone)?;
    let typed = if by_types.transformed { coerce(by_types.data)? } else { by_types.data };
    Ok(AFTER_TYPES.rewrite(typed, schema, zone)?.data)
}

/// What is done in one walk over a plan, because planning is most of what a small query takes.
struct RewritePass {
    name: &'static str,
    nodes_first: &'static [RewriteNode],
    /// From the outermost expression inwards: what these write is looked at again.
    outer_first: &'static [Rewrite],
    /// From the innermost outwards.
    inner_first: &'static [Rewrite],
    nodes_last: &'static [RewriteNode],
    /// Whether what stands around a rewritten expression has to be typed once more.
    changes_types: bool,
    /// Whether [`session_time`] runs, ahead of `inner_first`.
    applies_time_zone: bool,
}

impl RewritePass {
    fn rewrite(&self, expr: Expr, columns: &DFSchema, zone: TimeZone) -> Result<Transformed<Expr>> {
        if matches!(expr, Expr::Column(_)) {
            return Ok(Transformed::no(expr));
        }
        expr.transform_down_up(
            |expr| one_after_the_other(expr, self.outer_first, |rewrite, expr| rewrite(expr, columns)),
            |expr| {
                let zoned = match self.applies_time_zone {
                    true => session_time::rewrite(expr, columns, zone)?,
                    false => Transformed::no(expr),
                };
                zoned.transform_data(|expr| {
                    one_after_the_other(expr, self.inner_first, |rewrite, expr| rewrite(expr, columns))
                })
            },
        )
    }

    /// The expressions of one node; names of output columns stay.
    fn rewrite_expressions(&self, plan: LogicalPlan, zone: TimeZone) -> Result<Transformed<LogicalPlan>> {
        let columns = columns_of(&plan)?;
        let names = NamePreserver::new(&plan);
        let mut rewrite = |expr: Expr| {
            if matches!(expr, Expr::Column(_)) {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            let rewritten = self.rewrite(expr, &columns, zone)?;
            Ok(match rewritten.transformed {
                true => rewritten.update_data(|expr| name.restore(expr)),
                false => rewritten,
            })
        };
        plan.map_expressions(|expr| match expr {
            // Each key of a grouping set is a column with a name of its own.
            Expr::GroupingSet(_) => expr.map_children(&mut rewrite),
            _ => rewrite(expr),
        })
    }
}

impl fmt::Debug for RewritePass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl AnalyzerRule for RewritePass {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let zone = options.execution.time_zone.as_deref().map_or(Ok(TimeZone::UTC), str::parse);
        let zone = zone.map_err(|error| plan_datafusion_err!("{error}"))?;
        let mut is_changed = false;
        let rewritten = plan.transform_up_with_subqueries(|plan| {
            let by = |rewrite: &RewriteNode, plan| rewrite(plan);
            let first = one_after_the_other(plan, self.nodes_first, by)?;
            let inner = self.rewrite_expressions(first.data, zone)?;
            let last = one_after_the_other(inner.data, self.nodes_last, by)?;
            // What gave a column another type may as well be DataFusion's own rule.
            let columns = columns_of(&last.data)?;
            let told = outer_types::refresh(last.data, &columns)?;
            is_changed |= first.transformed || inner.transformed || last.transformed || told.transformed;
            match is_changed {
                // The types of what changed, and of everything above.
                true => Ok(Transformed::yes(told.data.recompute_schema()?)),
                false => Ok(Transformed::no(told.data)),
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

/// Each rewrites what the one before left.
fn one_after_the_other<T, R>(
    start: T,
    rewrites: &[R],
    by: impl Fn(&R, T) -> Result<Transformed<T>>,
) -> Result<Transformed<T>> {
    rewrites.iter().try_fold(Transformed::no(start), |before, rewrite| {
        let after = by(rewrite, before.data)?;
        Ok(Transformed::new_transformed(after.data, before.transformed || after.transformed))
    })
}

/// The columns that expressions of this plan may name.
fn columns_of(plan: &LogicalPlan) -> Result<DFSchema> {
    let mut columns = merge_schema(&plan.inputs());
    if let LogicalPlan::TableScan(scan) = plan
        && !scan.filters.is_empty()
    {
        columns.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
    }
    Ok(columns)
}
