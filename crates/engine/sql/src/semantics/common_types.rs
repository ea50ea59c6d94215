//! Applies PostgreSQL's common-type rules to values that are compared or are alternatives for one result (manual,
//! section 10.5).
//!
//! DataFusion 55 compares an instant with a date as wall-clock times in UTC, and converts between strings and numbers.
//! Here, a date is promoted to a timestamp and a timestamp to an instant, and the only strings that are converted are
//! literals. Runs before DataFusion's type coercion; [`super::session_time`] later applies the session time zone to the
//! casts.
//!
//! Until that coercion, DataFusion gives a `CASE` or a union the type of its first alternative. Both get their final
//! type here, because other rewrites choose casts by it.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr::InSubquery;
use datafusion::logical_expr::type_coercion::binary::type_union_coercion;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    BinaryExpr, Case, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, Projection, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast, lit, when,
};
use overlay_functions::datetime::signatures::{INTERVAL, common_type, in_micros, is_string};
use overlay_functions::wrapped_function::with_prepared_types;
use overlay_functions::{delegate, sql_err};

use crate::walk::Walk;

/// Functions whose arguments must have a common type.
const COMMON_TYPE_FUNCTIONS: [&str; 5] = ["coalesce", "greatest", "least", "nullif", "nvl"];

/// Returns a `coalesce` that accepts strings together with times. DataFusion's version rejects that mix before
/// [`rewrite`] can cast the string literal.
pub fn coalesce() -> Arc<ScalarUDF> {
    with_prepared_types(datafusion::functions::core::coalesce(), |types| {
        let time = types.iter().find(|data_type| data_type.is_temporal());
        types.iter().map(|arg_type| time.filter(|_| arg_type.is_string()).unwrap_or(arg_type).clone()).collect()
    })
}

