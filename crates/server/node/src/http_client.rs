//! The HTTP client with which the node calls webhooks and downloads files.

use std::error::Error;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};

/// Configures a client for a URL that an administrator has given. It follows no redirect, which could pass a key to
/// another host, or turn a POST into a GET that succeeds without the body.
pub(crate) fn client_builder(timeout: Duration) -> ClientBuilder {
    Client::builder().timeout(timeout).redirect(Policy::none()).user_agent("overlay")
}

/// Returns the innermost cause, such as `Connection refused`.
pub(crate) fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
