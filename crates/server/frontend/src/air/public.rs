//! The interface through which HTTP serves public pages.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::BoxFuture;
use overlay_cluster::publications::Publication;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use xxhash_rust::xxh3::xxh3_64;

/// The level of compression. A body is sent far more often than it is compressed, but a visitor may wait for that.
const GZIP_LEVEL: u32 = 3;

/// Provides the data of published tables. Except for previews, its results and failures are fit for any visitor.
pub trait PublicPages: Send + Sync + 'static {
    /// Returns the settings of a table's page, if it is published.
    fn publication(&self, table: &str) -> Option<Publication>;

    /// Returns the settings of all pages, ordered by table.
    fn publications(&self) -> Vec<Publication>;

    /// Returns the current state of all sites.
    fn sites<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<CachedBody, Failure>>;

    /// Computes the result of [`PublicPages::sites`] for these settings, without storing or caching anything.
    fn preview(&self, settings: Publication) -> BoxFuture<'_, Result<CachedBody, Failure>>;

    /// Returns the hourly values of the site with the given public ID.
    fn history<'a>(
        &'a self,
        table: &'a str,
        site: &'a str,
        period: Period,
    ) -> BoxFuture<'a, Result<CachedBody, Failure>>;

    /// Returns the hourly values of all sites in the last seven days, as CSV. Fails if any may be missing.
    fn hourly_csv<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<CachedBody, Failure>>;
}

/// The length of a public history.
#[derive(Debug, Clone, Copy)]
pub enum Period {
    Week,
    Month,
}

/// A response body that is encoded once and sent often. Cheap to clone.
#[derive(Clone)]
pub struct CachedBody {
    /// `None` if the body is too large to be kept without compression.
    pub(crate) plain: Option<Bytes>,
    pub(crate) gzip: Bytes,
    pub(crate) digest: u64,
}

impl CachedBody {
    /// Encodes and compresses a value.
    pub fn json(value: &serde_json::Value) -> CachedBody {
        let plain = Bytes::from(value.to_string());
        let compressed = CachedBody::compressed(|output| output.write_all(&plain));
        CachedBody { plain: Some(plain), ..compressed }
    }

    /// Compresses the bytes that `write` produces, and keeps only the result. `write` may fail only if its output does.
    pub fn compressed(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> CachedBody {
        let mut gzip = Vec::new();
        let mut output = BufWriter::new(GzEncoder::new(&mut gzip, Compression::new(GZIP_LEVEL)));
        write(&mut output).expect("memory can be written");
        // Dropping the writers flushes them, and ends the stream.
        drop(output);
        gzip.shrink_to_fit();
        CachedBody { plain: None, digest: xxh3_64(&gzip), gzip: gzip.into() }
    }
}

/// Returns the failure for an unknown page or site. It does not reveal whether a table exists.
pub fn not_published() -> Failure {
    Failure::new(Reason::NotPublished, "nothing is published at this address")
}
