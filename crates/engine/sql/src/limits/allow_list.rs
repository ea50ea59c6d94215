//! The functions and plan nodes that a statement may use, and the optimizer rules that may change its plan. Everything
//! else is excluded, so upgrading DataFusion never enables a feature implicitly.
//!
//! Scanning nodes register only these functions, so a peer cannot make them evaluate one that the Leader would reject.
//!
//! To add a function, write it in [`overlay_functions`] and list it here; those about air quality belong in
//! `overlay-air-quality`. A function of DataFusion that builds strings also needs a bound in
//! [`overlay_functions::string_limits`]. An optimizer rule that is wrong for some plans needs a guard in
//! [`crate::upstream`].

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use datafusion::execution::SessionStateDefaults as Defaults;
use datafusion::logical_expr::{AggregateUDF, LogicalPlan, ScalarUDF};
use datafusion::optimizer::Optimizer;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use overlay_functions::string_limits::GROWTH_BY_FUNCTION;
use overlay_functions::{datetime, distance, format, width_bucket};

use super::bounded_rules::{Guard, LogicalRule, UNGUARDED, bounded};
use crate::extension::SqlExtension;
use crate::semantics::windows;
use crate::syntax::gap_fill::GapFill;
use crate::syntax::materialize::is_materialized;
use crate::upstream::{aggregate_order, correlation, filter_pushdown, in_lists, join_keys, unique_keys};

/// A physical optimizer rule.
pub type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// DataFusion's scalar functions whose output is no larger than their input, or only a few bytes. Other functions are
/// allowed only with a size limit ([`GROWTH_BY_FUNCTION`]).
const SCALARS: &str = "abs acos acosh arrow_cast arrow_field arrow_metadata arrow_try_cast arrow_typeof ascii asin asinh \
    atan atan2 atanh bit_length btrim cast_to_type cbrt ceil character_length chr coalesce contains cos cosh cot \
    current_date current_time date_bin date_part date_trunc decode degrees ends_with exp factorial file_row_index \
    find_in_set floor from_unixtime gcd get_field greatest input_file_name isnan iszero lcm least left ln log log10 log2 \
    ltrim make_date make_time nanvl now nullif nvl nvl2 octet_length pi power radians random regexp_count regexp_instr \
    regexp_like right round rtrim signum sin sinh split_part sqrt starts_with strpos substr substr_index tan tanh to_date \
    to_hex to_local_time to_time to_timestamp to_timestamp_micros to_timestamp_millis to_timestamp_nanos \
    to_timestamp_seconds to_unixtime trunc try_cast_to_type union_extract union_tag uuid version with_metadata";

/// The allowed aggregate functions. Their state is charged to the statement's memory.
const AGGREGATES: &str = "any_value approx_distinct approx_median approx_percentile_cont \
    approx_percentile_cont_with_weight array_agg avg bit_and bit_or bit_xor bool_and bool_or corr count covar_pop \
    covar_samp first_value grouping last_value max median min nth_value percentile_cont regr_avgx regr_avgy regr_count \
    regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy stddev stddev_pop string_agg sum var var_pop \
    arg_max arg_min count_if first last mode percentile_disc time_weight";

/// The aggregates that an extension adds for trends. They take neither DISTINCT nor OVER, which would compare all pairs
/// of months again for every row.
pub const TRENDS: [&str; 6] = ["trend_slope", "trend_low", "trend_high", "trend_p", "trend_direction", "theil_sen"];

const WINDOWS: &str = "cume_dist dense_rank lag lead ntile percent_rank rank row_number";

