//! Verifies access tokens, and ends the requests and responses of tokens that cease to be valid.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use overlay_cluster::tokens::{AccessToken, TokenTable};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::RwLock;

use crate::credential::token_hash;
use crate::grpc_status::to_status;

/// Checks tokens against this node's replica of the table.
#[derive(Clone)]
pub struct Authenticator {
    pub tokens: Arc<RwLock<TokenTable>>,
    /// Returns the current time, against which tokens expire.
    pub unix_time: fn() -> Duration,
}

impl Authenticator {
    /// Returns the token that has this secret.
    ///
    /// # Errors
    /// `ACCESS_TOKEN` if the token is missing, unknown, expired or revoked.
    pub fn verify(&self, secret: Option<&str>) -> Result<AccessToken, Failure> {
        let missing = || Failure::new(Reason::AccessToken, "this cluster requires an access token");
        self.verify_hash(&token_hash(secret.ok_or_else(missing)?))
    }

    fn verify_hash(&self, hash: &str) -> Result<AccessToken, Failure> {
        let token = self.tokens.read().get(hash).cloned();
        let token = token.ok_or_else(|| Failure::new(Reason::AccessToken, "the access token is unknown"))?;
        match token.invalid_state((self.unix_time)().as_secs()) {
            Some(state) => {
                Err(Failure::new(Reason::AccessToken, format!("the access token {} is {state}", token.name)))
            }
            None => Ok(token),
        }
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
        self.authenticator.verify_hash(&self.hash).map_err(|failure| axum::Error::new(to_status(failure)))?;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
