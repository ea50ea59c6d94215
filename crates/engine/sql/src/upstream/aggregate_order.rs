//! Fixes `ORDER BY` inside an aggregate call.
//!
//! DataFusion 55 has these bugs:
//! - It passes sort keys as additional arguments, which makes `avg(x ORDER BY y)` fail with `GROUP BY`. This module
//!   removes the clause where the order cannot affect the result.
//! - Grouped `first_value` and `last_value` require distinct sort keys. See [`deduplicate`].
//! - `any_value` ignores the clause, so it is replaced with `first_value`.
//! - With `DISTINCT`, the key must equal the argument, but only the argument is coerced.
//! - It sorts the input once for all aggregates. Two `string_agg` calls with different orders fail, and a `DISTINCT`
//!   call that is reversed to share the sort returns the reversed order. See [`self_sorting`].

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, ExprSchemable, GroupsAccumulator, LogicalPlan, Signature,
};
use overlay_columnar::decode_dictionaries::is_string_dictionary;
use overlay_functions::delegate;
use overlay_functions::sql_err;

use crate::analysis::map_named_expressions;
use crate::walk::{Walk, any_expr};

/// Aggregates that return all their values in order.
pub const COLLECTING_AGGREGATES: [&str; 2] = ["array_agg", "string_agg"];
/// Aggregates that return the value at one position.
const POSITIONAL_AGGREGATES: [&str; 3] = ["first_value", "last_value", "nth_value"];

/// Removes sort keys that have no effect, and makes `any_value` honour its order.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::AggregateFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let name = call.func.name();
    if call.params.distinct && name == "nth_value" {
        return sql_err!(
            FeatureNotSupported,
            "nth_value(DISTINCT …) is not supported; use SELECT DISTINCT in a subquery"
        );
    }
    let uses_order = COLLECTING_AGGREGATES.contains(&name)
        || POSITIONAL_AGGREGATES.contains(&name)
        || call.func.supports_within_group_clause();
    if call.params.order_by.is_empty() {
        return Ok(Transformed::no(Expr::AggregateFunction(call)));
    }
    if name == "any_value" {
        call.func = first_value_udaf();
        call.params.null_treatment = Some(NullTreatment::IgnoreNulls);
    } else if !uses_order {
        call.params.order_by.clear();
    }
    Ok(Transformed::yes(remove_repeated_keys(Expr::AggregateFunction(call)).data))
}

/// Removes the repeated sort keys in the calls of a node. Runs after each simplification, which can make keys equal.
pub fn deduplicate(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Aggregate(_)) || !any_expr(&plan, has_several_keys)? {
        return Ok(Transformed::no(plan));
    }
    map_named_expressions(plan, |expr| expr.transform_up(|part| Ok(remove_repeated_keys(part))))
}

fn has_several_keys(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call) if call.params.order_by.len() > 1)
}

fn remove_repeated_keys(expr: Expr) -> Transformed<Expr> {
    let Expr::AggregateFunction(mut call) = expr else { return Transformed::no(expr) };
    let key_count = call.params.order_by.len();
    let mut seen = HashSet::new();
    call.params.order_by.retain(|key| seen.insert(key.expr.clone()));
    Transformed::new_transformed(Expr::AggregateFunction(call), seen.len() < key_count)
}

/// Applies the casts of a `DISTINCT` call's argument to its sort key. Runs after type coercion.
pub fn match_distinct_key(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::AggregateFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let params = &mut call.params;
    let needs_rewrite =
        params.distinct && !params.order_by.is_empty() && COLLECTING_AGGREGATES.contains(&call.func.name());
    let Some(value) = params.args.first().filter(|_| needs_rewrite) else {
        return Ok(Transformed::no(Expr::AggregateFunction(call)));
    };
    let uncast = without_string_casts(value, columns);
    if params.order_by.iter().any(|key| without_string_casts(&key.expr, columns) != uncast) {
        return sql_err!(
            InvalidColumnReference,
            "in an aggregate with DISTINCT, ORDER BY expressions must appear in the argument list"
        );
    }
    params.order_by.truncate(1);
    params.order_by[0].expr = value.clone();
    Ok(Transformed::yes(Expr::AggregateFunction(call)))
}

/// Strips casts between string types, which preserve order.
fn without_string_casts<'a>(expr: &'a Expr, columns: &DFSchema) -> &'a Expr {
    let is_string = |expr: &Expr| {
        expr.get_type(columns).is_ok_and(|data_type| data_type.is_string() || is_string_dictionary(&data_type))
    };
    match expr {
        Expr::Cast(cast) if is_string(expr) && is_string(&cast.expr) => without_string_casts(&cast.expr, columns),
        other => other,
    }
}

/// Wraps one of the [`COLLECTING_AGGREGATES`] so that it requires no input order and is never reversed. Its accumulator
/// then sorts the values of each group.
pub fn self_sorting(function: Arc<AggregateUDF>) -> AggregateUDF {
    AggregateUDF::from(SelfSorting(function))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SelfSorting(Arc<AggregateUDF>);

impl AggregateUDFImpl for SelfSorting {
    delegate! {
        to self.0;
        fn name(&self) -> &str;
        fn aliases(&self) -> &[String];
        fn signature(&self) -> &Signature;
        fn return_type(&self, arg_types: &[DataType]) -> Result<DataType>;
        fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>>;
        fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>>;
        fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool;
        fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>>;
        fn supports_null_handling_clause(&self) -> bool;
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Beneficial
    }

    fn with_beneficial_ordering(self: Arc<Self>, _: bool) -> Result<Option<Arc<dyn AggregateUDFImpl>>> {
        Ok(Some(self))
    }
}

#[cfg(test)]
mod tests {
    use datafusion::functions_aggregate::count::count;
    use datafusion::logical_expr::{ExprFunctionExt, LogicalPlanBuilder, col, lit};

    use super::*;

    #[test]
    fn keeps_the_first_of_equal_sort_keys_and_the_name_of_the_call() {
        let keys = [("column1", true), ("column2", true), ("column1", false)];
        let keys = keys.map(|(name, is_ascending)| col(name).sort(is_ascending, false));
        let call = count(lit(1)).order_by(keys.to_vec()).build().unwrap();
        let expected = count(lit(1)).order_by(keys[..2].to_vec()).build().unwrap();
        let name = call.schema_name().to_string();
        let input = LogicalPlanBuilder::values(vec![vec![lit(1), lit(2)]]).unwrap();
        let plan = input.aggregate(Vec::<Expr>::new(), [call]).unwrap().build().unwrap();
        assert_eq!(deduplicate(plan).unwrap().data.expressions(), [expected.alias(name)]);
    }
}
