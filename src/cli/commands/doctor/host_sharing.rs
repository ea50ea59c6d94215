//! Checks whether the nodes on this host use Unix sockets and the host cache, and explains why not.

use std::io::ErrorKind;

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_host::HostDirectory;
use overlay_node::query::host_cache;
use overlay_output::table::format_bytes;

use super::finding::Finding;
use super::probe::Probe;

/// Reports the transport of each link and the state of the host cache. Returns no findings if no local node is running.
pub fn check_host_sharing(config: &Config, local_nodes: &[NodeId], probes: &[Probe]) -> Vec<Finding> {
    let Some(status) = probes.iter().filter(|probe| local_nodes.contains(&probe.id)).find_map(Probe::status) else {
        return Vec::new();
    };
    match HostDirectory::open(&config.state_dir) {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            let text = format!("links use TCP and there is no host cache: {error}");
            return vec![Finding::ok(text)];
        }
        Err(error) if error.kind() != ErrorKind::NotFound => {
            let text = format!("cannot use {}: {error}", config.state_dir.join("host").display());
            let hint = "the directory must belong to the user that runs the nodes and have mode 0700; until then, \
                        links use TCP";
            return vec![Finding::warning(text, hint)];
        }
        _ => {}
    }
    let mut links_by_transport = std::collections::BTreeMap::<&str, Vec<String>>::new();
    for link in config.links().links() {
        let (a, b) = link.ends();
        if let Some(kind) = status.describe_transport(&link) {
            links_by_transport.entry(kind).or_default().push(format!("{a}–{b}"));
        }
    }
    let cache_finding = match host_cache::open(config).map(|cache_finding| cache_finding.report()) {
        Ok(report) => Finding::ok(format!(
            "host cache: {} of {} used",
            format_bytes(report.bytes),
            format_bytes(report.bytes_max)
        )),
        Err(_) if config.host_cache.bytes_max == 0 => Finding::ok("host cache is disabled: host_cache.bytes_max is 0"),
        Err(error) => Finding::warning(
            format!("host cache is unavailable: {error}"),
            "separate containers cannot share the cache's file descriptor; otherwise check the node logs",
        ),
    };
    let links = links_by_transport.into_iter().map(|(kind, links)| format!("{} over {kind}", links.join(" ")));
    links.map(Finding::ok).chain([cache_finding]).collect()
}
