//! Limits the size of a statement after expansion.
//!
//! A WITH query that is referenced twice is planned twice, and nesting multiplies the copies, so a statement of one
//! kilobyte can expand beyond the available memory. The same holds for `*` ([`super::columns`]), for aliases and named
//! windows ([`super::references`]), and for the operands of some expressions. CUBE groups by every subset of its columns,
//! and several CUBEs multiply. All are counted on the syntax tree before planning.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, ObjectName, Query, Select, Statement, Value, ValueWithSpan, Visitor,
};
use overlay_core::pinned_table::PinnedTable;

use super::allow_list;
use super::columns::ColumnCounter;
use super::references::References;
use crate::ast_walk;
use crate::rejection::{
    GROUPINGS_MAX, QUERY_DEPTH_MAX, SUBQUERY_NESTING_MAX, SqlRejection, TABLES_MAX, WITH_NESTING_MAX,
};
use crate::syntax::column_scope::normalize_ident;
use crate::syntax::{call_forms, function_call, quantified, row_values};

/// The maximum number of expression copies that the planner may create. Each nested BETWEEN doubles its operand.
const COPIES_MAX: u64 = 20_000;
/// A string counts as one more expression for this many bytes.
const STRING_BYTES_PER_EXPRESSION: u64 = 1024;
/// The number of columns that is assumed for a built-in view or a file, whose schema is not known yet.
const UNKNOWN_COLUMNS: u64 = 32;

/// Rejects a statement whose expansion exceeds a limit.
pub fn check(statement: &Statement, tables: &[PinnedTable]) -> Result<(), SqlRejection> {
    check_with_views(statement, tables, &BTreeMap::new(), &mut 0).map(drop)
}

/// Like [`check`], for a statement that reads views. `views` has the size of each, and `copies` the expression copies so
/// far, to which the statement's are added. Returns its own size.
pub fn check_with_views(
    statement: &Statement,
    tables: &[PinnedTable],
    views: &BTreeMap<String, QuerySize>,
    copies: &mut u64,
) -> Result<QuerySize, SqlRejection> {
    let mut counter = ExpansionCounter {
        scopes: Scopes { tables, views, queries: Vec::new() },
        last: QuerySize::default(),
        columns: ColumnCounter::default(),
        references: References::default(),
        multiplicities: Vec::new(),
        copies,
    };
    ast_walk::visit(statement, &mut counter).break_value().map_or(Ok(()), Err)?;
    Ok(counter.last)
}

struct ExpansionCounter<'a> {
    scopes: Scopes<'a>,
    /// The size of the query that ended last, which is finally the outermost.
    last: QuerySize,
    columns: ColumnCounter,
    references: References,
    /// The number of times that each enclosing expression is duplicated, outermost first.
    multiplicities: Vec<u64>,
    /// The total number of expression copies, not counting the originals.
    copies: &'a mut u64,
}

/// The size of a query after its WITH queries are inlined.
#[derive(Default, Clone, Copy)]
pub struct QuerySize {
    tables: u64,
    /// The number of levels of queries.
    depth: u64,
    /// The number of those levels that are subqueries in expressions.
    subquery_depth: usize,
    columns: u64,
}

/// The tables that a name can refer to.
struct Scopes<'a> {
    tables: &'a [PinnedTable],
    views: &'a BTreeMap<String, QuerySize>,
    /// The enclosing queries, outermost first.
    queries: Vec<OpenQuery>,
}

#[derive(Default)]
struct OpenQuery {
    /// The names of its WITH queries that have not been visited yet. They are visited before its other subqueries.
    pending_ctes: VecDeque<String>,
    ctes: BTreeMap<String, QuerySize>,
    /// The tables and the greatest depth of its inputs so far.
    inputs: QuerySize,
    /// The number of its expressions that are subqueries and are being visited.
    open_subqueries: usize,
}

impl Scopes<'_> {
    /// Returns the size that a reference to `name` expands to.
    fn size_of(&self, name: &ObjectName) -> QuerySize {
        let parts: Vec<String> = name.0.iter().filter_map(|part| part.as_ident()).map(normalize_ident).collect();
        // The planner looks up WITH queries by the whole name, with its periods.
        let whole_name = parts.join(".");
        let cte = self.queries.iter().rev().find_map(|query| query.ctes.get(&whole_name)).copied();
        let name = parts.last().map_or("", String::as_str);
        cte.or(self.views.get(name).copied()).unwrap_or_else(|| {
            let table = self.tables.iter().find(|table| *table.name == *name);
            let columns = table.map_or(UNKNOWN_COLUMNS, |table| table.schema.columns.len() as u64);
            QuerySize { tables: 1, columns, ..QuerySize::default() }
        })
    }

    fn add_input(&mut self, input: QuerySize) {
        if let Some(OpenQuery { inputs, open_subqueries, .. }) = self.queries.last_mut() {
            inputs.tables = inputs.tables.saturating_add(input.tables);
            inputs.depth = inputs.depth.max(input.depth);
            inputs.subquery_depth = inputs.subquery_depth.max(input.subquery_depth + *open_subqueries);
        }
    }
}

