//! Rejects clauses that the parser accepts but DataFusion's planner ignores.
//!
//! Such a clause would silently have no effect; for example, `PREWHERE aqi = 1` would return all rows. This module
//! lists every field of a query, a select and a table, and requires the ignored ones to be empty. The patterns do not
//! use `..`, so a new clause in a later parser release is a compile error until it has been reviewed.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::LazyLock;

use datafusion::execution::SessionStateDefaults;
use datafusion::sql::sqlparser::ast::{
    Cte, Expr, Function, FunctionArgumentClause, FunctionArgumentList, FunctionArguments, GroupByExpr, ObjectName,
    Query, Select, SelectFlavor, Statement, TableAlias, TableFactor, Visitor,
};
use overlay_functions::datetime;

use crate::ast_walk;
use crate::rejection::SqlRejection;

/// Rejects a statement that contains an ignored clause.
pub fn check(statement: &Statement) -> Result<(), SqlRejection> {
    let clause = ast_walk::visit(statement, &mut IgnoredClauseFinder).break_value();
    clause.map(SqlRejection::IgnoredClause).map_or(Ok(()), Err)
}

struct IgnoredClauseFinder;

/// Returns whether `name` is a scalar function, as opposed to an aggregate or window function.
pub fn is_scalar_function(name: &ObjectName) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let mut functions = SessionStateDefaults::default_scalar_functions();
        functions.extend(datetime::functions());
        let names = functions
            .iter()
            .flat_map(|function| std::iter::once(function.name().to_owned()).chain(function.aliases().iter().cloned()));
        names.collect()
    });
    NAMES.contains(&name.to_string().to_lowercase())
}

/// Returns whether a call such as `quantile_cont(x, 0.5 ORDER BY y)` sorts by a value other than its argument. The
/// planner would aggregate `y`.
fn sorts_by_other_value(name: &ObjectName, list: &FunctionArgumentList) -> bool {
    let name = name.to_string().to_lowercase();
    let [value, _, ..] = list.args.as_slice() else { return false };
    let has_other_key = |clause: &FunctionArgumentClause| match clause {
        FunctionArgumentClause::OrderBy(keys) => keys.iter().any(|key| key.expr.to_string() != value.to_string()),
        _ => false,
    };
    (name.contains("percentile_") || name.contains("quantile_")) && list.clauses.iter().any(has_other_key)
}

/// Breaks with the name of the first clause that is present.
fn reject_first_present(clauses: &[(bool, &'static str)]) -> ControlFlow<&'static str> {
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, name)) => ControlFlow::Break(*name),
        None => ControlFlow::Continue(()),
    }
}

/// Returns whether `alias` is ClickHouse's FINAL, which the parser reads as a table alias.
fn is_final(alias: &TableAlias) -> bool {
    !alias.explicit && alias.name.quote_style.is_none() && alias.name.value.eq_ignore_ascii_case("final")
}

impl Visitor for IgnoredClauseFinder {
    type Break = &'static str;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<&'static str> {
        // FETCH is rewritten elsewhere, and the planner either supports or rejects pipe operators.
        let Query {
            with,
            body: _,
            order_by: _,
            limit_clause: _,
            fetch: _,
            locks,
            for_clause,
            settings,
            format_clause,
            pipe_operators: _,
        } = query;
        let tables = || with.iter().flat_map(|with| &with.cte_tables);
        let has_from = |Cte { alias: _, query: _, from, materialized: _, closing_paren_token: _ }: &Cte| from.is_some();
        reject_first_present(&[
            (tables().any(has_from), "FROM after a WITH query"),
            (!locks.is_empty(), "FOR UPDATE or FOR SHARE"),
            (for_clause.is_some(), "FOR XML or FOR JSON"),
            (settings.is_some(), "SETTINGS"),
            (format_clause.is_some(), "FORMAT"),
        ])
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<&'static str> {
        // Hints and modifiers do not affect the result.
        let Select {
            select_token: _,
            optimizer_hints: _,
            distinct: _,
            select_modifiers: _,
            top: _,
            top_before_distinct: _,
            projection: _,
            exclude,
            into,
            from: _,
            lateral_views: _,
            prewhere,
            selection: _,
            connect_by,
            group_by,
            cluster_by: _,
            distribute_by,
            sort_by: _,
            having: _,
            named_window: _,
            qualify: _,
            window_before_qualify: _,
            value_table_mode,
            flavor,
        } = select;
        let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = group_by;
        reject_first_present(&[
            (exclude.is_some(), "EXCLUDE after the select list"),
            (into.is_some(), "INTO"),
            (prewhere.is_some(), "PREWHERE"),
            (!connect_by.is_empty(), "START WITH or CONNECT BY"),
            (!modifiers.is_empty(), "a WITH modifier after GROUP BY"),
            (!distribute_by.is_empty(), "DISTRIBUTE BY"),
            (value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE"),
            // The planner would return rows without columns.
            (*flavor == SelectFlavor::FromFirstNoSelect, "FROM without a SELECT"),
        ])
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<&'static str> {
        match table {
            TableFactor::Table {
                name: _,
                alias,
                args: _,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_hints,
            } => reject_first_present(&[
                (alias.as_ref().is_some_and(is_final), "FINAL"),
                (!with_hints.is_empty(), "a WITH table hint"),
                (version.is_some(), "a table version clause"),
                (*with_ordinality, "WITH ORDINALITY"),
                (!partitions.is_empty(), "PARTITION after a table name"),
                (json_path.is_some(), "a JSON path after a table name"),
                (sample.is_some(), "TABLESAMPLE or SAMPLE"),
                (!index_hints.is_empty(), "an index hint"),
            ]),
            TableFactor::Derived { lateral: _, subquery: _, alias: _, sample } => {
                reject_first_present(&[(sample.is_some(), "TABLESAMPLE or SAMPLE")])
            }
            // The planner either fully supports or rejects the other kinds of table.
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<&'static str> {
        let Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
        let Function { name, uses_odbc_syntax: _, parameters, args, filter, null_treatment, over, within_group } =
            function;
        reject_first_present(&[(*parameters != FunctionArguments::None, "a second argument list")])?;
        let has_other_sort_key = matches!(args, FunctionArguments::List(list) if sorts_by_other_value(name, list));
        reject_first_present(&[(
            has_other_sort_key,
            "ORDER BY on an expression other than the percentile's argument",
        )])?;
        let has_aggregate_clause = match args {
            FunctionArguments::List(FunctionArgumentList { duplicate_treatment, args: _, clauses }) => {
                duplicate_treatment.is_some() || !clauses.is_empty()
            }
            FunctionArguments::None | FunctionArguments::Subquery(_) => false,
        };
        let has_aggregate_clause = has_aggregate_clause
            || filter.is_some()
            || null_treatment.is_some()
            || over.is_some()
            || !within_group.is_empty();
        // The planner honors these clauses only for aggregate and window functions.
        let is_ignored = has_aggregate_clause && is_scalar_function(name);
        reject_first_present(&[(is_ignored, "DISTINCT, ORDER BY, FILTER or OVER on a scalar function")])
    }
}
