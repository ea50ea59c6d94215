//! Downloads `http://`, `https://` and `s3://` URLs as blocking readers.

use std::io::{self, Read};
use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreExt};
use tokio::runtime::Runtime;
use url::Url;

use super::files::has_ignored_part;
use crate::{Error, Options};

/// The longest wait for a response, or for its next bytes. A whole download may take any time.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The interval at which a wait checks for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Receives the name and the bytes of a download.
type OnFile<'a> = dyn FnMut(String, &mut dyn Read) -> Result<(), Error> + 'a;

/// Passes each file of a URL to `on_file`, after passing their total size to `on_size` if it is known.
pub fn download(url: &str, options: &Options, on_size: &dyn Fn(u64), on_file: &mut OnFile<'_>) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let session = Session { runtime: runtime.map_err(|error| Error::unreadable("a URL", error))?, options };
    match url.strip_prefix("s3://") {
        Some(rest) => session.download_objects(rest, on_size, on_file),
        None => session.download_http(url, on_size, on_file),
    }
}

struct Session<'a> {
    runtime: Runtime,
    options: &'a Options,
}

impl Session<'_> {
    /// Uses the HTTP client directly, because the HTTP store refuses a response without a `Content-Length`.
    fn download_http(&self, url: &str, on_size: &dyn Fn(u64), on_file: &mut OnFile<'_>) -> Result<(), Error> {
        let url = Url::parse(url).map_err(|error| Error::usage(format!("invalid URL {url:?}: {error}")))?;
        // The user information and the query may be secret.
        let name = format!("{}{}", url.origin().ascii_serialization(), url.path());
        let client_options = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
        let client = ReqwestConnector::default().connect(&client_options).map_err(|error| failed(&name, &error))?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.as_str().parse().map_err(|error| failed(&name, &error))?;
        let response = self.wait(&name, client.execute(request))?;
        if !response.status().is_success() {
            return Err(Error::unreadable(&name, format!("the server responded with {}", response.status())));
        }
        let length = response.headers().get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
        length.into_iter().for_each(on_size);
        let stream = response.into_body().bytes_stream();
        on_file(name.clone(), &mut Download { session: self, name: &name, stream, pending: Bytes::new() })
    }

    /// Downloads one object, or all that are below a prefix that ends with `/` or that match a pattern.
    fn download_objects(&self, location: &str, on_size: &dyn Fn(u64), on_file: &mut OnFile<'_>) -> Result<(), Error> {
        let name = format!("s3://{location}");
        let (bucket, key) = location.split_once('/').unwrap_or((location, ""));
        let with_hint = |error: Error| {
            error.with_hint("set AWS_REGION, and either credentials or AWS_SKIP_SIGNATURE=true for a public bucket")
        };
        // The builder can change the limit on the duration of a request, but cannot remove it.
        let timeout = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
        let store = AmazonS3Builder::from_env().with_bucket_name(bucket).with_config(timeout, "7days").build();
        let store = store.map_err(|error| with_hint(failed(&name, &error)))?;
        let parse = |key: &str| Path::parse(key).map_err(|error| Error::usage(format!("invalid URL {name}: {error}")));

        let wildcard = key.find(['*', '?', '[']);
        let mut objects = Vec::new();
        if wildcard.is_some() || key.is_empty() || key.ends_with('/') {
            let prefix = &key[..key[..wildcard.unwrap_or(key.len())].rfind('/').unwrap_or(0)];
            let pattern = wildcard.map(|_| glob::Pattern::new(key)).transpose();
            let pattern = pattern.map_err(|error| Error::usage(format!("invalid pattern {name}: {error}")))?;
            let mut listing = store.list(Some(&parse(prefix)?));
            while let Some(object) = self.wait(&name, listing.try_next()).map_err(with_hint)? {
                let key = object.location.as_ref();
                let is_data = object.size > 0 && !has_ignored_part(key.strip_prefix(prefix).unwrap_or(key));
                if is_data && pattern.as_ref().is_none_or(|pattern| pattern.matches(key)) {
                    objects.push(object);
                }
            }
        } else {
            objects.push(self.wait(&name, store.head(&parse(key)?)).map_err(with_hint)?);
        }
        if objects.is_empty() {
            return Err(Error::input(format!("{name} has no files to import")));
        }
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        on_size(objects.iter().map(|object| object.size).sum());
        for object in objects {
            let name = format!("s3://{bucket}/{}", object.location);
            let stream = self.wait(&name, store.get(&object.location))?.into_stream().boxed();
            on_file(name.clone(), &mut Download { session: self, name: &name, stream, pending: Bytes::new() })?;
        }
        Ok(())
    }

    fn wait<T, E: std::error::Error>(
        &self,
        name: &str,
        future: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Error> {
        self.runtime.block_on(async {
            let mut future = pin!(future);
            for _ in 0..SILENCE_MAX.as_millis() / POLL_INTERVAL.as_millis() {
                self.options.check_cancelled()?;
                if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, &mut future).await {
                    return result.map_err(|error| failed(name, &error));
                }
            }
            Err(Error::unreadable(name, format!("the server sent nothing for {} s", SILENCE_MAX.as_secs())))
        })
    }
}

/// Describes an error with its root cause, which HTTP libraries leave out of their messages.
fn failed(name: &str, error: &dyn std::error::Error) -> Error {
    let cause = std::iter::successors(error.source(), |error| error.source()).last().map(ToString::to_string);
    match cause.filter(|cause| !error.to_string().contains(cause)) {
        Some(cause) => Error::unreadable(name, format!("{error}: {cause}")),
        None => Error::unreadable(name, error),
    }
}

struct Download<'a, E> {
    session: &'a Session<'a>,
    name: &'a str,
    stream: BoxStream<'static, Result<Bytes, E>>,
    pending: Bytes,
}

impl<E: std::error::Error> Read for Download<'_, E> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.is_empty() {
            match self.session.wait(self.name, self.stream.try_next()).map_err(io::Error::other)? {
                Some(bytes) => self.pending = bytes,
                None => {
                    // A finished stream must not be polled again.
                    self.stream = futures::stream::poll_fn(|_| std::task::Poll::Ready(None)).boxed();
                    return Ok(0);
                }
            }
        }
        (&mut self.pending).reader().read(buffer)
    }
}
