//! Enforces the [`crate::access_policy`] on every listener, before a request reaches its handler.
//!
//! The checks run in this order: the path is listed, the request does not come from a page of another site
//! (`cross_site`), and the caller has the permission. Handlers make only the decisions that depend on the message:
//! `Join` verifies its token, a handler that receives rows calls [`authorize_upload`], and the [`Principal`] determines
//! the billed team and the accessible tables and results.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use tonic::Status;

use crate::access_policy::{self, ApiKind, DEVICE_PATH, Permission};
use crate::authentication::Authenticator;
use crate::call_tracking::KeepAlive;
use crate::cluster_key::{ClusterKey, HEADER, SESSION_HEADER};
use crate::connector::Caller;
use crate::credential::{Credential, TOKEN_PREFIX, line_protocol_secret, presented_token};
use crate::cross_site;
use crate::grpc_status::to_status;
use crate::principal::Principal;
use crate::received_writes::ReceivedWrites;
use crate::refusals::{Attempt, Refusals};
use crate::request_buffers::UploadSwitch;

pub use crate::cross_site::AllowedSites;

const DEVICE_TOKENS_ONLY: &str = "this port has no TLS, and accepts only a token from `overlay device add` or \
                                  `overlay cluster token create --role append`";

/// Identifies callers that do not present the cluster key.
#[async_trait]
pub trait CallerTrust: Send + Sync + 'static {
    /// Fails unless clients on `host` have the read permission.
    async fn check_host(&self, host: IpAddr) -> Result<(), Failure>;

    /// Returns whether the cluster listens on loopback only and the caller runs as the same user as this node.
    async fn is_local_owner(&self, caller: &Caller) -> bool;
}

/// Decides whether a request may reach its handler.
#[derive(Clone)]
pub struct AccessControl {
    pub key: ClusterKey,
    /// `None` in a cluster without authentication, which relies on `trust` instead.
    pub authenticator: Option<Authenticator>,
    /// Verifies the tokens on the line protocol routes, which accept them in every cluster.
    pub line_authenticator: Authenticator,
    /// Whether this is the listener for devices. It has no TLS, so it accepts only the secrets that do the least harm
    /// if they are overheard: append tokens. It serves only the line protocol routes.
    pub is_for_devices: bool,
    pub trust: Arc<dyn CallerTrust>,
    pub sites: AllowedSites,
    /// Returns the current time, against which sessions expire.
    pub unix_time: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// Formats the rejection for a path that a frontend serves. Returns `None` for all other paths.
    pub frontend_rejection: fn(&str, &Failure) -> Option<Response>,
    pub received_writes: Arc<ReceivedWrites>,
    pub refusals: Arc<Refusals>,
}

/// Marks a `Join` request whose caller needs no token.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenExemption;

/// Records whether a request has the append permission.
#[derive(Clone)]
struct AppendCheck(Result<(), Failure>);

/// Fails unless the caller has the append permission.
pub fn check_append_permission(extensions: &Extensions) -> Result<(), Failure> {
    match extensions.get::<AppendCheck>() {
        Some(AppendCheck(result)) => result.clone(),
        None => Err(Failure::new(Reason::ClusterKey, "the credential of the call was not checked")),
    }
}

/// Checks the append permission, and exempts the rest of the request body from the limits on its size and total time.
/// The handler must consume the body as it arrives, and limit its size.
///
/// Returns the caller's access token, if it has used one. The rows must be sent to the Leader with that token.
pub fn authorize_upload(extensions: &Extensions, table: &str) -> Result<Option<Credential>, Failure> {
    let principal = Principal::of(extensions);
    let action = format!("upload to {table}");
    check_append_permission(extensions).inspect_err(|_| principal.audit(&format!("denied: {action}")))?;
    principal.check_table(table)?;
    principal.audit(&action);
    extensions.get::<UploadSwitch>().into_iter().for_each(UploadSwitch::turn_on);
    Ok(extensions.get().cloned())
}

