//! `ASOF [LEFT] JOIN` in DuckDB's syntax, which joins each left row to the nearest right row that satisfies an
//! inequality.
//!
//! Neither sqlparser 0.62 nor DataFusion 55 supports this join, so it passes through both as an ordinary join:
//!
//! 1. [`mark_tokens`] makes the parser read `ASOF` as ClickHouse's `GLOBAL`, a flag that any join can have.
//! 2. [`mark_joins`] follows each flagged join with a cross join to a marker table, which survives planning.
//! 3. [`lower`] replaces the marked join with a merge. The rows of both sides are sorted together by key and time, and
//!    a window carries the latest right row forward. This takes O(n log n) time and reads each side once.

use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinConstraint, JoinType, Result, ScalarValue};
use datafusion::functions_aggregate::first_last::last_value_udaf;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Operator, SortExpr, Union, WindowFrame,
    lit, when,
};
use datafusion::sql::sqlparser::ast::{self, JoinOperator, TableFactor};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use overlay_functions::datetime::signatures::is_string;
use overlay_functions::sql_err;

use super::column_scope::{ASOF_MARKER, NamedQueries, tables_of_mut};
use super::{lateral, subqueries};
use crate::rejection::SqlRejection;
use crate::upstream::join_using;
use crate::walk::Walk;

/// Turns `ASOF` into the keyword `GLOBAL`, and `GLOBAL` into an ordinary word. Spellings and positions do not change.
pub fn mark_tokens(tokens: &mut [TokenWithSpan]) {
    for token in tokens {
        match &mut token.token {
            Token::Word(word) if word.keyword == Keyword::ASOF => word.keyword = Keyword::GLOBAL,
            Token::Word(word) if word.keyword == Keyword::GLOBAL => word.keyword = Keyword::NoKeyword,
            _ => {}
        }
    }
}

/// Adds the marker table after each ASOF JOIN of a SELECT.
pub fn mark_joins(select: &mut ast::Select) -> Result<(), SqlRejection> {
    let mut joins = select.from.iter().flat_map(|from| &from.joins);
    if joins.any(|join| join.global && matches!(constraint(join), Some(ast::JoinConstraint::Using(_)))) {
        let rejection =
            || SqlRejection::unsupported("this form of * with ASOF JOIN ... USING", "use ON or list columns");
        join_using::expand_wildcard(select, &NamedQueries::new(&[])).ok_or_else(rejection)?;
    }
    select.from.iter_mut().try_for_each(mark_joins_in)
}

fn mark_joins_in(from: &mut ast::TableWithJoins) -> Result<(), SqlRejection> {
    for table in tables_of_mut(from) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = table {
            let is_using = |join| matches!(constraint(join), Some(ast::JoinConstraint::Using(_)));
            if table_with_joins.joins.iter().any(|join| join.global && is_using(join)) {
                return Err(SqlRejection::unsupported("ASOF JOIN ... USING in parentheses", "use ON or a subquery"));
            }
            mark_joins_in(table_with_joins)?;
        }
    }
    for join in std::mem::take(&mut from.joins) {
        let is_asof = join.global;
        if is_asof && !matches!(constraint(&join), Some(ast::JoinConstraint::On(_) | ast::JoinConstraint::Using(_))) {
            let alternative = "use ASOF JOIN or ASOF LEFT JOIN with ON or USING";
            return Err(SqlRejection::unsupported("this kind of ASOF JOIN", alternative));
        }
        from.joins.push(join);
        if is_asof {
            let marker = subqueries::select(Vec::new(), None);
            let relation = subqueries::derived_table(marker, Some(subqueries::table_alias(ASOF_MARKER)));
            let join_operator = JoinOperator::CrossJoin(ast::JoinConstraint::None);
            from.joins.push(ast::Join { relation, global: false, join_operator });
        }
    }
    Ok(())
}

/// Returns the constraint of an inner or left join.
fn constraint(join: &ast::Join) -> Option<&ast::JoinConstraint> {
    use JoinOperator::{Inner, Join, Left, LeftOuter};
    match &join.join_operator {
        Join(constraint) | Inner(constraint) | Left(constraint) | LeftOuter(constraint) => Some(constraint),
        _ => None,
    }
}

/// Copies WHERE conditions that refer only to the left side of an ASOF JOIN to that side, so that they reach the scan.
/// The optimizer cannot push them through the merge. Must run before [`lower`] reaches the join.
pub fn filter_left_side(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let Some(input) = with_filtered_left_side(&filter.input, &filter.predicate)? else {
        return Ok(Transformed::no(LogicalPlan::Filter(filter)));
    };
    filter.input = Arc::new(input);
    Ok(Transformed::yes(LogicalPlan::Filter(filter)))
}

