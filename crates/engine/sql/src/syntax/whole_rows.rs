//! Counts of whole rows: `count(t.*)`, `count(t)` and their forms with DISTINCT.
//!
//! DataFusion 55 reads `t.*` as `*`, and so counts the rows that an outer join has padded. [`mark`] replaces the
//! argument with a string that names the table. [`lower`] gives that table a column that is never NULL, and counts it
//! instead. Distinct rows are told apart by their rank.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::functions_window::expr_fn::dense_rank;
use datafusion::logical_expr::{Expr, ExprFunctionExt, LogicalPlan, Projection, Window, ident, lit, when};
use datafusion::sql::sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, SetExpr, VisitorMut};
use overlay_functions::sql_err;

use super::column_scope::{NamedQueries, normalize_ident, table_name, tables_of};
use super::function_call::{name_of, string};
use crate::analysis::map_named_expressions;
use crate::ast_walk;
use crate::rejection::SqlRejection;
use crate::semantics::session_time::literal_str;
use crate::walk::{PlanWalk, Walk};

/// The prefix of the string that stands for a row, and of the column that replaces it. U+2063 is invisible.
const ROW_PREFIX: &str = "\u{2063}row ";
const RANK_PREFIX: &str = "\u{2063}rank ";

/// Marks the argument of `count(t.*)`, and rejects `count(DISTINCT *)`.
pub fn mark(expr: &mut ast::Expr) -> Result<(), SqlRejection> {
    let Some((argument, is_distinct)) = count_argument(expr) else { return Ok(()) };
    let table = match &*argument {
        FunctionArgExpr::QualifiedWildcard(name) => name.0.last().and_then(|part| part.as_ident()).map(normalize_ident),
        FunctionArgExpr::Wildcard if is_distinct => {
            return Err(SqlRejection::unsupported("count(DISTINCT *)", "name the table, as in count(DISTINCT t.*)"));
        }
        _ => None,
    };
    if let Some(table) = table {
        *argument = row_marker(&table);
    }
    Ok(())
}

/// Returns whether `expr` stands for a row.
pub(crate) fn is_marker(expr: &ast::Expr) -> bool {
    let ast::Expr::Value(literal) = expr else { return false };
    matches!(&literal.value, ast::Value::SingleQuotedString(text) if text.starts_with(ROW_PREFIX))
}

/// Marks the argument of each `count(t)` in the query's own SELECT, if `t` is a table and certainly not a column.
pub fn mark_table_names(query: &mut ast::Query, ctes: &NamedQueries<'_>) {
    let SetExpr::Select(select) = query.body.as_mut() else { return };
    let tables = select.from.iter().flat_map(tables_of).filter_map(table_name);
    let mut tables: Vec<String> = tables.map(|name| normalize_ident(&name)).collect();
    let is_table =
        |expr: &ast::Expr| matches!(expr, ast::Expr::Identifier(name) if tables.contains(&normalize_ident(name)));
    if !ast_walk::any_expr(&select.projection, is_table)
        && !ast_walk::any_expr(&select.having, is_table)
        && !ast_walk::any_expr(&query.order_by, is_table)
    {
        return;
    }
    let Some(columns) = ctes.columns_of_tables(select) else { return };
    tables.retain(|table| columns.iter().all(|column| normalize_ident(column) != *table));
    let mut marker = TableNameMarker { tables, depth: 0 };
    let _ = ast_walk::visit_mut(&mut select.projection, &mut marker);
    let _ = ast_walk::visit_mut(&mut select.having, &mut marker);
    let _ = ast_walk::visit_mut(&mut query.order_by, &mut marker);
}

struct TableNameMarker {
    tables: Vec<String>,
    /// The number of enclosing subqueries, in which the names may have another meaning.
    depth: usize,
}

