//! Checks for tables whose retention is paused.

use overlay_client::Client;

use super::finding::Finding;
use super::probe::PROBE_TIMEOUT;
use crate::cli::commands::table::PAUSE_CAUSE;

/// Returns a warning for each such table. Other checks report a Leader that does not respond.
pub async fn check(client: &Client, config_flag: &str) -> Vec<Finding> {
    let list = client.call_leader(|node| node.tables().list());
    let Ok(Ok(entries)) = tokio::time::timeout(PROBE_TIMEOUT, list).await else { return Vec::new() };
    let findings = entries.iter().filter_map(|(name, entry)| {
        let period = entry.paused_retention()?;
        let hint = format!("if the clocks are right, run `overlay{config_flag} table retain {name} {period}`");
        Some(Finding::warning(format!("retention of {name} is paused: {PAUSE_CAUSE}"), hint))
    });
    findings.collect()
}
