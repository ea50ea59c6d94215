//! Reports the damaged state files that the nodes have found.

use super::finding::Finding;
use super::probe::Probe;

/// Returns the warnings of each responding node.
pub fn check(probes: &[Probe]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for status in probes.iter().filter_map(Probe::status) {
        let id = &status.process_id;
        let finding = |warning| Finding::warning(format!("{id}: {warning}"), "see docs/operate/disks.md");
        findings.extend(status.storage_warnings.iter().map(finding));
    }
    findings
}