/// Applies the conditions of `predicate` to the left side of each ASOF JOIN in a chain of joins, where possible.
/// Returns `None` if the chain has no ASOF JOIN.
fn with_filtered_left_side(plan: &LogicalPlan, predicate: &Expr) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner | JoinType::Left, .. }) = plan else {
        return Ok(None);
    };
    let with_left = |join: &Join, left| LogicalPlan::Join(Join { left: Arc::new(left), ..join.clone() });
    let filtered = with_filtered_left_side(&join.left, predicate)?;
    let pushed = |left: &LogicalPlan| with_pushable_conditions(left.clone().into(), predicate)?.build();
    if lateral::selects_one_row(join)? {
        return Ok(Some(with_left(join, pushed(filtered.as_ref().unwrap_or(&join.left))?)));
    }
    let (true, LogicalPlan::Join(asof)) = (is_marker(&join.right), filtered.as_ref().unwrap_or(&join.left)) else {
        return Ok(filtered.map(|left| with_left(join, left)));
    };
    Ok(Some(with_left(join, with_left(asof, pushed(&asof.left)?))))
}

/// Applies those conditions of `predicate` that depend only on `rows` and may be evaluated twice.
pub(super) fn with_pushable_conditions(rows: LogicalPlanBuilder, predicate: &Expr) -> Result<LogicalPlanBuilder> {
    let is_pushable = |condition: &&Expr| {
        !condition.is_volatile() && !has_subquery(condition) && references_only(condition, rows.schema())
    };
    match conjunction(split_conjunction(predicate).into_iter().filter(is_pushable).cloned()) {
        Some(condition) => rows.filter(condition),
        None => Ok(rows),
    }
}

/// Returns whether `expr` contains a subquery or refers to an outer query.
pub fn has_subquery(expr: &Expr) -> bool {
    let is_subquery = |expr: &Expr| {
        Ok(matches!(expr, Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_)))
    };
    expr.contains_outer() || expr.exists(is_subquery).unwrap_or(true)
}

fn is_marker(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::SubqueryAlias(marker) if marker.alias.table() == ASOF_MARKER)
}

fn references_only(expr: &Expr, side: &DFSchema) -> bool {
    expr.column_refs().into_iter().all(|column| side.has_column(column))
}

/// Replaces a marked join with a merge.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match &plan {
        LogicalPlan::Join(marked) if is_marker(&marked.right) => match marked.left.as_ref() {
            LogicalPlan::Join(join) => merge(join, AsofCondition::from_join(join)?, &[]).map(Transformed::yes),
            _ => sql_err!(FeatureNotSupported, "ASOF JOIN ... USING is not supported for these types; use ON"),
        },
        _ => Ok(Transformed::no(plan)),
    }
}

/// Returns the merge for `join`, or `None` if its condition is not that of an ASOF JOIN. Of several right rows with the
/// nearest time, it takes the first in the order of `ties`, which are columns of the right side.
pub(super) fn try_merge(join: &Join, ties: &[SortExpr]) -> Result<Option<LogicalPlan>> {
    AsofCondition::from_join(join).ok().map(|condition| merge(join, condition, ties)).transpose()
}

/// The condition of an ASOF JOIN. The first expression of each pair refers to the left side.
struct AsofCondition {
    keys: Vec<(Expr, Expr)>,
    times: (Expr, Expr),
    inequality: Operator,
    /// The conditions that a row of each side must satisfy to have a match.
    filters: (Vec<Expr>, Vec<Expr>),
}

impl AsofCondition {
    fn from_join(join: &Join) -> Result<AsofCondition> {
        use Operator::{Eq, Gt, GtEq, IsNotDistinctFrom, Lt, LtEq};
        let left = join.left.schema();
        let right = join.right.schema();
        let mut comparisons: Vec<_> = join.on.iter().map(|(left, right)| (left.clone(), Eq, right.clone())).collect();
        if let (JoinConstraint::Using, None, Some((_, last, _))) =
            (join.join_constraint, &join.filter, comparisons.last_mut())
        {
            *last = GtEq;
        }
        let mut filters = (Vec::new(), Vec::new());
        for condition in join.filter.iter().flat_map(split_conjunction) {
            let comparison = match condition {
                _ if references_only(condition, right) => {
                    filters.1.push(condition.clone());
                    continue;
                }
                _ if references_only(condition, left) => {
                    filters.0.push(condition.clone());
                    continue;
                }
                Expr::BinaryExpr(BinaryExpr {
                    left: a,
                    op: op @ (Eq | IsNotDistinctFrom | Gt | GtEq | Lt | LtEq),
                    right: b,
                }) => [(a, Some(*op), b), (b, op.swap(), a)]
                    .into_iter()
                    .find(|(a, _, b)| references_only(a, left) && references_only(b, right)),
                _ => None,
            };
            let Some((a, Some(op), b)) = comparison else {
                return sql_err!(
                    FeatureNotSupported,
                    "ASOF JOIN condition must compare the two sides with =, <, <=, > or >=; move other \
                         conditions to WHERE"
                );
            };
            comparisons.push((a.as_ref().clone(), op, b.as_ref().clone()));
        }
        let mut keys = Vec::new();
        let mut inequalities = Vec::new();
        for (a, op, b) in comparisons {
            // The union of the two sides would convert both to strings.
            if is_string(&a.get_type(left)?) != is_string(&b.get_type(right)?) {
                return sql_err!(UndefinedFunction, "ASOF JOIN cannot compare a string with another type; add a cast");
            }
            if op != IsNotDistinctFrom {
                filters.1.push(b.clone().is_not_null());
            }
            if matches!(op, Eq | IsNotDistinctFrom) { keys.push((a, b)) } else { inequalities.push(((a, b), op)) }
        }
        match <[_; 1]>::try_from(inequalities) {
            Ok([(times, inequality)]) => Ok(AsofCondition { keys, times, inequality, filters }),
            Err(_) => sql_err!(
                FeatureNotSupported,
                "ASOF JOIN requires exactly one inequality between its sides, such as a.utc >= b.utc; move any \
                     others to WHERE"
            ),
        }
    }
}

