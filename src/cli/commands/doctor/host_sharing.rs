//! What the processes of this host share, and why not: sockets, and the cache.

use std::io::ErrorKind;

use overlay_core::NodeId;
use overlay_host::HostFolder;

use super::finding::Finding;
use super::probe::Probe;
use crate::cli::commands::peers::transport;
use crate::cli::output::table::bytes;
use crate::config::Config;
use crate::node::runtime::host_cache;

/// Nothing while no node of this host runs.
pub fn sharing(config: &Config, local: &[NodeId], probes: &[Probe]) -> Vec<Finding> {
    let Some(status) = probes.iter().filter(|probe| local.contains(&probe.id)).find_map(Probe::status) else {
        return Vec::new();
    };
    match HostFolder::open(&config.state_dir) {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            return vec![Finding::ok("links take TCP, and there is no host cache: the others are for Linux only")];
        }
        Err(error) if error.kind() != ErrorKind::NotFound => {
            let text = format!("{} cannot be used: {error}", config.state_dir.join("host").display());
            return vec![Finding::warning(
                text,
                "sockets and cache are for the user of the nodes alone, with mode 0700; TCP works",
            )];
        }
        _ => {}
    }
    let mut ways = std::collections::BTreeMap::<&str, Vec<String>>::new();
    for link in config.links().links() {
        let (a, b) = link.ends();
        if let Some(way) = transport(status, &link) {
            ways.entry(way).or_default().push(format!("{a}–{b}"));
        }
    }
    let cache = match host_cache::open(config).map(|cache| cache.report()) {
        Ok(report) => Finding::ok(format!("host cache: {} of {}", bytes(report.bytes), bytes(report.bytes_max))),
        Err(_) if config.host_cache.bytes_max == 0 => Finding::ok("no host cache: host_cache.bytes_max is 0"),
        Err(error) => Finding::warning(
            format!("no host cache: {error}"),
            "containers do not see each other's descriptors; else see the nodes' logs",
        ),
    };
    ways.into_iter().map(|(way, links)| Finding::ok(format!("{} over {way}", links.join(" ")))).chain([cache]).collect()
}
