//! Obtains and renews a certificate that browsers trust, by ACME (RFC 8555) with the challenge TLS-ALPN-01 (RFC 8737).
//!
//! Only the HTTP-only port presents it. The main port and the PostgreSQL port keep the certificate of the cluster's own
//! authority, so their clients never depend on the public one. No failure here stops the node.
//!
//! - `order` talks to the authority.
//! - `store` keeps the account, the certificate and the last failure in files, which commands also read.

mod order;
mod store;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_config::AcmeConfig;
use overlay_host::os;
use overlay_runtime::problems::{ProblemKind, Problems};
use overlay_transport::public_tls::{PublicCertificate, PublicName};
use tokio::time::sleep;

pub use self::order::ORDER_TIMEOUT;
use self::order::OrderError;
pub use self::store::{AcmeFailure, AcmeStore};

/// The first delay after a failure, which then doubles. That allows five attempts in the first hour, which is Let's
/// Encrypt's limit on failed validations (<https://letsencrypt.org/docs/rate-limits/>).
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2 * 60);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(6 * 3600);
/// The longest time between two readings of the wall clock. On a machine without a battery, it jumps after booting.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the certificate of one public name valid.
#[derive(Clone)]
pub(crate) struct Renewer {
    config: AcmeConfig,
    store: AcmeStore,
    pub name: Arc<PublicName>,
}

impl Renewer {
    /// Loads the stored certificate, if there is one.
    pub fn open(config: &AcmeConfig, state_dir: &Path) -> Renewer {
        let store = AcmeStore::new(config, state_dir);
        let name = Arc::new(PublicName::new(config.host.clone()));
        if let Some(certificate) = store.certificate() {
            name.set_certificate(certificate);
        }
        Renewer { config: config.clone(), store, name }
    }

    /// Orders a certificate whenever there is none, or two thirds of its lifetime have passed.
    pub async fn run(self, problems: Arc<Problems>) -> Infallible {
        let mut failures = 0;
        loop {
            if let Some(PublicCertificate { not_before, not_after, .. }) = self.name.certificate() {
                let remaining = time_until_renewal(not_before, not_after, os::unix_time());
                if !remaining.is_zero() {
                    problems.clear(ProblemKind::Certificate, &self.config.host);
                    sleep(remaining.min(CLOCK_INTERVAL)).await;
                    continue;
                }
            }
            let delay = match self.renew().await {
                Ok(PublicCertificate { not_before, not_after, .. }) => {
                    failures = 0;
                    problems.clear(ProblemKind::Certificate, &self.config.host);
                    pause_after_order(not_before, not_after, os::unix_time())
                }
                Err(error) => {
                    let delay = retry_delay(failures);
                    failures += 1;
                    self.report(&error, delay, &problems);
                    delay
                }
            };
            sleep(delay).await;
        }
    }

    /// Orders a certificate, presents it and stores it.
    async fn renew(&self) -> Result<PublicCertificate, OrderError> {
        let host = &self.config.host;
        tracing::info!("ordering a certificate for {host} from {}", self.config.directory);
        let pem = order::place(&self.config, &self.store, &self.name).await?;
        let certificate = PublicCertificate::from_pem(pem.as_bytes())?;
        // It is presented even if it cannot be stored. Otherwise a full disk would use up the authority's limits.
        self.name.set_certificate(certificate.clone());
        self.store.write_certificate(&pem)?;
        tracing::info!("obtained a certificate for {host}");
        Ok(certificate)
    }

    /// Logs and raises a failure, and records it for `init` and `doctor`.
    fn report(&self, error: &OrderError, delay: Duration, problems: &Problems) {
        let message = format!("cannot obtain a certificate for {}: {error}", self.config.host);
        let hint = error.hint(&self.config);
        tracing::warn!(retry_in_s = delay.as_secs(), "{message}; {hint}");
        let remedy = format!("The node retries. If this persists: {hint}.");
        problems.raise(ProblemKind::Certificate, &self.config.host, format!("The node {message}."), remedy);
        if let Err(error) = self.store.write_failure(&AcmeFailure { message, hint }) {
            tracing::warn!(%error, "cannot record the failure");
        }
    }
}

/// Returns the time until two thirds of a certificate's lifetime have passed. Times are since the Unix epoch.
fn time_until_renewal(not_before: Duration, not_after: Duration, now: Duration) -> Duration {
    (not_after - not_after.saturating_sub(not_before) / 3).saturating_sub(now)
}

/// Returns how long to ignore the wall clock after an order. If it is far ahead, every new certificate seems due.
fn pause_after_order(not_before: Duration, not_after: Duration, now: Duration) -> Duration {
    if !time_until_renewal(not_before, not_after, now).is_zero() {
        return Duration::ZERO;
    }
    (not_after.saturating_sub(not_before) / 3).max(Duration::from_secs(1))
}

/// Returns the delay after a failure that follows `earlier_failures` others.
fn retry_delay(earlier_failures: u32) -> Duration {
    RETRY_DELAY_MIN.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(RETRY_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(count: u64) -> Duration {
        Duration::from_secs(count * 86_400)
    }

    #[test]
    fn renews_after_two_thirds_of_the_lifetime() {
        for (now, expected) in [(0, 1060), (1000, 60), (1059, 1), (1060, 0), (2000, 0)] {
            assert_eq!(time_until_renewal(days(1000), days(1090), days(now)), days(expected), "on day {now}");
        }
        assert_eq!(time_until_renewal(days(9), days(3), days(5)), days(0), "the dates are reversed");
    }

    #[test]
    fn clock_that_is_ahead_does_not_repeat_orders() {
        assert_eq!(pause_after_order(days(1000), days(1090), days(1000)), days(0));
        assert_eq!(pause_after_order(days(1000), days(1090), days(1070)), days(30));
    }

    #[test]
    fn retries_at_most_five_times_an_hour_and_at_least_every_six_hours() {
        let until_sixth_attempt: Duration = (0..5).map(retry_delay).sum();
        assert!(until_sixth_attempt > Duration::from_secs(3600));
        assert_eq!([8, 32, u32::MAX].map(retry_delay), [Duration::from_secs(6 * 3600); 3]);
    }

    /// Certificates write years from 2050 in another format.
    #[test]
    fn reads_both_formats_of_dates_and_rejects_damaged_files() {
        let mut params = rcgen::CertificateParams::new(["air.example.org".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2050, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let chain = params.self_signed(&key).unwrap().pem();
        let pem = format!("{}{chain}", key.serialize_pem());
        let certificate = PublicCertificate::from_pem(pem.as_bytes()).unwrap();
        assert_eq!((certificate.not_before.as_secs(), certificate.not_after.as_secs()), (946_684_800, 2_524_608_000));

        let with_other_key = format!("{}{chain}", rcgen::KeyPair::generate().unwrap().serialize_pem());
        for damaged in ["", chain.as_str(), &pem[..pem.len() - 100], with_other_key.as_str()] {
            assert!(PublicCertificate::from_pem(damaged.as_bytes()).is_err());
        }
    }
}
