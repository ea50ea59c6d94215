//! Downloads small files over HTTP, with retries. No error contains the URL or the key.

use std::time::Duration;

use bytes::Bytes;
use chrono::DateTime;
use overlay_cluster::jobs::Endpoint;
use overlay_host::os;
use reqwest::header::{ETAG, HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH};
use reqwest::{Client, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use url::Url;

use super::FeedError;
use crate::http_client::{client_builder, describe};

const ATTEMPTS_MAX: u32 = 5;
/// The pause after the first failed attempt. It doubles after each.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The longest pause for a rate limit within a download, and the pause after a status 429 that states none.
const RATE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The time limit of one attempt.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a response. AirNow's files have about 1 MB.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The length from which a part of a URL, or the start of a key, is hidden in messages.
const SECRET_BYTES_MIN: usize = 6;

/// A client for one URL and the paths below it.
pub struct Downloader {
    client: Client,
    url: Url,
}

/// A request for a file.
#[derive(Default)]
pub(crate) struct Request<'a> {
    /// The path below the client's URL, or empty for that URL itself.
    pub path: &'a str,
    pub query: &'a [(&'a str, String)],
    pub etag: Option<&'a HeaderValue>,
    /// Whether a file without a final line end is truncated.
    pub has_lines: bool,
    /// Whether an error of the server often lasts for days, so that it is retried only once.
    pub may_stay_broken: bool,
}

/// The response to a [`Request`].
pub(super) enum Download {
    File {
        content: Bytes,
        etag: Option<HeaderValue>,
    },
    /// The file still has the given entity tag.
    Unchanged,
    Missing,
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("the URL is not an http:// or https:// URL")]
    InvalidUrl,
    #[error("the key or the name of its header is invalid; each must be one line of text")]
    InvalidKey,
    #[error("{0}")]
    Connection(String),
    #[error("the server responded with {0}")]
    Unavailable(StatusCode),
    #[error("the server responded with {0}; check the URL and the key")]
    Refused(StatusCode),
    #[error("the server responded with {0}; give the final URL, because redirects are not followed")]
    Redirected(StatusCode),
    #[error("the server responded with {status}, and demands a pause of {pause:?}")]
    Throttled { status: StatusCode, pause: Duration },
    #[error("the file exceeds {FILE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the file is truncated")]
    Truncated,
}

impl From<reqwest::Error> for DownloadError {
    fn from(error: reqwest::Error) -> DownloadError {
        DownloadError::Connection(describe(error))
    }
}

impl Downloader {
    /// Creates a client without connecting. Fails if the URL or the key is invalid.
    pub fn new(endpoint: &Endpoint) -> Result<Downloader, DownloadError> {
        let url = Url::parse(&endpoint.url).map_err(|_| DownloadError::InvalidUrl)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(DownloadError::InvalidUrl);
        }
        let mut headers = HeaderMap::new();
        if let Some(key) = &endpoint.key {
            let name = HeaderName::from_bytes(key.header.as_bytes()).map_err(|_| DownloadError::InvalidKey)?;
            let mut value = HeaderValue::from_str(&key.value).map_err(|_| DownloadError::InvalidKey)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(Downloader { client: client_builder(TIMEOUT).default_headers(headers).build()?, url })
    }

    /// Returns the last segment of the URL's path.
    pub(crate) fn file_name(&self) -> &str {
        self.url.path().rsplit('/').next().unwrap_or_default()
    }

    /// Requests a JSON document that must exist.
    pub(super) async fn json<T: DeserializeOwned>(&self, request: Request<'_>) -> Result<T, FeedError> {
        let content = self.content(&request).await?;
        serde_json::from_slice(&content)
            .map_err(|error| FeedError::Malformed(format!("unexpected response for {}: {error}", request.path)))
    }

    /// Requests a file that must exist.
    pub(crate) async fn content(&self, request: &Request<'_>) -> Result<Bytes, FeedError> {
        match self.get(request).await? {
            Download::File { content, .. } => Ok(content),
            _ => Err(FeedError::Missing(request.name())),
        }
    }

    /// Requests a file, up to [`ATTEMPTS_MAX`] times.
    pub(super) async fn get(&self, request: &Request<'_>) -> Result<Download, FeedError> {
        for attempt in 0..ATTEMPTS_MAX - 1 {
            let cause = match self.attempt(request).await {
                Ok(download) => return Ok(download),
                Err(cause) => cause,
            };
            let backoff = FIRST_PAUSE * (1 << attempt);
            match cause {
                DownloadError::Throttled { pause, .. } if pause <= RATE_PAUSE_MAX => sleep(pause.max(backoff)).await,
                DownloadError::Throttled { .. }
                | DownloadError::Refused(_)
                | DownloadError::Redirected(_)
                | DownloadError::TooLarge => {
                    return Err(request.error(cause));
                }
                DownloadError::Unavailable(_) if request.may_stay_broken && attempt > 0 => {
                    return Err(request.error(cause));
                }
                _ => sleep(backoff).await,
            }
        }
        self.attempt(request).await.map_err(|cause| request.error(cause))
    }

