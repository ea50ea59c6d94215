//! The HTTP client with which the node calls webhooks and downloads files.

use std::error::Error;
use std::time::Duration;

use overlay_transport::public_hosts::resolve_public;
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};
use url::Url;

/// Configures a client for a URL that an administrator has given. It follows no redirect, which could pass a key to
/// another host, or turn a POST into a GET that succeeds without the body.
pub(crate) fn client_builder(timeout: Duration) -> ClientBuilder {
    Client::builder().timeout(timeout).redirect(Policy::none()).user_agent("overlay")
}

/// Returns a client for one URL that a caretaker has given. Fails if that leads to the node's own host or network.
pub(crate) async fn public_client(url: &str, timeout: Duration) -> Result<Client, String> {
    let url = Url::parse(url).map_err(|error| error.to_string())?;
    let host = url.host_str().unwrap_or_default();
    // The client replaces the port 0 by that of the URL.
    let addresses = resolve_public(host, 0).await.map_err(|error| error.to_string())?;
    // A proxy would look up the name again.
    client_builder(timeout).no_proxy().resolve_to_addrs(host, &addresses).build().map_err(describe)
}

/// Returns the innermost cause, such as `Connection refused`.
pub(crate) fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_that_leads_to_the_own_host_gets_no_client() {
        let error = public_client("http://localhost:1/secret", Duration::ZERO).await.unwrap_err();
        assert!(error.starts_with("localhost is on the node's own host"), "{error}");
    }
}
