//! Chooses how a command connects to a cluster and which credential it presents.

use std::path::Path;
use std::sync::Arc;

use overlay_client::Client;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::credential::{Credential, TOKEN_PREFIX};
use overlay_transport::detour::DirectFirst;
use overlay_transport::tls::{DirectoryClient, TlsClient};

use super::error::{CliError, Exit};

/// Marks the address of a node that requires TLS.
pub const TLS_SCHEME: &str = "tls://";
/// Holds an access token. There is no flag for it, because other users can see a process's arguments.
const TOKEN_VARIABLE: &str = "OVERLAY_TOKEN";
/// Names a PEM file with the authorities to trust.
const CA_VARIABLE: &str = "OVERLAY_CA";

/// The connector and the credential for one cluster.
pub struct ClusterAccess {
    pub connector: SharedConnector,
    pub credential: Credential,
}

impl ClusterAccess {
    /// Connects with TLS if a certificate directory is given, which need not exist. The token and the authorities in
    /// the environment then take precedence over `key` and the directory. A token is never sent without TLS.
    pub fn new(tls_dir: Option<&Path>, key: ClusterKey) -> Result<ClusterAccess, CliError> {
        let Some(tls_dir) = tls_dir else {
            return Ok(ClusterAccess { connector: Arc::new(Tcp), credential: key.into() });
        };
        let connector: SharedConnector = match variable(CA_VARIABLE) {
            Some(file) => Arc::new(TlsClient::new(Some(Path::new(&file))).map_err(|error| {
                CliError::from_error(Exit::USAGE, &error).hint(format!("set {CA_VARIABLE} to the cluster's ca.crt"))
            })?),
            None => Arc::new(DirectoryClient(tls_dir.to_owned())),
        };
        let credential = variable(TOKEN_VARIABLE).map_or(Some(key.into()), |secret| Credential::token(secret.trim()));
        let credential = credential.ok_or_else(|| {
            let message = format!("{TOKEN_VARIABLE} is not a token: expected {TOKEN_PREFIX} and 64 hexadecimal digits");
            CliError::new(Exit::USAGE, message).hint("use the line that `overlay cluster token create` printed")
        })?;
        Ok(ClusterAccess { connector, credential })
    }

    /// Lets the member at `relay` relay the connections to members that this host cannot dial.
    pub fn through(&self, relay: &str) -> ClusterAccess {
        let connector = DirectFirst::through(Arc::clone(&self.connector), relay.to_owned(), self.credential.clone());
        ClusterAccess { connector: Arc::new(connector), credential: self.credential.clone() }
    }

    /// Returns a client that tries `addresses` in order. Call it within the runtime that drives its connections.
    pub fn client(&self, addresses: &[impl AsRef<str>]) -> Client {
        let addresses = addresses.iter().map(|address| address.as_ref().trim_start_matches(TLS_SCHEME).to_owned());
        Client::with_candidates(Arc::clone(&self.connector), addresses.collect())
            .with_credential(self.credential.clone())
    }
}

/// Returns whether the addresses or the environment indicate a cluster with TLS.
pub fn is_tls_requested(addresses: &[String]) -> bool {
    addresses.iter().any(|address| address.starts_with(TLS_SCHEME))
        || variable(TOKEN_VARIABLE).or_else(|| variable(CA_VARIABLE)).is_some()
}

/// Returns the URL of the console on the node at `address`.
pub fn console_url(address: &str, uses_tls: bool) -> String {
    format!("{}://{address}/", if uses_tls { "https" } else { "http" })
}

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(|value| value.to_string_lossy().into_owned())
}
