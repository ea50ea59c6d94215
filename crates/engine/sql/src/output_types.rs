//! Converts result columns from the types used inside a plan to the types that clients receive.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;
use datafusion::logical_expr::{BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, Projection, cast};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use overlay_core::time_zone::TimeZone;
use overlay_functions::datetime::FIELD_FUNCTIONS;
use overlay_functions::datetime::calendar::TimeField;

use crate::semantics::session_time::literal_str;

/// Sets the session time zone on the result's `timestamptz` columns, so that clients display them in that time zone.
pub fn in_time_zone(plan: Arc<dyn ExecutionPlan>, time_zone: TimeZone) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = plan.schema();
    let mut is_changed = false;
    let columns = schema.fields().iter().enumerate().map(|(index, field)| {
        let mut column: Arc<dyn PhysicalExpr> = Arc::new(Column::new(field.name(), index));
        let zoned_type = with_time_zone(field.data_type(), time_zone);
        if zoned_type != *field.data_type() {
            column = Arc::new(CastExpr::new(column, zoned_type, None));
            is_changed = true;
        }
        (column, field.name().clone())
    });
    let columns: Vec<_> = columns.collect();
    Ok(if is_changed { Arc::new(ProjectionExec::try_new(columns, plan)?) } else { plan })
}

fn with_time_zone(data_type: &DataType, time_zone: TimeZone) -> DataType {
    match data_type {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some(time_zone.name().into())),
        DataType::List(item) => {
            DataType::List(Arc::new(Field::clone(item).with_data_type(with_time_zone(item.data_type(), time_zone))))
        }
        other => other.clone(),
    }
}

/// Casts date fields such as the hour or year to integers in the result. Inside the plan they are floats, so that
/// division does not truncate. This imitates PostgreSQL's `numeric`, which prints as an integer but divides without
/// truncating.
pub fn with_integer_fields(plan: LogicalPlan) -> Result<LogicalPlan> {
    let needs_cast =
        |index: usize| plan.schema().field(index).data_type().is_floating() && is_integral_column(&plan, index);
    if !(0..plan.schema().fields().len()).any(needs_cast) {
        return Ok(plan);
    }
    let columns = plan.schema().columns().into_iter().enumerate().map(|(index, column)| match needs_cast(index) {
        true => cast(Expr::Column(column.clone()), DataType::Int64).alias_qualified(column.relation, column.name),
        false => Expr::Column(column),
    });
    let columns = columns.collect();
    Projection::try_new(columns, Arc::new(plan)).map(LogicalPlan::Projection)
}

/// Returns whether column `index` of `plan` contains only whole numbers, whatever its type.
fn is_integral_column(plan: &LogicalPlan, index: usize) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_integral(&projection.expr[index], &projection.input),
        LogicalPlan::Distinct(Distinct::On(on)) => is_integral(&on.select_expr[index], &on.input),
        LogicalPlan::Aggregate(aggregate) => {
            let name = plan.schema().field(index).name();
            let keys = aggregate.group_expr.iter().flat_map(|key| match key {
                Expr::GroupingSet(sets) => sets.distinct_expr(),
                key => vec![key],
            });
            let mut matching_exprs = keys.chain(&aggregate.aggr_expr).filter(|expr| expr.qualified_name().1 == *name);
            matching_exprs.next().is_some_and(|expr| is_integral(expr, &aggregate.input))
                && matching_exprs.next().is_none()
        }
        LogicalPlan::Join(_) | LogicalPlan::Window(_) | LogicalPlan::Unnest(_) => {
            let column = plan.schema().qualified_field(index).into();
            let position = |input: &LogicalPlan| input.schema().maybe_index_of_column(&column);
            plan.inputs().into_iter().any(|input| position(input).is_some_and(|index| is_integral_column(input, index)))
        }
        LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Extension(_)
        | LogicalPlan::Union(_) => plan.inputs().into_iter().all(|input| is_integral_column(input, index)),
        _ => false,
    }
}

/// Returns whether `expr` always evaluates to a whole number, whatever its type.
fn is_integral(expr: &Expr, input: &LogicalPlan) -> bool {
    match expr {
        _ if expr.get_type(input.schema()).is_ok_and(|data_type| data_type.is_integer()) => true,
        Expr::Alias(alias) => is_integral(&alias.expr, input),
        Expr::Column(column) => {
            input.schema().maybe_index_of_column(column).is_some_and(|index| is_integral_column(input, index))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let preserves_integers =
                matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Modulo);
            preserves_integers && is_integral(left, input) && is_integral(right, input)
        }
        Expr::AggregateFunction(call) => {
            matches!(call.func.name(), "min" | "max") && call.params.args.iter().all(|arg| is_integral(arg, input))
        }
        Expr::ScalarFunction(call) => {
            let field = match call.name() {
                "second" => return true,
                "extract" | "date_part" => call.args.first().and_then(literal_str),
                name => FIELD_FUNCTIONS.contains(&name).then_some(name),
            };
            field.and_then(|field| field.parse().ok()).is_some_and(TimeField::is_integral)
        }
        _ => false,
    }
}
