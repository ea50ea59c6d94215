//! What somebody may have meant who wrote a name that there is not.

use crate::plural::agree;

/// `did you mean X?`, or all there is to choose from.
pub fn suggestion(written: &str, known: &[&str]) -> String {
    match closest(written, known) {
        Some(name) => format!("did you mean {name}?"),
        None => format!("there {} {}", agree(known.len(), "is", "are"), known.join(", ")),
    }
}

/// The name that is most like it, if one is like it.
pub fn closest<'a>(written: &str, known: &[&'a str]) -> Option<&'a str> {
    let written: String = written.chars().take(64).collect();
    let closest = known
        .iter()
        .map(|name| (strsim::jaro_winkler(&written.to_lowercase(), &name.to_lowercase()), name))
        .max_by(|a, b| a.0.total_cmp(&b.0));
    closest.filter(|(likeness, _)| *likeness >= 0.85).map(|(_, name)| *name)
}
