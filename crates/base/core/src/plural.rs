//! English plurals for messages that contain a count.

use std::fmt::Display;

/// Formats a count and a regular noun: `1 row`, `0 rows`, `2 queries`. The count may already be formatted (`1,200`).
pub fn plural(count: impl Display, noun: &str) -> String {
    let plural_form = match noun.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{stem}ies"),
        _ => format!("{noun}s"),
    };
    format!("{count} {}", agree(&count, noun, &plural_form))
}

/// Returns the word form that agrees with a count, such as `is` or `are`.
pub fn agree<'a>(count: impl Display, singular: &'a str, plural_form: &'a str) -> &'a str {
    if count.to_string() == "1" { singular } else { plural_form }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2, 21].map(|count| plural(count, "day")), ["0 days", "1 day", "2 days", "21 days"]);
        assert_eq!([plural("1", "query"), plural("1,001", "query")], ["1 query", "1,001 queries"]);
        assert_eq!([1, 2].map(|count| agree(count, "is", "are")), ["is", "are"]);
    }
}
