//! Clauses that the parser reads and DataFusion's planner passes over.
//!
//! A statement with one of them would be answered as if it were not there: `PREWHERE aqi = 1` with all rows. So every
//! field of a query, a select and a table is named here, and those that nobody looks at must be empty. The patterns
//! have no `..`: a new release of the parser with a new clause does not compile before somebody has decided about it.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::LazyLock;

use datafusion::execution::SessionStateDefaults;
use datafusion::sql::sqlparser::ast::{
    Cte, Expr, Function, FunctionArgumentClause, FunctionArgumentList, FunctionArguments, GroupByExpr, ObjectName,
    Query, Select, SelectFlavor, Statement, TableAlias, TableFactor, Visit, Visitor,
};

use crate::functions::datetime;
use crate::planning::sql_rejection::SqlRefusal;

/// Refuses a statement that has such a clause anywhere.
pub fn check(statement: &Statement) -> Result<(), SqlRefusal> {
    match statement.visit(&mut Unread) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(clause) => Err(SqlRefusal::UnreadClause(clause)),
    }
}

struct Unread;

/// Whether a function computes one value from others, and collects none.
pub fn is_of_values(name: &ObjectName) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let mut functions = SessionStateDefaults::default_scalar_functions();
        functions.extend(datetime::functions());
        let named = functions
            .iter()
            .flat_map(|function| std::iter::once(function.name().to_owned()).chain(function.aliases().iter().cloned()));
        named.collect()
    });
    NAMES.contains(&name.to_string().to_lowercase())
}

/// Whether a call such as `quantile_cont(x, 0.5 ORDER BY y)` sorts by another value than it aggregates. The planner
/// would aggregate `y`.
fn replaces_value(name: &ObjectName, list: &FunctionArgumentList) -> bool {
    let name = name.to_string().to_lowercase();
    let [value, _, ..] = list.args.as_slice() else { return false };
    let is_other = |clause: &FunctionArgumentClause| match clause {
        FunctionArgumentClause::OrderBy(keys) => keys.iter().any(|key| key.expr.to_string() != value.to_string()),
        _ => false,
    };
    (name.contains("percentile_") || name.contains("quantile_")) && list.clauses.iter().any(is_other)
}

/// The first clause of the list that is there.
fn first(clauses: &[(bool, &'static str)]) -> ControlFlow<&'static str> {
    match clauses.iter().find(|(is_there, _)| *is_there) {
        Some((_, name)) => ControlFlow::Break(*name),
        None => ControlFlow::Continue(()),
    }
}

/// ClickHouse's FINAL, which the parser takes for the table's new name.
fn is_final(alias: &TableAlias) -> bool {
    !alias.explicit && alias.name.quote_style.is_none() && alias.name.value.eq_ignore_ascii_case("final")
}

impl Visitor for Unread {
    type Break = &'static str;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<&'static str> {
        // FETCH is rewritten; pipe operators are the planner's to refuse or answer.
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
        let is_from = |Cte { alias: _, query: _, from, materialized: _, closing_paren_token: _ }: &Cte| from.is_some();
        first(&[
            (tables().any(is_from), "FROM behind a query of WITH"),
            (!locks.is_empty(), "FOR UPDATE or FOR SHARE"),
            (for_clause.is_some(), "FOR XML or FOR JSON"),
            (settings.is_some(), "SETTINGS"),
            (format_clause.is_some(), "FORMAT"),
        ])
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<&'static str> {
        // Hints and modifiers say how, not what.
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
        first(&[
            (exclude.is_some(), "EXCLUDE behind the columns"),
            (into.is_some(), "INTO"),
            (prewhere.is_some(), "PREWHERE"),
            (!connect_by.is_empty(), "START WITH and CONNECT BY"),
            (!modifiers.is_empty(), "WITH behind GROUP BY"),
            (!distribute_by.is_empty(), "DISTRIBUTE BY"),
            (value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE"),
            // Rows without columns would be answered.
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
            } => first(&[
                (alias.as_ref().is_some_and(is_final), "FINAL"),
                (!with_hints.is_empty(), "WITH behind a table"),
                (version.is_some(), "the version of a table"),
                (*with_ordinality, "WITH ORDINALITY"),
                (!partitions.is_empty(), "PARTITION behind a table"),
                (json_path.is_some(), "a path behind a table"),
                (sample.is_some(), "TABLESAMPLE or SAMPLE"),
                (!index_hints.is_empty(), "an index behind a table"),
            ]),
            TableFactor::Derived { lateral: _, subquery: _, alias: _, sample } => {
                first(&[(sample.is_some(), "TABLESAMPLE or SAMPLE")])
            }
            // What else there is the planner answers whole or refuses.
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<&'static str> {
        let Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
        let Function { name, uses_odbc_syntax: _, parameters, args, filter, null_treatment, over, within_group } =
            function;
        first(&[(*parameters != FunctionArguments::None, "a second list of arguments")])?;
        let is_replaced = matches!(args, FunctionArguments::List(list) if replaces_value(name, list));
        first(&[(is_replaced, "ORDER BY another value in the arguments of a percentile")])?;
        let is_collecting = match args {
            FunctionArguments::List(FunctionArgumentList { duplicate_treatment, args: _, clauses }) => {
                duplicate_treatment.is_some() || !clauses.is_empty()
            }
            FunctionArguments::None | FunctionArguments::Subquery(_) => false,
        };
        let is_collecting =
            is_collecting || filter.is_some() || null_treatment.is_some() || over.is_some() || !within_group.is_empty();
        // The planner reads these of aggregates and of functions of windows only.
        first(&[(
            is_collecting && is_of_values(name),
            "DISTINCT, ORDER BY, FILTER or OVER of a function of single values",
        )])
    }
}
