//! Members whose copies are lost together, because one disk has them all.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::routing::Replicas;
use overlay_core::NodeId;

use super::finding::Finding;
use super::probe::Probe;
use crate::config::Config;

/// One finding for each disk that several have in common. On one host that is as it must be; those on several hosts are
/// given copies that are to be independent of each other.
pub fn shared(config: &Config, probes: &[Probe]) -> Vec<Finding> {
    let mut disks: BTreeMap<&str, Vec<&Probe>> = BTreeMap::new();
    for probe in probes {
        let disk = probe.status().map(|status| status.disk.as_str()).filter(|disk| !disk.is_empty());
        if let Some(disk) = disk.filter(|_| config.process(&probe.id).is_some_and(|process| process.holds_data)) {
            disks.entry(disk).or_default().push(probe);
        }
    }
    disks.into_values().filter(|those| those.len() > 1).map(|those| judge(config.replicas, &those)).collect()
}

fn judge(replicas: Replicas, those: &[&Probe]) -> Finding {
    let ids: Vec<&NodeId> = those.iter().map(|probe| &probe.id).collect();
    let hosts: BTreeSet<&str> = those.iter().map(|probe| probe.host.as_str()).collect();
    let text = format!("{} keep their copies on one disk", overlay_core::ids::names(ids, " "));
    match hosts.len() == 1 || replicas == Replicas::Count(1) {
        true => Finding::ok(text),
        false => Finding::warning(
            format!("{text}, though they are on {} hosts: a day may be lost with it", hosts.len()),
            "give the state folders of nodes that are to stand in for each other different disks",
        ),
    }
}
