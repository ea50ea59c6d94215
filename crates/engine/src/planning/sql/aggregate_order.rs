//! `ORDER BY` inside an aggregate call.
//!
//! DataFusion 55 has these faults:
//! - It passes sort keys to an aggregate as further arguments, on which `avg(x ORDER BY y)` with `GROUP BY` fails.
//!   The clause is removed where the order cannot change the result.
//! - `any_value` ignores the clause. It becomes `first_value`.
//! - With `DISTINCT` the key must equal the argument, but only the argument is coerced.
//! - It sorts the input once for all aggregates. Two `string_agg` calls with different orders fail, and a call with
//!   `DISTINCT` that is reversed to share the sort returns the reversed order. See [`self_sorting`].

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, ExprSchemable, GroupsAccumulator, Signature,
};
use overlay_columnar::decode_dictionaries::is_text_dictionary;

use crate::functions::delegate;

/// Aggregates that return all their values in order.
pub const COLLECTING: [&str; 2] = ["array_agg", "string_agg"];
/// Aggregates that return the value at one position.
const POSITIONAL: [&str; 3] = ["first_value", "last_value", "nth_value"];

/// Removes sort keys that have no effect, and makes `any_value` honour its order.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::AggregateFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let name = call.func.name();
    if call.params.distinct && name == "nth_value" {
        return plan_err!("nth_value(DISTINCT …) is not supported; use SELECT DISTINCT in a subquery");
    }
    let uses_order =
        COLLECTING.contains(&name) || POSITIONAL.contains(&name) || call.func.supports_within_group_clause();
    if call.params.order_by.is_empty() {
        return Ok(Transformed::no(Expr::AggregateFunction(call)));
    }
    if name == "any_value" {
        call.func = first_value_udaf();
        call.params.null_treatment = Some(NullTreatment::IgnoreNulls);
    } else if !uses_order {
        call.params.order_by.clear();
    }
    let mut seen = HashSet::new();
    call.params.order_by.retain(|key| seen.insert(key.expr.clone()));
    Ok(Transformed::yes(Expr::AggregateFunction(call)))
}

/// Gives the sort key of a call with `DISTINCT` the casts of its argument. Runs after type coercion.
pub fn match_distinct_key(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::AggregateFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let params = &mut call.params;
    let is_concerned = params.distinct && !params.order_by.is_empty() && COLLECTING.contains(&call.func.name());
    let Some(value) = params.args.first().filter(|_| is_concerned) else {
        return Ok(Transformed::no(Expr::AggregateFunction(call)));
    };
    if params.order_by.iter().any(|key| without_text_casts(&key.expr, columns) != without_text_casts(value, columns)) {
        return plan_err!("in an aggregate with DISTINCT, ORDER BY expressions must appear in the argument list");
    }
    params.order_by.truncate(1);
    params.order_by[0].expr = value.clone();
    Ok(Transformed::yes(Expr::AggregateFunction(call)))
}

/// Strips casts from one string type to another, which keep the order.
fn without_text_casts<'a>(expr: &'a Expr, columns: &DFSchema) -> &'a Expr {
    let is_text =
        |expr: &Expr| expr.get_type(columns).is_ok_and(|found| found.is_string() || is_text_dictionary(&found));
    match expr {
        Expr::Cast(cast) if is_text(expr) && is_text(&cast.expr) => without_text_casts(&cast.expr, columns),
        other => other,
    }
}

/// Wraps a [`COLLECTING`] aggregate so that it requires no input order and is never reversed. Its accumulator then
/// sorts the values of each group.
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