    async fn attempt(&self, request: &Request<'_>) -> Result<Download, DownloadError> {
        let mut url = self.url.clone();
        if !request.path.is_empty() {
            url.set_path(&format!("{}/{}", self.url.path().trim_end_matches('/'), request.path));
        }
        let mut builder = self.client.get(url).query(request.query);
        if let Some(etag) = request.etag {
            builder = builder.header(IF_NONE_MATCH, etag.clone());
        }
        let mut response = builder.send().await?;
        let status = response.status();
        let pause = demanded_pause(response.headers(), os::unix_time());
        match (status.as_u16(), pause) {
            (200, _) => {}
            (304, _) if request.etag.is_some() => return Ok(Download::Unchanged),
            (404, _) => return Ok(Download::Missing),
            (_, Some(pause)) => return Err(DownloadError::Throttled { status, pause }),
            (429, None) => return Err(DownloadError::Throttled { status, pause: RATE_PAUSE_MAX }),
            (300..400, None) => return Err(DownloadError::Redirected(status)),
            (408 | 500.., None) => return Err(DownloadError::Unavailable(status)),
            _ => return Err(DownloadError::Refused(status)),
        }
        let etag = response.headers().get(ETAG).cloned();
        let mut content = Vec::new();
        while let Some(bytes) = response.chunk().await? {
            if content.len() + bytes.len() > FILE_BYTES_MAX {
                return Err(DownloadError::TooLarge);
            }
            content.extend_from_slice(&bytes);
        }
        // The client has checked the length, but only if the server stated one.
        if request.has_lines && !content.ends_with(b"\n") {
            return Err(DownloadError::Truncated);
        }
        // The quota is used up, so the next request would be refused.
        if let Some(pause) = pause {
            sleep(pause.min(RATE_PAUSE_MAX)).await;
        }
        Ok(Download::File { content: content.into(), etag })
    }
}

impl Request<'_> {
    fn error(&self, cause: DownloadError) -> FeedError {
        FeedError::Download { name: self.name(), cause }
    }

    fn name(&self) -> String {
        String::from(if self.path.is_empty() { "the file" } else { self.path })
    }
}

/// Removes the key and the parts of the URL from a message, which may quote some of a response that repeats them.
pub(crate) fn redact(mut message: String, endpoint: &Endpoint) -> String {
    let mut secrets: Vec<String> = Vec::new();
    if let Some(key) = &endpoint.key {
        secrets.extend(key.value.split_whitespace().map(str::to_owned));
    }
    if let Ok(url) = Url::parse(&endpoint.url) {
        for part in [url.username(), url.password().unwrap_or_default(), url.path(), url.query().unwrap_or_default()] {
            secrets.extend(part.split(['/', '&', '=']).map(str::to_owned));
        }
        secrets.extend(url.query_pairs().map(|(_, value)| value.into_owned()));
    }
    for secret in &secrets {
        for start in (SECRET_BYTES_MIN..=secret.len()).rev().filter_map(|end| secret.get(..end)) {
            message = message.replace(start, "***");
        }
    }
    message
}

/// Reads `Retry-After` (RFC 9110, 10.2.3), or else OpenAQ's seconds until an exhausted quota is renewed.
fn demanded_pause(headers: &HeaderMap, unix_time: Duration) -> Option<Duration> {
    let text = match header(headers, "retry-after") {
        Some(text) => text,
        None if header(headers, "x-ratelimit-remaining") == Some("0") => header(headers, "x-ratelimit-reset")?,
        None => return None,
    };
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(Duration::from_secs(seconds));
    }
    let end_s = u64::try_from(DateTime::parse_from_rfc2822(text).ok()?.timestamp()).ok()?;
    Some(Duration::from_secs(end_s.saturating_sub(unix_time.as_secs())))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use overlay_cluster::jobs::ApiKey;

    use super::*;

    #[test]
    fn reads_a_pause_from_seconds_a_date_or_an_exhausted_quota() {
        for (name, value, expected) in [
            ("retry-after", "7", Some(7)),
            ("retry-after", "Thu, 01 Jan 1970 00:02:00 GMT", Some(20)),
            ("retry-after", "Thu, 01 Jan 1970 00:01:00 GMT", Some(0)),
            ("retry-after", "soon", None),
            ("x-ratelimit-remaining", "0", Some(42)),
            ("x-ratelimit-remaining", "1", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-ratelimit-reset", HeaderValue::from_static("42"));
            headers.insert(name, HeaderValue::from_static(value));
            assert_eq!(
                demanded_pause(&headers, Duration::from_secs(100)),
                expected.map(Duration::from_secs),
                "{value}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn gives_up_on_a_server_that_never_responds() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let downloader = Downloader::new(&Endpoint { url, key: None }).unwrap();
        let started = tokio::time::Instant::now();
        let error = downloader.content(&Request::default()).await.unwrap_err();
        assert!(error.to_string().contains("timed out"), "{error}");
        assert_eq!(started.elapsed().as_secs() / TIMEOUT.as_secs(), u64::from(ATTEMPTS_MAX));
    }

    #[test]
    fn hides_secrets_even_if_they_are_cut_or_decoded() {
        let key = ApiKey { header: "authorization".into(), value: "Bearer 0123456789".into() };
        let endpoint =
            Endpoint { url: "https://me:password@example.org/in-path?key=in%2Bquery".into(), key: Some(key) };
        let message = "key 01234567… password in-path in+query in%2Bquery".to_owned();
        assert_eq!(redact(message, &endpoint), "key ***… *** *** *** ***");
    }
}