/// Returns a `nullif` that has the type of its first argument if that is a time. DataFusion's version has the common type
/// until [`rewrite`] replaces it, and operators would be planned for that type.
pub fn nullif() -> Arc<ScalarUDF> {
    let function = datafusion::functions::core::nullif();
    Arc::new(ScalarUDF::new_from_impl(NullIf { function, signature: Signature::user_defined(Volatility::Immutable) }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct NullIf {
    function: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for NullIf {
    delegate! {
        to self.function.inner();
        fn name(&self) -> &str;
        fn return_type(&self, arg_types: &[DataType]) -> Result<DataType>;
        fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue>;
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if let [value, other] = types
            && common_type([value]).is_some()
            && (common_type([other]).is_some() || is_string(other))
        {
            return Ok(types.to_vec());
        }
        let fields = Vec::from_iter(types.iter().map(|data_type| Arc::new(Field::new("", data_type.clone(), true))));
        let Ok(coerced) = fields_with_udf(&fields, self.function.as_ref()) else {
            return sql_err!(
                UndefinedFunction,
                "nullif requires two arguments that can be compared; add explicit casts"
            );
        };
        Ok(coerced.iter().map(|field| field.data_type().clone()).collect())
    }
}

/// Casts the operands of an expression to their common type.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let type_of = |expr: &Expr| expr.get_type(columns).unwrap_or(DataType::Null);
    let is_time = |expr: &Expr| common_type([&type_of(expr)]).is_some();
    let has_decimal_literals = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
            to_decimal_literal(left, &type_of(right)) | to_decimal_literal(right, &type_of(left))
        }
        Expr::Between(between) => {
            let value_type = type_of(&between.expr);
            to_decimal_literal(&mut between.low, &value_type) | to_decimal_literal(&mut between.high, &value_type)
        }
        _ => false,
    };
    let is_changed = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_comparison(*op) || *op == Operator::Minus && is_time(left) && is_time(right) =>
        {
            unify([left.as_mut(), right.as_mut()], columns)?
        }
        // Each bound is a comparison of its own, with its own common type.
        Expr::Between(between)
            if (is_time(&between.low) || is_time(&between.high)) && type_of(&between.low) != type_of(&between.high) =>
        {
            let value = between.expr.as_ref().clone();
            let negated = between.negated;
            let low = rewrite(value.clone().gt_eq(between.low.as_ref().clone()), columns)?.data;
            let high = rewrite(value.lt_eq(between.high.as_ref().clone()), columns)?.data;
            expr = if negated { !low.and(high) } else { low.and(high) };
            true
        }
        Expr::Between(between) => unify([&mut *between.expr, &mut *between.low, &mut *between.high], columns)?,
        Expr::InList(list) => unify(std::iter::once(&mut *list.expr).chain(&mut list.list), columns)?,
        Expr::InSubquery(test) => {
            let subquery_type = test.subquery.subquery.schema().fields().first().map(|field| field.data_type());
            if let Some(subquery_type) = subquery_type.filter(|_| !matches!(*test.expr, Expr::Literal(..))) {
                check_no_mixed_strings([&type_of(&test.expr), subquery_type])?;
            }
            unify_subquery_unit(test, columns)?
        }
        Expr::Case(case) => {
            let is_unwrapped = case.when_then_expr.iter_mut().fold(false, |any, (_, then)| any | unwrap_untyped(then));
            let (tests, results): (Vec<_>, Vec<_>) =
                case.when_then_expr.iter_mut().map(|(when, then)| (when.as_mut(), then.as_mut())).unzip();
            let tests_changed = case.expr.as_deref_mut().map(|value| unify(tests.into_iter().chain([value]), columns));
            is_unwrapped
                | tests_changed.transpose()?.unwrap_or(false)
                | unify(results.into_iter().chain(case.else_expr.as_deref_mut()), columns)?
                | widen_first_result(case, columns)
        }
        Expr::ScalarFunction(call) if call.name() == "nullif" && call.args.first().is_some_and(is_time) => {
            return rewrite_nullif(expr, columns);
        }
        Expr::ScalarFunction(call) if COMMON_TYPE_FUNCTIONS.contains(&call.name()) => unify(&mut call.args, columns)?,
        // These print a boolean as a result does, and not as a cast does.
        Expr::ScalarFunction(call) if matches!(call.name(), "concat" | "concat_ws") => {
            let mut has_boolean = false;
            for flag in call.args.iter_mut().filter(|arg| type_of(arg) == DataType::Boolean) {
                let mut letter = datafusion::logical_expr::case(std::mem::take(flag));
                *flag = letter.when(lit(true), lit("t")).when(lit(false), lit("f")).end()?;
                has_boolean = true;
            }
            has_boolean
        }
        Expr::WindowFunction(call) if matches!(call.fun.name(), "lag" | "lead") => match &mut call.params.args[..] {
            [value, _, default] => unify_with_default(value, default, columns)?,
            _ => false,
        },
        // The average of whole seconds can be fractional.
        Expr::AggregateFunction(call) if call.func.name() == "avg" => match &mut call.params.args[..] {
            [length] if matches!(type_of(length), DataType::Duration(_)) => {
                cast_operand(length, in_micros(&type_of(length)))
            }
            _ => false,
        },
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, is_changed || has_decimal_literals))
}

/// Replaces a `nullif` of times that have different types by a `CASE`, which has the type of the first argument.
///
/// Runs after type coercion too, because [`rewrite`] sees a subquery before its outer references have their final types.
pub fn rewrite_nullif(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::ScalarFunction(call) = &expr
        && call.name() == "nullif"
        && let [value, other] = call.args.as_slice()
        && value.get_type(columns).is_ok_and(|data_type| common_type([&data_type]).is_some())
    {
        let is_equal = rewrite(value.clone().eq(other.clone()), columns)?;
        if is_equal.transformed {
            return when(is_equal.data, lit(ScalarValue::Null)).otherwise(value.clone()).map(Transformed::yes);
        }
    }
    Ok(Transformed::no(expr))
}

/// Casts the first typed result of a `CASE` over numbers to the type of all results. Returns whether it had another.
fn widen_first_result(case: &mut Case, columns: &DFSchema) -> bool {
    let results = case.when_then_expr.iter_mut().map(|(_, then)| then.as_mut());
    let mut results = Vec::from_iter(results.chain(case.else_expr.as_deref_mut()));
    let types = Vec::from_iter(results.iter().map(|result| result.get_type(columns).unwrap_or(DataType::Null)));
    let Some(common) = common_number_type(&types) else { return false };
    let Some(first) = types.iter().position(|data_type| !data_type.is_null()) else { return false };
    types[first] != common && cast_operand(results.swap_remove(first), common)
}

