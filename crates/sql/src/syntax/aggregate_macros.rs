//! DuckDB aggregates that are defined in terms of DataFusion aggregates.
//!
//! | Call | Definition |
//! |---|---|
//! | `arg_min(v, k)`, `min_by` | `first_value(v ORDER BY k) IGNORE NULLS FILTER (WHERE k IS NOT NULL)` |
//! | `arg_max(v, k)`, `max_by` | like `arg_min`, with `ORDER BY k DESC` |
//! | `count_if(c)`, `countif` | `sum(c::bigint)`, which is NULL without input, as in DuckDB |

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, internal_err, plan_err};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, Volatility, WindowFunctionDefinition, cast,
};

/// Returns the declarations that the planner uses to resolve names and types.
pub fn functions() -> [AggregateUDF; 3] {
    let declare = |name, alias, signature| AggregateUDF::from(AggregateMacro { name, signature }).with_aliases([alias]);
    [
        declare("arg_min", "min_by", Signature::any(2, Volatility::Immutable)),
        declare("arg_max", "max_by", Signature::any(2, Volatility::Immutable)),
        declare("count_if", "countif", Signature::exact(vec![DataType::Boolean], Volatility::Immutable)),
    ]
}

/// Replaces a call by its definition.
pub fn rewrite(mut expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let to_integers = |args: &mut [Expr]| args.iter_mut().for_each(|arg| *arg = cast(arg.clone(), DataType::Int64));
    match &mut expr {
        Expr::AggregateFunction(call) if call.func.name() == "count_if" => {
            call.func = sum_udaf();
            to_integers(&mut call.params.args);
        }
        Expr::WindowFunction(call) if call.fun.name() == "count_if" => {
            call.fun = WindowFunctionDefinition::AggregateUDF(sum_udaf());
            to_integers(&mut call.params.args);
        }
        Expr::AggregateFunction(call) if matches!(call.func.name(), "arg_min" | "arg_max") => {
            let params = &mut call.params;
            let Some(key) = params.args.pop() else {
                return internal_err!("{} requires two arguments, as in arg_max(value, key)", call.func.name());
            };
            let has_key = key.clone().is_not_null();
            params.filter =
                Some(Box::new(params.filter.take().into_iter().fold(has_key, |key, filter| filter.and(key))));
            // The call's own ORDER BY breaks ties.
            params.order_by.insert(0, key.sort(call.func.name() == "arg_min", false));
            params.null_treatment = Some(NullTreatment::IgnoreNulls);
            params.distinct = false;
            call.func = first_value_udaf();
        }
        Expr::WindowFunction(call) if matches!(call.fun.name(), "arg_min" | "arg_max") => {
            let name = call.fun.name();
            return plan_err!("{name} is not supported with OVER; use first_value(value) OVER (… ORDER BY key)");
        }
        _ => return Ok(Transformed::no(expr)),
    }
    Ok(Transformed::yes(expr))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AggregateMacro {
    name: &'static str,
    signature: Signature,
}

impl AggregateUDFImpl for AggregateMacro {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        Ok(match arg_types {
            [value, _key] => value.clone(),
            _ => DataType::Int64,
        })
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        internal_err!("aggregate macro {} was not expanded before execution", self.name)
    }
}
