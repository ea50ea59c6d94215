//! Expands comparisons of rows, such as `(a, b) IN ((1, 2), (3, 4))` and `(a, b) < (1, 2)`, into those of columns.
//!
//! DataFusion 55 would build a struct from each side. Structs are not allowed here, and have other rules for NULL.
//! `(a, b) IN (SELECT …)` passes through its planner as a test of structs, which [`lower`] then takes apart.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::utils::{conjunction, disjunction, merge_schema, split_conjunction};
use datafusion::logical_expr::{self as logical, LogicalPlan, LogicalPlanBuilder, exists, lit};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Ident, Query, SelectItem, SetExpr, TableAliasColumnDef, TableFactor, UnaryOperator,
};

use super::function_call;
use super::outer_references::as_outer_value;
use super::quantified::{calls_random, row_count};
use super::subqueries::{self, binary, combine_balanced};
use crate::analysis::map_named_expressions;
use crate::ast_walk;
use crate::walk::{Walk, any_expr};

/// The alias of a subquery that is compared with a row. The invisible U+2063 keeps it distinct from user aliases.
const ROWS_ALIAS: &str = "\u{2063}rows";

/// The maximum number of columns in a row. Each column of `<` nests the condition more deeply.
const ROW_COLUMNS_MAX: usize = 32;

/// Returns how many copies of an operand of `expr` this module makes, at most, unless that operand is trivial.
pub fn operand_copy_count(expr: &Expr) -> u64 {
    let is_computed = |row: &Expr| match row {
        Expr::Tuple(fields) => !fields.iter().all(is_trivial),
        other => is_row(other),
    };
    match expr {
        Expr::InList { expr: row, list, .. } if is_computed(row) => list.len().max(1) as u64,
        Expr::BinaryOp { left, right, .. } if is_row(left) || is_row(right) => 2,
        _ => 1,
    }
}

/// Returns whether `expr` is a row value.
pub fn is_row(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) => is_row(inner),
        Expr::Function(call) => function_call::name_of(call) == "row",
        other => matches!(other, Expr::Tuple(_)),
    }
}

fn is_trivial(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
}

/// Rewrites `ROW(a, b)` as `(a, b)`.
pub fn rewrite_constructor(expr: &mut Expr) {
    if let Expr::Function(call) = &*expr
        && is_row(expr)
        && !function_call::arguments(call).is_empty()
    {
        *expr = Expr::Tuple(function_call::arguments(call).into_iter().cloned().collect());
    }
}

/// Expands a row comparison. Other expressions are left unchanged.
pub fn rewrite(expr: &mut Expr) {
    if let Some(expanded) = expand(expr) {
        *expr = expanded;
    }
}

fn expand(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::InList { expr: row, list, negated } => {
            let row = fields_of(row)?;
            let mut equalities = Vec::new();
            for other in list {
                equalities.push(compare(&row, &BinaryOperator::Eq, &fields_of(other)?)?);
            }
            let is_in = combine_balanced(equalities, &BinaryOperator::Or)?;
            Some(if *negated { not(is_in) } else { is_in })
        }
        Expr::InSubquery { expr: row, subquery, negated } => {
            let row = fields_of(row)?;
            let subquery = select_from(subquery, row.len(), function_call::call("struct", column_names(row.len())));
            Some(Expr::InSubquery { expr: Box::new(function_call::call("struct", row)), subquery, negated: *negated })
        }
        Expr::BinaryOp { left, op, right } => {
            let row = fields_of(left)?;
            let Expr::Subquery(subquery) = right.as_ref() else { return compare(&row, op, &fields_of(right)?) };
            // The comparison moves into the subquery, where a window would see other rows.
            if ast_walk::any_expr(&row, |part| matches!(part, Expr::Function(call) if call.over.is_some())) {
                return None;
            }
            Some(Expr::Subquery(select_from(subquery, row.len(), compare(&row, op, &column_names(row.len()))?)))
        }
        Expr::IsDistinctFrom(left, right) => are_not_distinct(left, right).map(not),
        Expr::IsNotDistinctFrom(left, right) => are_not_distinct(left, right),
        Expr::IsNull(row) => all(fields_of(row)?.into_iter().map(Box::new).map(Expr::IsNull)),
        Expr::IsNotNull(row) => all(fields_of(row)?.into_iter().map(Box::new).map(Expr::IsNotNull)),
        _ => None,
    }
}

/// Returns the fields of a row as operands, if it is one that can be expanded.
fn fields_of(row: &Expr) -> Option<Vec<Expr>> {
    match row {
        Expr::Nested(inner) => fields_of(inner),
        Expr::Tuple(fields) if fields.len() <= ROW_COLUMNS_MAX && !fields.iter().any(is_row) && !calls_random(row) => {
            Some(fields.iter().map(as_operand).collect())
        }
        _ => None,
    }
}

fn as_operand(field: &Expr) -> Expr {
    if is_trivial(field) { field.clone() } else { Expr::Nested(Box::new(field.clone())) }
}

