//! `overlay cluster tls init`: creates a certificate authority (CA), and a certificate for each host.
//!
//! Keys are ECDSA P-256, which every supported client accepts. `STATE_DIR/ca` holds the CA's key and the directories
//! to copy to other hosts. Nodes read only `STATE_DIR/tls`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use overlay_config::{Config, TLS_DIR};
use overlay_host::files::{self, Access, FileLock, Replacement};
use overlay_host::os;
use overlay_transport::tls::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, NodeTls};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};

use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::target::Target;
use crate::cli::{local_state, spawn};

const CA_DIR: &str = "ca";
const CA_KEY_FILE: &str = "ca.key";
/// The names in the certificate beside it, one per line. A renewal keeps them.
const NAMES_FILE: &str = "names";
const DAY: Duration = Duration::from_secs(86_400);
const CA_DAYS: u32 = 3650;
/// Apple's systems reject server certificates that are valid for more than 825 days.
const CERTIFICATE_DAYS: u32 = 730;

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Create a certificate authority, and create or renew the certificates of hosts
    ///
    /// Always run it on the same host, which keeps the authority's key. Certificates are valid for two years. Running
    /// nodes load a new certificate within a second.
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
    let target = has_cluster.then(|| Target::read(global_args, &OverrideArgs::default())).transpose()?;
    let config = target.as_ref().map(|target| &*target.config);
    let state_dir = config.map_or_else(local_state::state_path, |config| config.state_dir.clone());
    let own_dir = state_dir.join(TLS_DIR);
    let own_hosts = target.iter().flat_map(local_hosts).collect::<BTreeSet<_>>();
    if own_dir.join(CERTIFICATE_FILE).exists() && !state_dir.join(CA_DIR).join(CA_KEY_FILE).exists() {
        let message = format!("{} has a certificate that was issued elsewhere", own_dir.display());
        return Err(CliError::new(Exit::USAGE, message)
            .hint("renew it where it was issued, or remove that directory to start a new authority"));
    }
    if hosts.is_empty() {
        let configured = config.map(cluster_hosts).unwrap_or_else(|| ["localhost".to_owned()].into());
        hosts = configured.into_iter().map(|host| HostNames(vec![host])).collect();
    }
    let authority = Authority::open(&state_dir).map_err(|error| creation_error(&state_dir, &*error))?;
    // Until it is started with --advertise, a node without a configuration has no address but loopback.
    let is_own_host_unknown = config.is_none_or(Config::is_on_loopback);
    for (index, HostNames(mut names)) in hosts.into_iter().enumerate() {
        let host = names[0].clone();
        let is_own = names.iter().any(|name| own_hosts.contains(name))
            || (is_own_host_unknown && index == 0 && (has_cluster || !own_dir.exists()));
        let dir = if is_own { own_dir.clone() } else { authority.dir.join("hosts").join(files::portable_name(&host)) };
        names.extend(own_hosts.iter().filter(|_| is_own).cloned());
        names.extend(config.iter().flat_map(|config| config.http_hosts.clone()));
        authority.issue(names, &dir).map_err(|error| creation_error(&dir, &*error))?;
        match is_own {
            true => println!("{host}: installed in {}", dir.display()),
            false => println!("{host}: copy the files in {} to {} on that host", dir.display(), own_dir.display()),
        }
    }
    println!("clients must trust {}", authority.dir.join(CA_FILE).display());
    if let Some(config) = config.filter(|config| !config.uses_tls()) {
        let change = if config.plaintext { "replace \"plaintext\" with" } else { "set" };
        let file = global_args.config_path();
        eprintln!("to turn TLS on, stop all nodes and {change} \"tls\": true in {}", file.display());
    }
    Ok(Exit::OK)
}

/// Checks that a node on `host` can start. If the whole cluster is on that host, missing certificates are created,
/// because nothing needs to be distributed.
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
    NodeTls::open(&dir, host).map(drop).map_err(|error| {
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
    let authority = Authority::open(&config.state_dir).map_err(|error| creation_error(&dir, &*error))?;
    if dir.join(CERTIFICATE_FILE).symlink_metadata().is_ok() {
        return Ok(false);
    }
    let names = [host.to_owned()].into_iter().chain(config.http_hosts.clone()).collect();
    authority.issue(names, &dir).map_err(|error| creation_error(&dir, &*error))?;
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

fn creation_error(dir: &Path, error: &dyn Error) -> CliError {
    CliError::with_cause(Exit::FAILED, format!("cannot create certificates in {}", dir.display()), error)
}

/// The cluster's CA, locked against other processes.
struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The PEM certificates of this CA, and of any others that the operator has installed beside it.
    trusted: String,
    _lock: FileLock,
}

impl Authority {
    /// Reads the CA of a state directory, or creates it.
    fn open(state_dir: &Path) -> Result<Authority, Box<dyn Error>> {
        let dir = state_dir.join(CA_DIR);
        fs::create_dir_all(&dir)?;
        let lock_path = dir.join("lock");
        files::create_private_file(&lock_path)?;
        let lock = FileLock::acquire(&lock_path)?;
        let mut params = certificate_params("Overlay CA", Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        if !dir.join(CA_KEY_FILE).exists() {
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
            replace(&dir, CA_FILE, &params.self_signed(&key)?.pem())?;
            replace(&dir, CA_KEY_FILE, &key.serialize_pem())?;
        }
        let key = KeyPair::from_pem(&fs::read_to_string(dir.join(CA_KEY_FILE))?)?;
        let own = fs::read_to_string(dir.join(CA_FILE))?;
        let installed = fs::read_to_string(state_dir.join(TLS_DIR).join(CA_FILE)).ok();
        let trusted = installed.filter(|installed| installed.contains(own.trim())).unwrap_or(own);
        Ok(Authority { dir, issuer: Issuer::new(params, key), trusted, _lock: lock })
    }

    /// Writes a new key, its certificate and the trusted CAs to `dir`. The certificate also covers loopback.
    fn issue(&self, names: Vec<String>, dir: &Path) -> Result<(), Box<dyn Error>> {
        let previous = fs::read_to_string(dir.join(NAMES_FILE)).unwrap_or_default();
        let names: BTreeSet<_> = names
            .into_iter()
            .chain(previous.lines().map(String::from))
            .chain(["localhost", "127.0.0.1", "::1"].map(String::from))
            .collect();
        let names = Vec::from_iter(names);
        let mut params = certificate_params("Overlay node", names.clone(), CERTIFICATE_DAYS)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        fs::create_dir_all(dir)?;
        replace(dir, CA_FILE, &self.trusted)?;
        replace(dir, NAMES_FILE, &names.join("\n"))?;
        replace(dir, KEY_FILE, &key.serialize_pem())?;
        Ok(replace(dir, CERTIFICATE_FILE, &params.signed_by(&key, &self.issuer)?.pem())?)
    }
}

fn certificate_params(subject: &str, names: Vec<String>, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + os::unix_time();
    params.distinguished_name.push(DnType::CommonName, subject);
    // The clocks of other hosts may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    // Python 3.13 and later reject a certificate without it.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Replaces a file atomically. Only the owner can read a key.
fn replace(dir: &Path, name: &str, content: &str) -> io::Result<()> {
    let access = if name.ends_with(".key") { Access::Private } else { Access::Default };
    let mut file = Replacement::with_suffix(&dir.join(name), ".new", access)?;
    file.write_all(content.as_bytes())?;
    file.commit()
}
