//! DuckDB and TimescaleDB aggregates that are defined in terms of DataFusion aggregates.
//!
//! | Call | Definition |
//! |---|---|
//! | `arg_min(v, k)`, `min_by` | `first_value(v ORDER BY k) IGNORE NULLS FILTER (WHERE k IS NOT NULL)` |
//! | `arg_max(v, k)`, `max_by` | like `arg_min`, with `ORDER BY k DESC` |
//! | `first(v, k)`, `last(v, k)` | like `arg_min` and `arg_max`, but the value may be NULL |
//! | `first(v ORDER BY k)`, `last` | `first_value`, `last_value` |
//! | `count_if(c)`, `countif` | `sum(c::bigint)`, which is NULL without input, as in DuckDB |

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, internal_err};
use datafusion::functions_aggregate::first_last::{first_value_udaf, last_value_udaf};
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, TypeSignature, Volatility, WindowFunctionDefinition,
    cast,
};
use overlay_functions::sql_err;

/// The aggregates that return the value at the least or greatest key.
const SELECTORS: [&str; 4] = ["arg_min", "arg_max", "first", "last"];

/// Returns the declarations that the planner uses to resolve names and types.
pub fn functions() -> [AggregateUDF; 5] {
    let declare = |name, alias, signature| AggregateUDF::from(AggregateMacro { name, signature }).with_aliases([alias]);
    let signature = Signature::one_of(vec![TypeSignature::Any(1), TypeSignature::Any(2)], Volatility::Immutable);
    [
        AggregateUDF::from(AggregateMacro { name: "first", signature: signature.clone() }),
        AggregateUDF::from(AggregateMacro { name: "last", signature }),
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
        Expr::AggregateFunction(call)
            if matches!(call.func.name(), "first" | "last") && call.params.args.len() == 1 =>
        {
            let name = call.func.name();
            if call.params.order_by.is_empty() {
                return sql_err!(UndefinedFunction, "{name} requires an order; write {name}(value, time)");
            }
            call.params.distinct = false;
            call.func = if name == "first" { first_value_udaf() } else { last_value_udaf() };
        }
        Expr::AggregateFunction(call) if SELECTORS.contains(&call.func.name()) => {
            let params = &mut call.params;
            let Some(key) = params.args.pop() else {
                return internal_err!("{} requires two arguments, as in arg_max(value, key)", call.func.name());
            };
            let has_key = key.clone().is_not_null();
            params.filter =
                Some(Box::new(params.filter.take().into_iter().fold(has_key, |key, filter| filter.and(key))));
            // The call's own ORDER BY breaks ties.
            params.order_by.insert(0, key.sort(matches!(call.func.name(), "arg_min" | "first"), false));
            if call.func.name().starts_with("arg_") {
                params.null_treatment = Some(NullTreatment::IgnoreNulls);
            }
            params.distinct = false;
            call.func = first_value_udaf();
        }
        Expr::WindowFunction(call) if SELECTORS.contains(&call.fun.name()) => {
            let name = call.fun.name();
            return sql_err!(
                FeatureNotSupported,
                "{name} is not supported with OVER; use first_value(value) OVER (… ORDER BY key)"
            );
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
            [value, ..] if SELECTORS.contains(&self.name) => value.clone(),
            _ => DataType::Int64,
        })
    }

    fn supports_null_handling_clause(&self) -> bool {
        matches!(self.name, "first" | "last")
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        internal_err!("aggregate macro {} was not expanded before execution", self.name)
    }
}
