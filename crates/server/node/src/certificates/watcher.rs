//! Keeps the certificate of a running node usable.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use overlay_config::TLS_DIR;
use overlay_runtime::environment::Environment;
use overlay_runtime::problems::{ProblemKind, Problems};
use overlay_transport::tls::{CERTIFICATE_FILE, Identity, NodeTls, TlsError, TlsFiles};
use overlay_transport::x509::Validity;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::authority::{self, Authority, AuthorityError};
use super::schedule::{self, days};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The wall-clock interval, in either direction, between attempts to renew or repair the files. It is also the time
/// that an operator has for replacing them one by one.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
const WARNING_MARGIN: Duration = days(30);

const REPLACE_REMEDY: &str = "If the machine's date is right, install a new certificate. `overlay cluster tls init` \
    issues one on the host that has the authority. Devices that send without TLS are not affected.";
const RENEWAL_REMEDY: &str = "Check the disk; the node retries every 10 minutes. If the key is lost, remove the \
    directories ca and tls from the state directory, and run `overlay cluster tls init`.";

/// Returns a warning if the certificate in `dir` is invalid at the Unix time `now`, or will be in 30 days.
pub fn date_warning(dir: &Path, validity: Validity, now: Duration) -> Option<String> {
    let state = if now < validity.not_before {
        "is not valid yet by this machine's clock"
    } else if now > validity.not_after {
        "has expired"
    } else if now + WARNING_MARGIN > validity.not_after {
        "will not be valid in 30 days"
    } else {
        return None;
    };
    Some(format!("the TLS certificate {} {state}", dir.join(CERTIFICATE_FILE).display()))
}

/// Loads a node's certificate files when they change, and renews or repairs those that this host's authority issued.
pub struct Watcher {
    pub tls: NodeTls,
    state_dir: PathBuf,
    dir: PathBuf,
    host: String,
    other_names: Vec<String>,
    problems: Arc<Problems>,
    /// The files when they were last read.
    stored: Option<TlsFiles>,
    /// The reason why `stored` is not in use, or would be rejected.
    defect: Option<String>,
    /// The files in use. They are newer than `stored` while the disk is not writable.
    presented: Option<Presented>,
    /// The Unix time of the last attempt to renew the files, or of their last change.
    attempted_at: Option<Duration>,
}

struct Presented {
    files: TlsFiles,
    validity: Validity,
    is_verified: bool,
    since: Instant,
}

impl Watcher {
    /// Creates the watcher of a node on `host`. It has no certificate until the first [`Watcher::check`].
    pub fn new(state_dir: &Path, host: &str, other_names: &[String], problems: Arc<Problems>) -> Watcher {
        Watcher {
            tls: NodeTls::default(),
            state_dir: state_dir.to_owned(),
            dir: state_dir.join(TLS_DIR),
            host: host.to_owned(),
            other_names: other_names.to_vec(),
            problems,
            stored: None,
            defect: None,
            presented: None,
            attempted_at: None,
        }
    }

