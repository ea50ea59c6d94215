//! Query identifiers.

use std::fmt;
use std::str::FromStr;

/// Identifies a query and its result.
///
/// The id consists of one flag and 127 random bits, supplied by the caller, so that a client cannot guess the id of
/// another client's query. It is formatted as 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u128);

/// The flag of [`QueryId::is_logged`]. It is outside the prefix, and above the 32 bits that bind an id to its owner.
const LOGGED_FLAG: u128 = 1 << 32;

impl QueryId {
    /// Returns whether nodes log their work on the query. The Leader decides once, and the decision travels with the id,
    /// like the `sampled` flag of W3C Trace Context.
    pub fn is_logged(self) -> bool {
        self.0 & LOGGED_FLAG != 0
    }

    /// Sets or clears the flag of [`QueryId::is_logged`].
    pub fn with_logging(self, is_logged: bool) -> QueryId {
        QueryId(if is_logged { self.0 | LOGGED_FLAG } else { self.0 & !LOGGED_FLAG })
    }

    /// Returns the first 12 digits. They identify a recent query, and can be published: the other 80 bits stay secret.
    pub fn prefix(self) -> String {
        format!("{:012x}", self.0 >> 80)
    }
}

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

/// The error returned when a string is not a valid query id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid query id {0:?}; expected 32 hexadecimal digits")]
pub struct BadQueryId(String);

impl FromStr for QueryId {
    type Err = BadQueryId;

    fn from_str(text: &str) -> Result<QueryId, BadQueryId> {
        // Check the digits explicitly because `from_str_radix` also accepts a sign.
        let invalid_id = || BadQueryId(text.chars().take(64).collect());
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(invalid_id());
        }
        u128::from_str_radix(text, 16).map(QueryId).map_err(|_| invalid_id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_exactly_32_hexadecimal_digits() {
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
