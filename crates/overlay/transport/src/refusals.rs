//! Records the outcomes of the writes that a node receives over HTTP and MQTT, because devices show no errors.
//!
//! [`crate::access_control`] records each HTTP write. A handler explains its failure with a [`Refused`] in the response.
//! Credentials, URLs and the bodies of unauthorized requests are never kept, and all other text passes `sanitize`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use overlay_cluster::tokens::{AccessRole, TOKENS_MAX, TokenTable};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::write_report::{LastWrite, Refusal, RefusalList, TokenWrites, WriteReport};
use parking_lot::Mutex;

use crate::access_control::AccessControl;
use crate::connector::Caller;
use crate::credential::{line_protocol_secret, token_anywhere, token_hash};
use crate::principal::Principal;

/// The maximum number of warnings in a minute. Each sender gets at most one.
const WARNINGS_MAX: usize = 10;
/// The number of characters that are kept of a line or a table name, and of a message.
const LINE_CHARS_MAX: usize = 120;
const MESSAGE_CHARS_MAX: usize = 300;
/// The length from which a word with a digit may be part of a secret. It exceeds that of any timestamp.
const SECRET_CHARS_MIN: usize = 24;
/// The characters that precede a parameter in a URL, and their encodings.
const PARAMETER_SEPARATORS: [&str; 6] = ["?", "&", ";", "%3F", "%26", "%3B"];

/// A response extension that explains why a write failed in whole or in part.
#[derive(Debug, Clone)]
pub struct Refused {
    pub failure: Failure,
    pub details: WriteDetails,
}

/// A response extension that marks a message without readings, which does not count as the last write of its token.
#[derive(Debug, Clone, Copy)]
pub struct NoReadings;

/// The details of a write that its handler extracts from the body.
#[derive(Debug, Clone, Default)]
pub struct WriteDetails {
    /// The table of the first refused line, and the start of that line.
    pub table: String,
    pub line: String,
    pub has_stored_rows: bool,
}

/// The refusals and the last writes of one node, since it started.
pub struct Refusals {
    node: NodeId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    list: RefusalList,
    counts: RefusalCounts,
    /// By the name of the token. Has at most [`TOKENS_MAX`] entries.
    last_writes: BTreeMap<String, LastWrite>,
    /// The senders that were logged in `warning_minute`.
    warned: Vec<Sender>,
    warning_minute: u64,
}

/// The number of refused requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct RefusalCounts {
    pub total: u64,
    /// Those with the status 401.
    pub unauthenticated: u64,
}

/// The origin of a write, as far as it is known: the name of its token, and its address.
#[derive(Clone, PartialEq)]
pub struct Sender {
    pub token: Option<String>,
    pub address: Option<IpAddr>,
}

impl Refusals {
    /// Creates the empty record of `node`.
    pub fn new(node: NodeId) -> Refusals {
        Refusals { node, state: Mutex::default() }
    }

    /// Returns the counters for the metrics.
    pub fn counts(&self) -> RefusalCounts {
        self.state.lock().counts
    }

    /// Returns this node's report at the Unix time `now`. Of several tokens with one name, it describes the newest.
    pub fn report(&self, tokens: &TokenTable, now: Duration) -> WriteReport {
        let mut tokens = tokens.to_vec();
        tokens.retain(|token| token.role >= AccessRole::Append && token.person.is_none());
        tokens.sort_by_key(|token| (token.created_s, !token.is_revoked));
        let state = self.state.lock();
        let mut by_name = BTreeMap::new();
        for token in &tokens {
            let writes = TokenWrites {
                name: token.name.clone(),
                state: token.invalid_state(now.as_secs()).unwrap_or("valid").to_owned(),
                last_write: state.last_writes.get(&token.name).copied(),
            };
            by_name.insert(&token.name, writes);
        }
        WriteReport { tokens: by_name.into_values().collect(), refusals: state.list.to_vec(), unreachable: Vec::new() }
    }

    /// Records that a write has stored rows at the Unix time `now`.
    pub fn record_write(&self, sender: Sender, now: Duration) {
        let Some(token) = sender.token else { return };
        let last_writes = &mut self.state.lock().last_writes;
        last_writes.insert(token, LastWrite { time_ms: now.as_millis() as u64, address: sender.address });
        if last_writes.len() > TOKENS_MAX
            && let Some(oldest) = last_writes.values().min().copied()
        {
            last_writes.retain(|_, write| *write != oldest);
        }
    }

    /// Records a refusal at the Unix time `now`, and may log it. `status` selects the counters.
    pub fn record_refusal(&self, sender: &Sender, refused: &Refused, status: StatusCode, now: Duration) {
        let refusal = Refusal {
            time_ms: now.as_millis() as u64,
            count: 1,
            node: self.node.clone(),
            token: sender.token.clone(),
            address: sender.address,
            table: sanitize(&refused.details.table, LINE_CHARS_MAX),
            reason: refused.failure.reason.map_or("UNAVAILABLE", |reason| reason.row().code).to_owned(),
            message: sanitize(&refused.failure.message, MESSAGE_CHARS_MAX),
            line: sanitize(&refused.details.line, LINE_CHARS_MAX),
        };
        let mut state = self.state.lock();
        state.counts.total += 1;
        state.counts.unauthenticated += u64::from(status == StatusCode::UNAUTHORIZED);
        state.list.add(refusal.clone());
        let may_warn = state.may_warn(sender, now);
        drop(state);
        if may_warn {
            tracing::warn!(
                token = refusal.token.as_deref().unwrap_or("(unknown)"),
                address = refusal.address.map(tracing::field::display),
                table = refusal.table,
                reason = refusal.reason,
                cause = refusal.message,
                "refused a write; see `overlay inspect writes`"
            );
        }
    }
}

