//! A query of one table that is not given as SQL.

use datafusion::logical_expr::Expr;
use overlay_cluster::routing::TableId;

/// Selects rows and columns of one table, without SQL.
#[derive(Debug, Clone)]
pub struct TableQuery {
    pub table_id: TableId,
    /// A condition on the table's columns, or `None` for all rows.
    pub condition: Option<Expr>,
    /// The indices of distinct columns, in the order of the result.
    pub columns: Vec<usize>,
}
