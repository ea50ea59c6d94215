//! Adds an unreachable LIMIT to an OFFSET that has none. DataFusion 55 would drop the sort below it (datafusion#23534).

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{LogicalPlan, lit};

/// A row limit that is never reached, and to which an offset can be added without overflow.
pub const UNREACHABLE_LIMIT: i64 = 1 << 62;

/// Adds a LIMIT to an OFFSET that has none.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Limit(mut limit) if limit.skip.is_some() && limit.fetch.is_none() => {
            limit.fetch = Some(Box::new(lit(UNREACHABLE_LIMIT)));
            Ok(Transformed::yes(LogicalPlan::Limit(limit)))
        }
        other => Ok(Transformed::no(other)),
    }
}
