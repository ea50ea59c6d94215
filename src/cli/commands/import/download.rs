//! Downloads small text files over HTTP, with retries.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::{ClientOptions, HeaderValue};

use crate::cli::error::{CliError, Exit};

const ATTEMPTS_MAX: u32 = 5;
/// The pause after the first failed attempt. It doubles after each.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The time limit of one attempt.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a file. AirNow's have about 1 MB.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The response to a request for a file.
pub enum Download {
    File {
        content: Bytes,
        etag: Option<HeaderValue>,
    },
    /// The file still has the given entity tag.
    Unchanged,
    Missing,
}

/// A client for the files below one URL.
pub struct Downloader {
    client: HttpClient,
    base_url: String,
}

impl Downloader {
    pub fn new(base_url: &str) -> Result<Downloader, CliError> {
        if !url::Url::parse(base_url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err(CliError::new(
                Exit::USAGE,
                format!("--base-url {base_url:?} is not an http:// or https:// URL"),
            ));
        }
        let client =
            ReqwestConnector::default().connect(&ClientOptions::new().with_allow_http(true).with_timeout(TIMEOUT));
        let client = client.map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
        Ok(Downloader { client, base_url: base_url.trim_end_matches('/').to_owned() })
    }

    /// Requests a file, which must end with a line end.
    ///
    /// # Errors
    /// Returns the last failure after [`ATTEMPTS_MAX`] attempts.
    pub async fn get(&self, path: &str, etag: Option<&HeaderValue>) -> Result<Download, CliError> {
        for attempt in 0..ATTEMPTS_MAX - 1 {
            match self.attempt(path, etag).await {
                Ok(download) => return Ok(download),
                Err(_) => tokio::time::sleep(FIRST_PAUSE * (1 << attempt)).await,
            }
        }
        self.attempt(path, etag).await.map_err(|error| {
            CliError::with_cause(Exit::FAILED, format!("cannot download {path} in {ATTEMPTS_MAX} attempts"), &*error)
        })
    }

    async fn attempt(&self, path: &str, etag: Option<&HeaderValue>) -> Result<Download, Box<dyn std::error::Error>> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = format!("{}/{path}", self.base_url).parse()?;
        if let Some(etag) = etag {
            request.headers_mut().insert("if-none-match", etag.clone());
        }
        let response = self.client.execute(request).await?;
        match response.status().as_u16() {
            200 => {}
            304 if etag.is_some() => return Ok(Download::Unchanged),
            404 => return Ok(Download::Missing),
            _ => return Err(format!("the server responded with {}", response.status()).into()),
        }
        let etag = response.headers().get("etag").cloned();
        let mut body = response.into_body().bytes_stream();
        let mut content = Vec::new();
        while let Some(bytes) = body.try_next().await? {
            content.extend_from_slice(&bytes);
            if content.len() > FILE_BYTES_MAX {
                return Err(format!("the file exceeds {FILE_BYTES_MAX} bytes").into());
            }
        }
        // The client has checked the length, but only if the server stated one.
        if !content.ends_with(b"\n") {
            return Err("the file is truncated".into());
        }
        Ok(Download::File { content: content.into(), etag })
    }
}