/// Returns the type that DataFusion's coercion gives to these alternatives, or `None` if they are not numbers.
fn common_number_type<'a>(types: impl IntoIterator<Item = &'a DataType>) -> Option<DataType> {
    let mut common: Option<DataType> = None;
    for data_type in types.into_iter().filter(|data_type| !data_type.is_null()) {
        if !data_type.is_numeric() {
            return None;
        }
        common = Some(type_union_coercion(common.as_ref().unwrap_or(data_type), data_type)?);
    }
    common
}

/// Gives a number the decimal type that it is compared with, if that is exact. DataFusion would cast the column
/// instead, which rules out zone maps. Returns whether `operand` was changed.
fn to_decimal_literal(operand: &mut Expr, other: &DataType) -> bool {
    let (&DataType::Decimal128(precision, scale @ 0..), Expr::Literal(number, _)) = (other, &mut *operand) else {
        return false;
    };
    let text = match number {
        ScalarValue::Float64(Some(value)) => value.to_string(),
        ScalarValue::Int64(Some(value)) => value.to_string(),
        _ => return false,
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let digits = scale as usize;
    let unscaled = format!("{whole}{fraction:0<digits$}").parse::<i128>().ok();
    let exact =
        unscaled.filter(|value| fraction.len() <= digits && value.unsigned_abs() < 10_u128.pow(precision.into()));
    exact.map(|value| *number = ScalarValue::Decimal128(Some(value), precision, scale)).is_some()
}

/// Casts the constants of an `IN` list to their common type with the value. Runs before [`crate::upstream::in_lists`]
/// splits the list. PostgreSQL compares the other elements one by one.
pub fn rewrite_list(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(list) = &mut expr else { return Ok(Transformed::no(expr)) };
    let constants: Vec<&mut Expr> = list.list.iter_mut().filter(|element| !element.any_column_refs()).collect();
    if !constants.iter().any(|constant| constant.get_type(columns).is_ok_and(|data_type| data_type.is_temporal())) {
        return Ok(Transformed::no(expr));
    }
    // Rewrite the value first, because it has not been visited yet and the type of a `CASE` depends on the rewrite.
    let mut value = list.expr.as_ref().clone().transform_up(|operand| rewrite(operand, columns))?.data;
    let is_changed = unify(constants.into_iter().chain([&mut value]), columns)?;
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Casts the columns of a set operation to their common type, and checks the key types of a join with `USING`.
pub fn rewrite_node(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_changed = match &mut plan {
        LogicalPlan::Union(union) => {
            let is_cast = unify_columns(union.inputs.iter_mut().collect())?;
            // DataFusion does not update a union's schema after planning. Update it here, because an enclosing union
            // reads it.
            let first = union.inputs.iter().take(1).flat_map(|input| input.schema().fields().iter());
            let fields = union.schema.iter().zip(first).enumerate().map(|(column, ((table, field), input))| {
                let types = union.inputs.iter().map(|input| input.schema().field(column).data_type());
                let common = common_type([input.data_type()]).or_else(|| common_number_type(types));
                let data_type = common.unwrap_or_else(|| field.data_type().clone());
                (table.cloned(), Arc::new(Field::clone(field).with_data_type(data_type)))
            });
            let schema = DFSchema::new_with_metadata(fields.collect(), union.schema.metadata().clone())?;
            let is_retyped = schema.fields() != union.schema.fields();
            if is_retyped {
                union.schema = Arc::new(schema);
            }
            is_cast || is_retyped
        }
        // `INTERSECT` and `EXCEPT`.
        LogicalPlan::Join(join)
            if matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
                && join.null_equality == NullEquality::NullEqualsNull =>
        {
            unify_columns(vec![&mut join.left, &mut join.right])?
        }
        LogicalPlan::Join(join) => {
            let mut is_cast = false;
            for (left, right) in &mut join.on {
                let left_type = left.get_type(join.left.schema())?;
                let right_type = right.get_type(join.right.schema())?;
                check_no_mixed_strings([&left_type, &right_type])?;
                if let Some(common) = common_type_of_units(&left_type, &right_type) {
                    cast_operand(left, common.clone());
                    is_cast = cast_operand(right, common);
                }
            }
            is_cast
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(plan, is_changed))
}

/// Returns the type in which two timestamps of different units are compared. DataFusion would choose one of the units.
fn common_type_of_units(left: &DataType, right: &DataType) -> Option<DataType> {
    match (left, right) {
        (DataType::Timestamp(left_unit, _), DataType::Timestamp(right_unit, _)) if left_unit != right_unit => {
            common_type([left, right])
        }
        _ => None,
    }
}

/// Casts both sides of `x IN (SELECT …)` if they are timestamps of different units. Returns whether they were.
fn unify_subquery_unit(test: &mut InSubquery, columns: &DFSchema) -> Result<bool> {
    let values = Arc::clone(&test.subquery.subquery);
    let Some((table, field)) = values.schema().iter().next() else { return Ok(false) };
    let value_type = test.expr.get_type(columns).unwrap_or(DataType::Null);
    let Some(common) = common_type_of_units(&value_type, field.data_type()) else { return Ok(false) };
    if *field.data_type() != common {
        let column = Expr::Column(Column::new(table.cloned(), field.name()));
        let converted = cast(column, common.clone()).alias_qualified(table.cloned(), field.name());
        let projection = Projection::try_new(vec![converted], Arc::clone(&values))?;
        test.subquery.subquery = Arc::new(LogicalPlan::Projection(projection));
    }
    if value_type != common {
        cast_operand(&mut test.expr, common);
    }
    Ok(true)
}

/// Unwraps `untyped(literal)`, which [`crate::syntax::time_syntax`] inserts to hide a literal's type from the planner.
/// Returns whether `expr` was such a call.
fn unwrap_untyped(expr: &mut Expr) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    let literal = if call.name() == "untyped" { call.args.pop() } else { None };
    literal.map(|literal| *expr = literal).is_some()
}

/// Casts each column of `inputs` to its common type. Returns whether any column was cast.
fn unify_columns(mut inputs: Vec<&mut Arc<LogicalPlan>>) -> Result<bool> {
    let mut is_changed = false;
    for column in 0..inputs.iter().map(|input| input.schema().fields().len()).min().unwrap_or(0) {
        let types: Vec<DataType> =
            inputs.iter().map(|input| input.schema().field(column).data_type().clone()).collect();
        // Skip temporal types, because a string that is combined with a time may be a literal.
        check_no_mixed_strings(types.iter().filter(|data_type| !data_type.is_temporal()))?;
        let Some(common) = common_type(&types) else { continue };
        for (input, _) in inputs.iter_mut().zip(&types).filter(|(_, input_type)| **input_type != common) {
            let mut columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
            let (relation, name) = columns[column].qualified_name();
            columns[column] = cast(columns[column].clone(), common.clone()).alias_qualified(relation, name);
            **input = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, Arc::clone(input))?));
            is_changed = true;
        }
    }
    Ok(is_changed)
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Casts the operands to their common type. Returns whether any operand was cast.
fn unify<'a>(operands: impl IntoIterator<Item = &'a mut Expr>, columns: &DFSchema) -> Result<bool> {
    let typed = operands.into_iter().map(|operand| (operand.get_type(columns).unwrap_or(DataType::Null), operand));
    let (literals, typed_operands): (Vec<_>, Vec<_>) =
        typed.partition(|(data_type, operand)| data_type.is_string() && matches!(operand, Expr::Literal(..)));
    let types = || typed_operands.iter().map(|(data_type, _)| data_type);
    check_no_mixed_strings(types())?;
    if needs_doubles(&typed_operands) {
        let others = typed_operands.into_iter().filter(|(data_type, _)| *data_type != DataType::Float64);
        return Ok(literals
            .into_iter()
            .chain(others)
            .fold(false, |_, (_, operand)| cast_operand(operand, DataType::Float64)));
    }
    if types().all(|data_type| data_type.is_decimal() || data_type.is_integer())
        && types().any(|data_type| data_type.is_decimal() || *data_type == DataType::UInt64)
        && let Some(exact) = literals.iter().find_map(|(_, literal)| long_decimal_type(literal))
    {
        return Ok(literals.into_iter().fold(false, |_, (_, operand)| cast_operand(operand, exact.clone())));
    }
    let target = match common_type(types()) {
        Some(time @ DataType::Timestamp(..)) if !literals.is_empty() => in_micros(&time),
        Some(time) => time,
        None if literals.is_empty() => return Ok(false),
        None if types().any(|data_type| matches!(data_type, DataType::Interval(_) | DataType::Duration(_))) => INTERVAL,
        // As a `double precision`, '0.1' would not equal the `real` that prints so.
        None if types().next().is_some() && types().all(|data_type| *data_type == DataType::Float32) => {
            DataType::Float32
        }
        None if types().any(|data_type| data_type.is_floating() || data_type.is_decimal()) => DataType::Float64,
        None if types().any(DataType::is_integer) => DataType::Int64,
        None if types().any(|data_type| *data_type == DataType::Boolean) => DataType::Boolean,
        None => return Ok(false),
    };
    let times =
        typed_operands.into_iter().filter(|(data_type, _)| *data_type != target && common_type([data_type]).is_some());
    Ok(literals.into_iter().chain(times).fold(false, |_, (_, operand)| cast_operand(operand, target.clone())))
}

