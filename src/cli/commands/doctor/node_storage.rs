//! Reports the full disks and damaged state files that the nodes have found.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::probe::Probe;

/// Returns a problem for each member whose disk is full, and the warnings of each responding node.
pub fn check(probes: &[Probe], config_flag: &str) -> Vec<Finding> {
    let statuses = || probes.iter().filter_map(Probe::status);
    let full_members = statuses().flat_map(|status| &status.members).filter(|member| member.is_disk_full);
    let mut findings = Vec::new();
    for id in full_members.map(|member| &member.process_id).collect::<BTreeSet<_>>() {
        findings.push(Finding::problem(
            format!("the disk of {id} is full or read-only, so {id} stores no new partitions"),
            format!("free space in its state directory, or run `overlay{config_flag} table remove TABLE`"),
        ));
    }
    for status in statuses() {
        let id = &status.process_id;
        let finding = |warning| Finding::warning(format!("{id}: {warning}"), "see docs/operate/disks.md");
        findings.extend(status.storage_warnings.iter().map(finding));
    }
    findings
}
