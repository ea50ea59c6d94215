//! Rewrites `FETCH FIRST n ROWS ONLY`, which DataFusion 55 does not support, as `LIMIT n`.

use datafusion::sql::sqlparser::ast::{Expr, Fetch, LimitClause, Query, Value};

use crate::rejection::SqlRejection;

/// Replaces the FETCH clause of a query with a LIMIT.
pub fn rewrite(query: &mut Query) -> Result<(), SqlRejection> {
    let Some(Fetch { with_ties, percent, quantity }) = query.fetch.take() else { return Ok(()) };
    if with_ties {
        return Err(SqlRejection::unsupported("FETCH ... WITH TIES", "use QUALIFY rank() OVER (ORDER BY ...) <= n"));
    }
    if percent {
        let alternative = "use QUALIFY cume_dist() OVER (ORDER BY ...) <= 0.1";
        return Err(SqlRejection::unsupported("FETCH ... PERCENT", alternative));
    }
    let no_limit = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
    let LimitClause::LimitOffset { limit: limit @ None, .. } = query.limit_clause.get_or_insert(no_limit) else {
        return Err(SqlRejection::unsupported("FETCH together with LIMIT", "use one of them"));
    };
    *limit = Some(quantity.unwrap_or_else(|| Expr::value(Value::Number("1".to_owned(), false))));
    Ok(())
}
