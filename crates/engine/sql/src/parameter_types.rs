//! Infers the types of a statement's parameters from the surrounding expressions.
//!
//! The statement is planned with its placeholders. DataFusion assigns a placeholder the type of the other operand, and
//! [`ParameterOperands`] corrects this for operators with mixed operand types. A placeholder that is still untyped
//! takes the type to which the statement or DataFusion's type coercion casts it.
//!
//! The types are only hints for drivers. A value of any type can be bound ([`crate::parameters`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Cast, EmptyRelation, Expr, ExprSchemable, LogicalPlan, TryCast};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use datafusion::sql::sqlparser::ast::BinaryOperator;
use overlay_functions::datetime::signatures::INTERVAL;

use crate::walk::{PlanWalk, Walk};

/// Follows the name of a placeholder that stands for the items of an array parameter, as in `= ANY($1)`.
pub const ARRAY_SUFFIX: &str = "[]";

/// Returns a plan without rows that has a column `$n` for each parameter of `plan` whose type is known.
///
/// Unlike `LogicalPlan::get_parameter_types`, this accepts a parameter that is used with two types, and reports the
/// first type found.
pub fn describe(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    // Coercion fails for some untyped arguments, but the other parameters still have their types.
    let plan = TypeCoercion::new().analyze(plan.clone(), options).unwrap_or(plan);
    let mut types = BTreeMap::new();
    plan.apply_deep(|node| {
        node.apply_exprs(|expr| {
            expr.apply(|expr| {
                if let Some((id, data_type)) = typed_parameter(expr).filter(|(_, data_type)| !data_type.is_null()) {
                    let (id, data_type) = match id.strip_suffix(ARRAY_SUFFIX) {
                        Some(id) => (id, DataType::new_list(to_client_type(data_type), true)),
                        None => (id, to_client_type(data_type)),
                    };
                    types.entry(id.to_owned()).or_insert(data_type);
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    let fields: Vec<Field> = types.into_iter().map(|(id, data_type)| Field::new(id, data_type, true)).collect();
    let schema = Arc::new(DFSchema::try_from(Schema::new(fields))?);
    Ok(LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema }))
}

fn typed_parameter(expr: &Expr) -> Option<(&str, &DataType)> {
    match expr {
        Expr::Placeholder(Placeholder { id, field: Some(field) }) => Some((id, field.data_type())),
        Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) => {
            Some((untyped_placeholder_id(expr)?, field.data_type()))
        }
        Expr::Negative(expr) => Some((untyped_placeholder_id(expr)?, &DataType::Float64)),
        // The signatures of these functions accept any type, so coercion adds no cast.
        Expr::WindowFunction(call) if ["lag", "lead", "nth_value"].contains(&call.fun.name()) => {
            Some((untyped_placeholder_id(call.params.args.get(1)?)?, &DataType::Int64))
        }
        _ => None,
    }
}

fn untyped_placeholder_id(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Placeholder(Placeholder { id, field: None }) => Some(id),
        _ => None,
    }
}

/// Replaces the engine's internal representations with types that drivers can bind.
fn to_client_type(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Dictionary(_, values) => to_client_type(values),
        DataType::Duration(_) | DataType::Interval(_) => INTERVAL,
        // Microseconds can represent both fractional seconds and the year 9999.
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::Time32(_) | DataType::Time64(_) => DataType::Time64(TimeUnit::Microsecond),
        unsigned if unsigned.is_unsigned_integer() => DataType::Int64,
        other if other.is_numeric() || other.is_temporal() || *other == DataType::Boolean => other.clone(),
        _ => DataType::Utf8,
    }
}

/// Infers the type of a placeholder that is an operand of a binary operator. Must precede the other planners, which
/// depend on operand types.
#[derive(Debug)]
pub struct ParameterOperands;

impl ExprPlanner for ParameterOperands {
    fn plan_binary_op(&self, mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let (field, other, is_left) = match (&mut expr.left, &mut expr.right) {
            (Expr::Placeholder(Placeholder { field: field @ None, .. }), other) => (field, other, true),
            (other, Expr::Placeholder(Placeholder { field: field @ None, .. })) => (field, other, false),
            _ => return Ok(PlannerResult::Original(expr)),
        };
        if let Ok(other) = other.get_type(schema) {
            *field = Some(Arc::new(Field::new("", operand_type(&expr.op, other, is_left), true)));
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Returns the most likely type of one operand, given the type of the other.
fn operand_type(op: &BinaryOperator, other: DataType, is_left: bool) -> DataType {
    use BinaryOperator::{And, Divide, Minus, Multiply, Or, Plus, StringConcat};
    use DataType::{Date32, Duration, Interval, Time32, Time64, Timestamp};
    match (op, other) {
        (And | Or, _) => DataType::Boolean,
        (StringConcat, _) => DataType::Utf8,
        (Multiply | Divide, Interval(_) | Duration(_)) => DataType::Float64,
        // `? - INTERVAL '1 day'`
        (Plus | Minus, Interval(_)) if is_left => Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        // `? - utc`
        (Minus, other) if is_left => other,
        (Plus | Minus, Timestamp(..) | Time32(_) | Time64(_)) => INTERVAL,
        (Plus | Minus, Date32) => DataType::Int32,
        (_, other) => other,
    }
}
