//! "Did you mean" suggestions for misspelled names.

use crate::plural::agree;
use crate::quote::identifier;

/// Returns `did you mean X?` if a known name resembles `input`, and otherwise lists all known names.
pub fn suggestion(input: &str, valid_names: &[&str]) -> String {
    spelled_suggestion(input, valid_names, str::to_owned)
}

/// Returns a [`suggestion`] in which a name is quoted if SQL requires that.
pub fn column_suggestion(input: &str, valid_names: &[&str]) -> String {
    spelled_suggestion(input, valid_names, |name| {
        let is_word = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'));
        let is_plain = is_word && !name.starts_with(char::is_numeric);
        if is_plain { name.to_owned() } else { identifier(name) }
    })
}

fn spelled_suggestion(input: &str, valid_names: &[&str], spell: fn(&str) -> String) -> String {
    let spelled = Vec::from_iter(valid_names.iter().copied().map(spell));
    match closest_name(input, valid_names) {
        Some(name) => format!("did you mean {}?", spell(name)),
        None => format!("the valid {} {}", agree(spelled.len(), "name is", "names are"), spelled.join(", ")),
    }
}

/// Returns the known name that is most similar to `input`, provided that its Jaro-Winkler similarity is at least 0.85.
pub fn closest_name<'a>(input: &str, valid_names: &[&'a str]) -> Option<&'a str> {
    let input: String = input.chars().take(64).collect();
    let best_match = valid_names
        .iter()
        .map(|name| (strsim::jaro_winkler(&input.to_lowercase(), &name.to_lowercase()), name))
        .max_by(|a, b| a.0.total_cmp(&b.0));
    best_match.filter(|(similarity, _)| *similarity >= 0.85).map(|(_, name)| *name)
}
