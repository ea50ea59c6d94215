//! SQL statements that change a table.
//!
//! A write is submitted like a query, but runs only if it has a [`WriteRequest`]. A path that does not ask for one,
//! such as HTTP GET, a description or a direct read, therefore cannot change anything.

/// The first words of the statements that write.
const VERBS: [&str; 7] = ["INSERT", "UPDATE", "DELETE", "TRUNCATE", "CREATE", "ALTER", "DROP"];

/// Permits a statement to write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteRequest {
    /// Identifies the write across retries. If it is 0, the first node that receives the statement chooses it.
    pub change: u64,
    /// The hash of the caller's access token, which the Leader checks again, or `None` for the cluster key.
    pub token_hash: Option<String>,
}

/// Returns the first word of a statement in upper case, if it is that of a write.
pub fn write_verb(sql: &str) -> Option<&'static str> {
    let mut rest = sql;
    let mut comment_depth = 0;
    loop {
        rest = rest.trim_start();
        rest = if let Some(after) = rest.strip_prefix("/*") {
            comment_depth += 1;
            after
        } else if comment_depth > 0 {
            comment_depth -= usize::from(rest.starts_with("*/"));
            rest.strip_prefix("*/").or_else(|| rest.strip_prefix(|_: char| true))?
        } else if rest.starts_with("--") {
            rest.split_once('\n')?.1
        } else {
            let word = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
            return VERBS.into_iter().find(|verb| verb.eq_ignore_ascii_case(word));
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_word_outside_comments_counts() {
        assert_eq!(write_verb(" -- SELECT\n/* é /* b */ SELECT */delete\"t\""), Some("DELETE"));
        for query in ["", "/* DROP", "-- DROP", "/* DROP */ SELECT 1", "EXPLAIN DELETE FROM t", "drop_it"] {
            assert_eq!(write_verb(query), None, "{query}");
        }
    }
}
