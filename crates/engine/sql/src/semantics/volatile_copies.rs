//! Calls of `random()` and `uuid()` that DataFusion's SQL planner would copy or merge.
//!
//! - It replaces an output name in `HAVING` or `QUALIFY` by its expression, which would be evaluated again. PostgreSQL
//!   allows no output names there. Such a statement is rejected.
//! - It computes equal aggregates, window functions and group keys once. Repeated ones in a select list are labelled,
//!   so that `sum(random()) - sum(random())` is not zero.

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Select, SelectItem, Statement, Value, Visit, VisitorMut,
};

use crate::ast_walk;
use crate::rejection::SqlRejection;
use crate::syntax::function_call;
use crate::upstream::{cast_labels, ignored_clauses};

const VOLATILE_FUNCTIONS: [&str; 3] = ["random", "rand", "uuid"];

/// Rejects a statement whose volatile calls the planner would copy, and labels the calls that it would merge.
pub fn rewrite(statement: &mut Statement) -> Result<(), SqlRejection> {
    if !has_volatile_call(statement) {
        return Ok(());
    }
    ast_walk::visit_mut(statement, &mut VolatileCopies::default()).break_value().map_or(Ok(()), Err)
}

fn is_named(name: &ObjectName, expected: &str) -> bool {
    matches!(name.0.as_slice(), [name] if name.as_ident().is_some_and(|name| name.value.eq_ignore_ascii_case(expected)))
}

fn is_volatile_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if VOLATILE_FUNCTIONS.iter().any(|name| is_named(&function.name, name)))
}

fn has_volatile_call(node: &impl Visit) -> bool {
    ast_walk::any_expr(node, is_volatile_call)
}

/// Returns whether the expression is a call of an aggregate or window function.
fn is_aggregate(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if !ignored_clauses::is_scalar_function(&function.name))
}

/// Returns whether the expression has a volatile call outside aggregates and window functions, whose results are
/// computed once.
fn has_direct_call(expr: &Expr) -> bool {
    let mut without_aggregates = expr.clone();
    ast_walk::rewrite_exprs(&mut without_aggregates, |part| {
        if is_aggregate(part) {
            *part = Expr::value(Value::Null);
        }
    });
    has_volatile_call(&without_aggregates)
}

fn mentions(condition: &Option<Expr>, column: &Ident) -> bool {
    ast_walk::any_expr(condition, |part| match part {
        Expr::Identifier(name) => name.value.eq_ignore_ascii_case(&column.value),
        _ => false,
    })
}

#[derive(Default)]
struct VolatileCopies {
    label_count: usize,
}

impl VolatileCopies {
    /// Labels the volatile calls in `expr` if an equal expression is already in `seen`.
    fn label_if_repeated(&mut self, expr: &mut Expr, seen: &mut HashSet<String>) {
        if !has_volatile_call(expr) || seen.insert(expr.to_string().to_lowercase()) {
            return;
        }
        ast_walk::rewrite_exprs(expr, |call| {
            if is_volatile_call(call) {
                self.label_count += 1;
                let label = Value::SingleQuotedString(format!("{call}_{}", self.label_count));
                *call = function_call::call(cast_labels::NAME, vec![call.clone(), Expr::value(label)]);
            }
        });
    }
}

impl VisitorMut for VolatileCopies {
    type Break = SqlRejection;

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlRejection> {
        let mut items = HashSet::new();
        let mut aggregates = HashSet::new();
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && has_direct_call(expr)
                && (mentions(&select.having, alias) || mentions(&select.qualify, alias))
            {
                return ControlFlow::Break(SqlRejection::VolatileAlias(alias.value.clone()));
            }
            let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else { continue };
            ast_walk::rewrite_exprs(expr, |part| {
                if is_aggregate(part) {
                    self.label_if_repeated(part, &mut aggregates);
                }
            });
            self.label_if_repeated(expr, &mut items);
        }
        ControlFlow::Continue(())
    }
}
