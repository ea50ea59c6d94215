//! Provides the system column `ctid`, without which QGIS opens no table that has no index.
//!
//! A row has no fixed position here, so its `ctid` is a hash of its values, as a `bigint`. It stays the same until the
//! row changes. Equal rows have the same one.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Ident, SelectItem, SetExpr, Statement, TableFactor};
use overlay_core::pinned_table::PinnedTable;

use super::expressions::{number, substitute};
use super::functions::ROW_HASH;
use crate::ast_walk;
use crate::syntax::column_scope::{normalize_ident, table_name};
use crate::syntax::function_call::{call, string, string_constant};
use crate::syntax::subqueries::{binary, derived_table, select, table_alias};

/// The name of the column.
pub const COLUMN: &str = "ctid";

/// Adds the column to the table of a SELECT that reads one table and has no `*`.
///
/// The column may only be selected or looked up. Other uses, such as removing duplicates with `min(ctid)`, rely on
/// positions, and are left for the planner to reject.
pub fn rewrite(statement: &mut Statement, tables: &[PinnedTable]) {
    let Statement::Query(query) = statement else { return };
    let mut uses = 0_usize;
    let mut lookups = 0_usize;
    ast_walk::for_each_expr(&**query, |expr| {
        uses += usize::from(is_row_id(expr));
        lookups += usize::from(looked_up_id(expr).is_some());
    });
    if uses == 0 || query.with.is_some() {
        return;
    }
    let SetExpr::Select(body) = query.body.as_mut() else { return };
    let mut selected = 0;
    for item in &body.projection {
        match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                selected += usize::from(is_row_id(expr));
            }
            _ => return,
        }
    }
    let [from] = &mut body.from[..] else { return };
    if uses != selected + lookups || !from.joins.is_empty() {
        return;
    }
    let Some(table) = with_row_id(&from.relation, tables) else { return };
    from.relation = table;
    ast_walk::rewrite_exprs(&mut **body, |expr| {
        if let Some(id) = looked_up_id(expr) {
            *expr = binary(Expr::Identifier(Ident::new(COLUMN)), BinaryOperator::Eq, number(id));
        }
    });
}

fn is_row_id(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(name) if normalize_ident(name) == COLUMN)
}

/// Returns a subquery with the columns of a stored table and `ctid`; `None` if the table has a column of that name.
fn with_row_id(table: &TableFactor, tables: &[PinnedTable]) -> Option<TableFactor> {
    let TableFactor::Table { name, alias, args: None, .. } = table else { return None };
    let name = normalize_ident(name.0.last()?.as_ident()?);
    let columns = &tables.iter().find(|stored| !stored.is_hidden() && *stored.name == name)?.schema.columns;
    let renames_columns = alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
    if renames_columns || columns.iter().any(|column| column.name == COLUMN) {
        return None;
    }
    // Control characters separate the values and stand for NULL.
    let mut parts = vec![string("\u{1f}")];
    for column in columns {
        let value = Expr::Identifier(Ident::with_quote('"', &column.name));
        parts.push(substitute("coalesce(CAST($1 AS text), chr(30))", &[&value])?);
    }
    let expr = call(ROW_HASH, vec![call("concat_ws", parts)]);
    let row_id = SelectItem::ExprWithAlias { expr, alias: Ident::new(COLUMN) };
    let rows = select(vec![SelectItem::Wildcard(Default::default()), row_id], Some(table.clone()));
    Some(derived_table(rows, Some(table_alias(&normalize_ident(&table_name(table)?)))))
}

/// Returns the value in `ctid = '(block,offset)'`. QGIS writes the lower 16 bits of a `ctid` as the offset.
fn looked_up_id(expr: &Expr) -> Option<i64> {
    let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = expr else { return None };
    if !is_row_id(left) {
        return None;
    }
    let (block, offset) = string_constant(right)?.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    block.parse::<i64>().ok()?.checked_mul(1 << 16)?.checked_add(i64::from(offset.parse::<u16>().ok()?))
}
