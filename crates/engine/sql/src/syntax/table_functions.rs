//! The table functions `generate_series` and `hours`.
//!
//! DataFusion's table functions accept only constants and are evaluated before the session time zone is applied. These
//! two are therefore implemented as scalar functions that return a list of bounded length, and each call is rewritten
//! to `unnest` that list.

use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, Select, SelectItem, TableFactor,
};

use super::column_scope::tables_of_mut;
use super::function_call::call;
use super::subqueries::{derived_table, select, table_alias};
use crate::ast_walk;
use crate::rejection::SqlRejection;

const SERIES: &str = "generate_series";
const HOURS: &str = "hours";
/// The functions that may appear in `FROM`.
pub const NAMES: [&str; 2] = [SERIES, HOURS];

/// Makes a call `LATERAL` if it follows another table and refers to a column, as PostgreSQL does.
pub fn mark_lateral(select: &mut Select) {
    let tables = select.from.iter_mut().flat_map(tables_of_mut);
    for table in tables.skip(1) {
        if let TableFactor::Table { name, alias, args: Some(args), .. } = table
            && NAMES.iter().any(|candidate| has_name(name, candidate))
            && ast_walk::any_expr(&args.args, |expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)))
        {
            let args = std::mem::take(&mut args.args);
            let alias = alias.take();
            *table = TableFactor::Function { lateral: true, name: name.clone(), args, with_ordinality: false, alias };
        }
    }
}

/// Replaces a call in `FROM` by a subquery. Its arguments must have been rewritten.
pub fn rewrite(table: &mut TableFactor) -> Result<(), SqlRejection> {
    let (name, alias, args, is_lateral) = match table {
        TableFactor::Table { name, alias, args: Some(args), .. } => (name, alias, &mut args.args, false),
        TableFactor::Function { with_ordinality: true, .. } => {
            return Err(SqlRejection::IgnoredClause("WITH ORDINALITY"));
        }
        TableFactor::Function { name, alias, args, .. } => (name, alias, args, true),
        _ => return Ok(()),
    };
    let Some(name) = NAMES.into_iter().find(|candidate| has_name(name, candidate)) else { return Ok(()) };
    let values = args.drain(..).map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Ok(value),
        _ => Err(SqlRejection::FunctionArguments(format!(
            "function {name} does not accept named arguments; pass them by position"
        ))),
    });
    let expr = call("unnest", vec![call(name, values.collect::<Result<_, _>>()?)]);
    let alias = alias.take().unwrap_or_else(|| table_alias(name));
    // As in PostgreSQL, the output column of `generate_series` is named after the table alias.
    let column = if name == HOURS { Ident::new("utc") } else { alias.name.clone() };
    *table = derived_table(select(vec![SelectItem::ExprWithAlias { expr, alias: column }], None), Some(alias));
    if let TableFactor::Derived { lateral, .. } = table {
        *lateral = is_lateral;
    }
    Ok(())
}

/// Rewrites a call in an expression.
pub fn rewrite_call(expr: &mut Expr) -> Result<(), SqlRejection> {
    match expr {
        Expr::Function(function) if has_name(&function.name, SERIES) => *expr = call("unnest", vec![expr.clone()]),
        Expr::Function(function) if has_name(&function.name, HOURS) => {
            return Err(SqlRejection::Syntax(format!("{HOURS} is a table function; use it as FROM {HOURS}(…)")));
        }
        _ => {}
    }
    Ok(())
}

fn has_name(name: &ObjectName, expected: &str) -> bool {
    name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| name.value.eq_ignore_ascii_case(expected))
}
