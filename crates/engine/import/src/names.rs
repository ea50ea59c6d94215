//! Finds and makes column names.
//!
//! The names in a file are folded to ASCII lower case, as SQL folds an unquoted identifier, so that `SELECT Date` finds
//! the header `Date`. The spelling in the file is called the column's *label*.

use std::collections::HashSet;

use overlay_core::suggestion::suggestion;

use crate::Error;

/// Returns the position of `wanted`, preferring an exact match to one that ignores case.
pub fn find<'a>(names: impl Iterator<Item = &'a str> + Clone, wanted: &str) -> Option<usize> {
    let wanted = wanted.trim();
    let exact = names.clone().position(|name| name == wanted);
    exact.or_else(|| names.into_iter().position(|name| name.eq_ignore_ascii_case(wanted)))
}

/// Like [`find`], but fails with a message that names the `setting` of the spec.
pub fn resolve<'a>(names: impl Iterator<Item = &'a str> + Clone, wanted: &str, setting: &str) -> Result<usize, Error> {
    find(names.clone(), wanted).ok_or_else(|| {
        Error::usage(format!("{setting} names the column {wanted:?}, which the input does not have"))
            .with_hint(suggestion(wanted, &names.collect::<Vec<_>>()))
    })
}

/// Returns `name`, or else the first of `name_2`, `name_3` and so on that is not taken.
pub fn unused(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut candidates = std::iter::once(name.to_owned()).chain((2u64..).map(|number| format!("{name}_{number}")));
    candidates.find(|candidate| !is_taken(candidate)).expect("there are more numbers than columns")
}

/// Makes labels distinct and not empty. An empty one becomes `columnN`, counting from 1.
pub fn distinct_labels<'a>(labels: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut taken = HashSet::new();
    let distinct = labels.enumerate().map(|(index, label)| {
        let label = if label.trim().is_empty() { &format!("column{}", index + 1) } else { label.trim() };
        let label = unused(label, |candidate| taken.contains(candidate));
        taken.insert(label.clone());
        label
    });
    distinct.collect()
}

/// Returns whether a name contains one of `words`, which are in upper case.
pub fn mentions(name: &str, words: &[&str]) -> bool {
    let name = name.to_ascii_uppercase();
    words.iter().any(|word| name.contains(word))
}

/// Returns whether a name suggests a time.
pub fn is_time(name: &str) -> bool {
    mentions(name, &["TIME", "DATE", "DATUM", "FECHA", "YYYY", "EPOCH", "UTC", "GMT", "START", "YEAR", "MONTH", "DAY"])
        || name.split('_').any(|word| ["ts", "t", "dt"].iter().any(|short| word.eq_ignore_ascii_case(short)))
}

/// Returns whether a name suggests the source of a series.
pub fn is_source(name: &str) -> bool {
    mentions(name, &["SENSOR", "STATION", "SITE", "DEVICE", "HOST", "LOCATION"]) || name == "id"
}

/// Returns whether a name suggests an identifier of any kind, such as `vehicle_id`.
pub fn is_identifier(name: &str) -> bool {
    name.rsplit(['_', ' ']).next().is_some_and(|word| word.eq_ignore_ascii_case("id"))
}
