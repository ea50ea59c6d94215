//! Finds the values of the columns that a spec adds to a file: parts of the file's name, and constants.

use std::path::Path;

use crate::preset::readings::REPLACEABLE;
use crate::read::SourceFile;
use crate::read::profile::Profile;
use crate::settings::Settings;
use crate::{Error, UNNAMED, names};

/// Returns the name and the value of each column to add to a file whose own columns have `profiles`.
///
/// # Errors
/// Fails if the file has such a column already, or if its name does not match an expression.
pub fn values(file: &SourceFile, profiles: &[Profile], settings: &Settings) -> Result<Vec<(String, String)>, Error> {
    let is_in_file = |name: &str| names::find(profiles.iter().map(|profile| profile.name.as_str()), name).is_some();
    let mut added = Vec::from_iter(settings.spec.constants.clone());
    // A built-in preset has these columns already. They are replaced after its select.
    if settings.spec.readings.is_some() && settings.chosen.select.is_none() {
        added.retain(|(name, _)| !REPLACEABLE.contains(&name.as_str()));
    }
    for (name, pattern) in &settings.file_patterns {
        // An export of the table has the column that the first import added.
        let is_exported = settings.inherited.file_columns.contains_key(name) && is_in_file(name);
        if is_exported || settings.spec.constants.contains_key(name) {
            continue;
        }
        let value = match pattern {
            _ if file.name == UNNAMED || file.name == "stdin" => None,
            None => Some(stem(file)),
            Some(pattern) => {
                let groups = pattern.captures(file.base_name());
                groups.and_then(|groups| groups.get(usize::from(groups.len() > 1))).map(|found| found.as_str())
            }
        };
        let Some(value) = value else {
            return Err(Error::usage(format!("the name of {} gives no value for the column {name:?}", file.name))
                .naming_file()
                .with_hint("check the expression of --file-column, or state the value with --constant"));
        };
        added.push((name.clone(), value.to_owned()));
    }
    match added.iter().find(|(name, _)| name.trim().is_empty() || is_in_file(name)) {
        Some((name, _)) => Err(Error::usage(format!("cannot add a column named {name:?} to {}", file.name))
            .naming_file()
            .with_hint("choose a name that the file does not have")),
        None => Ok(added),
    }
}

/// Returns the name of a file without its directories, its extension and that of its compression.
pub fn stem(file: &SourceFile) -> &str {
    let name = file.base_name().trim_end_matches(".gz").trim_end_matches(".zst");
    Path::new(name).file_stem().and_then(|stem| stem.to_str()).unwrap_or(name)
}
