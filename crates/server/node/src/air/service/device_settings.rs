//! Finds the addresses at which devices reach the cluster, and words their settings.

use std::net::SocketAddr;

use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT};
use overlay_config::{Config, is_loopback, join_host_port};
use overlay_devices::{Mapping, SITE_TAG};
use overlay_host::os;
use overlay_host::shell::Shell;
use overlay_membership::context::NodeContext;

/// Returns the URL for a device and the `host:port` of a listener, and adds a note for each obstacle. Prefers this
/// node's listener, whose configured address is `own`, to that of another node.
pub fn endpoints(node: &NodeContext, own: Option<SocketAddr>, notes: &mut Vec<String>) -> [String; 2] {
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
    let Some((address, advertised)) = listeners.first() else {
        let remedy =
            "restart the node with `--device-address 0.0.0.0:8086`, or set device_address in its configuration";
        notes.push(format!("the listener for devices is off, and most devices need it; {remedy}"));
        let url = if config.uses_tls() { format!("https://{}", node.address) } else { "http://HOST:8086".to_owned() };
        return [url, "HOST:8086".to_owned()];
    };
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
    let listener = join_host_port(&host, address.port());
    [format!("http://{listener}"), listener]
}

/// Returns a note about the cluster's public name, if it has one and `settings` contain the local `url`.
pub fn public_name_note(config: &Config, settings: &str, url: &str) -> Option<String> {
    if !settings.contains(url) {
        return None;
    }
    let acme = config.processes.values().find_map(|process| process.acme.as_ref())?;
    Some(format!("for a sender outside this network, replace {url} with https://{}", acme.host))
}

/// Returns the settings to enter in the device `name`. They always include its secret.
pub fn settings(grant: &DeviceGrant, mapping: Option<&Mapping>, at: &[String; 2], secret: &str, name: &str) -> String {
    let [url, listener] = at;
    if let Some(mapping) = mapping {
        let text = mapping.instructions(url, listener, secret, name);
        return if text.contains(secret) { text } else { format!("{text}\nURL: {url}/device/{secret}") };
    }
    let table = &grant.table;
    if grant.kind() == HOME_ASSISTANT {
        return format!(
            "In Home Assistant, add the InfluxDB integration for version 2:\n  URL           {url}\n  \
             Token         {secret}\n  Organization  home\n  Bucket        home\n"
        );
    }
    let curl = Shell::current().curl();
    let tags = if grant.site.is_some() { String::new() } else { format!(",{SITE_TAG}=SITE") };
    format!(
        "Write InfluxDB line protocol with the measurement {table}, and this token or password:\n  \
         {curl} -H 'Authorization: Token {secret}' {url}/write -d '{table}{tags} pm25=12.5'\n\
         The fields pm25, pm10, pm1, humidity, temperature (°C), pressure (hPa) and co2 are declared for you.\n"
    )
}
