//! Rejects requests that a browser sends on behalf of another site: cross-site request forgery and DNS rebinding.
//!
//! Every client on a host of the cluster has the read permission, including a browser. Without these checks, any page
//! that it displays could run queries. See <https://www.w3.org/TR/fetch-metadata/> for the `Sec-Fetch-*` headers.

use std::borrow::Cow;
use std::net::IpAddr;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;

use crate::access_policy::Permission;

/// The names and the other sites that a node accepts in HTTP requests.
#[derive(Debug, Clone, Default)]
pub struct AllowedSites {
    /// The names by which clients may address the node, besides IP addresses and `localhost`.
    pub host_names: Vec<String>,
    /// The origins whose pages may use the public and read routes, such as `https://example.org`.
    pub origins: Vec<String>,
}

impl AllowedSites {
    /// Fails unless the request addresses this node by an allowed name. This prevents DNS rebinding, in which a site
    /// points its own domain name at this host so that its pages can read the responses.
    pub(super) fn check_host_name(&self, head: &Parts) -> Result<(), Failure> {
        let Some(authority) = authority(head) else { return Ok(()) };
        let name = without_port(&authority);
        let is_address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
        let mut allowed_names = self.host_names.iter().map(String::as_str).chain(["localhost"]);
        if is_address || allowed_names.any(|allowed| name.trim_end_matches('.').eq_ignore_ascii_case(allowed)) {
            return Ok(());
        }
        let excerpt: String = name.chars().take(64).collect();
        let message = format!(
            "unexpected host name {excerpt:?}; use the node's IP address, or add the name to \"http_hosts\" in the \
             configuration"
        );
        Err(Failure::new(Reason::WrongNode, message))
    }

    /// Returns the request's origin if its pages may use routes with this permission.
    pub(super) fn allowed_origin(&self, head: &Parts, permission: Permission) -> Option<HeaderValue> {
        let origin = head
            .headers
            .get("origin")
            .filter(|_| matches!(permission, Permission::Public | Permission::Status | Permission::Read))?;
        self.origins
            .iter()
            .any(|allowed| origin.as_bytes().eq_ignore_ascii_case(allowed.as_bytes()))
            .then(|| origin.clone())
    }
}

/// Lets a page of `origin` send a request and read the response; see <https://fetch.spec.whatwg.org/#http-cors-protocol>.
pub(super) fn allow_origin(response: &mut HeaderMap, origin: HeaderValue) {
    response.insert("access-control-allow-origin", origin);
    // The wildcard does not cover `authorization`.
    response.insert("access-control-allow-headers", HeaderValue::from_static("*, authorization"));
    response.insert("access-control-expose-headers", HeaderValue::from_static("*"));
    response.append("vary", HeaderValue::from_static("origin"));
}

/// Fails if a page of another site may have initiated the request. Links to public routes are allowed. Links to other
/// routes are not, because a submitted form and a script that navigates send the same headers as a link.
pub(super) fn check_initiator(head: &Parts, permission: Permission) -> Result<(), Failure> {
    let header_equals = |name, value: &str| header(head, name).is_some_and(|actual| actual == value);
    let is_frame = header_equals("sec-fetch-dest", "iframe") && head.uri.path().starts_with("/public/");
    let is_link = head.method == Method::GET
        && header_equals("sec-fetch-mode", "navigate")
        // The content security policy of the response decides whether it may be shown in a frame.
        && (header_equals("sec-fetch-dest", "document") || is_frame);
    let is_public = matches!(permission, Permission::Public | Permission::Status);
    let refers_to_other_site = |name| {
        let own_authority = authority(head);
        header(head, name).is_some_and(|url| own_authority.is_none() || authority_of(&url) != own_authority.as_deref())
    };
    let site = header(head, "sec-fetch-site");
    let is_cross_site = match site.as_deref() {
        Some("same-origin" | "none") => false,
        Some(_) => !(is_public && is_link),
        None => !is_public && refers_to_other_site("referer"),
    };
    if is_cross_site || refers_to_other_site("origin") {
        let message = "requests from pages of other sites are rejected; enter the URL in the address bar, or let a site \
                       read data by adding it to \"http_origins\" in the configuration";
        return Err(Failure::new(Reason::CrossSiteRequest, message));
    }
    // Over plain HTTP, browsers send `Sec-Fetch-*` to loopback addresses only, and a page can suppress `Referer`. A
    // browser request without `Sec-Fetch-Site` may therefore come from any page. `Accept-Language` distinguishes real
    // browsers from programs that only imitate their user agent.
    let is_browser = header(head, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"))
        && head.headers.contains_key("accept-language");
    // Only a page of the same origin can add a header without a preflight request.
    let is_own_script = head.headers.contains_key("x-requested-with");
    if !is_public && is_browser && site.is_none() && !is_own_script {
        let message = "the browser sent no Sec-Fetch-Site header, so a page of another site may have made this \
                       request; use a loopback address, an HTTPS proxy, or a client such as curl";
        return Err(Failure::new(Reason::CrossSiteRequest, message));
    }
    Ok(())
}

/// Returns a header's value. Invalid bytes are replaced, so that a malformed header does not count as absent.
fn header<'a>(head: &'a Parts, name: &str) -> Option<Cow<'a, str>> {
    head.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

/// Returns the host and port that the request names: `:authority` in HTTP/2, `Host` in HTTP/1.
fn authority(head: &Parts) -> Option<Cow<'_, str>> {
    head.uri.authority().map(|authority| Cow::from(authority.as_str())).or_else(|| header(head, "host"))
}

fn authority_of(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split('/').next()
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}
