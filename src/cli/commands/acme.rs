//! The options of `overlay init` for a certificate that browsers trust, and the wait for it.

use std::time::{Duration, Instant};

use clap::Args;
use overlay_config::{ACME_DIRECTORY_DEFAULT, Config};
use overlay_host::shell::Shell;
use overlay_node::acme::{AcmeStore, ORDER_TIMEOUT};
use serde_json::json;

use crate::cli::error::{CliError, Exit};

/// The node reports the outcome of an order within its timeout, unless it has stopped.
const WAIT_MAX: Duration = ORDER_TIMEOUT.saturating_add(Duration::from_secs(10));
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct AcmeArgs {
    /// Obtain and renew a certificate for --host that browsers trust; this accepts the authority's terms of service
    ///
    /// The name must have the public address of this network, and TCP port 443 of that address must lead to
    /// --https-port of this machine. EMAIL is given to the authority as a contact.
    #[arg(long, value_name = "EMAIL", requires = "host")]
    acme: Option<Option<String>>,
    /// With --acme, the port for browsers, to which the router forwards port 443; 0 chooses a free one
    #[arg(long, value_name = "PORT", requires = "acme", default_value_t = 8443)]
    https_port: u16,
    /// With --acme, the directory of another authority [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL", requires = "acme")]
    acme_directory: Option<String>,
    /// With --acme, a PEM file of further authorities to trust when connecting to the directory
    #[arg(long, value_name = "FILE", requires = "acme")]
    acme_ca: Option<String>,
}

impl AcmeArgs {
    /// Returns the requested port for browsers, or `None` without `--acme`.
    pub fn https_port(&self) -> Option<u16> {
        self.acme.is_some().then_some(self.https_port)
    }

    /// Returns the value of the configuration key `acme`.
    pub fn to_json(&self, host: &str) -> String {
        let mut object = json!({ "host": host });
        let email = self.acme.clone().flatten();
        for (key, value) in [("email", &email), ("directory", &self.acme_directory), ("ca_file", &self.acme_ca)] {
            if let Some(value) = value {
                object[key] = json!(value);
            }
        }
        object.to_string()
    }
}

/// Waits for the outcome of the node's first order. Returns the URL for browsers, or `None` if ACME is not configured.
///
/// # Errors
/// Fails with the authority's reason and a remedy. The node keeps running and retries.
pub fn wait_for_certificate(config: &Config) -> Result<Option<String>, CliError> {
    let Some(acme) = &config.leader().acme else { return Ok(None) };
    let authority = if acme.directory == ACME_DIRECTORY_DEFAULT {
        "Let's Encrypt (https://letsencrypt.org/repository/)"
    } else {
        acme.directory.as_str()
    };
    eprintln!("ordering a certificate for {}; --acme accepts the terms of service of {authority}", acme.host);
    let store = AcmeStore::new(acme, &config.state_dir);
    let deadline = Instant::now() + WAIT_MAX;
    while store.certificate().is_none() {
        if let Some(failure) = store.failure() {
            let restart = Shell::current().and("overlay down", "overlay up --detach");
            return Err(CliError::new(Exit::FAILED, failure.message).hint(format!(
                "{}. The node keeps running and retries; to retry now, run `{restart}`, and then `overlay doctor`",
                failure.hint
            )));
        }
        if Instant::now() > deadline {
            let message = format!("{} has no certificate after {} s", acme.host, WAIT_MAX.as_secs());
            return Err(CliError::new(Exit::FAILED, message).hint("see `overlay doctor` and the log in logs/"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Some(acme.url()))
}
