//! Reports as JSON.

use serde::Serialize;

use super::error::CliError;

/// Serializes a report for `--format json` or `--json`.
pub fn to_json(value: &impl Serialize) -> Result<String, CliError> {
    serde_json::to_string_pretty(value).map_err(CliError::context("cannot serialize the output as JSON"))
}
