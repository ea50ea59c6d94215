//! Places one order with the authority, and explains its failures.

use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, KeyAuthorization,
    NewAccount, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use overlay_config::AcmeConfig;
use overlay_transport::public_tls::{PublicName, UnusableCertificate};
use rcgen::{CertificateParams, CustomExtension, KeyPair};

use super::store::{AcmeStore, WriteError};

/// The time limit of an order, including the validation.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit of a request or response. The largest is a chain of a few kilobytes.
const BODY_BYTES_MAX: usize = 1 << 20;
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(ORDER_TIMEOUT);
/// The prefix of the error types in RFC 8555, 6.7.
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

type BoxError = Box<dyn Error + Send + Sync>;

/// The reason why an order failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum OrderError {
    #[error("the authority reports: {}", .0.detail.as_deref().unwrap_or("an error without details"))]
    Refused(Problem),
    #[error("no usable response from the authority: {0}")]
    Exchange(String),
    #[error("the authority did not finish within {} s", ORDER_TIMEOUT.as_secs())]
    Timeout,
    #[error("the authority does not offer the challenge TLS-ALPN-01")]
    NoChallenge,
    #[error("cannot use {}: {cause}", path.display())]
    CaFile { path: PathBuf, cause: BoxError },
    #[error("cannot answer the challenge: {0}")]
    Challenge(#[from] rcgen::Error),
    #[error("the certificate is unusable: {0}")]
    Certificate(#[from] UnusableCertificate),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl From<instant_acme::Error> for OrderError {
    fn from(error: instant_acme::Error) -> OrderError {
        match error {
            instant_acme::Error::Api(problem) => OrderError::Refused(problem),
            instant_acme::Error::Timeout(_) => OrderError::Timeout,
            other => OrderError::Exchange(innermost_cause(&other)),
        }
    }
}

impl OrderError {
    /// Returns what the operator can do.
    pub fn hint(&self, config: &AcmeConfig) -> String {
        let AcmeConfig { host, directory, port, .. } = config;
        match (self, self.problem_type()) {
            (_, Some("dns")) => format!("give {host} a DNS record with the public address of this network"),
            (_, Some("connection" | "tls" | "unauthorized" | "incorrectResponse")) => format!(
                "check that {host} has the public address of this network, and that TCP port 443 of that address leads \
                 to port {port} of this machine"
            ),
            (_, Some("rateLimited")) => "wait until the authority's limit has passed".to_owned(),
            (OrderError::Exchange(_) | OrderError::Timeout, _) | (_, Some("serverInternal" | "badNonce")) => {
                format!("check this machine's clock, and that it can reach {directory}")
            }
            (OrderError::Write(_), _) => "check the free space and the permissions of that directory".to_owned(),
            _ => "check the settings under \"acme\" in the configuration".to_owned(),
        }
    }

    /// Returns the type of the authority's error, such as `dns`.
    fn problem_type(&self) -> Option<&str> {
        let OrderError::Refused(problem) = self else { return None };
        problem.r#type.as_deref()?.strip_prefix(PROBLEM_PREFIX)
    }
}

/// Returns the most specific description of an error, such as `Connection refused`.
fn innermost_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Orders a certificate for `name`, and returns a new key and its chain in PEM. Takes at most [`ORDER_TIMEOUT`].
pub(super) async fn place(config: &AcmeConfig, store: &AcmeStore, name: &PublicName) -> Result<String, OrderError> {
    // instant-acme panics on a malformed URL, also on one that the authority sends.
    let exchange = AssertUnwindSafe(exchange(config, store, name)).catch_unwind();
    let result = match tokio::time::timeout(ORDER_TIMEOUT, exchange).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(OrderError::Exchange("a URL or a header is malformed".to_owned())),
        Err(_) => Err(OrderError::Timeout),
    };
    name.end_challenge();
    if result.as_ref().is_err_and(|error| error.problem_type() == Some("accountDoesNotExist")) {
        store.remove_account();
    }
    result
}

async fn exchange(config: &AcmeConfig, store: &AcmeStore, name: &PublicName) -> Result<String, OrderError> {
    let account = open_account(config, store).await?;
    let identifiers = [Identifier::Dns(config.host.clone())];
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        // The authority remembers a recent validation.
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let mut challenge = authorization.challenge(ChallengeType::TlsAlpn01).ok_or(OrderError::NoChallenge)?;
        answer_challenge(name, &config.host, &challenge.key_authorization())?;
        challenge.set_ready().await?;
    }
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        let problem = failed_validation(&mut order).await?;
        return Err(problem.map_or(OrderError::Exchange("the order is invalid".to_owned()), OrderError::Refused));
    }
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&POLLING).await?;
    Ok(format!("{key}{chain}"))
}

/// Uses the stored account, or creates one and thereby accepts the authority's terms.
async fn open_account(config: &AcmeConfig, store: &AcmeStore) -> Result<Account, OrderError> {
    let builder = Account::builder_with_http(Box::new(Https::new(config)?));
    if let Some(credentials) = store.account() {
        return Ok(builder.from_credentials(credentials).await?);
    }
    let mailto = config.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact = mailto.as_deref();
    let request =
        NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder.create(&request, config.directory.clone(), None).await?;
    store.write_account(&credentials)?;
    Ok(account)
}

/// Presents the self-signed certificate of RFC 8737, 3, to the authority.
fn answer_challenge(name: &PublicName, host: &str, authorization: &KeyAuthorization) -> Result<(), OrderError> {
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.custom_extensions.push(CustomExtension::new_acme_identifier(authorization.digest().as_ref()));
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    Ok(name.begin_challenge(certificate.into(), key.into())?)
}

/// Returns the error of a challenge, which an invalid order need not repeat.
async fn failed_validation(order: &mut Order) -> Result<Option<Problem>, instant_acme::Error> {
    let mut authorizations = order.authorizations();
    let Some(authorization) = authorizations.next().await else { return Ok(None) };
    let mut authorization = authorization?;
    let state = authorization.refresh().await?;
    Ok(state.challenges.iter().find_map(|challenge| challenge.error.clone()))
}

/// Sends the requests of instant-acme.
struct Https(reqwest::Client);

impl Https {
    /// Trusts the system's authorities, and those of the configured file.
    fn new(config: &AcmeConfig) -> Result<Https, OrderError> {
        let mut builder = reqwest::Client::builder().https_only(true).timeout(REQUEST_TIMEOUT);
        if let Some(path) = &config.ca_file {
            for root in read_roots(path).map_err(|cause| OrderError::CaFile { path: path.clone(), cause })? {
                builder = builder.add_root_certificate(root);
            }
        }
        builder.build().map(Https).map_err(|error| OrderError::Exchange(innermost_cause(&error)))
    }
}

fn read_roots(path: &Path) -> Result<Vec<reqwest::Certificate>, BoxError> {
    let roots = reqwest::Certificate::from_pem_bundle(&std::fs::read(path)?)?;
    if roots.is_empty() {
        return Err("expected PEM certificates".into());
    }
    Ok(roots)
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let response = send(self.0.clone(), request.map(Body::new));
        Box::pin(response.map(|result| result.map_err(instant_acme::Error::Other)))
    }
}

async fn send(client: reqwest::Client, request: Request<Body>) -> Result<BytesResponse, BoxError> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await?;
    let request = reqwest::Request::try_from(Request::from_parts(parts, body))?;
    let response: Response<reqwest::Body> = client.execute(request).await?.into();
    let (parts, body) = response.map(Body::new).into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await?;
    Ok(BytesResponse { parts, body: Box::new(body) })
}