/// The allowed logical optimizer rules, with their guards.
const LOGICAL_RULES: [(&str, Guard); 21] = [
    ("rewrite_set_comparison", UNGUARDED),
    ("optimize_unions", UNGUARDED),
    ("simplify_expressions", |plan, rule| in_lists::guard(plan, rule)?.transform_data(aggregate_order::deduplicate)),
    ("replace_distinct_aggregate", unique_keys::guard_duplicates),
    ("eliminate_join", unique_keys::guard_joins),
    ("decorrelate_predicate_subquery", correlation::guard_predicates),
    ("scalar_subquery_to_join", correlation::guard_scalars),
    ("decorrelate_lateral_join", correlation::guard_lateral),
    ("extract_equijoin_predicate", join_keys::guard),
    ("eliminate_duplicated_expr", unique_keys::guard_duplicates),
    ("eliminate_filter", UNGUARDED),
    ("eliminate_cross_join", UNGUARDED),
    ("eliminate_limit", UNGUARDED),
    ("propagate_empty_relation", UNGUARDED),
    ("eliminate_outer_join", UNGUARDED),
    ("push_down_limit", UNGUARDED),
    ("push_down_filter", filter_pushdown::guard),
    ("single_distinct_aggregation_to_group_by", UNGUARDED),
    ("eliminate_group_by_constant", UNGUARDED),
    ("common_sub_expression_eliminate", windows::guard),
    ("optimize_projections", unique_keys::guard_groupings),
];

/// The allowed physical optimizer rules. The planner's `plan_properties` module restricts what they may assume.
const PHYSICAL_RULES: &str = "OutputRequirements join_selection LimitedDistinctAggregation EnsureRequirements \
    CombinePartialFinalAggregate OptimizeAggregateOrder ProjectionPushdown LimitPushdown TopKRepartition \
    EnsureCooperative SanityCheckPlan";

/// Returns the allowed logical optimizer rules in DataFusion's order.
pub fn logical_rules() -> impl Iterator<Item = LogicalRule> {
    Optimizer::new().rules.into_iter().filter_map(|rule| {
        let (_, guard) = LOGICAL_RULES.iter().find(|(name, _)| *name == rule.name())?;
        Some(bounded(rule, *guard))
    })
}

/// Returns the allowed physical optimizer rules in DataFusion's order.
pub fn physical_rules() -> impl Iterator<Item = PhysicalRule> {
    let is_allowed = |rule: &PhysicalRule| PHYSICAL_RULES.split_whitespace().any(|name| name == rule.name());
    PhysicalOptimizer::new().rules.into_iter().filter(is_allowed)
}

/// Returns the scalar functions that Overlay adds to DataFusion's.
pub fn overlay_scalar_functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    crate::internal_functions()
        .chain([distance::function(), format::function(), width_bucket::function()])
        .chain(datetime::functions())
        .chain(crate::postgres::functions::all())
}

/// Returns whether `name` is a second name of one of DataFusion's functions, such as `pow` for `power`.
pub(super) fn is_alias(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let mut names = HashSet::new();
        names.extend(Defaults::default_scalar_functions().iter().flat_map(|function| function.aliases()).cloned());
        names
            .extend(Defaults::default_higher_order_functions().iter().flat_map(|function| function.aliases()).cloned());
        names.extend(Defaults::default_aggregate_functions().iter().flat_map(|function| function.aliases()).cloned());
        names.extend(Defaults::default_window_functions().iter().flat_map(|function| function.aliases()).cloned());
        names
    });
    NAMES.contains(name)
}

/// Returns the names of the allowed functions other than [`overlay_scalar_functions`].
pub fn listed_function_names<'a>() -> impl Iterator<Item = &'a str> {
    let names = [SCALARS, AGGREGATES, WINDOWS].into_iter().flat_map(str::split_whitespace);
    names.chain(GROWTH_BY_FUNCTION.map(|(name, _)| name))
}

/// Returns whether a plan may call the function. `name` must be its primary name, not an alias.
pub fn is_function_allowed(name: &str, extension: &SqlExtension) -> bool {
    is_listed(name) || extension.function_names().any(|added| added == name)
}

fn is_listed(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        listed_function_names()
            .map(str::to_owned)
            .chain(overlay_scalar_functions().map(|function| function.name().to_owned()))
            .collect()
    });
    NAMES.contains(name)
}