impl VisitorMut for TableNameMarker {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut ast::Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut ast::Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if self.depth == 0
            && let Some((argument, _)) = count_argument(expr)
            && let FunctionArgExpr::Expr(ast::Expr::Identifier(name)) = &*argument
        {
            let name = normalize_ident(name);
            if self.tables.contains(&name) {
                *argument = row_marker(&name);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the only argument of a call of `count`, and whether the call has DISTINCT.
fn count_argument(expr: &mut ast::Expr) -> Option<(&mut FunctionArgExpr, bool)> {
    let ast::Expr::Function(function) = expr else { return None };
    if name_of(function) != "count" {
        return None;
    }
    let FunctionArguments::List(list) = &mut function.args else { return None };
    let is_distinct = list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct);
    let [FunctionArg::Unnamed(argument)] = list.args.as_mut_slice() else { return None };
    Some((argument, is_distinct))
}

fn row_marker(table: &str) -> FunctionArgExpr {
    FunctionArgExpr::Expr(string(&format!("{ROW_PREFIX}{table}")))
}

fn marked_table(expr: &Expr) -> Option<&str> {
    literal_str(expr)?.strip_prefix(ROW_PREFIX)
}

/// Replaces the marked arguments in an aggregate or window node.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
        return Ok(Transformed::no(plan));
    }
    // For each table, whether some call counts its distinct rows.
    let mut tables = BTreeMap::<String, bool>::new();
    plan.apply_exprs(|expr| {
        expr.apply(|part| {
            let (args, is_distinct) = match part {
                Expr::AggregateFunction(call) => (&call.params.args, call.params.distinct),
                Expr::WindowFunction(call) => (&call.params.args, call.params.distinct),
                _ => return Ok(TreeNodeRecursion::Continue),
            };
            if let Some(table) = args.first().and_then(marked_table) {
                *tables.entry(table.to_owned()).or_default() |= is_distinct;
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    if tables.is_empty() {
        return Ok(Transformed::no(plan));
    }
    let extended = plan.map_children(|mut input| {
        for (table, is_distinct) in &tables {
            input = with_presence(input, table)?;
            if *is_distinct {
                input = with_rank(input, table)?;
            }
        }
        Ok(Transformed::yes(input))
    })?;
    let replace = |expr: Expr| -> Result<Transformed<Expr>> {
        let Some(table) = marked_table(&expr) else { return Ok(Transformed::no(expr)) };
        let is_present = ident(format!("{ROW_PREFIX}{table}"));
        if tables.get(table) != Some(&true) {
            return Ok(Transformed::yes(is_present));
        }
        Ok(Transformed::yes(when(is_present, ident(format!("{RANK_PREFIX}{table}"))).end()?))
    };
    let replaced = map_named_expressions(extended.data, |expr| expr.transform_up(replace))?;
    replaced.data.recompute_schema().map(Transformed::yes)
}

fn columns_of(plan: &LogicalPlan, table: &str) -> Vec<Column> {
    let mut columns = plan.schema().columns();
    columns.retain(|column| column.relation.as_ref().is_some_and(|relation| relation.table() == table));
    columns
}

/// Adds a column that is true in each row of `table`, below the joins that may pad it.
fn with_presence(plan: LogicalPlan, table: &str) -> Result<LogicalPlan> {
    let name = format!("{ROW_PREFIX}{table}");
    if plan.schema().has_column_with_unqualified_name(&name) {
        return Ok(plan);
    }
    let has_table = !columns_of(&plan, table).is_empty();
    let is_lateral = plan.inputs().into_iter().any(|input| matches!(input, LogicalPlan::Subquery(_)));
    match plan {
        LogicalPlan::TableScan(_) | LogicalPlan::SubqueryAlias(_) if has_table && !is_lateral => {
            let mut values: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
            values.push(lit(true).alias(name));
            Projection::try_new(values, Arc::new(plan)).map(LogicalPlan::Projection)
        }
        LogicalPlan::Filter(_) | LogicalPlan::Join(_) | LogicalPlan::Window(_) if has_table => {
            let extended = plan.map_children(|input| match columns_of(&input, table).is_empty() {
                true => Ok(Transformed::no(input)),
                false => with_presence(input, table).map(Transformed::yes),
            })?;
            extended.data.recompute_schema()
        }
        _ => sql_err!(
            FeatureNotSupported,
            "counting the rows of {table:?} is not supported here; count one of its columns that is never NULL"
        ),
    }
}

/// Adds a column that is equal in two rows if all columns of `table` are.
fn with_rank(plan: LogicalPlan, table: &str) -> Result<LogicalPlan> {
    let keys = columns_of(&plan, table).into_iter().map(|column| Expr::Column(column).sort(true, false));
    let rank = dense_rank().order_by(keys.collect()).build()?.alias(format!("{RANK_PREFIX}{table}"));
    Window::try_new(vec![rank], Arc::new(plan)).map(LogicalPlan::Window)
}