impl State {
    fn may_warn(&mut self, sender: &Sender, now: Duration) -> bool {
        let minute = now.as_secs() / 60;
        if minute != self.warning_minute {
            self.warning_minute = minute;
            self.warned.clear();
        }
        if self.warned.len() == WARNINGS_MAX || self.warned.contains(sender) {
            return false;
        }
        self.warned.push(sender.clone());
        true
    }
}

/// A write whose outcome is yet to be recorded. Dropping it records that the write was cancelled.
pub(super) struct Attempt<'a> {
    access: &'a AccessControl,
    /// `None` once the outcome is recorded.
    sender: Option<Sender>,
}

impl<'a> Attempt<'a> {
    /// Identifies the sender of a request that access control has checked.
    pub(super) fn new(access: &'a AccessControl, head: &Parts) -> Attempt<'a> {
        let token = match Principal::of(&head.extensions) {
            // The table also has revoked and expired tokens.
            Principal::Anonymous => line_protocol_secret(head).or_else(|| token_anywhere(head)).and_then(|secret| {
                access.line_authenticator.tokens.read().get(&token_hash(&secret)).map(|token| token.name.clone())
            }),
            principal => Some(principal.name().to_owned()),
        };
        let address = head.extensions.get::<Caller>().and_then(|caller| caller.host).map(|host| host.to_canonical());
        Attempt { access, sender: Some(Sender { token, address }) }
    }

    /// Records the outcome. `denial` is the failure of access control, if the handler did not run.
    pub(super) fn finish(mut self, denial: Option<Failure>, response: &Response) {
        let Some(sender) = self.sender.take() else { return };
        let now = (self.access.unix_time)();
        let denial = denial.map(|failure| Refused { failure, details: WriteDetails::default() });
        let refused = denial.as_ref().or(response.extensions().get());
        if let Some(refused) = refused {
            self.access.refusals.record_refusal(&sender, refused, response.status(), now);
        }
        let has_readings = response.status().is_success() && response.extensions().get::<NoReadings>().is_none();
        if refused.map_or(has_readings, |refused| refused.details.has_stored_rows) {
            self.access.refusals.record_write(sender, now);
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some(sender) = self.sender.take() else { return };
        let message = "the write was cancelled after its client hung up, because the node was overloaded or stopping";
        let failure = Failure::new(Reason::RequestBufferFull, message);
        let refused = Refused { failure, details: WriteDetails::default() };
        let now = (self.access.unix_time)();
        self.access.refusals.record_refusal(&sender, &refused, StatusCode::SERVICE_UNAVAILABLE, now);
    }
}

/// Prepares a client's text for a terminal: hides the words that may be secrets, escapes the characters that are not
/// printable, and keeps the first `chars_max` characters.
fn sanitize(text: &str, chars_max: usize) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let mut clean = String::new();
    for part in hide_parameters(text).split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let may_be_secret = word.len() >= SECRET_CHARS_MIN && word.bytes().any(|byte| byte.is_ascii_digit());
        clean.push_str(if may_be_secret { "[hidden]" } else { word });
        for separator in part[word.len()..].chars() {
            match separator {
                '"' | '\'' | '\\' => clean.push(separator),
                _ => clean.extend(separator.escape_debug()),
            }
        }
    }
    match clean.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &clean[..end]),
        None => clean,
    }
}

/// Hides the parameters that a malformed URL has left in a name, as in `air&p=secret`, up to the next space.
pub(super) fn hide_parameters(text: &str) -> String {
    let mut words = Vec::new();
    for word in text.split(' ') {
        let start = PARAMETER_SEPARATORS.into_iter().filter_map(|separator| word.find(separator)).min();
        let (name, rest) = word.split_at(start.unwrap_or(word.len()));
        let has_value = rest.contains('=') || rest.contains("%3D");
        words.push(if has_value { format!("{name}[hidden]") } else { word.to_owned() });
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(number: usize) -> Sender {
        Sender { token: Some(number.to_string()), address: None }
    }

    #[test]
    fn text_has_no_secrets_and_no_control_characters() {
        let line = "µg,a=b s=\"x\" 1700000000123456789";
        assert_eq!(sanitize(line, 100), line);
        assert_eq!(sanitize(&format!("p=ovl_{} v=1", "a1".repeat(32)), 100), "p=ovl_[hidden] v=1");
        assert_eq!(sanitize("a\x1b[2J\r\n\u{9b}\u{202e}", 100), r"a\u{1b}[2J\r\n\u{9b}\u{202e}");
        assert_eq!(sanitize("ééé", 2), "éé…");
        for name in ["air?u=x;p=short", "air&p=short", "air%3Fp%3Dshort"] {
            assert_eq!(sanitize(&format!("no {name} here; try p=1"), 100), "no air[hidden] here; try p=1");
        }
    }

    #[test]
    fn warnings_are_limited_for_each_sender_and_in_total() {
        let mut state = State::default();
        for number in 0..WARNINGS_MAX {
            assert!(state.may_warn(&sender(number), Duration::ZERO));
            assert!(!state.may_warn(&sender(number), Duration::from_secs(59)));
        }
        assert!(!state.may_warn(&sender(WARNINGS_MAX), Duration::from_secs(59)));
        assert!(state.may_warn(&sender(0), Duration::from_secs(60)));
    }

    #[test]
    fn oldest_write_is_forgotten_at_the_limit() {
        let refusals = Refusals::new("A".into());
        for number in 0..=TOKENS_MAX {
            refusals.record_write(sender(number), Duration::from_secs(number as u64));
        }
        let last_writes = &refusals.state.lock().last_writes;
        assert_eq!((last_writes.len(), last_writes.get("0")), (TOKENS_MAX, None));
    }
}
