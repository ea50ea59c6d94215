//! The cluster's certificate authority (CA), in `STATE_DIR/ca`.
//!
//! Keys are ECDSA P-256, which every supported client accepts. The authority's key and name never change, so every copy
//! of its certificate verifies all certificates that it issues.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_config::TLS_DIR;
use overlay_host::files::{self, Access, FileLock, Replacement};
use overlay_transport::tls::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, TlsFiles};
use overlay_transport::x509::{self, Validity};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, SerialNumber,
};

use super::schedule::{self, NO_EXPIRY};

/// The authority's directory within the state directory.
pub const CA_DIR: &str = "ca";
const CA_KEY_FILE: &str = "ca.key";
const CA_KEY_COPY_FILE: &str = "copy.key";
/// The certificate for ten years that Overlay 0.2.0 created, of which clients may still have copies.
const PREVIOUS_CA_FILE: &str = "previous.crt";
/// The names in the certificate beside it, one per line, in case that certificate is lost.
const NAMES_FILE: &str = "names";
const NODE_SUBJECT: &str = "Overlay node";

/// A failure to issue or store a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("the authority's key {} is unreadable or damaged", .0.display())]
    Key(PathBuf),
    #[error(transparent)]
    Signing(#[from] rcgen::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An authority. Hold [`Authority::lock`] from opening it until its files are stored.
pub struct Authority {
    state_dir: PathBuf,
    key: KeyPair,
    /// Its PEM certificate. It is a new one if the stored one expires, or if the two stored copies differ.
    certificate: String,
    /// That certificate, and those of other authorities that the operator has installed beside it.
    trusted: String,
    /// The stored certificate, if it is replaced because it expires.
    expiring: Option<String>,
}

impl Authority {
    /// Returns whether this host has an authority, even a damaged one.
    pub fn exists(state_dir: &Path) -> bool {
        [CA_KEY_FILE, CA_KEY_COPY_FILE].iter().any(|name| state_dir.join(CA_DIR).join(name).exists())
    }

    /// Waits until no other process changes the certificates of this host.
    pub fn lock(state_dir: &Path) -> io::Result<FileLock> {
        let dir = state_dir.join(CA_DIR);
        fs::create_dir_all(&dir)?;
        files::create_private_file(&dir.join("lock"))?;
        FileLock::acquire(&dir.join("lock"))
    }

    /// Locks and opens the authority, and creates it if there is none.
    pub fn open_or_create(state_dir: &Path) -> Result<(Authority, FileLock), AuthorityError> {
        let lock = Authority::lock(state_dir)?;
        if !Authority::exists(state_dir) {
            let dir = state_dir.join(CA_DIR);
            let key = generate_key()?;
            replace_all(vec![(dir.join(CA_FILE), self_sign(&key)?), (dir.join(CA_KEY_FILE), key.serialize_pem())])?;
        }
        Ok((Authority::open(state_dir)?, lock))
    }

    /// Reads the authority, and writes nothing.
    pub(super) fn open(state_dir: &Path) -> Result<Authority, AuthorityError> {
        let dir = state_dir.join(CA_DIR);
        let key = KeyPair::from_pem(&read_text(&dir.join(CA_KEY_FILE)))
            .or_else(|_| KeyPair::from_pem(&read_text(&dir.join(CA_KEY_COPY_FILE))))
            .map_err(|_| AuthorityError::Key(dir.join(CA_KEY_FILE)))?;
        let stored = read_text(&dir.join(CA_FILE));
        let installed = read_text(&state_dir.join(TLS_DIR).join(CA_FILE));
        let blocks = installed.split_inclusive("-----END CERTIFICATE-----");
        let (own, others): (Vec<&str>, Vec<&str>) = blocks.partition(|block| refers_to(block, &key));
        let is_intact = refers_to(&stored, &key) && own.iter().all(|copy| x509::decode(copy) == x509::decode(&stored));
        let is_kept = is_intact && expiry(&stored) == Some(NO_EXPIRY);
        let certificate = if is_kept { stored.clone() } else { self_sign(&key)? };

        let mut trusted = certificate.clone();
        // A file without this authority is that of an earlier one, which must not stay trusted.
        if !own.is_empty() {
            let is_readable = others.iter().all(|block| block.trim().is_empty() || x509::decode(block).is_some());
            if is_kept && is_readable {
                trusted.clone_from(&installed);
            } else {
                for block in others.iter().filter(|block| x509::decode(block).is_some()) {
                    trusted.push_str(block.trim());
                    trusted.push('\n');
                }
            }
        }
        let expiring = (is_intact && !is_kept).then_some(stored);
        Ok(Authority { state_dir: state_dir.to_owned(), key, certificate, trusted, expiring })
    }

    /// Writes a new key, its certificate and the trusted authorities to `dir`. The certificate is valid from the Unix
    /// time `now`, for `names`, the names that `dir` has, and loopback.
    pub fn issue(&self, mut names: Vec<String>, dir: &Path, now: Duration) -> Result<(), AuthorityError> {
        names.extend(stored_names(dir));
        Ok(self.store(&self.sign(names, schedule::starting_at(now))?, dir)?)
    }

    /// Creates a key, and its certificate for `names` and loopback.
    pub(super) fn sign(&self, names: Vec<String>, validity: Validity) -> Result<TlsFiles, AuthorityError> {
        let mut names = BTreeSet::from_iter(names);
        names.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
        let mut params = certificate_params(NODE_SUBJECT, Vec::from_iter(names), validity)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = generate_key()?;
        let certificate = params.signed_by(&key, &Issuer::new(authority_params()?, &self.key))?.pem();
        Ok(TlsFiles { ca: Some(Ok(self.trusted.clone())), certificate: Ok(certificate), key: Ok(key.serialize_pem()) })
    }

    /// Returns `tls` with the current certificates of the trusted authorities.
    pub(super) fn with_trusted(&self, tls: &TlsFiles) -> TlsFiles {
        TlsFiles { ca: Some(Ok(self.trusted.clone())), ..tls.clone() }
    }

    /// Writes those files of `dir` and of the authority that are missing or outdated.
    pub(super) fn store(&self, tls: &TlsFiles, dir: &Path) -> io::Result<()> {
        let own_dir = self.state_dir.join(CA_DIR);
        let certificate = tls.certificate.clone()?;
        let mut contents = vec![
            (own_dir.join(CA_KEY_FILE), self.key.serialize_pem()),
            (own_dir.join(CA_KEY_COPY_FILE), self.key.serialize_pem()),
        ];
        if dir == self.state_dir.join(TLS_DIR) {
            contents.extend(self.expiring.clone().map(|pem| (own_dir.join(PREVIOUS_CA_FILE), pem)));
            contents.push((own_dir.join(CA_FILE), self.certificate.clone()));
        }
        contents.push((dir.join(CA_FILE), self.trusted.clone()));
        contents.push((dir.join(NAMES_FILE), names_in(&certificate).join("\n")));
        contents.push((dir.join(KEY_FILE), tls.key.clone()?));
        contents.push((dir.join(CERTIFICATE_FILE), certificate));
        fs::create_dir_all(dir)?;
        replace_all(contents)
    }

    /// Returns whether this authority may replace the host's files, which it must not do with an operator's.
    /// `is_verified` is true if they pass all checks except for that of the dates.
    pub(super) fn owns(&self, tls: &TlsFiles, is_verified: bool) -> bool {
        let dir = self.state_dir.join(TLS_DIR);
        if dir.join(CERTIFICATE_FILE).is_symlink() || dir.join(KEY_FILE).is_symlink() {
            return false;
        }
        let certificate = tls.certificate.as_deref().unwrap_or_default();
        if refers_to(certificate, &self.key) {
            return true;
        }
        let der = x509::decode(certificate).unwrap_or_default();
        if is_verified || (Validity::read(&der).is_some() && !contains(&der, NODE_SUBJECT.as_bytes())) {
            return false;
        }
        // The certificate is missing or damaged, so the files beside it decide.
        match &tls.ca {
            Some(Ok(text)) => text.contains(self.certificate.trim()) || refers_to(text, &self.key),
            _ => tls.key == Err(io::ErrorKind::NotFound),
        }
    }

    /// Returns the Unix time at which the copies of the certificate that Overlay 0.2.0 created expire.
    pub(super) fn previous_expiry(&self) -> Option<Duration> {
        expiry(&read_text(&self.state_dir.join(CA_DIR).join(PREVIOUS_CA_FILE)))
    }
}

/// Returns the names in a PEM certificate.
pub fn names_in(pem: &str) -> Vec<String> {
    x509::decode(pem).and_then(|der| x509::read_names(&der)).unwrap_or_default()
}

/// Returns the well-formed names that were recorded with the certificate in `dir`.
pub fn stored_names(dir: &Path) -> Vec<String> {
    read_text(&dir.join(NAMES_FILE)).lines().filter(|line| is_name(line)).map(String::from).collect()
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
}

/// Returns whether a PEM certificate has the identifier of `key`, as that of its issuer or its subject. It is searched
/// for and not parsed, so that a damaged certificate is recognised too. This is never used to establish trust.
fn refers_to(pem: &str, key: &KeyPair) -> bool {
    let identifier = CertificateParams::default().key_identifier(key);
    x509::decode(pem).is_some_and(|der| contains(&der, &identifier))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn expiry(pem: &str) -> Option<Duration> {
    Some(Validity::read(&x509::decode(pem)?)?.not_after)
}

fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn self_sign(key: &KeyPair) -> Result<String, rcgen::Error> {
    let mut params = authority_params()?;
    // rcgen derives the serial number from the key, and Firefox rejects a second certificate with the same number.
    // The digest of a new key is a random one.
    let random = blake3::hash(generate_key()?.public_key_raw());
    params.serial_number = Some(SerialNumber::from_slice(&random.as_bytes()[..16]));
    Ok(params.self_signed(key)?.pem())
}

/// Returns parameters that depend on no clock. The authority does not expire, because it cannot update clients' copies.
fn authority_params() -> Result<CertificateParams, rcgen::Error> {
    let validity = Validity { not_before: Duration::ZERO, not_after: NO_EXPIRY };
    let mut params = certificate_params("Overlay CA", Vec::new(), validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn certificate_params(subject: &str, names: Vec<String>, dates: Validity) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_before = epoch + dates.not_before;
    params.not_after = epoch + dates.not_after;
    // Python 3.13 and later reject a certificate without it.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Reads a file that may be damaged. An unreadable one counts as empty.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Replaces the files whose content differs. All are written before the first is renamed, so that a full disk cannot
/// separate a key from its certificate. Only the owner can read a key.
fn replace_all(contents: Vec<(PathBuf, String)>) -> io::Result<()> {
    let mut replacements = Vec::new();
    for (path, content) in contents {
        if read_text(&path) == content {
            continue;
        }
        let is_key = path.extension().is_some_and(|extension| extension == "key");
        let mut file = Replacement::with_suffix(&path, ".new", if is_key { Access::Private } else { Access::Default })?;
        file.write_all(content.as_bytes())?;
        file.sync()?;
        replacements.push(file);
    }
    replacements.into_iter().try_for_each(Replacement::commit)
}

#[cfg(test)]
mod tests {
    use overlay_transport::tls::Identity;

    use super::*;

    #[test]
    fn extends_an_expiring_authority_without_invalidating_its_copies() {
        let state = tempfile::tempdir().unwrap();
        let dir = state.path().join(TLS_DIR);
        let (authority, _lock) = Authority::open_or_create(state.path()).unwrap();
        let mut params = authority_params().unwrap();
        params.not_after = rcgen::date_time_ymd(2036, 1, 1);
        let old = params.self_signed(&authority.key).unwrap().pem();
        let other = self_sign(&generate_key().unwrap()).unwrap();
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(CA_FILE), format!("{other}{old}")).unwrap();
        fs::write(state.path().join(CA_DIR).join(CA_FILE), &old).unwrap();

        let now = schedule::days(21_000);
        Authority::open(state.path()).unwrap().issue(Vec::new(), &dir, now).unwrap();
        let installed = read_text(&dir.join(CA_FILE));
        assert_eq!(expiry(&installed), Some(NO_EXPIRY));
        assert!(installed.contains(other.trim()) && !installed.contains(old.trim()));
        assert_eq!(authority.previous_expiry(), expiry(&old));
        let with_old_copy = TlsFiles { ca: Some(Ok(old)), ..TlsFiles::read(&dir) };
        Identity::new(&with_old_copy, &dir, "localhost", now).unwrap().verify().unwrap();
    }
}
