//! Detects nodes that store their replicas on the same disk, and would therefore lose them together.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::routing::Replicas;
use overlay_config::Config;
use overlay_core::NodeId;

use super::finding::Finding;
use super::probe::Probe;

/// Returns one finding per disk that several data nodes share. This is expected on a single host, but replicas on
/// different hosts are meant to fail independently.
pub fn check(config: &Config, probes: &[Probe]) -> Vec<Finding> {
    let mut probes_by_disk: BTreeMap<&str, Vec<&Probe>> = BTreeMap::new();
    for probe in probes {
        let disk = probe.status().map(|status| status.disk.as_str()).filter(|disk| !disk.is_empty());
        if let Some(disk) = disk.filter(|_| config.process(&probe.id).is_some_and(|process| process.holds_data)) {
            probes_by_disk.entry(disk).or_default().push(probe);
        }
    }
    probes_by_disk
        .into_values()
        .filter(|group| group.len() > 1)
        .map(|group| check_group(config.replicas, &group))
        .collect()
}

fn check_group(replicas: Replicas, group: &[&Probe]) -> Finding {
    let ids: Vec<&NodeId> = group.iter().map(|probe| &probe.id).collect();
    let hosts: BTreeSet<&str> = group.iter().map(|probe| probe.host.as_str()).collect();
    let message = format!("{} store their replicas on the same disk", overlay_core::ids::join_ids(ids, " "));
    match hosts.len() == 1 || replicas == Replicas::Count(1) {
        true => Finding::ok(message),
        false => Finding::warning(
            format!("{message} although they are on {} hosts; if it fails, partitions may be lost", hosts.len()),
            "put the state directories of nodes that replicate each other on different disks",
        ),
    }
}