/// Passes the request on if the policy allows it, and responds with the rejection otherwise.
pub async fn enforce(State(access): State<Arc<AccessControl>>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let is_served = !access.is_for_devices || access_policy::is_served_to_devices(&head.method, &head.uri);
    let Some((kind, permission)) = access_policy::lookup(head.uri.path()).filter(|_| is_served) else {
        let attempt = access.is_for_devices.then(|| Attempt::new(&access, &head));
        let response = not_found(Request::from_parts(head, body)).await;
        if let Some(attempt) = attempt {
            let message = "the path is unknown, or the method is not POST; use /device, or /write for line protocol";
            attempt.finish(Some(Failure::new(Reason::Malformed, message)), &response);
        }
        return response;
    };
    let origin = access.sites.allowed_origin(&head, permission).filter(|_| kind == ApiKind::Http);
    let authorization = access.authorize(&mut head, kind, permission, origin.is_some()).await;
    let attempt = access_policy::is_write(&head.method, &head.uri).then(|| Attempt::new(&access, &head));
    let mut response = match &authorization {
        Ok(()) if origin.is_some() && head.method == Method::OPTIONS => StatusCode::NO_CONTENT.into_response(),
        Ok(()) => access.run(Request::from_parts(head, body), permission, next).await,
        Err(failure) => match ((access.frontend_rejection)(head.uri.path(), failure), kind) {
            (Some(response), _) => response,
            (None, ApiKind::Grpc) => to_status(failure.clone()).into_http(),
            // This build has no HTTP frontend.
            (None, ApiKind::Http) => StatusCode::NOT_FOUND.into_response(),
        },
    };
    if let Some(attempt) = attempt {
        attempt.finish(authorization.err(), &response);
    }
    if response.status() == StatusCode::UNAUTHORIZED && access.authenticator.is_some() {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(origin) = origin {
        cross_site::allow_origin(response.headers_mut(), origin);
    }
    response
}

/// Responds, in the caller's protocol, that the path does not exist.
pub async fn not_found(request: Request) -> Response {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return Status::unimplemented("").into_http();
    }
    let message =
        "not found; the console is at /, queries go to /api/v1/query, and /api/v1/openapi.json lists all paths\n";
    (StatusCode::NOT_FOUND, message).into_response()
}

impl AccessControl {
    /// Identifies a caller in a protocol other than HTTP. Each query must also pass [`Principal::check_read`].
    pub async fn authorize_reader(&self, caller: &Caller, token: Option<&str>) -> Result<Principal, Failure> {
        match (&self.authenticator, caller.host) {
            (Some(authenticator), _) => {
                let principal = Principal::Token(authenticator.verify(token).await?);
                if principal.device().is_some() { Err(principal.deny("read or upload")) } else { Ok(principal) }
            }
            (None, Some(host)) => self.trust.check_host(host).await.map(|()| Principal::Anonymous),
            // Only a pipe within this process has no address.
            (None, None) => Ok(Principal::Anonymous),
        }
    }

    /// Checks a password that is the cluster key, in a protocol other than HTTP.
    pub fn authorize_operator(&self, password: Option<&str>) -> Result<Principal, Failure> {
        self.key.check(&Default::default(), password).map(|()| Principal::Operator)
    }

    /// Runs the handler of an authorized request.
    async fn run(&self, mut request: Request, permission: Permission, next: Next) -> Response {
        let principal = Principal::of(request.extensions());
        // Without authentication, the hosts of the cluster read anonymously.
        if (*principal != Principal::Anonymous || permission == Permission::Read)
            && let Some(Caller { lease: Some(lease), .. }) = request.extensions().get::<Caller>()
        {
            lease.mark_authorized();
        }
        let path = request.uri().path();
        let is_collector = permission == Permission::Append && access_policy::is_line_protocol(path);
        if is_collector || path.starts_with("/api/v1/public/") {
            // Collectors and visitors send many small requests, so their connections stay open. A write checks the
            // token again.
            let mut response = next.run(request).await;
            response.extensions_mut().insert(KeepAlive);
            return response;
        }
        let Some(authenticator) = &self.authenticator else {
            let mut response = next.run(request).await;
            // Dashboards send many small queries.
            if permission == Permission::Read && response.status().is_success() {
                response.extensions_mut().insert(KeepAlive);
            }
            return response;
        };
        let principal = principal.clone();
        let is_inspection = is_inspection(request.method(), request.uri().path());
        if matches!(permission, Permission::Tend | Permission::Admin) && !is_inspection {
            principal.audit(request.uri().path());
        }
        if let Principal::Token(token) = &principal {
            request = request.map(|body| authenticator.guard(body, token));
        }
        let upload = request.extensions().get::<UploadSwitch>().cloned().unwrap_or_default();
        let mut response = next.run(request).await;
        // A TLS handshake takes longer than a small query.
        if principal != Principal::Anonymous && response.status().is_success() {
            response.extensions_mut().insert(KeepAlive);
        }
        match principal {
            // The outcome of a change is always delivered, even if the change revoked the caller's own token.
            Principal::Token(token) if (permission == Permission::Read && !upload.is_on()) || is_inspection => {
                response.map(|body| authenticator.guard(body, &token))
            }
            _ => response,
        }
    }