    /// Calls [`Watcher::check`] periodically.
    pub async fn run(watcher: Arc<Mutex<Watcher>>, environment: Environment) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let watcher = Arc::clone(&watcher);
            let now = (environment.wall_clock)();
            if let Err(error) = environment.threads.run_blocking(move || watcher.lock().check(now)).await {
                tracing::warn!(%error, "cannot check the TLS certificates");
            }
        }
    }

    /// Reloads, renews or repairs the files as needed at the Unix time `now`. Blocks on the disk.
    pub fn check(&mut self, now: Duration) {
        let is_due = self.attempted_at.is_none_or(|time| time.abs_diff(now) >= RENEWAL_INTERVAL);
        if !is_due && self.stored == Some(TlsFiles::read(&self.dir)) {
            return;
        }
        self.attempted_at = Some(now);
        let lock = Authority::exists(&self.state_dir).then(|| Authority::lock(&self.state_dir));
        let files = TlsFiles::read(&self.dir);
        let is_changed = self.stored.as_ref() != Some(&files);
        let is_being_edited = is_changed && self.stored.is_some();
        if is_changed || self.defect.is_some() {
            self.defect = self.load(&files, now);
        }
        self.stored = Some(files.clone());
        if let Some(lock) = lock
            && !(is_being_edited && self.defect.is_some())
        {
            let result = match lock {
                Ok(_lock) => self.renew(&files, now, Ok(())),
                Err(error) => self.renew(&files, now, Err(error.into())),
            };
            let failure = result.err().map(|error| format!("cannot renew or store the TLS certificate: {error}"));
            self.report("renewal", failure, RENEWAL_REMEDY);
        }
        let warning = self.presented.as_ref().and_then(|presented| date_warning(&self.dir, presented.validity, now));
        self.report("dates", warning, REPLACE_REMEDY);
        self.report("files", self.defect.clone(), REPLACE_REMEDY);
    }

    /// Presents `files` unless those in use are better. Returns their defect, if they have one.
    fn load(&mut self, files: &TlsFiles, now: Duration) -> Option<String> {
        let identity = Identity::new(files, &self.dir, &self.host, now);
        let verified = identity.as_ref().map_err(TlsError::clone).and_then(Identity::verify);
        if let Some(current) = &self.presented
            && current.is_verified
        {
            let defect = match &verified {
                Err(error) => Some(error.to_string()),
                Ok(next) if current.validity.contains(now) && !next.contains(now) => {
                    date_warning(&self.dir, *next, now)
                }
                Ok(_) => None,
            };
            if let Some(defect) = defect {
                return Some(format!("{defect}; keeping the previous certificates"));
            }
        }
        // Clients may accept a certificate that this node cannot verify, for example because its own ca.crt is damaged.
        if let Ok(identity) = identity {
            let validity = identity.validity;
            let is_verified = verified.is_ok();
            self.presented = Some(Presented { files: files.clone(), validity, is_verified, since: Instant::now() });
            self.tls.present(identity);
            tracing::info!(dir = %self.dir.display(), "loaded the TLS certificates");
        }
        verified.err().map(|error| error.to_string())
    }

    /// Issues a certificate if one is needed, and then brings the `stored` files up to date, provided that the authority
    /// is `locked`. The certificate is presented even if it cannot be stored.
    fn renew(
        &mut self,
        stored: &TlsFiles,
        now: Duration,
        locked: Result<(), AuthorityError>,
    ) -> Result<(), AuthorityError> {
        let authority = Authority::open(&self.state_dir)?;
        let current = self.presented.as_ref().filter(|presented| presented.is_verified);
        let is_foreign = current.is_some_and(|current| !authority.owns(&current.files, true));
        if is_foreign || !authority.owns(stored, self.verify(stored, now).is_ok()) {
            return Ok(());
        }
        let age = current.map_or(Duration::ZERO, |current| current.since.elapsed());
        let mut files = authority.with_trusted(current.map_or(stored, |current| &current.files));
        let (period, mut names) = match self.verify(&files, now) {
            Ok(validity) => {
                let names = authority::names_in(files.certificate.as_deref().unwrap_or_default());
                (schedule::next_period(validity, now, age), names)
            }
            Err(_) => (Some(schedule::after_loss(now)), authority::stored_names(&self.dir)),
        };
        if let Some(period) = period {
            names.push(self.host.clone());
            names.extend_from_slice(&self.other_names);
            files = authority.sign(names, period)?;
            tracing::info!("renewed the TLS certificate");
        }
        if (period.is_some() || current.is_none())
            && let Some(defect) = self.load(&files, now)
        {
            self.defect = Some(defect);
            return Ok(());
        }
        if files != *stored || locked.is_ok() {
            locked?;
            authority.store(&files, &self.dir)?;
        }
        self.stored = Some(files);

        let repair = self.defect.take().map(|defect| format!("the node has replaced its TLS files ({defect})"));
        self.report("repair", repair, "Nothing needs to be done. If this happens again, replace the disk.");
        let is_expiring = authority.previous_expiry().is_some_and(|expiry| expiry.abs_diff(now) < WARNING_MARGIN);
        let notice = is_expiring.then(|| "copies of ca.crt from Overlay 0.2.0 are reaching their expiry".to_owned());
        self.report("authority", notice, "If a browser or a device has such a copy, give it the present tls/ca.crt.");
        Ok(())
    }

    fn verify(&self, files: &TlsFiles, now: Duration) -> Result<Validity, TlsError> {
        Identity::new(files, &self.dir, &self.host, now)?.verify()
    }

    /// Raises a problem and logs it once, or clears it if there is no `description`.
    fn report(&self, subject: &str, description: Option<String>, remedy: &str) {
        let Some(description) = description else {
            return self.problems.clear(ProblemKind::Certificate, subject);
        };
        let message = format!("Encrypted connections: {description}.");
        if self.problems.current().iter().all(|problem| problem.message != message) {
            tracing::warn!("{description}");
        }
        self.problems.raise(ProblemKind::Certificate, subject, message, remedy);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    const START: Duration = days(21_000);

    fn install() -> TempDir {
        let state = tempfile::tempdir().unwrap();
        let (authority, _lock) = Authority::open_or_create(state.path()).unwrap();
        authority.issue(vec!["air.example".to_owned()], &state.path().join(TLS_DIR), START).unwrap();
        state
    }

    fn boot(state: &TempDir, now: Duration) -> Watcher {
        let mut watcher = Watcher::new(state.path(), "127.0.0.1", &[], Arc::default());
        watcher.check(now);
        watcher
    }

    fn subjects(watcher: &Watcher) -> Vec<String> {
        watcher.problems.current().into_iter().map(|problem| problem.subject).collect()
    }

    /// Asserts that a client with the authority of `first` accepts the presented certificate.
    fn assert_accepted(watcher: &Watcher, first: &TlsFiles, now: Duration) {
        let files = TlsFiles { ca: first.ca.clone(), ..watcher.presented.as_ref().unwrap().files.clone() };
        assert!(Identity::new(&files, &watcher.dir, "air.example", now).unwrap().verify().unwrap().contains(now));
    }

    #[test]
    fn stays_valid_for_twelve_years() {
        let state = install();
        let mut watcher = boot(&state, START);
        let first = TlsFiles::read(&watcher.dir);
        for day in (0..4400).step_by(80) {
            assert_accepted(&watcher, &first, START + days(day));
            watcher.check(START + days(day));
            assert!(subjects(&watcher).is_empty());
        }
    }

    #[test]
    fn repairs_each_damaged_or_missing_file() {
        let state = install();
        let first = TlsFiles::read(&state.path().join(TLS_DIR));
        let mut now = START;
        for name in ["tls/node.crt", "tls/node.key", "tls/ca.crt", "tls/names", "ca/ca.crt", "ca/ca.key"] {
            let path = state.path().join(name);
            for twentieth in 0..=20 {
                println!("{name}, {twentieth}/20");
                let mut bytes = fs::read(&path).unwrap();
                let position = bytes.len() * twentieth / 20;
                if position < bytes.len() {
                    bytes[position] ^= 1 << (twentieth % 8);
                    fs::write(&path, bytes).unwrap();
                } else {
                    fs::remove_file(&path).unwrap();
                }
                now += days(350);
                assert_accepted(&boot(&state, now), &first, now);
                assert!(subjects(&boot(&state, now)).is_empty());
            }
        }
    }

    #[test]
    fn presents_a_renewal_that_it_cannot_store_and_stores_it_later() {
        let state = install();
        let first = TlsFiles::read(&state.path().join(TLS_DIR));
        let obstacle = state.path().join("tls/node.crt.new");
        fs::create_dir(&obstacle).unwrap();
        let now = START + days(800);
        let mut watcher = boot(&state, now);
        assert_accepted(&watcher, &first, now);
        assert_eq!(subjects(&watcher), ["renewal"]);
        assert!(TlsFiles::read(&watcher.dir) == first);

        let renewed = watcher.presented.as_ref().unwrap().files.clone();
        fs::remove_dir(obstacle).unwrap();
        watcher.check(now + RENEWAL_INTERVAL);
        assert!(TlsFiles::read(&watcher.dir) == renewed);
        assert!(subjects(&watcher).is_empty());
    }

    #[test]
    fn reports_and_keeps_the_files_of_another_authority() {
        let state = install();
        let other = install();
        for name in ["tls/ca.crt", "tls/node.crt", "tls/node.key"] {
            fs::copy(other.path().join(name), state.path().join(name)).unwrap();
        }
        assert_eq!(subjects(&boot(&state, START + days(800))), ["dates"]);
        fs::write(state.path().join("tls/node.crt"), "damaged").unwrap();
        let watcher = boot(&state, START);
        assert_eq!(subjects(&watcher), ["files"]);
        assert_eq!(TlsFiles::read(&watcher.dir).key, TlsFiles::read(&other.path().join(TLS_DIR)).key);
    }
}
