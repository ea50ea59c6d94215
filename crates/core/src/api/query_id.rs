//! The id of a query, which is that of its result.

use std::fmt;
use std::str::FromStr;

/// The id of one query and of its result: 128 random bits, drawn by the caller so that nobody can guess another's.
/// Written as 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u128);

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text that is no query id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a query id (32 hexadecimal digits): {0:?}")]
pub struct BadQueryId(String);

impl FromStr for QueryId {
    type Err = BadQueryId;

    fn from_str(text: &str) -> Result<QueryId, BadQueryId> {
        // The digits are checked one by one because `from_str_radix` also takes a sign.
        let bad = || BadQueryId(text.chars().take(64).collect());
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(bad());
        }
        u128::from_str_radix(text, 16).map(QueryId).map_err(|_| bad())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_id_is_32_hexadecimal_digits() {
        for id in [0, 1, 0xdead_beef, u128::MAX] {
            let text = QueryId(id).to_string();
            assert_eq!(text.len(), 32);
            assert_eq!(text.parse(), Ok(QueryId(id)));
            assert_eq!(text.to_uppercase().parse(), Ok(QueryId(id)));
        }
        for text in ["", "1", "+0000000000000000000000000000001", "g0000000000000000000000000000000", &"0".repeat(33)] {
            assert_eq!(text.parse::<QueryId>(), Err(BadQueryId(text.to_owned())));
        }
    }
}
