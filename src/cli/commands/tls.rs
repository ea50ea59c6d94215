//! `overlay cluster tls init`: creates a certificate authority (CA), and a certificate for each host.
//!
//! `STATE_DIR/ca` holds the CA's key and the directories to copy to other hosts.

use std::collections::BTreeSet;
use std::path::Path;

use clap::Subcommand;
use overlay_config::{Config, TLS_DIR};
use overlay_host::{files, os};
use overlay_node::certificates::{Authority, AuthorityError, CA_DIR};
use overlay_runtime::state_dir::NODES_DIR;
use overlay_transport::tls::{CA_FILE, CERTIFICATE_FILE, verify_directory};

use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::target::Target;
use crate::cli::{local_state, spawn};

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Create a certificate authority, and create or renew the certificates of hosts
    ///
    /// Always run it on the same host, which keeps the authority's key. Certificates are valid for two years. The
    /// nodes of this host renew their own. Running nodes load a new certificate within five seconds.
    #[command(after_help = "Examples:
  overlay cluster tls init
  overlay cluster tls init 192.168.1.2,air.example.org 192.168.1.1")]
    Init {
        /// The names and addresses of one host, separated by commas [default: the hosts of the configuration]
        ///
        /// Without a configuration, list this host first.
        #[arg(value_name = "HOST", value_parser = parse_host)]
        hosts: Vec<HostNames>,
    },
}

/// The names in one certificate. Never empty.
#[derive(Debug, Clone)]
pub struct HostNames(Vec<String>);

fn parse_host(text: &str) -> Result<HostNames, &'static str> {
    text.split(',').map(parse_name).collect::<Result<_, _>>().map(HostNames)
}

/// Parses one name for a certificate.
pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c));
    let is_host = text.parse::<std::net::IpAddr>().is_ok() || text.split('.').all(is_label);
    is_host.then(|| text.to_owned()).ok_or("expected a host name or an IP address, without a port")
}

/// Issues the certificates, installs that of this host, and prints what remains to be done.
pub fn run(global_args: &GlobalArgs, TlsCommand::Init { mut hosts }: TlsCommand) -> Result<Exit, CliError> {
    let has_cluster = global_args.has_config_file() || local_state::load_config().is_some();
    let target = has_cluster.then(|| Target::read(global_args)).transpose()?;
    let config = target.as_ref().map(|target| &*target.config);
    let state_dir = config.map_or_else(local_state::state_path, |config| config.state_dir.clone());
    let ca_dir = state_dir.join(CA_DIR);
    let own_dir = state_dir.join(TLS_DIR);
    let own_hosts = target.iter().flat_map(local_hosts).collect::<BTreeSet<_>>();
    if own_dir.join(CERTIFICATE_FILE).exists() && !Authority::exists(&state_dir) {
        let message = format!("{} has a certificate that was issued elsewhere", own_dir.display());
        return Err(CliError::new(Exit::USAGE, message)
            .hint("renew it where it was issued, or remove that directory to start a new authority"));
    }
    if hosts.is_empty() {
        let configured = config.map(cluster_hosts).unwrap_or_else(|| ["localhost".to_owned()].into());
        hosts = configured.into_iter().map(|host| HostNames(vec![host])).collect();
    }
    let (authority, _lock) =
        Authority::open_or_create(&state_dir).map_err(|error| creation_error(&state_dir, &error))?;
    // Until it is started with --advertise, a node without a configuration has no address but loopback.
    let is_own_host_unknown = config.is_none_or(Config::is_on_loopback);
    for (index, HostNames(mut names)) in hosts.into_iter().enumerate() {
        let host = names[0].clone();
        let is_own = names.iter().any(|name| own_hosts.contains(name))
            || (is_own_host_unknown && index == 0 && (has_cluster || !own_dir.exists()));
        let dir = if is_own { own_dir.clone() } else { ca_dir.join("hosts").join(files::portable_name(&host)) };
        names.extend(own_hosts.iter().filter(|_| is_own).cloned());
        names.extend(config.iter().flat_map(|config| config.http_hosts.clone()));
        authority.issue(names, &dir, os::unix_time()).map_err(|error| creation_error(&dir, &error))?;
        match is_own {
            true => println!("{host}: installed in {}", dir.display()),
            false => println!("{host}: copy the files in {} to {} on that host", dir.display(), own_dir.display()),
        }
    }
    println!("clients must trust {}", ca_dir.join(CA_FILE).display());
    if let Some(config) = config.filter(|config| !config.uses_tls()) {
        let change = if config.plaintext { "replace \"plaintext\" with" } else { "set" };
        let file = global_args.config_path();
        eprintln!("to turn TLS on, stop all nodes and {change} \"tls\": true in {}", file.display());
    }
    Ok(Exit::OK)
}

