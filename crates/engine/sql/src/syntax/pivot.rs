//! `table PIVOT (aggregate FOR column IN (values))`, with DuckDB's grouping and column names.
//!
//! DataFusion 55 does not plan it. It is rewritten to
//! `(SELECT * EXCLUDE (columns used), aggregate FILTER (WHERE column = value) AS value, ... FROM table GROUP BY ALL)`.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExcludeSelectItem, Expr, ExprWithAlias, Function, FunctionArg, FunctionArgExpr, FunctionArguments,
    GroupByExpr, Ident, PivotValueSource, Query, SelectItem, Statement, TableFactor, Value, VisitorMut,
    WildcardAdditionalOptions,
};

use super::column_scope::normalize_ident;
use super::subqueries::binary;
use super::{pivot_tokens, subqueries, unpivot};
use crate::ast_walk;
use crate::limits::allow_list;
use crate::rejection::{PIVOT_BYTES_MAX, SqlRejection};
use crate::semantics::output_names::default_name;

/// Rewrites every PIVOT and UNPIVOT of a statement. Must run before [`crate::limits::expanded_size`] measures it.
pub fn rewrite(statement: &mut Statement) -> Result<(), SqlRejection> {
    ast_walk::visit_mut(statement, &mut PivotExpansion { bytes: 0 }).break_value().map_or(Ok(()), Err)
}

struct PivotExpansion {
    /// The length of the SQL that has been generated for this statement.
    bytes: usize,
}

impl VisitorMut for PivotExpansion {
    type Break = SqlRejection;

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlRejection> {
        self.expand(table).err().map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }
}

impl PivotExpansion {
    fn expand(&mut self, pivot: &mut TableFactor) -> Result<(), SqlRejection> {
        self.bytes += unpivot::expand(pivot)?;
        if self.bytes > PIVOT_BYTES_MAX {
            return Err(SqlRejection::PivotTooLarge);
        }
        let TableFactor::Pivot { table, aggregate_functions, value_column, value_source, default_on_null, alias } =
            pivot
        else {
            return Ok(());
        };
        let PivotValueSource::List(values) = value_source else {
            return Err(SqlRejection::unsupported("PIVOT without a list of values", "write FOR column IN ('a', 'b')"));
        };
        let mut used_columns = UsedColumns::default();
        if ast_walk::visit_mut(aggregate_functions, &mut used_columns).is_break()
            || ast_walk::visit_mut(value_column, &mut used_columns).is_break()
        {
            return Err(SqlRejection::unsupported("a subquery inside PIVOT (...)", "compute it in the pivoted table"));
        }
        let mut columns = match default_on_null {
            None => {
                let excluded = used_columns.0.into_iter().map(|name| Ident::with_quote('"', name).into()).collect();
                let opt_exclude = Some(ExcludeSelectItem::Multiple(excluded));
                vec![SelectItem::Wildcard(WildcardAdditionalOptions { opt_exclude, ..Default::default() })]
            }
            Some(clause) => group_by_columns(clause)
                .ok_or_else(|| SqlRejection::unsupported("DEFAULT ON NULL", "apply coalesce to the result"))?,
        };
        for value in values.iter() {
            let (condition, value_name) = entry_condition(value_column, value)?;
            for ExprWithAlias { expr, alias } in aggregate_functions.iter() {
                let name = match alias {
                    Some(alias) => format!("{value_name}_{}", normalize_ident(alias)),
                    None if aggregate_functions.len() == 1 => value_name.clone(),
                    None => format!("{value_name}_{}", default_name(expr).replace("count(*)", "count_star()")),
                };
                let expr = self.add_filter(expr.clone(), &condition)?;
                columns.push(SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', name) });
            }
        }
        let placeholder = subqueries::derived_table(subqueries::select(Vec::new(), None), None);
        let mut select = subqueries::select(columns, Some(std::mem::replace(table.as_mut(), placeholder)));
        select.group_by = GroupByExpr::All(Vec::new());
        *pivot = subqueries::derived_table(select, alias.take());
        Ok(())
    }

    /// Adds the condition to the FILTER of each aggregate in `expr`.
    fn add_filter(&mut self, mut expr: Expr, condition: &Expr) -> Result<Expr, SqlRejection> {
        self.bytes += expr.to_string().len();
        let mut has_aggregate = false;
        ast_walk::rewrite_exprs(&mut expr, |expr| {
            if let Expr::Function(function) = expr
                && allow_list::is_aggregate(&function.name.to_string().to_lowercase())
                && self.bytes <= PIVOT_BYTES_MAX
            {
                has_aggregate = true;
                self.bytes += condition.to_string().len();
                function.filter = Some(Box::new(match function.filter.take() {
                    Some(existing) => binary(Expr::Nested(existing), BinaryOperator::And, condition.clone()),
                    None => condition.clone(),
                }));
            }
        });
        if self.bytes > PIVOT_BYTES_MAX {
            return Err(SqlRejection::PivotTooLarge);
        }
        if !has_aggregate {
            let alternative = "use an aggregate such as max(x) or count(*)";
            return Err(SqlRejection::unsupported("PIVOT without an aggregate", alternative));
        }
        Ok(expr)
    }
}

/// Reads the GROUP BY clause that [`pivot_tokens`] has encoded.
fn group_by_columns(clause: &Expr) -> Option<Vec<SelectItem>> {
    let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = clause else { return None };
    let column = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(SelectItem::UnnamedExpr(expr.clone())),
        _ => None,
    };
    (name.to_string() == pivot_tokens::GROUP_BY_FUNCTION).then(|| list.args.iter().map(column).collect())?
}