    async fn authorize(
        &self,
        head: &mut Parts,
        kind: ApiKind,
        permission: Permission,
        has_allowed_origin: bool,
    ) -> Result<(), Failure> {
        // gRPC clients choose their authority freely, and browsers cannot speak HTTP/2 without TLS. With TLS, the
        // certificate determines the valid names. The line protocol routes grant nothing on account of the host.
        let is_line_protocol = access_policy::is_line_protocol(head.uri.path());
        if kind == ApiKind::Http && self.authenticator.is_none() && !is_line_protocol {
            self.sites.check_host_name(head)?;
        }
        if !has_allowed_origin {
            cross_site::check_initiator(head, permission)?;
        }
        let secret = if is_line_protocol { line_protocol_secret(head) } else { presented_token(&head.headers) };
        let line_secret = secret.as_deref().filter(|_| is_line_protocol);
        let key_check = match head.headers.get(SESSION_HEADER).filter(|_| kind == ApiKind::Http) {
            _ if self.is_for_devices => Err(Failure::new(Reason::AccessToken, DEVICE_TOKENS_ONLY)),
            Some(token) => self.key.check_session(token.as_bytes(), (self.unix_time)()),
            None => self.key.check(&head.headers, line_secret),
        };
        head.extensions.insert(AppendCheck(key_check.clone()));
        let Err(key_error) = key_check else {
            head.extensions.insert(TokenExemption);
            head.extensions.insert(Principal::Operator);
            return Ok(());
        };
        if permission == Permission::Append && line_secret.is_some_and(|secret| secret.starts_with(TOKEN_PREFIX)) {
            authorize_token(&self.line_authenticator, head, permission, secret, key_error).await?;
            let is_too_powerful = |token: &AccessToken| self.is_for_devices && token.role != AccessRole::Append;
            let principal = Principal::of(&head.extensions);
            return match principal.token().is_some_and(is_too_powerful) {
                true => {
                    principal.audit("denied: use the listener for devices");
                    Err(Failure::new(Reason::Forbidden, DEVICE_TOKENS_ONLY))
                }
                false => Ok(()),
            };
        }
        if let Some(authenticator) = self.authenticator.as_ref().filter(|_| !self.is_for_devices) {
            // A CORS preflight request carries no credentials, and does not reach a handler.
            let is_preflight = has_allowed_origin && head.method == Method::OPTIONS;
            return if is_preflight {
                Ok(())
            } else {
                authorize_token(authenticator, head, permission, secret, key_error).await
            };
        }
        let caller = head.extensions.get::<Caller>().cloned().unwrap_or_default();
        match permission {
            Permission::Public | Permission::Status => Ok(()),
            Permission::Read => self.authorize_reader(&caller, None).await.map(drop),
            Permission::Append
            | Permission::Annotate
            | Permission::Tend
            | Permission::Write
            | Permission::Admin
            | Permission::Peer => Err(key_error),
            Permission::Join => {
                if self.trust.is_local_owner(&caller).await {
                    head.extensions.insert(TokenExemption);
                }
                Ok(())
            }
        }
    }
}