/// Checks that a node on `host` can start. If the whole cluster is on that host, missing certificates are created,
/// because nothing needs to be distributed. Once a node has run with certificates, it repairs or reports their defects.
pub fn prepare_host(target: &Target, host: &str) -> Result<(), CliError> {
    let config = &target.config;
    let dir = target.config.tls_dir();
    if !config.uses_tls() {
        return Ok(());
    }
    if config.clients_insecure {
        let error = CliError::new(Exit::USAGE, "clients_insecure is set, but this cluster requires TLS and tokens");
        return Err(error.hint("remove it, or also set \"plaintext\": true (--plaintext without a configuration)"));
    }
    if config.state_dir.join(NODES_DIR).exists() && (dir.exists() || Authority::exists(&config.state_dir)) {
        if let Err(error) = verify_directory(&dir, host) {
            eprintln!("warning: {error}");
        }
        return Ok(());
    }
    let is_missing = || dir.join(CERTIFICATE_FILE).symlink_metadata().is_err();
    if is_missing()
        && config.joined.is_none()
        && cluster_hosts(config).len() == 1
        && create_first_certificate(config, host)?
    {
        eprintln!(
            "created a TLS certificate; clients need {} and a token from `overlay cluster token create`",
            dir.join(CA_FILE).display()
        );
    }
    verify_directory(&dir, host).map(drop).map_err(|error| {
        let error = target.node_error(&error.into());
        match (is_missing(), config.joined.is_some()) {
            (true, false) => error,
            (true, true) => error.hint(format!(
                "run `overlay cluster tls init {host}` on the first host, or restart the first node with --plaintext"
            )),
            (false, _) => error.hint(format!(
                "correct the files, or if Overlay created them, run `overlay cluster tls init {host}` on the first host"
            )),
        }
    })
}

/// Creates the certificate of this host. Returns false if it has one, for example from another node that held the lock.
pub(super) fn create_first_certificate(config: &Config, host: &str) -> Result<bool, CliError> {
    let dir = config.tls_dir();
    let (authority, _lock) =
        Authority::open_or_create(&config.state_dir).map_err(|error| creation_error(&dir, &error))?;
    if dir.join(CERTIFICATE_FILE).symlink_metadata().is_ok() {
        return Ok(false);
    }
    let names = [host.to_owned()].into_iter().chain(config.http_hosts.clone()).collect();
    authority.issue(names, &dir, os::unix_time()).map_err(|error| creation_error(&dir, &error))?;
    Ok(true)
}

/// Returns the hosts of the nodes that are configured to run on this machine.
pub fn local_hosts(target: &Target) -> BTreeSet<String> {
    let ids = spawn::local_ids(target);
    ids.iter().filter_map(|id| target.config.process(id)).map(|process| process.host.clone()).collect()
}

fn cluster_hosts(config: &Config) -> BTreeSet<String> {
    let joined = local_state::members(config);
    let configured = config.processes.values().map(|process| &process.host);
    configured.chain(joined.members().map(|(_, node)| &node.host)).cloned().collect()
}

fn creation_error(dir: &Path, error: &AuthorityError) -> CliError {
    CliError::with_cause(Exit::FAILED, format!("cannot create certificates in {}", dir.display()), error)
}
