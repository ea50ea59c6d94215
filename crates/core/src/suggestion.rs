//! "Did you mean" suggestions for misspelled names.

use crate::plural::agree;

/// Returns `did you mean X?` if a known name resembles `input`, and otherwise lists all known names.
pub fn suggestion(input: &str, known: &[&str]) -> String {
    match closest(input, known) {
        Some(name) => format!("did you mean {name}?"),
        None => format!("the valid {} {}", agree(known.len(), "name is", "names are"), known.join(", ")),
    }
}

/// Returns the known name that is most similar to `input`, provided that its Jaro-Winkler similarity is at least 0.85.
pub fn closest<'a>(input: &str, known: &[&'a str]) -> Option<&'a str> {
    let input: String = input.chars().take(64).collect();
    let closest = known
        .iter()
        .map(|name| (strsim::jaro_winkler(&input.to_lowercase(), &name.to_lowercase()), name))
        .max_by(|a, b| a.0.total_cmp(&b.0));
    closest.filter(|(similarity, _)| *similarity >= 0.85).map(|(_, name)| *name)
}
