//! The interfaces through which HTTP manages alerts and serves public pages.

use std::io::Read;

use async_trait::async_trait;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use overlay_cluster::publications::Publication;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::credential::Credential;
use overlay_transport::objects::{ObjectRequest, Objects};
use xxhash_rust::xxh3::xxh3_64;

/// Passes requests about alerts to the Leader.
#[async_trait]
pub trait ObjectForwarder: Send + Sync + 'static {
    /// Sends a request with the caller's access token, or else with the cluster key.
    async fn forward(&self, request: ObjectRequest, token: Option<Credential>) -> Result<Objects, Failure>;
}

/// Provides the data of published tables. Everything that it returns, including failures, is fit for any visitor.
#[async_trait]
pub trait PublicPages: Send + Sync + 'static {
    /// Returns the settings of a table's page, if it is published.
    fn publication(&self, table: &str) -> Option<Publication>;

    /// Returns the current state of all sites, or the history of the site with the given public ID.
    async fn data(&self, table: &str, site: Option<&str>) -> Result<CachedJson, Failure>;
}

/// A response body that is encoded once and sent often. Cheap to clone.
#[derive(Clone)]
pub struct CachedJson {
    pub(crate) plain: Bytes,
    pub(crate) gzip: Bytes,
    pub(crate) digest: u64,
}

impl CachedJson {
    /// Encodes and compresses a value.
    pub fn new(value: &serde_json::Value) -> CachedJson {
        let plain = Bytes::from(value.to_string());
        let mut gzip = Vec::new();
        GzEncoder::new(&plain[..], Compression::fast()).read_to_end(&mut gzip).expect("memory can be read");
        CachedJson { digest: xxh3_64(&plain), plain, gzip: gzip.into() }
    }
}

/// Returns the failure for an unknown page or site. It does not reveal whether a table exists.
pub fn not_published() -> Failure {
    Failure::new(Reason::NotPublished, "nothing is published at this address")
}
