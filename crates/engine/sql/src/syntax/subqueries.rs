//! Builds the subqueries and conditions that rewrites add to a parsed statement.

use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, GroupByExpr, Ident, Query, Select, SelectFlavor, SelectItem, SetExpr, TableAlias,
    TableFactor, TableWithJoins,
};

/// Returns `SELECT projection [FROM table]`.
pub fn select(projection: Vec<SelectItem>, table: Option<TableFactor>) -> Select {
    Select {
        select_token: AttachedToken::empty(),
        optimizer_hints: Vec::new(),
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        projection,
        exclude: None,
        into: None,
        from: table.into_iter().map(|relation| TableWithJoins { relation, joins: Vec::new() }).collect(),
        lateral_views: Vec::new(),
        prewhere: None,
        selection: None,
        connect_by: Vec::new(),
        group_by: GroupByExpr::Expressions(Vec::new(), Vec::new()),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    }
}

/// Returns a query that consists of `body` only.
pub fn query(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Returns `(select) [AS alias]`.
pub fn derived_table(select: Select, alias: Option<TableAlias>) -> TableFactor {
    let subquery = Box::new(query(SetExpr::Select(Box::new(select))));
    TableFactor::Derived { lateral: false, subquery, alias, sample: None }
}

/// Returns the table alias `AS "name"`.
pub fn table_alias(name: &str) -> TableAlias {
    TableAlias { explicit: true, name: Ident::with_quote('"', name), columns: Vec::new(), at: None }
}

/// Combines conditions with AND or OR, in parentheses. The tree is balanced because the planner recurses into it.
pub fn combine_balanced(mut conditions: Vec<Expr>, op: &BinaryOperator) -> Option<Expr> {
    if conditions.len() < 2 {
        return conditions.pop().map(|condition| Expr::Nested(Box::new(condition)));
    }
    let right = combine_balanced(conditions.split_off(conditions.len() / 2), op)?;
    Some(Expr::Nested(Box::new(binary(combine_balanced(conditions, op)?, op.clone(), right))))
}

/// Builds `left op right`, without parentheses.
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}
