//! Checks for data that the Leader cannot reach: nodes that have never reported to it, and partitions without a live
//! replica.

use std::collections::BTreeSet;

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::status::PartitionStatus;
use overlay_core::plural::{agree, plural};
use overlay_output::table::{abbreviate, format_count};
use overlay_runtime::log;

use super::finding::Finding;
use super::probe::{Probe, is_gone, leader_status};

/// Returns findings based on the current Leader's status, or none if the Leader did not respond.
pub fn check(config: &Config, probes: &[Probe], config_flag: &str) -> Vec<Finding> {
    let Some(status) = leader_status(probes, &config.leader().id) else { return Vec::new() };
    let leader = &status.process_id;
    let mut findings = Vec::new();
    if !status.unannounced_nodes.is_empty() {
        let verb = agree(status.unannounced_nodes.len(), "has", "have");
        let message = format!(
            "{} {verb} never reported to the Leader, so queries on the team's dates will fail",
            overlay_core::ids::join_ids(&status.unannounced_nodes, " ")
        );
        let hosts =
            status.unannounced_nodes.iter().filter_map(|id| config.process(id)).map(|process| process.host.as_str());
        let hosts = hosts.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" and ");
        findings.push(Finding::warning(message, format!("on {hosts}, run `overlay{config_flag} up`")));
    }
    // The Leader keeps listing the replicas of an unreachable or stopped node for a few seconds.
    let is_alive = |node: &NodeId| status.can_reach(node) && !is_gone(probes, node);
    let is_missing = |partition: &&PartitionStatus| !partition.replica_nodes.iter().any(is_alive);
    let (gaps, missing): (Vec<&PartitionStatus>, Vec<&PartitionStatus>) =
        status.partitions.iter().filter(is_missing).partition(|partition| partition.is_log_gap());
    for PartitionStatus { table, last_replica_nodes, .. } in &gaps {
        let nodes = overlay_core::ids::join_ids(last_replica_nodes, " ");
        findings.push(Finding::problem(
            format!(
                "{table} may lack rows: one of its logs has no intact copy on a live node; it was stored on {nodes}"
            ),
            format!(
                "start a node with an intact copy. Only if none can ever return, give up the rows with \
                 `overlay{config_flag} table resolve {table} --abandon-log`"
            ),
        ));
    }
    let repair = format!("`overlay{config_flag} restore BACKUP --repair`");
    let corrupt = status.partitions.iter().filter(|partition| has_only_corrupt_files(partition));
    let corrupt: Vec<String> = corrupt.map(|partition| format!("{}/{}", partition.table, partition.date)).collect();
    if !corrupt.is_empty() {
        let message = format!("no intact file for {}: {}", plural(corrupt.len(), "partition"), abbreviate(&corrupt));
        findings.push(Finding::problem(message, format!("run {repair}; see docs/operate/backup.md#repair")));
    }
    if !missing.is_empty() {
        let dates: Vec<&str> = missing.iter().map(|partition| partition.date.as_str()).collect();
        let last_replica_nodes =
            missing.iter().flat_map(|partition| partition.replica_nodes.iter().chain(&partition.last_replica_nodes));
        let last_replica_nodes = overlay_core::ids::join_ids(last_replica_nodes.collect::<BTreeSet<_>>(), " ");
        let last_stored = if last_replica_nodes.is_empty() {
            String::new()
        } else {
            format!("; last stored on {last_replica_nodes}")
        };
        let missing_count = missing.len();
        let total = status.partitions.len();
        let message = format!(
            "no live replica for {missing_count} of {}: {}{last_stored}",
            plural(total, "partition"),
            abbreviate(&dates)
        );
        let hint = format!(
            "start the nodes that stored them, or run {repair} if their files are lost; see \
             `overlay{config_flag} status` and {}/",
            log::LOG_DIR
        );
        findings.push(Finding::problem(message, hint));
    } else if gaps.is_empty() && !status.partitions.is_empty() && corrupt.is_empty() {
        let rows: u64 = status.partitions.iter().filter_map(|partition| partition.rows).sum();
        let message = format!(
            "{leader} lists {} with {}; all are available",
            plural(status.partitions.len(), "partition"),
            plural(format_count(rows), "row")
        );
        findings.push(Finding::ok(message));
    }
    findings
}

/// Returns whether a file of the partition is corrupt, and any node that still serves it has it only in memory.
fn has_only_corrupt_files(partition: &PartitionStatus) -> bool {
    !partition.quarantined.is_empty() && partition.replica_nodes.iter().all(|node| partition.quarantined.contains(node))
}
