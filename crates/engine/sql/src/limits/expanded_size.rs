//! Limits the size of a statement after expansion.
//!
//! A WITH query that is referenced twice is planned twice, and nesting multiplies the copies, so a statement of one
//! kilobyte can expand beyond the available memory. CUBE groups by every subset of its columns, and several CUBEs
//! multiply. Both are counted on the syntax tree before planning.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, GroupByExpr, Ident, ObjectName, Query, Select, Statement, Visitor};

use crate::ast_walk;
use crate::rejection::{GROUPINGS_MAX, SqlRejection, TABLES_MAX};
use crate::syntax::column_scope::normalize_ident;
use crate::syntax::{call_forms, quantified, row_values};

/// The maximum number of expression copies that the planner may create. Each nested BETWEEN doubles its operand.
const COPIES_MAX: u64 = 20_000;

/// Rejects a statement whose expansion exceeds a limit.
pub fn check(statement: &Statement) -> Result<(), SqlRejection> {
    check_with_views(statement, &BTreeMap::new(), &mut 0).map(drop)
}

/// Like [`check`], for a statement that reads views. `view_tables` has the number of tables that each expands to, and
/// `copies` the expression copies so far, to which the statement's are added. Returns its own number of tables.
pub fn check_with_views(
    statement: &Statement,
    view_tables: &BTreeMap<String, u64>,
    copies: &mut u64,
) -> Result<u64, SqlRejection> {
    let mut counter = ExpansionCounter { view_tables: view_tables.clone(), copies: *copies, ..Default::default() };
    ast_walk::visit(statement, &mut counter).break_value().map_or(Ok(()), Err)?;
    *copies = counter.copies;
    Ok(counter.tables)
}

#[derive(Default)]
struct ExpansionCounter {
    view_tables: BTreeMap<String, u64>,
    /// The number of tables of the query that ended last, which is finally the outermost.
    tables: u64,
    /// The enclosing queries, outermost first.
    queries: Vec<QueryTableCounts>,
    /// The number of times that each enclosing expression is duplicated, outermost first.
    multiplicities: Vec<u64>,
    /// The total number of expression copies, not counting the originals.
    copies: u64,
}

/// The table counts of one query.
#[derive(Default)]
struct QueryTableCounts {
    /// The names of its WITH queries that have not been visited yet. They are visited before its other subqueries.
    pending_ctes: VecDeque<String>,
    /// The number of tables that each of its WITH queries reads.
    cte_tables: BTreeMap<String, u64>,
    tables: u64,
}

/// Normalizes a name, ignoring quotes and case. This can overestimate the size but never underestimates it.
fn folded_name(name: &Ident) -> String {
    name.value.to_lowercase()
}

impl ExpansionCounter {
    /// Returns the number of tables that a reference to `name` expands to.
    fn table_count(&self, name: &ObjectName) -> u64 {
        let view = name.0.last().and_then(|name| self.view_tables.get(&normalize_ident(name.as_ident()?)));
        let name = match name.0.as_slice() {
            [name] => name.as_ident().map(folded_name),
            _ => None,
        };
        let lookup = |name: String| self.queries.iter().rev().find_map(|query| query.cte_tables.get(&name)).copied();
        name.and_then(lookup).max(view.copied()).unwrap_or(1)
    }
}

impl Visitor for ExpansionCounter {
    type Break = SqlRejection;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<SqlRejection> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending_ctes = with.map(|table| folded_name(&table.alias.name)).collect();
        self.queries.push(QueryTableCounts { pending_ctes, ..QueryTableCounts::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<SqlRejection> {
        // A query without tables is still planned once per reference, so it counts as one.
        let tables = self.queries.pop().map_or(0, |query| query.tables).max(1);
        if tables > TABLES_MAX {
            return ControlFlow::Break(SqlRejection::TooManyTables(tables));
        }
        self.tables = tables;
        if let Some(outer) = self.queries.last_mut() {
            match outer.pending_ctes.pop_front() {
                Some(name) => drop(outer.cte_tables.insert(name, tables)),
                None => outer.tables = outer.tables.saturating_add(tables),
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlRejection> {
        let multiplicity = self.multiplicities.last().copied().unwrap_or(1);
        self.copies = self.copies.saturating_add(multiplicity - 1);
        self.multiplicities.push(multiplicity.saturating_mul(duplication_factor(expr)));
        match self.copies {
            copies if copies > COPIES_MAX => ControlFlow::Break(SqlRejection::TooManyCopies(copies)),
            _ => ControlFlow::Continue(()),
        }
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<SqlRejection> {
        self.multiplicities.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<SqlRejection> {
        let tables = self.table_count(name);
        if let Some(query) = self.queries.last_mut() {
            query.tables = query.tables.saturating_add(tables);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<SqlRejection> {
        let GroupByExpr::Expressions(keys, _) = &select.group_by else { return ControlFlow::Continue(()) };
        match grouping_set_count(keys) {
            groupings if groupings > GROUPINGS_MAX => ControlFlow::Break(SqlRejection::TooManyGroupings(groupings)),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Returns the maximum number of times that the planner duplicates the operands of `expr`.
fn duplication_factor(expr: &Expr) -> u64 {
    match expr {
        // `x >= a AND x <= b`, and `CASE WHEN x IS NOT NULL THEN x …`.
        Expr::Between { .. } => 2,
        Expr::Function(function) => match function.name.to_string().to_lowercase().as_str() {
            "coalesce" | "ifnull" | "nvl" | "nvl2" | "interpolate" => 2,
            // The rewrites in `aggregate_filters` and `aggregate_macros` repeat the arguments of these calls.
            _ if function.filter.is_some() => 4 * call_forms::operand_copy_count(function),
            "arg_max" | "arg_min" | "max_by" | "min_by" | "first" | "last" => 2,
            _ => call_forms::operand_copy_count(function),
        },
        // The rewrite in `in_subqueries` uses the subquery up to three times, and `row_values` a row five times.
        Expr::InSubquery { expr: row, .. } if row_values::is_row(row) => 5,
        Expr::InSubquery { .. } => 3,
        other => quantified::operand_copy_count(other).max(row_values::operand_copy_count(other)),
    }
}

/// Returns the number of grouping sets that `keys` produce together.
fn grouping_set_count(keys: &[Expr]) -> u64 {
    keys.iter().map(grouping_sets_of_key).fold(1, u64::saturating_mul)
}

fn grouping_sets_of_key(key: &Expr) -> u64 {
    match key {
        Expr::Cube(columns) => 1u64.checked_shl(columns.len().min(64) as u32).unwrap_or(u64::MAX),
        Expr::Rollup(columns) => columns.len() as u64 + 1,
        Expr::GroupingSets(sets) => sets.iter().map(|set| grouping_set_count(set)).fold(0, u64::saturating_add),
        _ => 1,
    }
}