impl ExpansionCounter<'_> {
    /// Returns the size of the innermost query, whose parts have all been visited.
    fn close_query(&mut self, query: &Query) -> Result<QuerySize, SqlRejection> {
        let columns = self.columns.count(query, &|name| self.scopes.size_of(name).columns)?;
        let inputs = self.scopes.queries.pop().unwrap_or_default().inputs;
        // A query without tables is still planned once per reference, so it counts as one.
        let size = QuerySize { tables: inputs.tables.max(1), depth: inputs.depth + 1, columns, ..inputs };
        if size.tables > TABLES_MAX {
            return Err(SqlRejection::TooManyTables(size.tables));
        }
        if size.depth > QUERY_DEPTH_MAX {
            return Err(SqlRejection::QueriesTooDeep(size.depth));
        }
        if size.subquery_depth > SUBQUERY_NESTING_MAX {
            return Err(SqlRejection::SubqueriesTooDeep);
        }
        Ok(size)
    }
}

impl Visitor for ExpansionCounter<'_> {
    type Break = SqlRejection;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<SqlRejection> {
        if self.scopes.queries.iter().filter(|outer| !outer.pending_ctes.is_empty()).count() > WITH_NESTING_MAX {
            return ControlFlow::Break(SqlRejection::WithTooDeep);
        }
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending_ctes = with.map(|table| normalize_ident(&table.alias.name)).collect();
        self.scopes.queries.push(OpenQuery { pending_ctes, ..OpenQuery::default() });
        self.references.add(query);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<SqlRejection> {
        self.last = match self.close_query(query) {
            Ok(size) => size,
            Err(rejection) => return ControlFlow::Break(rejection),
        };
        if let Some(outer) = self.scopes.queries.last_mut()
            && let Some(name) = outer.pending_ctes.pop_front()
        {
            outer.ctes.insert(name, self.last);
        } else {
            self.scopes.add_input(self.last);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlRejection> {
        if let Some(query) = self.scopes.queries.last_mut() {
            query.open_subqueries += usize::from(is_subquery(expr));
        }
        let multiplicity = self.multiplicities.last().unwrap_or(&1).saturating_mul(self.references.factor(expr));
        *self.copies = self.copies.saturating_add((multiplicity - 1).saturating_mul(weight(expr)));
        self.multiplicities.push(multiplicity.saturating_mul(duplication_factor(expr)));
        match *self.copies {
            copies if copies > COPIES_MAX => ControlFlow::Break(SqlRejection::TooManyCopies(copies)),
            _ => ControlFlow::Continue(()),
        }
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlRejection> {
        if let Some(query) = self.scopes.queries.last_mut() {
            query.open_subqueries -= usize::from(is_subquery(expr));
        }
        self.multiplicities.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<SqlRejection> {
        self.scopes.add_input(self.scopes.size_of(name));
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

pub(super) fn is_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. })
}

/// Returns the number of expressions that one copy of `expr` counts as, without its operands.
fn weight(expr: &Expr) -> u64 {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
            1 + text.len() as u64 / STRING_BYTES_PER_EXPRESSION
        }
        _ => 1,
    }
}

/// Returns the maximum number of times that the planner duplicates the operands of `expr`.
pub(super) fn duplication_factor(expr: &Expr) -> u64 {
    match expr {
        // `x >= a AND x <= b`, and `CASE WHEN x IS NOT NULL THEN x …`.
        Expr::Between { .. } => 2,
        Expr::Function(function) => match function_call::name_of(function).as_str() {
            "coalesce" | "ifnull" | "nvl" | "nvl2" | "interpolate" => 2,
            // The rewrites in `aggregate_filters` and `aggregate_macros` repeat the arguments of these calls.
            _ if function.filter.is_some() => 4 * call_forms::operand_copy_count(function),
            "arg_max" | "arg_min" | "max_by" | "min_by" | "first" | "last" => 2,
            // The planner labels a call by a second name with the text of its arguments, which includes their labels.
            name if allow_list::is_alias(name) => 2 * call_forms::operand_copy_count(function),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::parse;
    use crate::rejection::LIST_ITEMS_MAX;

    /// Returns a query of `levels` levels, each of which selects `items` from the one below.
    fn chain(levels: u64, items: &str) -> String {
        let steps = (1..levels - 1).map(|level| format!(", c{level} AS (SELECT {items} FROM c{})", level - 1));
        format!("WITH c0 AS (SELECT 1 n){} SELECT {items} FROM c{}", steps.collect::<String>(), levels - 2)
    }

    #[test]
    fn limits_depth_of_with_queries() {
        assert!(parse(&chain(QUERY_DEPTH_MAX, "n"), &[]).is_ok());
        assert!(matches!(parse(&chain(QUERY_DEPTH_MAX + 1, "n"), &[]), Err(SqlRejection::QueriesTooDeep(257))));
    }

    #[test]
    fn limits_columns_that_wildcards_expand_to() {
        let widest = chain(u64::from(LIST_ITEMS_MAX.ilog2()) + 1, "*, *");
        assert!(parse(&widest, &[]).is_ok());
        let wider = parse(&format!("SELECT a.*, 1 FROM ({widest}) a, t"), &[]);
        assert!(matches!(wider, Err(SqlRejection::TooManyColumns(2049))));
    }

    #[test]
    fn counts_each_reference_to_an_alias_or_a_window() {
        let large = format!("n IN ({})", vec!["1"; 10_000].join(","));
        for (form, reference) in [
            ("SELECT @ AS b FROM t GROUP BY #", "b"),
            ("SELECT @ FROM t GROUP BY #", "1"),
            ("SELECT @ AS b FROM t GROUP BY n ORDER BY concat(#)", "b"),
            ("SELECT # FROM t WINDOW w AS (ORDER BY @)", "rank() OVER w"),
            ("SELECT # FROM t WINDOW v AS (ORDER BY @), w AS (v)", "rank() OVER (w)"),
        ] {
            let with =
                |count: usize| parse(&form.replace('@', &large).replace('#', &vec![reference; count].join(",")), &[]);
            assert!(with(3).is_ok(), "{form}");
            assert!(matches!(with(10), Err(SqlRejection::TooManyCopies(_))), "{form}");
        }
    }

    #[test]
    fn limits_merged_columns_of_joins() {
        let joins = |kinds: &[&str]| {
            let joins =
                (1..TABLES_MAX).zip(kinds.iter().cycle()).map(|(n, kind)| format!(" {kind} JOIN t a{n} USING (n)"));
            parse(&format!("SELECT n FROM t{}", joins.collect::<String>()), &[])
        };
        assert!(joins(&["FULL"]).is_ok());
        assert!(matches!(joins(&["FULL", "LEFT"]), Err(SqlRejection::TooManyCopies(_))));
        assert!(matches!(parse("SELECT 1 FROM a JOIN b USING (n, N)", &[]), Err(SqlRejection::RepeatedUsingColumn(_))));
    }

    #[test]
    fn limits_with_queries_within_each_other() {
        let nested = |n| parse(&format!("{}SELECT 1{}", "WITH a AS (".repeat(n), ") SELECT 1".repeat(n)), &[]);
        assert!(nested(WITH_NESTING_MAX).is_ok());
        assert!(matches!(nested(WITH_NESTING_MAX + 1), Err(SqlRejection::WithTooDeep)));
    }

    #[test]
    fn limits_subqueries_within_each_other() {
        let nested = |n| parse(&format!("SELECT {}1{}", "(SELECT ".repeat(n), ")".repeat(n)), &[]);
        assert!(nested(SUBQUERY_NESTING_MAX).is_ok());
        assert!(matches!(nested(SUBQUERY_NESTING_MAX + 1), Err(SqlRejection::SubqueriesTooDeep)));
        let steps = (0..=SUBQUERY_NESTING_MAX).map(|n| format!("c{} AS (SELECT (SELECT n FROM c{n}) n)", n + 1));
        let through_with = format!("WITH {} SELECT 1", Vec::from_iter(steps).join(", "));
        assert!(matches!(parse(&through_with, &[]), Err(SqlRejection::SubqueriesTooDeep)));
    }

    #[test]
    fn limits_nested_calls_by_a_second_name() {
        let nested = |name: &str| parse(&format!("SELECT {}2{}", format!("{name}(1,").repeat(30), ")".repeat(30)), &[]);
        assert!(nested("power").is_ok());
        assert!(matches!(nested("pow"), Err(SqlRejection::TooManyCopies(_))));
    }

    #[test]
    fn rejects_window_that_uses_itself() {
        let parsed = parse("SELECT rank() OVER w FROM t WINDOW w AS (ORDER BY rank() OVER w)", &[]);
        assert!(matches!(parsed, Err(SqlRejection::Unsupported { .. })));
    }
}
