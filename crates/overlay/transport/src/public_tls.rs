//! The certificate of a public authority, which a listener presents beside that of the cluster's own authority.
//!
//! Each handshake gets one of three certificates:
//!
//! | The client asks for | Certificate |
//! |---|---|
//! | the public name and only the protocol `acme-tls/1` | the response to the pending challenge (RFC 8737) |
//! | the public name | the public one, once there is one |
//! | another name, or none | the cluster's |

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};

use crate::tls::provider;
use crate::x509::Validity;

const CHALLENGE_PROTOCOL: &[u8] = b"acme-tls/1";

/// A certificate or key that cannot be presented.
#[derive(Debug, thiserror::Error)]
pub enum UnusableCertificate {
    /// The parser's error is omitted, because it may quote the key.
    #[error("expected a private key and its certificates, in PEM")]
    Malformed,
    #[error(transparent)]
    Key(#[from] rustls::Error),
}

/// A certificate chain with its key.
#[derive(Debug, Clone)]
pub struct PublicCertificate {
    key: Arc<CertifiedKey>,
    /// The start of its validity, since the Unix epoch.
    pub not_before: Duration,
    /// The end of its validity, since the Unix epoch.
    pub not_after: Duration,
}

impl PublicCertificate {
    /// Parses a private key and a chain. The dates are not checked, because the clock may not be set yet.
    ///
    /// # Errors
    /// Fails if either is missing, or if the key is not that of the first certificate.
    pub fn from_pem(pem: &[u8]) -> Result<PublicCertificate, UnusableCertificate> {
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| UnusableCertificate::Malformed)?;
        let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
        let first = chain.first().ok_or(UnusableCertificate::Malformed)?;
        let Validity { not_before, not_after } = Validity::read(first).ok_or(UnusableCertificate::Malformed)?;
        let key = Arc::new(CertifiedKey::from_der(chain, key, &provider())?);
        Ok(PublicCertificate { key, not_before, not_after })
    }
}

/// A public host name and its certificates, which can be replaced while a listener uses them.
#[derive(Debug)]
pub struct PublicName {
    host: String,
    certificate: RwLock<Option<PublicCertificate>>,
    challenge: RwLock<Option<Arc<CertifiedKey>>>,
}

impl PublicName {
    /// Creates a name that has no certificate yet.
    pub fn new(host: String) -> PublicName {
        PublicName { host, certificate: RwLock::new(None), challenge: RwLock::new(None) }
    }

    /// Returns the certificate that new connections get.
    pub fn certificate(&self) -> Option<PublicCertificate> {
        self.certificate.read().clone()
    }

    /// Presents `certificate` to new connections.
    pub fn set_certificate(&self, certificate: PublicCertificate) {
        *self.certificate.write() = Some(certificate);
    }

    /// Answers the authority's challenge with a certificate, until [`PublicName::end_challenge`] is called.
    ///
    /// # Errors
    /// Fails if the key's algorithm is not supported.
    pub fn begin_challenge(
        &self,
        certificate: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<(), UnusableCertificate> {
        // `CertifiedKey::from_der` would reject the critical extension that holds the response.
        let key = provider().key_provider.load_private_key(key)?;
        *self.challenge.write() = Some(Arc::new(CertifiedKey::new(vec![certificate], key)));
        Ok(())
    }

    /// Stops answering challenges.
    pub fn end_challenge(&self) {
        *self.challenge.write() = None;
    }
}

/// Returns a copy of a listener's configuration that also serves `public`.
pub(crate) fn extend_config(own: &ServerConfig, public: &Arc<PublicName>) -> ServerConfig {
    let mut config = own.clone();
    config.alpn_protocols.push(CHALLENGE_PROTOCOL.to_vec());
    config.cert_resolver = Arc::new(Resolver { public: Arc::clone(public), own: Arc::clone(&own.cert_resolver) });
    config
}

#[derive(Debug)]
struct Resolver {
    public: Arc<PublicName>,
    own: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if !hello.server_name().is_some_and(|name| name.eq_ignore_ascii_case(&self.public.host)) {
            return self.own.resolve(hello);
        }
        if hello.alpn().is_some_and(|protocols| protocols.eq([CHALLENGE_PROTOCOL])) {
            return self.public.challenge.read().clone();
        }
        match self.public.certificate() {
            Some(certificate) => Some(certificate.key),
            None => self.own.resolve(hello),
        }
    }
}
