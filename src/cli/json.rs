//! Reports as JSON.

use serde::Serialize;

use super::error::{CliError, Exit};

/// Serializes a report for `--format json` or `--json`.
pub fn to_json(value: &impl Serialize) -> Result<String, CliError> {
    serde_json::to_string_pretty(value)
        .map_err(|error| CliError::with_cause(Exit::FAILED, "cannot serialize the output as JSON", &error))
}