/// Returns the decimal type of a quoted number that has more digits than a float preserves.
fn long_decimal_type(literal: &Expr) -> Option<DataType> {
    let text = literal.as_literal()?.try_as_str()??.trim().trim_start_matches(['-', '+']);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    let is_long = (f64::DIGITS as usize + 1..=38).contains(&(whole.len() + fraction.len()));
    (is_number && is_long).then_some(DataType::Decimal128(38, fraction.len() as i8))
}

/// Returns whether the operands are different kinds of numbers, of which one is a float other than a small literal. DataFusion
/// would convert that to a decimal, which fails for large values and NaN, or the integers to 32-bit floats.
fn needs_doubles(operands: &[(DataType, &mut Expr)]) -> bool {
    // DataFusion converts a float to a decimal with 15 digits before the point.
    let is_small_float = |operand: &Expr| match operand.as_literal() {
        Some(ScalarValue::Float64(Some(value))) => value.abs() < 1e15,
        literal => literal.is_some(),
    };
    let has = |test: fn(&DataType) -> bool| operands.iter().any(|(data_type, _)| test(data_type));
    let has_float = operands.iter().any(|(data_type, operand)| data_type.is_floating() && !is_small_float(operand));
    let is_lossy = has(DataType::is_decimal) || has(DataType::is_integer) && has(|other| *other == DataType::Float32);
    has_float && is_lossy && !has(|other| !other.is_numeric() && !other.is_null())
}