/// Returns whether `name` is the name or an alias of a DataFusion function that is not allowed.
pub fn is_denied(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let scalars = Defaults::default_scalar_functions();
        let higher_order = Defaults::default_higher_order_functions();
        let scalars = scalars.iter().map(|function| (function.name(), function.aliases()));
        let functions = scalars.chain(higher_order.iter().map(|function| (function.name(), function.aliases())));
        let denied = functions.filter(|(name, _)| !is_listed(name));
        denied.flat_map(|(name, aliases)| aliases.iter().cloned().chain([name.to_owned()])).collect()
    });
    NAMES.contains(name)
}

/// Returns whether `name` is the name or an alias of an aggregate function.
pub fn is_aggregate(name: &str) -> bool {
    let is_alias = |function: &Arc<AggregateUDF>| function.aliases().iter().any(|alias| alias == name);
    AGGREGATES.split_whitespace().chain(TRENDS).any(|listed| listed == name)
        || Defaults::default_aggregate_functions().iter().any(is_alias)
}

/// Returns whether the plan node is allowed. Allowed nodes are read-only and always terminate.
pub fn is_node_allowed(node: &LogicalPlan) -> bool {
    use LogicalPlan::{
        Aggregate, Analyze, Distinct, EmptyRelation, Explain, Filter, Join, Limit, Projection, Sort, Subquery,
        SubqueryAlias, TableScan, Union, Unnest, Values, Window,
    };
    let is_source = matches!(node, TableScan(_) | Values(_) | EmptyRelation(_));
    let is_row_wise = matches!(node, Projection(_) | Filter(_) | Unnest(_) | Limit(_) | Subquery(_) | SubqueryAlias(_));
    let is_set_wise = matches!(node, Aggregate(_) | Distinct(_) | Window(_) | Sort(_) | Join(_) | Union(_));
    let is_own = GapFill::from_plan(node).is_some() || is_materialized(node);
    is_source || is_row_wise || is_set_wise || is_own || matches!(node, Explain(_) | Analyze(_))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Fails if a DataFusion upgrade adds, renames or removes a rule, so that each one is reviewed.
    #[test]
    fn every_optimizer_rule_is_reviewed() {
        let excluded = [
            // A result computed from statistics would have no coverage. Without this rule, leaves can safely report
            // exact statistics.
            "aggregate_statistics",
            // After an outer join, these move a condition to the wrong side if both sides have a column of the same
            // name. Leaves have already received their conditions by then.
            "FilterPushdown",
            "FilterPushdown(Post)",
            // This pushes a LIMIT through windows (datafusion#25066), and confuses columns of the same name.
            "LimitAggregation",
            // This keeps too few rows if one window looks ahead in the results of another.
            "LimitPushPastWindows",
            // These serve structs and sorted files, which tables do not expose.
            "extract_leaf_expressions",
            "push_down_leaf_projections",
            "PushdownSort",
            // These do nothing with DataFusion's default options.
            "filter_null_join_keys",
            "unions_to_filter",
            "HashJoinBuffering",
            "WindowTopN",
        ];
        let allowed = LOGICAL_RULES.map(|(name, _)| name).into_iter().chain(PHYSICAL_RULES.split_whitespace());
        let logical = Optimizer::new().rules;
        let physical = PhysicalOptimizer::new().rules;
        let upstream = logical.iter().map(|rule| rule.name()).chain(physical.iter().map(|rule| rule.name()));
        assert_eq!(BTreeSet::from_iter(upstream), BTreeSet::from_iter(allowed.chain(excluded)));
    }

    /// Fails if a DataFusion upgrade adds functions, so that each one is reviewed.
    #[test]
    fn excludes_only_functions_with_unbounded_output() {
        let mut names: BTreeSet<String> = BTreeSet::new();
        names.extend(Defaults::default_scalar_functions().iter().map(|function| function.name().to_owned()));
        names.extend(Defaults::default_aggregate_functions().iter().map(|function| function.name().to_owned()));
        names.extend(Defaults::default_window_functions().iter().map(|function| function.name().to_owned()));
        // Array functions are excluded as a group, because several build large values from small arguments.
        for function in datafusion::functions_nested::all_default_nested_functions() {
            names.remove(function.name());
        }
        let excluded: Vec<&String> = names.iter().filter(|name| !is_listed(name)).collect();
        assert_eq!(excluded, ["named_struct", "struct"]);
    }
}
