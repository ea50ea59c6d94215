//! Reads results directly from the host cache, which is accessible to the user that owns the host's nodes.
//!
//! No node does any work for such a read, so it bypasses admission control and is not billed.

use std::time::Duration;

use overlay_core::api::request::QuerySpec;
use overlay_host::CacheReader;

use crate::Client;
use crate::cached_result::CachedResult;

/// The timeout for requesting the data version. After it, the caller runs a normal query, which handles slow Leaders.
const VERSION_TIMEOUT: Duration = Duration::from_millis(200);

impl Client {
    /// Returns the cached result for the current data version, if there is one.
    ///
    /// While it holds a lease, the Leader confirms the version in the cache ten times per second. If the last
    /// confirmation is older than `age_max`, the version is requested from the Leader.
    pub async fn cached_result(
        &self,
        cache: &CacheReader,
        spec: &QuerySpec,
        age_max: Duration,
    ) -> Option<CachedResult> {
        let version = match cache.confirmed_version(age_max) {
            Some(version) => version,
            None => {
                // Results are cached only on the Leader's host; stop if no Leader has ever run here.
                cache.confirmed_version(Duration::MAX)?;
                let request = self.candidates.call_any(|node| node.data_version());
                tokio::time::timeout(VERSION_TIMEOUT, request).await.ok()?.ok()??
            }
        };
        CachedResult::decode(cache.get(&CachedResult::key(spec, version))?)
    }
}
