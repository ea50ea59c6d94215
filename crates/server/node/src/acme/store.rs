//! The files of one name at one authority. Each is replaced atomically, and only its owner can read it.
//!
//! A file that cannot be read counts as missing, so the node replaces it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use instant_acme::AccountCredentials;
use overlay_config::AcmeConfig;
use overlay_host::files::{self, Access};
use overlay_transport::public_tls::PublicCertificate;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

const ACCOUNT_FILE: &str = "account.json";
/// The key and the chain share a file, so that they always match.
const CERTIFICATE_FILE: &str = "certificate.pem";
const FAILURE_FILE: &str = "failure.json";

/// The reason why the last order failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct AcmeFailure {
    pub message: String,
    pub hint: String,
}

/// A file that cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {cause}", path.display())]
pub(super) struct WriteError {
    path: PathBuf,
    cause: io::Error,
}

/// A directory below `STATE_DIR/acme`.
#[derive(Debug, Clone)]
pub struct AcmeStore {
    dir: PathBuf,
}

impl AcmeStore {
    /// Locates the directory. It depends on the name and the authority, so changing either causes a new order.
    pub fn new(config: &AcmeConfig, state_dir: &Path) -> AcmeStore {
        let name = format!("{}-{:016x}", config.host, xxh3_64(config.directory.as_bytes()));
        AcmeStore { dir: state_dir.join("acme").join(name) }
    }

    /// Returns the last certificate, which may have expired.
    pub fn certificate(&self) -> Option<PublicCertificate> {
        PublicCertificate::from_pem(&self.read(CERTIFICATE_FILE)?).ok()
    }

    /// Returns the failure of the last order, unless it succeeded.
    pub fn failure(&self) -> Option<AcmeFailure> {
        serde_json::from_slice(&self.read(FAILURE_FILE)?).ok()
    }

    pub(super) fn account(&self) -> Option<AccountCredentials> {
        serde_json::from_slice(&self.read(ACCOUNT_FILE)?).ok()
    }

    /// Stores a key and its chain, and forgets the last failure.
    pub(super) fn write_certificate(&self, pem: &str) -> Result<(), WriteError> {
        self.remove(FAILURE_FILE);
        self.write(CERTIFICATE_FILE, pem.as_bytes())
    }

    pub(super) fn write_failure(&self, failure: &AcmeFailure) -> Result<(), WriteError> {
        self.write(FAILURE_FILE, &serde_json::to_vec(failure).expect("strings serialize"))
    }

    pub(super) fn write_account(&self, account: &AccountCredentials) -> Result<(), WriteError> {
        self.write(ACCOUNT_FILE, &serde_json::to_vec(account).expect("strings serialize"))
    }

    pub(super) fn remove_account(&self) {
        self.remove(ACCOUNT_FILE);
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.dir.join(name)).ok()
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), WriteError> {
        let path = self.dir.join(name);
        replace(&self.dir, &path, content).map_err(|cause| WriteError { path, cause })
    }

    /// Ignores errors: the file is usually absent, and the next write reports any other problem.
    fn remove(&self, name: &str) {
        let _ = fs::remove_file(self.dir.join(name));
    }
}

fn replace(dir: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    files::create_private_dir(dir)?;
    files::replace(path, content, Access::Private)
}
