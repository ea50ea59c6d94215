//! Operations on whole statements that would otherwise be compiled in each crate that uses them.
//!
//! The body of an `async fn` is compiled where it is awaited, and a derived `Clone` or `PartialEq` where it is called.
//! For a statement, these are DataFusion's whole SQL planner and code for every type of the syntax tree.

use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use futures::future::BoxFuture;

/// Builds the logical plan of a statement with DataFusion's planner.
#[inline(never)]
pub fn statement_to_plan(session: &SessionState, statement: Statement) -> BoxFuture<'_, Result<LogicalPlan>> {
    Box::pin(session.statement_to_plan(statement))
}

/// Returns a copy of a statement.
#[inline(never)]
pub fn clone_statement(statement: &Statement) -> Statement {
    statement.clone()
}

/// Returns whether two statements have the same syntax tree.
#[inline(never)]
pub fn is_same_statement(left: &Statement, right: &Statement) -> bool {
    left == right
}