/// Unifies the value and default of `lag` or `lead`. DataFusion would cast the default to the value's type even if that
/// loses information.
fn unify_with_default(value: &mut Expr, default: &mut Expr, columns: &DFSchema) -> Result<bool> {
    Ok(match (value.get_type(columns)?, default.get_type(columns)?) {
        (integer, float) if integer.is_integer() && float.is_floating() => cast_operand(value, float),
        (time, number) if time.is_temporal() && number.is_numeric() => cast_operand(default, time),
        _ => unify([value, default], columns)?,
    })
}

/// Casts an operand, and returns true.
fn cast_operand(operand: &mut Expr, to: DataType) -> bool {
    *operand = cast(std::mem::take(operand), to);
    true
}

/// Rejects a mix of strings and values of other types.
fn check_no_mixed_strings<'a>(types: impl IntoIterator<Item = &'a DataType>) -> Result<()> {
    let (strings, non_strings): (Vec<_>, Vec<_>) = types.into_iter().partition(|data_type| is_string(data_type));
    let other = non_strings.into_iter().find_map(|data_type| match data_type {
        DataType::Boolean => Some("a boolean"),
        other if other.is_temporal() => Some("a date or time"),
        other => other.is_numeric().then_some("a number"),
    });
    match other.filter(|_| !strings.is_empty()) {
        Some(other) => {
            sql_err!(
                UndefinedFunction,
                "a string cannot be compared or combined with {other}; quote the constant, or use CAST"
            )
        }
        None => Ok(()),
    }
}
