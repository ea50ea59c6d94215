//! Checks for readings that a declaration misses, and for mistakes about units and sites.

use std::time::Duration;

use overlay_air_quality::operations::declare;
use overlay_client::Client;
use overlay_cluster::tables::TableEntry;
use overlay_core::time_zone::TimeZone;

use super::finding::Finding;
use super::probe::PROBE_TIMEOUT;
use crate::cli::commands::air::site;
use crate::cli::empty_result::{QueryExecutor, measures};

/// How long to wait for the statements that read all tables of sites.
const SITES_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the tables, or none after a failure. Other checks report a Leader that does not respond.
pub async fn list(client: &Client) -> Vec<(String, TableEntry)> {
    let list = client.call_leader(|node| node.tables().list());
    let Ok(Ok(entries)) = tokio::time::timeout(PROBE_TIMEOUT, list).await else { return Vec::new() };
    entries
}

/// Returns a warning for each column whose readings the air-quality views omit, and for channels that they do not
/// compare.
pub fn check_declarations(entries: &[(String, TableEntry)]) -> Vec<Finding> {
    let hint = "send the name always as a tag or always as a field; see docs/analyse/views.md#tags-and-fields";
    let mut findings = Vec::new();
    for (name, entry) in entries {
        let Some(version) = entry.current() else { continue };
        for warning in declare::unread_columns(name, &version.schema) {
            findings.push(Finding::warning(warning, hint));
        }
        let Some(declaration) = version.schema.declaration.as_deref() else { continue };
        if declaration.is_checked {
            continue;
        }
        for pair in declare::unpaired_channels(&declaration.values) {
            let warning = format!("the views of {name} do not compare {pair}, so they miss a failure of the first");
            let remedy = format!(
                "if they are the channels of one instrument, run the command that `overlay table declare {name}` prints, \
                 with --channels {pair} instead of --channels none"
            );
            findings.push(Finding::warning(warning, remedy));
        }
    }
    findings
}

/// Returns a finding for each unknown unit of a declared table. It is a warning if the parameter is a known one.
pub async fn check_units(client: &Client, entries: &[(String, TableEntry)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, entry) in entries {
        let Some(declaration) = entry.current().and_then(|version| version.schema.declaration.as_deref()) else {
            continue;
        };
        for measure in measures(QueryExecutor::Leader(client, TimeZone::default()), name, declaration).await {
            let Some(problem) = measure.unknown_unit() else { continue };
            let text = format!("in {name}, {problem}");
            findings.push(match measure.remedy(name) {
                Some(remedy) => Finding::warning(text, remedy),
                None => Finding::ok(text),
            });
        }
    }
    findings
}

/// Returns a warning for each mistake in a table of sites, or none if the tables cannot be read in time.
pub async fn check_sites(client: &Client, entries: &[(String, TableEntry)]) -> Vec<Finding> {
    let problems = tokio::time::timeout(SITES_TIMEOUT, site::problems(client, entries)).await.unwrap_or_default();
    problems.into_iter().map(|problem| Finding::warning(problem.text, problem.remedy)).collect()
}
