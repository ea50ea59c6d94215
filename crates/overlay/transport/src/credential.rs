//! The secret with which a client proves its permissions: the cluster key or an access token.

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::access_policy::is_device_route;
use crate::cluster_key::{ClusterKey, KEY_HEX_DIGITS};

/// Precedes the hexadecimal digits of an access token, so that secret scanners can recognize it.
pub const TOKEN_PREFIX: &str = "ovl_";
/// The number of digits in a device's token. Others have 64, but some firmware limits a password to 64 characters.
pub const DEVICE_TOKEN_DIGITS: usize = 32;

/// The secret that authenticates a request. The default is an empty key, which adds no header.
#[derive(Clone)]
pub enum Credential {
    Key(ClusterKey),
    /// The value of the `authorization` header.
    Token(AsciiMetadataValue),
}

impl Default for Credential {
    fn default() -> Credential {
        Credential::Key(ClusterKey::default())
    }
}

impl Credential {
    /// Wraps the secret of an access token. Returns `None` if it does not have the form of one.
    pub fn token(secret: &str) -> Option<Credential> {
        let digits = secret.strip_prefix(TOKEN_PREFIX)?;
        let is_token =
            [DEVICE_TOKEN_DIGITS, 64].contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut value = AsciiMetadataValue::try_from(format!("Bearer {secret}")).ok().filter(|_| is_token)?;
        // Keeps the token out of the debug output of requests.
        value.set_sensitive(true);
        Some(Credential::Token(value))
    }

    /// Returns the [hash](token_hash) of an access token, or `None` for the cluster key.
    pub fn token_hash(&self) -> Option<String> {
        let Credential::Token(value) = self else { return None };
        Some(token_hash(value.to_str().unwrap_or_default().trim_start_matches("Bearer ")))
    }

    /// Adds the credential to a call's metadata.
    pub fn attach(&self, metadata: &mut MetadataMap) {
        match self {
            Credential::Key(key) => key.attach(metadata),
            Credential::Token(value) => drop(metadata.insert("authorization", value.clone())),
        }
    }
}

impl From<ClusterKey> for Credential {
    fn from(key: ClusterKey) -> Credential {
        Credential::Key(key)
    }
}

impl Interceptor for Credential {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.attach(request.metadata_mut());
        Ok(request)
    }
}

/// Returns the hash under which a token is stored. The secret has at least 128 random bits, so it needs no salt or stretching.
pub fn token_hash(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_string()
}

/// Returns the secret that a client of InfluxDB presents: that of [`presented_token`], or the parameter `p`. If it has
/// both, the parameter is used unless the header has the form of a token or a key, because some always send `root:root`.
pub(super) fn line_protocol_secret(head: &Parts) -> Option<String> {
    if is_device_route(head.uri.path())
        && let Some(token) = token_anywhere(head)
    {
        return Some(token);
    }
    let parameters = head.uri.query().unwrap_or_default().split('&');
    let parameter = parameters.filter_map(|pair| pair.strip_prefix("p=")).find(|value| !value.is_empty());
    let is_plausible = |secret: &String| secret.starts_with(TOKEN_PREFIX) || secret.len() == KEY_HEX_DIGITS;
    let in_header = presented_token(&head.headers).filter(|secret| parameter.is_none() || is_plausible(secret));
    in_header.or(parameter.map(str::to_owned))
}

/// Returns the first token in the credentials, the path, the query or any header. A device may offer only one of them.
pub(super) fn token_anywhere(head: &Parts) -> Option<String> {
    let presented = presented_token(&head.headers).unwrap_or_default();
    let headers = head.headers.values().filter_map(|value| value.to_str().ok());
    let places = [presented.as_str(), head.uri.path(), head.uri.query().unwrap_or_default()].into_iter().chain(headers);
    let mut words = places.flat_map(|text| text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_'));
    words.find(|word| word.starts_with(TOKEN_PREFIX)).map(str::to_owned)
}

/// Returns the secret of a request: a Bearer token (RFC 6750), the password of Basic authentication (RFC 7617), or
/// InfluxDB's `Token SECRET` or `Token USER:SECRET`.
pub fn presented_token(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().to_owned()),
        "token" => value.trim().rsplit(':').next().map(str::to_owned),
        "basic" => {
            // ADBC omits the padding.
            let decoded = STANDARD_NO_PAD.decode(value.trim().trim_end_matches('=')).ok()?;
            Some(str::from_utf8(&decoded).ok()?.split_once(':')?.1.to_owned())
        }
        _ => None,
    }
}