/// Builds the merge plan for `join`, with the same output columns.
fn merge(
    join: &Join,
    AsofCondition { keys, times, inequality, filters }: AsofCondition,
    ties: &[SortExpr],
) -> Result<LogicalPlan> {
    let column_name = |index: usize| format!("__asof_{index}");
    let column = |index: usize| Expr::Column(Column::from_name(column_name(index)));
    let left_columns = join.left.schema().columns();
    let right_columns = join.right.schema().columns();

    // Build the columns of the union. Each is a pair of its expressions for left rows and for right rows. In order,
    // they are the keys, the time, a flag that is true for right rows, the left columns and the right columns.
    let time_index = keys.len();
    let side_index = keys.len() + 1;
    let first_left = side_index + 1;
    let first_right = side_index + 1 + left_columns.len();
    let mut pairs = keys;
    // A left row with a NULL time sorts before all right rows, so it has no match.
    pairs.push(match conjunction(filters.0) {
        Some(condition) => (when(condition, times.0).end()?, times.1),
        None => times,
    });
    pairs.push((lit(false), lit(true)));
    pairs.extend(left_columns.into_iter().map(|column| (Expr::Column(column), lit(ScalarValue::Null))));
    pairs.extend(right_columns.into_iter().map(|column| (lit(ScalarValue::Null), Expr::Column(column))));

    // The analyzer finds the common type of each pair later. Until then, a NULL takes the type of its counterpart.
    let mut fields = Vec::new();
    for (index, (left, right)) in pairs.iter().enumerate() {
        let value = if index < first_right { left } else { right };
        fields.push(Field::new(column_name(index), value.get_type(&join.schema)?, true));
    }
    // If a left output column is also a join key, read it from the key column. The window is partitioned by that
    // column, so the optimizer can push a condition on it down to both sides.
    let sources: Vec<usize> = (first_left..first_right)
        .map(|index| {
            let is_copy = |(left, right): &(Expr, Expr)| {
                *left == pairs[index].0 && left.get_type(&join.schema).ok() == right.get_type(&join.schema).ok()
            };
            pairs[..time_index].iter().position(is_copy).unwrap_or(index)
        })
        .collect();
    let width = pairs.len();
    // The last right row wins.
    let reversed_tie = |key: &SortExpr| {
        let index = (first_right..width).find(|index| pairs[*index].1 == key.expr)?;
        Some(key.reverse().with_expr(column(index)))
    };
    let ties: Vec<SortExpr> = ties.iter().filter_map(reversed_tie).collect();
    let (left, right): (Vec<Expr>, Vec<Expr>) = (pairs.into_iter().enumerate())
        .map(|(index, (left, right))| (left.alias(column_name(index)), right.alias(column_name(index))))
        .unzip();
    let left = LogicalPlanBuilder::from(Arc::clone(&join.left)).project(left)?.build()?;
    let right = LogicalPlanBuilder::from(Arc::clone(&join.right))
        .filter(conjunction(filters.1).unwrap_or_else(|| lit(true)))?
        .project(right)?
        .build()?;
    let schema = Arc::new(DFSchema::from_unqualified_fields(fields.into(), Default::default())?);
    let union = LogicalPlan::Union(Union { inputs: vec![Arc::new(left), Arc::new(right)], schema });

    // At equal times the right row comes first, unless the inequality is strict.
    let mut order = vec![
        column(time_index).sort(matches!(inequality, Operator::Gt | Operator::GtEq), true),
        column(side_index).sort(matches!(inequality, Operator::Gt | Operator::Lt), true),
    ];
    order.extend(ties);
    let latest_right_value = |index: usize| {
        let mut window = WindowFunction::new(last_value_udaf(), vec![column(index)]);
        window.params.partition_by = (0..time_index).map(column).collect();
        window.params.order_by.clone_from(&order);
        window.params.window_frame = WindowFrame::new(Some(true));
        window.params.filter = Some(Box::new(column(side_index)));
        Expr::from(window).alias(column_name(width + index))
    };
    let mut is_output_row = !column(side_index);
    if join.join_type == JoinType::Inner {
        is_output_row = is_output_row.and(column(width + side_index).is_not_null());
    }
    let outputs = sources.into_iter().chain(width + first_right..2 * width).zip(join.schema.iter());
    LogicalPlanBuilder::from(union)
        .window(std::iter::once(side_index).chain(first_right..width).map(latest_right_value))?
        .filter(is_output_row)?
        .project(outputs.map(|(index, (table, field))| column(index).alias_qualified(table.cloned(), field.name())))?
        .build()
}
