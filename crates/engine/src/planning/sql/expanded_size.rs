//! How much a statement is when everything in it is written out.
//!
//! A WITH that is named twice is planned twice, and one that names another so four times: a statement of a kilobyte can
//! have more parts than memory holds. CUBE groups by every choice of its columns, and several of them multiply. Both
//! are counted on the parsed statement, before anything is planned.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, GroupByExpr, Ident, ObjectName, Query, Select, Statement, Visit, Visitor};

use super::quantified;
use crate::planning::sql_rejection::{GROUPINGS_MAX, SqlRefusal, TABLES_MAX};

/// The most expressions that the planner writes out again. Each nesting of BETWEEN doubles what is in it.
const COPIES_MAX: u64 = 20_000;

/// Refuses a statement that is too much.
pub fn check(statement: &Statement) -> Result<(), SqlRefusal> {
    match statement.visit(&mut Counting::default()) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(refused) => Err(refused),
    }
}

#[derive(Default)]
struct Counting {
    /// The queries that the visit is in, from the outside.
    queries: Vec<QueryExtent>,
    /// How often the expressions that the visit is in are written out, from the outside.
    written: Vec<u64>,
    /// Expressions that are written out more than once, each time but the first.
    copies: u64,
}

/// One query.
#[derive(Default)]
struct QueryExtent {
    /// Of its WITH, those not visited yet. The others come after them.
    to_come: VecDeque<String>,
    /// Tables that each of its WITH reads.
    named: BTreeMap<String, u64>,
    tables: u64,
}

/// Names that differ by quotes and letter case only are taken for one: then more is counted, never less.
fn spelled(name: &Ident) -> String {
    name.value.to_lowercase()
}

impl Counting {
    /// What a table of this name reads.
    fn read_by(&self, name: &ObjectName) -> u64 {
        let name = match name.0.as_slice() {
            [name] => name.as_ident().map(spelled),
            _ => None,
        };
        let read = |name: String| self.queries.iter().rev().find_map(|part| part.named.get(&name)).copied();
        name.and_then(read).unwrap_or(1)
    }
}

impl Visitor for Counting {
    type Break = SqlRefusal;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<SqlRefusal> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let to_come = with.map(|table| spelled(&table.alias.name)).collect();
        self.queries.push(QueryExtent { to_come, ..QueryExtent::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<SqlRefusal> {
        // One that reads no table is planned as often as it is named all the same.
        let tables = self.queries.pop().map_or(0, |part| part.tables).max(1);
        if tables > TABLES_MAX {
            return ControlFlow::Break(SqlRefusal::TooManyTables(tables));
        }
        if let Some(outer) = self.queries.last_mut() {
            match outer.to_come.pop_front() {
                Some(name) => drop(outer.named.insert(name, tables)),
                None => outer.tables = outer.tables.saturating_add(tables),
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlRefusal> {
        let written = self.written.last().copied().unwrap_or(1);
        self.copies = self.copies.saturating_add(written - 1);
        self.written.push(written.saturating_mul(times_written(expr)));
        match self.copies {
            copies if copies > COPIES_MAX => ControlFlow::Break(SqlRefusal::TooManyCopies(copies)),
            _ => ControlFlow::Continue(()),
        }
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<SqlRefusal> {
        self.written.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<SqlRefusal> {
        let tables = self.read_by(name);
        if let Some(part) = self.queries.last_mut() {
            part.tables = part.tables.saturating_add(tables);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<SqlRefusal> {
        let GroupByExpr::Expressions(keys, _) = &select.group_by else { return ControlFlow::Continue(()) };
        match product(keys) {
            groupings if groupings > GROUPINGS_MAX => ControlFlow::Break(SqlRefusal::TooManyGroupings(groupings)),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// How often the planner writes out what stands in an expression, at most.
fn times_written(expr: &Expr) -> u64 {
    match expr {
        // `x >= a AND x <= b`, and `CASE WHEN x IS NOT NULL THEN x …`.
        Expr::Between { .. } => 2,
        Expr::Function(function) => match function.name.to_string().to_lowercase().as_str() {
            "coalesce" | "ifnull" | "nvl" | "nvl2" => 2,
            // See `aggregate_filters` and `aggregate_macros`.
            _ if function.filter.is_some() => 4,
            "arg_max" | "arg_min" | "max_by" | "min_by" => 2,
            _ => 1,
        },
        // See `in_subqueries`.
        Expr::InSubquery { .. } => 3,
        other => quantified::copies(other),
    }
}

/// In how many ways rows are grouped by all of these keys together.
fn product(keys: &[Expr]) -> u64 {
    keys.iter().map(groupings).fold(1, u64::saturating_mul)
}

fn groupings(key: &Expr) -> u64 {
    match key {
        Expr::Cube(columns) => 1u64.checked_shl(columns.len().min(64) as u32).unwrap_or(u64::MAX),
        Expr::Rollup(columns) => columns.len() as u64 + 1,
        Expr::GroupingSets(sets) => sets.iter().map(|set| product(set)).fold(0, u64::saturating_add),
        _ => 1,
    }
}
