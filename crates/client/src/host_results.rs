//! Answers that lie in this host's cache, for the user who owns its nodes. They are read where they lie: no node works
//! for them, so admission does not see them and nobody is billed.

use std::time::Duration;

use overlay_core::api::request::QuerySpec;
use overlay_host::CacheReader;

use crate::Client;
use crate::cached_result::CachedAnswer;

/// A Leader that takes longer to tell the version is asked the usual way, which knows what to do about that.
const VERSION_TIMEOUT: Duration = Duration::from_millis(200);

impl Client {
    /// The answer over the current data, if the cache has it. Which data those are the Leader is asked, unless it has told
    /// the cache within `age_max`; it does so ten times a second.
    pub async fn cached(&self, cache: &CacheReader, spec: &QuerySpec, age_max: Duration) -> Option<CachedAnswer> {
        let version = match cache.confirmed_version(age_max) {
            Some(version) => version,
            None => {
                // Answers are kept on the host of their Leader.
                cache.confirmed_version(Duration::MAX)?;
                let asked = self.candidates.at_any(async |node| node.data_version().await);
                tokio::time::timeout(VERSION_TIMEOUT, asked).await.ok()?.ok()??
            }
        };
        CachedAnswer::decode(cache.get(&CachedAnswer::key(spec, version))?)
    }
}