/// Authorizes a request that has no valid cluster key by its token.
async fn authorize_token(
    authenticator: &Authenticator,
    head: &mut Parts,
    permission: Permission,
    secret: Option<String>,
    key_error: Failure,
) -> Result<(), Failure> {
    let role = match permission {
        Permission::Public | Permission::Join => return Ok(()),
        Permission::Peer => return Err(key_error),
        Permission::Status | Permission::Read => AccessRole::Read,
        Permission::Append => AccessRole::Append,
        Permission::Annotate | Permission::Write => AccessRole::Write,
        Permission::Tend | Permission::Admin => AccessRole::Admin,
    };
    if secret.is_none() && [HEADER, SESSION_HEADER].iter().any(|name| head.headers.contains_key(*name)) {
        return Err(key_error);
    }
    let token = authenticator.verify(secret.as_deref()).await?;
    let is_for_caretakers = matches!(permission, Permission::Annotate | Permission::Tend);
    let role = if is_for_caretakers && token.role == AccessRole::Caretaker { token.role } else { role };
    let require = |role| {
        let message =
            || format!("the request needs the role {role}, but the token {} has the role {}", token.name, token.role);
        if token.role >= role { Ok(()) } else { Err(Failure::new(Reason::Forbidden, message())) }
    };
    let path = if access_policy::is_device_route(head.uri.path()) { DEVICE_PATH } else { head.uri.path() };
    // Only writes and administrative requests can fail here. The console probes its role with the session route.
    if token.role < role && path != "/api/v1/session" {
        Principal::Token(token.clone()).audit(&format!("denied: {path}"));
    }
    require(role)?;
    if token.device.is_some() && !access_policy::is_line_protocol(path) {
        return Err(Principal::Token(token).deny("do anything but send the readings of its device"));
    }
    if role == AccessRole::Read && token.role == AccessRole::Append && !access_policy::is_needed_for_uploads(path) {
        return Err(Principal::Token(token).deny("read"));
    }
    if !token.tables.is_unrestricted() && !access_policy::is_table_scoped(path) {
        return Err(Principal::Token(token).deny(&format!("use {path}, which concerns all tables")));
    }
    if matches!(permission, Permission::Tend | Permission::Admin) && needs_confirmation(&head.method, path) {
        authenticator.authority.confirm(&token).await?;
    }
    let malformed =
        || Failure::new(Reason::AccessToken, "the access token is malformed; use `overlay cluster token create`");
    head.extensions.insert(secret.as_deref().and_then(Credential::token).ok_or_else(malformed)?);
    head.extensions.insert(AppendCheck(require(AccessRole::Append)));
    head.extensions.insert(Principal::Token(token));
    Ok(())
}

/// Returns whether an administrative request only reads state. The console polls these, so they are not audited.
fn is_inspection(method: &Method, path: &str) -> bool {
    match path {
        "/overlay.v1.Overlay/GetLogs" | "/overlay.v1.Overlay/GetWriteReport" => true,
        "/api/v1/writes" | "/api/v1/devices" => true,
        "/api/v1/backups" | "/api/v1/notifications" | "/api/v1/people" => method.is_safe(),
        _ if path.starts_with("/api/v1/jobs/") => method.is_safe(),
        _ => path.starts_with("/api/v1/logs/"),
    }
}

/// Returns whether the Leader must confirm the token of an administrative request, which takes a majority and a
/// writable disk. Inspections show why those are lacking, and the scheduled backup rescues the rows.
fn needs_confirmation(method: &Method, path: &str) -> bool {
    !is_inspection(method, path) && path != "/api/v1/back-up"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_settings_need_a_confirmed_token() {
        for path in ["/api/v1/backups", "/api/v1/notifications", "/api/v1/people", "/api/v1/jobs/air"] {
            assert!(!needs_confirmation(&Method::GET, path));
            for method in [Method::POST, Method::PATCH, Method::DELETE] {
                assert!(needs_confirmation(&method, path));
            }
        }
        assert!(!needs_confirmation(&Method::POST, "/api/v1/back-up"));
        assert!(!is_inspection(&Method::POST, "/api/v1/back-up"));
    }
}
