//! Finds the addresses at which devices reach the cluster, and words their settings.

use std::net::SocketAddr;

use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT};
use overlay_config::{is_loopback, join_host_port};
use overlay_devices::{Endpoints, Mapping, SITE_TAG};
use overlay_host::os;
use overlay_membership::context::NodeContext;

/// Returns the addresses for a device, and adds a note for each obstacle. Prefers this node's listener, whose
/// configured address is `own`, to that of another node.
pub fn endpoints(node: &NodeContext, own: Option<SocketAddr>, notes: &mut Vec<String>) -> Endpoints {
    let config = node.membership.config();
    let mut listeners = Vec::new();
    if let Some((address, port)) = own.zip(node.membership.state_dir().device_port()) {
        let host = node.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        listeners.push((SocketAddr::new(address.ip(), port), host));
    }
    for process in config.processes.values() {
        let address = process.device_address.filter(|address| address.port() != 0);
        listeners.extend(address.map(|address| (address, process.host.as_str())));
    }
    let mut plain = None;
    if let Some((address, advertised)) = listeners.first() {
        let host = if !address.ip().is_unspecified() {
            address.ip().to_string()
        } else if is_loopback(advertised) {
            os::network_address().map_or_else(|| (*advertised).to_owned(), |ip| ip.to_string())
        } else {
            (*advertised).to_owned()
        };
        if is_loopback(&host) {
            notes.push(format!("only this host can reach {host}; other devices need a listener on a network address"));
        }
        plain = Some(join_host_port(&host, address.port()));
    } else {
        let remedy =
            "restart the node with `--device-address 0.0.0.0:8086`, or set device_address in its configuration";
        notes.push(format!("the listener for devices is off, and most devices need it; {remedy}"));
    }
    Endpoints { http: plain.clone(), https: config.uses_tls().then(|| node.address.clone()), mqtt: plain }
}

/// Returns the settings to enter in the device `name`. They always include its secret.
pub fn settings(grant: &DeviceGrant, mapping: Option<&Mapping>, at: &Endpoints, secret: &str, name: &str) -> String {
    let (scheme, address) = match (&at.http, &at.https) {
        (Some(address), _) => ("http", address.as_str()),
        (None, Some(address)) => ("https", address.as_str()),
        (None, None) => ("http", "HOST:8086"),
    };
    if let Some(mapping) = mapping {
        let text = mapping.instructions(at, secret, name);
        return if text.contains(secret) { text } else { format!("{text}\nURL: {scheme}://{address}/device/{secret}") };
    }
    let table = &grant.table;
    if grant.kind() == HOME_ASSISTANT {
        return format!(
            "In Home Assistant, add the InfluxDB integration for version 2:\n  URL           {scheme}://{address}\n  \
             Token         {secret}\n  Organization  home\n  Bucket        home\n"
        );
    }
    let tags = if grant.site.is_some() { String::new() } else { format!(",{SITE_TAG}=SITE") };
    format!(
        "Write InfluxDB line protocol with the measurement {table}, and this token or password:\n  \
         curl -H 'Authorization: Token {secret}' {scheme}://{address}/write -d '{table}{tags} pm25=12.5'\n"
    )
}