/// Returns the condition for the rows of one entry of the IN list, and the name of the entry.
fn entry_condition(columns: &[Expr], entry: &ExprWithAlias) -> Result<(Expr, String), SqlRejection> {
    let values = match &entry.expr {
        Expr::Tuple(values) => values.as_slice(),
        value => std::slice::from_ref(value),
    };
    let mut conditions = Vec::new();
    let mut names = Vec::new();
    for (column, value) in columns.iter().zip(values) {
        let column = Expr::Nested(Box::new(column.clone()));
        let value = match value {
            // DuckDB treats a bare identifier in the IN list as a string literal.
            Expr::Identifier(name) => Expr::value(Value::SingleQuotedString(name.value.clone())),
            other => other.clone(),
        };
        names.push(value_name(&value));
        conditions.push(match &value {
            Expr::Value(null) if null.value == Value::Null => Expr::IsNull(Box::new(column)),
            _ => binary(column, BinaryOperator::Eq, Expr::Nested(Box::new(value))),
        });
    }
    let condition =
        subqueries::combine_balanced(conditions, &BinaryOperator::And).filter(|_| values.len() == columns.len());
    let condition = condition.ok_or_else(|| {
        SqlRejection::Syntax("each entry in the IN list of PIVOT needs one value per column after FOR".to_owned())
    })?;
    Ok((condition, entry.alias.as_ref().map_or_else(|| names.join("_"), normalize_ident)))
}

fn value_name(value: &Expr) -> String {
    let string = match value {
        Expr::Value(value) => value.value.clone().into_string(),
        Expr::TypedString(typed) => typed.value.value.clone().into_string(),
        Expr::Cast { expr, .. } | Expr::Nested(expr) => Some(value_name(expr)),
        _ => None,
    };
    string.unwrap_or_else(|| value.to_string())
}

/// Collects column names, and stops at a subquery.
#[derive(Default)]
struct UsedColumns(BTreeSet<String>);

impl VisitorMut for UsedColumns {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        ControlFlow::Break(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Identifier(name) => self.0.extend([normalize_ident(name)]),
            Expr::CompoundIdentifier(names) => self.0.extend(names.last().map(normalize_ident)),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
