//! Checks for tables whose retention is paused, and for readings that a declaration misses.

use overlay_air_quality::declare;
use overlay_client::Client;
use overlay_cluster::tables::TableEntry;

use super::finding::Finding;
use super::probe::PROBE_TIMEOUT;
use crate::cli::commands::table::PAUSE_CAUSE;

/// Returns the tables, or none after a failure. Other checks report a Leader that does not respond.
pub async fn list(client: &Client) -> Vec<(String, TableEntry)> {
    let list = client.call_leader(|node| node.tables().list());
    let Ok(Ok(entries)) = tokio::time::timeout(PROBE_TIMEOUT, list).await else { return Vec::new() };
    entries
}

/// Returns a warning for each table whose retention is paused.
pub fn check_retention(entries: &[(String, TableEntry)], config_flag: &str) -> Vec<Finding> {
    let findings = entries.iter().filter_map(|(name, entry)| {
        let period = entry.paused_retention()?;
        let hint = format!("if the clocks are right, run `overlay{config_flag} table retain {name} {period}`");
        Some(Finding::warning(format!("retention of {name} is paused: {PAUSE_CAUSE}"), hint))
    });
    findings.collect()
}

/// Returns a warning for each column whose readings the air-quality views omit.
pub fn check_declarations(entries: &[(String, TableEntry)]) -> Vec<Finding> {
    let hint = "send the name always as a tag or always as a field; see docs/analyse/views.md#tags-and-fields";
    let mut findings = Vec::new();
    for (name, entry) in entries {
        let Some(version) = entry.current() else { continue };
        for warning in declare::unread_columns(name, &version.schema) {
            findings.push(Finding::warning(warning, hint));
        }
    }
    findings
}
