//! A parsed statement, written so that DataFusion's planner reads what SQL means.

use std::ops::ControlFlow;

use arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::{
    Expr, Query, Select, Statement, TableFactor, Value, ValueWithSpan, VisitMut, VisitorMut,
};

use super::column_scope::NamedQueries;
use super::{
    asof_join, decimal_literals, distinct_on, fetch, ignored_clauses, join_using, like_escape, named_windows,
    output_names, precedence, quantified, row_values, similar_to, table_functions, time_syntax, unsupported,
    volatile_copies,
};
use crate::planning::sql_rejection::SqlRefusal;

/// Refuses clauses that would be passed over, and writes out what would be read otherwise.
pub fn rewrite(statement: &mut Statement, table: &Schema) -> Result<(), SqlRefusal> {
    ignored_clauses::check(statement)?;
    statement.visit(&mut Desugaring).break_value().map_or(Ok(()), Err)?;
    match statement.visit(&mut Rewriting { named: NamedQueries::new(table), names_windows: false }) {
        ControlFlow::Continue(()) => volatile_copies::rewrite(statement),
        ControlFlow::Break(refused) => Err(refused),
    }
}

/// The first pass, which sees each part of the statement as the user wrote it.
struct Desugaring;

impl VisitorMut for Desugaring {
    type Break = SqlRefusal;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRefusal> {
        output_names::assign(query);
        going_on(fetch::rewrite(query))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRefusal> {
        going_on(output_names::resolve(query))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlRefusal> {
        going_on(unsupported::check_joins(select).and_then(|()| asof_join::mark_joins(select)))
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlRefusal> {
        going_on(unsupported::check_table(table))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRefusal> {
        going_on(quantified::rewrite(expr).and_then(|()| unsupported::check_expr(expr)))
    }
}

struct Rewriting<'a> {
    named: NamedQueries<'a>,
    /// Somewhere a window is named.
    names_windows: bool,
}

fn going_on(result: Result<(), SqlRefusal>) -> ControlFlow<SqlRefusal> {
    match result {
        Ok(()) => ControlFlow::Continue(()),
        Err(refused) => ControlFlow::Break(refused),
    }
}

impl VisitorMut for Rewriting<'_> {
    type Break = SqlRefusal;

    /// From the outside in: a chain is bound anew as a whole, before its operands are looked at.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRefusal> {
        if let Expr::Function(function) = expr {
            let name = function.name.to_string().to_lowercase();
            // Those are for what is written here; called by hand they break its rules.
            if super::functions().any(|own| own.name() == name) {
                return ControlFlow::Break(SqlRefusal::DeniedFunction(name));
            }
        }
        self.names_windows |= named_windows::names_one(expr);
        precedence::rebind(expr);
        row_values::rewrite(expr);
        going_on(like_escape::rewrite(expr).and_then(|()| similar_to::rewrite(expr)))
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRefusal> {
        self.named.note(query);
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlRefusal> {
        going_on(table_functions::rewrite(table))
    }

    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<SqlRefusal> {
        match &value.value {
            // The planner would read a float, which is another number.
            Value::Number(digits, _)
                if digits.bytes().all(|digit| digit.is_ascii_digit()) && digits.parse::<u64>().is_err() =>
            {
                ControlFlow::Break(SqlRefusal::LargeInteger(digits.clone()))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    /// From the inside out: what stands within parentheses is a number by then.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRefusal> {
        decimal_literals::rewrite(expr);
        time_syntax::rewrite(expr);
        going_on(table_functions::rewrite_call(expr))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlRefusal> {
        if self.names_windows {
            going_on(named_windows::rewrite(query))?;
        }
        going_on(join_using::rewrite(query, &self.named))?;
        distinct_on::encode(query);
        ControlFlow::Continue(())
    }
}
