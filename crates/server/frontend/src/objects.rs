//! The interface through which HTTP manages the objects of the catalog, such as alerts and jobs.

use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_transport::credential::Credential;
use overlay_transport::objects::{ObjectRequest, Objects};

/// Passes requests about objects to the Leader.
pub trait ObjectForwarder: Send + Sync + 'static {
    /// Sends a request with the caller's access token, or else with the cluster key.
    fn forward(&self, request: ObjectRequest, token: Option<Credential>) -> BoxFuture<'_, Result<Objects, Failure>>;
}
