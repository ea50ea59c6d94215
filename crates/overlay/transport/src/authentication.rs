//! Verifies access tokens, and ends the requests and responses of tokens that cease to be valid.
//!
//! A node's replica of the tokens may lack a revocation. The evidence that a request needs depends on its effect:
//!
//! | Request | The token is valid according to |
//! |---|---|
//! | Any | This node, once it has synchronised with the members that it can reach. |
//! | A write | Also the Leader, when it plans the write. Uploads are passed on with their own token. |
//! | An administrative action | Also the Leader, before the handler runs; see [`TokenAuthority::confirm`]. |

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use overlay_cluster::tokens::{AccessToken, TokenTable};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::RwLock;

use crate::credential::token_hash;
use crate::grpc_status::to_status;

/// Relates this node's replica of the tokens to the state of the cluster.
#[async_trait]
pub trait TokenAuthority: Send + Sync + 'static {
    /// Waits until the replica has caught up after a start or a pause.
    async fn wait_until_synchronized(&self) -> Result<(), Failure>;

    /// Fails unless `token` is valid in a state that includes every revocation acknowledged before the call.
    async fn confirm(&self, token: &AccessToken) -> Result<(), Failure>;
}

/// Returns the token with this hash.
///
/// # Errors
/// `ACCESS_TOKEN` if the token is unknown, revoked, or expired at the Unix time `now`.
pub fn valid_token<'a>(tokens: &'a TokenTable, hash: &str, now: Duration) -> Result<&'a AccessToken, Failure> {
    let token = tokens.get(hash).filter(|token| !token.is_invitation());
    let token = token.ok_or_else(|| Failure::new(Reason::AccessToken, "the access token is unknown"))?;
    match token.invalid_state(now.as_secs()) {
        Some(state) => Err(Failure::new(Reason::AccessToken, format!("the access token {} is {state}", token.name))),
        None => Ok(token),
    }
}

/// Checks tokens against this node's replica of the table.
#[derive(Clone)]
pub struct Authenticator {
    pub tokens: Arc<RwLock<TokenTable>>,
    pub authority: Arc<dyn TokenAuthority>,
    /// Returns the current time, against which tokens expire.
    pub unix_time: fn() -> Duration,
}

impl Authenticator {
    /// Returns the token that has this secret.
    ///
    /// # Errors
    /// `ACCESS_TOKEN` if the token is missing, unknown, expired or revoked, and `NOT_SYNCHRONIZED`.
    pub async fn verify(&self, secret: Option<&str>) -> Result<AccessToken, Failure> {
        let missing = || Failure::new(Reason::AccessToken, "this cluster requires an access token");
        let hash = token_hash(secret.ok_or_else(missing)?);
        self.authority.wait_until_synchronized().await?;
        valid_token(&self.tokens.read(), &hash, (self.unix_time)()).cloned()
    }

    /// Makes `body` fail once the token is invalid. Otherwise an upload or a stream of events would outlive a revocation.
    pub(super) fn guard(&self, body: Body, token: &AccessToken) -> Body {
        Body::new(GuardedBody { body, authenticator: self.clone(), hash: token.hash.clone() })
    }
}

struct GuardedBody {
    body: Body,
    authenticator: Authenticator,
    hash: String,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // The end of the body is checked too, because it is what commits an upload.
        let Authenticator { tokens, unix_time, .. } = &self.authenticator;
        valid_token(&tokens.read(), &self.hash, unix_time()).map_err(|failure| axum::Error::new(to_status(failure)))?;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
