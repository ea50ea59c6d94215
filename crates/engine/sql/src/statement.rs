//! Applies the syntax rewrites to a parsed statement, so that DataFusion's planner interprets it correctly.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Query, Select, Statement, TableFactor, Value, ValueWithSpan, VisitorMut};
use overlay_core::pinned_table::PinnedTable;

use crate::ast_walk;
use crate::rejection::SqlRejection;
use crate::semantics::{decimal_literals, literals, output_names, volatile_copies};
use crate::syntax::column_scope::NamedQueries;
use crate::syntax::{
    asof_join, call_forms, distinct_on, fetch, function_call, gap_fill, grouping_keys, like_escape, named_arguments,
    quantified, row_values, table_functions, time_patterns, time_syntax, time_travel, unnest, unsupported, values,
    whole_rows,
};
use crate::upstream::{ignored_clauses, join_using, named_windows, precedence, similar_to};

/// Rejects clauses that DataFusion would ignore, and rewrites syntax that it would misinterpret.
pub fn rewrite(statement: &mut Statement, tables: &[PinnedTable]) -> Result<(), SqlRejection> {
    ignored_clauses::check(statement)?;
    ast_walk::visit_mut(statement, &mut DesugarPass).break_value().map_or(Ok(()), Err)?;
    let mut second_pass = SyntaxRewritePass { ctes: NamedQueries::new(tables), uses_named_windows: false };
    match ast_walk::visit_mut(statement, &mut second_pass) {
        ControlFlow::Continue(()) => volatile_copies::rewrite(statement),
        ControlFlow::Break(rejection) => Err(rejection),
    }
}

/// The first pass, which sees each part of the statement as the user wrote it.
struct DesugarPass;

impl VisitorMut for DesugarPass {
    type Break = SqlRejection;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRejection> {
        values::cast_strings(query);
        values::expand_subqueries(query);
        output_names::assign_names(query);
        break_on_error(unsupported::check_order(query).and_then(|()| fetch::rewrite(query)))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRejection> {
        break_on_error(output_names::resolve_names(query))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlRejection> {
        table_functions::mark_lateral(select);
        unnest::move_to_from(select);
        break_on_error(unsupported::check_joins(select).and_then(|()| asof_join::mark_joins(select)))
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlRejection> {
        time_travel::add_alias(table);
        values::complete_alias(table);
        unnest::rewrite(table);
        break_on_error(unsupported::check_table(table))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        row_values::rewrite_constructor(expr);
        values::rewrite_membership(expr);
        if let Expr::Function(function) = expr {
            let name = function_call::name_of(function);
            // Internal functions are reserved for rewrites; a direct call could violate their preconditions.
            if crate::internal_functions().any(|internal| internal.name() == name) {
                return ControlFlow::Break(SqlRejection::DeniedFunction(name));
            }
        }
        break_on_error(gap_fill::arguments::rewrite(expr).and_then(|()| call_forms::rewrite(expr)))?;
        break_on_error(named_arguments::rewrite(expr).and_then(|()| time_patterns::rewrite(expr)))?;
        break_on_error(literals::rewrite_syntax(expr))?;
        break_on_error(quantified::rewrite(expr).and_then(|()| unsupported::check_expr(expr)))
    }
}

/// The second pass, which applies the remaining rewrites.
struct SyntaxRewritePass<'a> {
    ctes: NamedQueries<'a>,
    /// Whether any expression visited so far refers to a named window.
    uses_named_windows: bool,
}

fn break_on_error(result: Result<(), SqlRejection>) -> ControlFlow<SqlRejection> {
    match result {
        Ok(()) => ControlFlow::Continue(()),
        Err(rejection) => ControlFlow::Break(rejection),
    }
}

impl VisitorMut for SyntaxRewritePass<'_> {
    type Break = SqlRejection;

    /// Runs top-down, so that an operator chain is regrouped as a whole before its operands are visited.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        self.uses_named_windows |= named_windows::uses_named_window(expr);
        precedence::regroup_operators(expr);
        row_values::rewrite(expr);
        break_on_error(whole_rows::mark(expr))?;
        break_on_error(like_escape::rewrite(expr).and_then(|()| similar_to::rewrite(expr)))
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRejection> {
        self.ctes.register(query);
        break_on_error(grouping_keys::rewrite(query, &self.ctes))
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlRejection> {
        break_on_error(table_functions::rewrite(table))
    }

    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<SqlRejection> {
        match &value.value {
            // The planner would parse it as a float and change its value.
            Value::Number(digits, _)
                if digits.bytes().all(|digit| digit.is_ascii_digit()) && digits.parse::<u64>().is_err() =>
            {
                ControlFlow::Break(SqlRejection::LargeInteger(digits.clone()))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    /// Runs bottom-up, so that parenthesized arithmetic has already been folded to a literal.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        decimal_literals::rewrite(expr);
        time_syntax::rewrite(expr);
        break_on_error(table_functions::rewrite_call(expr))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRejection> {
        if self.uses_named_windows {
            break_on_error(named_windows::rewrite(query))?;
        }
        whole_rows::mark_table_names(query, &self.ctes);
        break_on_error(join_using::rewrite(query, &self.ctes))?;
        distinct_on::encode(query);
        ControlFlow::Continue(())
    }
}