fn compare(left: &[Expr], op: &BinaryOperator, right: &[Expr]) -> Option<Expr> {
    use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    if left.len() != right.len() {
        return None;
    }
    let pair = |index: usize, op: &BinaryOperator| binary(left[index].clone(), op.clone(), right[index].clone());
    let (strict, weak) = match op {
        Eq => return all((0..left.len()).map(|index| pair(index, &Eq))),
        NotEq => return compare(left, &Eq, right).map(not),
        Lt | LtEq => (Lt, LtEq),
        Gt | GtEq => (Gt, GtEq),
        _ => return None,
    };
    // In the form `a <= x AND (a < x OR …)`, the first column can prune partitions.
    let last = left.len().checked_sub(1)?;
    let mut condition = pair(last, op);
    for index in (0..last).rev() {
        let rest = combine_balanced(vec![pair(index, &strict), condition], &Or)?;
        condition = combine_balanced(vec![pair(index, &weak), rest], &And)?;
    }
    Some(condition)
}

fn are_not_distinct(left: &Expr, right: &Expr) -> Option<Expr> {
    let left = fields_of(left)?;
    let right = fields_of(right)?;
    if left.len() != right.len() {
        return None;
    }
    all(left.into_iter().zip(right).map(|(left, right)| Expr::IsNotDistinctFrom(Box::new(left), Box::new(right))))
}

fn all(conditions: impl Iterator<Item = Expr>) -> Option<Expr> {
    combine_balanced(conditions.collect(), &BinaryOperator::And)
}

fn not(condition: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(condition) }))
}

fn column_name(index: usize) -> Ident {
    Ident::with_quote('"', format!("{ROWS_ALIAS}{index}"))
}

fn column_names(width: usize) -> Vec<Expr> {
    (0..width).map(column_name).map(Expr::Identifier).collect()
}

/// Returns `SELECT value FROM (rows)`, in which the columns have the [`column_names`].
fn select_from(rows: &Query, width: usize, value: Expr) -> Box<Query> {
    let mut alias = subqueries::table_alias(ROWS_ALIAS);
    alias.columns = (0..width).map(|index| TableAliasColumnDef { name: column_name(index), data_type: None }).collect();
    let table =
        TableFactor::Derived { lateral: false, subquery: Box::new(rows.clone()), alias: Some(alias), sample: None };
    let select = subqueries::select(vec![SelectItem::UnnamedExpr(value)], Some(table));
    Box::new(subqueries::query(SetExpr::Select(Box::new(select))))
}

/// Replaces the tests of the form `(a, b) IN (SELECT …)` in one plan node.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !any_expr(&plan, |expr| RowTest::from_expr(expr).is_some())? {
        return Ok(Transformed::no(plan));
    }
    let input = merge_schema(&plan.inputs());
    let conditions: Vec<logical::Expr> = match &plan {
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate).into_iter().cloned().collect(),
        _ => Vec::new(),
    };
    map_named_expressions(plan, |expr| {
        expr.transform_up(|part| match RowTest::from_expr(&part) {
            Some(test) => test.expand(&input, conditions.contains(&part)).map(Transformed::yes),
            None => Ok(Transformed::no(part)),
        })
    })
}

/// `fields [NOT] IN (rows)`.
struct RowTest {
    fields: Vec<logical::Expr>,
    rows: Arc<LogicalPlan>,
    negated: bool,
}

impl RowTest {
    fn from_expr(expr: &logical::Expr) -> Option<RowTest> {
        let logical::Expr::InSubquery(test) = expr else { return None };
        let logical::Expr::ScalarFunction(row) = test.expr.as_ref() else { return None };
        let LogicalPlan::Projection(select) = test.subquery.subquery.as_ref() else { return None };
        let LogicalPlan::SubqueryAlias(rows) = select.input.as_ref() else { return None };
        if rows.alias.table() != ROWS_ALIAS || row.name() != "struct" || row.args.len() != rows.schema.fields().len() {
            return None;
        }
        Some(RowTest { fields: row.args.clone(), rows: Arc::clone(&select.input), negated: test.negated })
    }

    /// Returns the test in terms of correlated subqueries. `is_condition` states that NULL has the effect of false.
    fn expand(self, input: &DFSchema, is_condition: bool) -> Result<logical::Expr> {
        let columns: Vec<_> = self.rows.schema().columns().into_iter().map(logical::Expr::Column).collect();
        let fields = self.fields.into_iter().map(|field| as_outer_value(field, input)).collect::<Result<Vec<_>>>()?;
        let equalities = columns.iter().zip(&fields).map(|(column, field)| column.clone().eq(field.clone()));
        let is_equal = conjunction(equalities).unwrap_or_else(|| lit(true));
        let rows = LogicalPlanBuilder::from(self.rows);
        let is_found = exists(Arc::new(rows.clone().filter(is_equal.clone())?.build()?));
        if is_condition && !self.negated {
            return Ok(is_found);
        }
        // No hash join can find the unknown comparisons, so each side is first reduced to its rows with a NULL.
        let unknown_rows = |side: Vec<logical::Expr>| {
            let has_null = disjunction(side.into_iter().map(logical::Expr::is_null)).unwrap_or_else(|| lit(false));
            rows.clone().filter(has_null.and(is_equal.clone().is_null()))
        };
        let is_unknown = exists(Arc::new(unknown_rows(columns)?.build()?));
        let is_unknown = is_unknown.or(row_count(unknown_rows(fields)?)?.gt(lit(0_i64)));
        let is_in = is_found.or(is_unknown.and(lit(ScalarValue::Boolean(None))));
        Ok(if self.negated { !is_in } else { is_in })
    }
}
