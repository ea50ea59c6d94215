//! Writes the messages of one sender, and records their outcomes for `overlay inspect writes`.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_transport::access_control::AccessControl;
use overlay_transport::authentication::valid_token;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{Refused, Sender, WriteDetails};
use tokio::time::{Instant, sleep};

use crate::Devices;
use crate::air::devices::DeviceMessage;

/// How long a write is repeated after temporary failures. Most devices publish with QoS 0, and never repeat it.
pub const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The part of a refused message's body that is passed to the record, which shortens it further.
const EXCERPT_BYTES_MAX: usize = 512;

/// The services of a node that take messages.
#[derive(Clone)]
pub struct Intake {
    pub devices: Devices,
    pub access: Arc<AccessControl>,
}

/// A publisher or a subscription. It is anonymous until its token is verified.
pub struct Source {
    pub intake: Intake,
    pub caller: Principal,
    pub sender: Sender,
}

impl Source {
    /// Returns the Unix time.
    pub fn now(&self) -> Duration {
        (self.intake.access.unix_time)()
    }

    /// Fails if the token has been revoked or has expired.
    pub fn check_token(&self) -> Result<(), Failure> {
        let hash = self.caller.token().map_or("", |token| token.hash.as_str());
        valid_token(&self.intake.access.line_authenticator.tokens.read(), hash, self.now()).map(drop)
    }

    /// Returns once each message is committed, ignored, or recorded as refused for good.
    ///
    /// # Errors
    /// Fails if the token is no longer valid, or a temporary failure lasts. Some messages may have been stored.
    pub async fn store(&self, messages: &[DeviceMessage]) -> Result<(), Failure> {
        match self.write(messages).await {
            Err(failure) if is_permanent(&failure) => {}
            outcome => return outcome,
        }
        // The failure may concern only one message, and the others must not be acknowledged unwritten.
        for message in messages {
            self.write(std::slice::from_ref(message)).await?;
        }
        Ok(())
    }

    /// Writes messages as one request. Returns a permanent failure only if there are several.
    async fn write(&self, messages: &[DeviceMessage]) -> Result<(), Failure> {
        let deadline = Instant::now() + RETRY_TIME;
        let mut details = WriteDetails::default();
        let refused = loop {
            match self.intake.devices.write(messages, &self.caller, &mut details).await {
                Ok(refused) => break refused,
                Err(failure) if is_permanent(&failure) && messages.len() == 1 => break vec![(0, failure)],
                Err(failure) if failure.kind != FailureKind::Unavailable => return Err(failure),
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        if details.has_stored_rows {
            self.intake.access.refusals.record_write(self.sender.clone(), self.now());
        }
        for (index, failure) in refused {
            let DeviceMessage { topic, body, .. } = &messages[index];
            let start = String::from_utf8_lossy(&body[..body.len().min(EXCERPT_BYTES_MAX)]);
            self.refuse(failure, format!("{topic:.200} {start}"));
        }
        Ok(())
    }

    /// Records a failure. `line` is empty if it concerns the connection.
    pub fn refuse(&self, failure: Failure, line: String) {
        let is_unauthenticated = failure.kind == FailureKind::Unauthenticated;
        let status = if is_unauthenticated { StatusCode::UNAUTHORIZED } else { StatusCode::BAD_REQUEST };
        let grant = self.caller.token().and_then(|token| token.device.as_ref());
        let table = grant.map(|grant| grant.table.clone()).unwrap_or_default();
        let refused = Refused { failure, details: WriteDetails { table, line, has_stored_rows: false } };
        self.intake.access.refusals.record_refusal(&self.sender, &refused, status, self.now());
    }
}

/// Returns whether the same messages would fail again, with the same token.
fn is_permanent(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::InvalidArgument | FailureKind::PermissionDenied)
}
