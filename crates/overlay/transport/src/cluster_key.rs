//! The secret that the nodes of a cluster share. It authorizes the calls listed in [`crate::access_policy`] and signs
//! datagrams.
//!
//! In a cluster without [`crate::tls`], an eavesdropper on the network can read the key.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::RwLock;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// The request header that carries the key.
pub const HEADER: &str = "overlay-key";
/// The request header that carries the token of an operator session.
pub const SESSION_HEADER: &str = "overlay-session";
/// The length of a key in hexadecimal digits.
pub(super) const KEY_HEX_DIGITS: usize = 64;
/// The number of bytes that [`ClusterKey::sign`] prepends.
pub const SIGNATURE_BYTES: usize = blake3::OUT_LEN;

/// A shared handle to the cluster key; all clones see a key change. The default has no key and sends none with its
/// calls.
#[derive(Clone, Default)]
pub struct ClusterKey(Arc<RwLock<KeyRing>>);

#[derive(Default)]
struct KeyRing {
    /// The key sent with outgoing calls.
    current: Option<AsciiMetadataValue>,
    /// A second key that is accepted during rotation: the next key or the previous one.
    alternate: Option<AsciiMetadataValue>,
}

/// A step of key rotation. All nodes complete each step before the next begins, so no node rejects another in the
/// meantime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStep {
    /// Also accept calls with the new key.
    Accept,
    /// Send the new key, and still accept the old one.
    Use,
    /// Stop accepting the old key.
    RetireOld,
}

impl ClusterKey {
    /// Parses the contents of a key file. Returns `None` if they are not a valid key.
    pub fn parse(text: &str) -> Option<ClusterKey> {
        let text = text.trim_end();
        let is_key = text.len() == KEY_HEX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut value = AsciiMetadataValue::try_from(text).ok().filter(|_| is_key)?;
        // Keeps the key out of the debug output of requests.
        value.set_sensitive(true);
        Some(ClusterKey(Arc::new(RwLock::new(KeyRing { current: Some(value), alternate: None }))))
    }

    /// Returns whether calls carry a key.
    pub fn is_set(&self) -> bool {
        self.0.read().current.is_some()
    }

    /// Applies one step of the rotation to `next`. Repeating a step has no effect.
    pub fn rotate(&self, step: KeyStep, next: &ClusterKey) {
        let next = next.0.read().current.clone();
        let mut ring = self.0.write();
        match step {
            KeyStep::Accept if ring.current != next => ring.alternate = next,
            KeyStep::Use if ring.current != next => ring.alternate = std::mem::replace(&mut ring.current, next),
            KeyStep::RetireOld if ring.current == next => ring.alternate = None,
            KeyStep::Accept | KeyStep::Use | KeyStep::RetireOld => {}
        }
    }

    /// Returns the datagram prefixed with a signature that is valid only in the named cluster.
    pub fn sign(&self, cluster: &str, datagram: &[u8]) -> Vec<u8> {
        [signature(self.0.read().current.as_ref(), cluster, datagram).as_bytes(), datagram].concat()
    }

    /// Verifies and strips the signature. Returns `None` if the key, the cluster name or the content does not match.
    pub fn verify<'a>(&self, cluster: &str, signed: &'a [u8]) -> Option<&'a [u8]> {
        let (received, datagram) = signed.split_first_chunk::<SIGNATURE_BYTES>()?;
        let ring = self.0.read();
        // Hashes are compared in constant time.
        let is_valid_for = |key| signature(key, cluster, datagram) == *received;
        (is_valid_for(ring.current.as_ref()) || ring.alternate.as_ref().is_some_and(|other| is_valid_for(Some(other))))
            .then_some(datagram)
    }

    /// Fails unless the request carries this key, in its header or else as `password`. A node without a key accepts none.
    pub(super) fn check(&self, headers: &HeaderMap, password: Option<&str>) -> Result<(), Failure> {
        let message = match headers.get(HEADER).map(|value| value.as_bytes()).or(password.map(str::as_bytes)) {
            Some(presented) if self.accepts(presented) => return Ok(()),
            Some(_) => "the call has the key of another cluster",
            None => "the call has no key, but it requires the cluster key",
        };
        Err(Failure::new(Reason::ClusterKey, message))
    }

    /// Returns whether a value of [`HEADER`] is a key that is accepted now.
    pub fn accepts(&self, presented: &[u8]) -> bool {
        let ring = self.0.read();
        ring.current.iter().chain(&ring.alternate).any(|key| constant_time_eq(presented, key.as_bytes()))
    }

    /// Creates the token of an operator session that ends at the Unix time `expiry`. Every node that has the key can
    /// verify the token, but the key cannot be recovered from it.
    pub fn session_token(&self, expiry: Duration) -> String {
        session_token(self.0.read().current.as_ref(), expiry.as_secs())
    }

    /// Fails unless `token` was created with this key and is still valid at the Unix time `now`.
    pub(super) fn check_session(&self, token: &[u8], now: Duration) -> Result<(), Failure> {
        let expiry_s = str::from_utf8(token).ok().and_then(|token| token.split_once('.')?.0.parse().ok()).unwrap_or(0);
        let ring = self.0.read();
        let mut accepted = ring.current.iter().chain(&ring.alternate).map(|key| session_token(Some(key), expiry_s));
        let problem = match accepted.any(|expected| constant_time_eq(token, expected.as_bytes())) {
            true if now.as_secs() < expiry_s => return Ok(()),
            true => "has expired",
            false => "is not valid for this cluster",
        };
        let message = format!("the operator session {problem}; open the link that `overlay console` prints");
        Err(Failure::new(Reason::ClusterKey, message))
    }

    /// Returns `ticket` prefixed with a signature that every node of the cluster can verify.
    pub fn sign_ticket(&self, ticket: &str) -> String {
        format!("{} {ticket}", ticket_signature(self.0.read().current.as_ref(), ticket).to_hex())
    }

    /// Verifies and strips the signature of a ticket. Returns `None` if the key or the content does not match.
    pub fn verify_ticket<'a>(&self, signed: &'a str) -> Option<&'a str> {
        let (received, ticket) = signed.split_once(' ')?;
        let received = blake3::Hash::from_hex(received).ok()?;
        let ring = self.0.read();
        let mut accepted = ring.current.iter().chain(&ring.alternate);
        accepted.any(|key| ticket_signature(Some(key), ticket) == received).then_some(ticket)
    }

    /// Adds the key to a call's metadata.
    pub fn attach(&self, metadata: &mut MetadataMap) {
        if let Some(key) = &self.0.read().current {
            metadata.insert(HEADER, key.clone());
        }
    }
}

/// Computes a keyed BLAKE3 hash. Without a key, it still detects corruption and datagrams from other clusters.
fn signature(key: Option<&AsciiMetadataValue>, cluster: &str, datagram: &[u8]) -> blake3::Hash {
    let secret = [key.map_or(&[0; KEY_HEX_DIGITS][..], AsciiMetadataValue::as_bytes), cluster.as_bytes()].concat();
    blake3::keyed_hash(&blake3::derive_key("overlay membership datagrams 1", &secret), datagram)
}

fn ticket_signature(key: Option<&AsciiMetadataValue>, ticket: &str) -> blake3::Hash {
    let secret = blake3::derive_key("overlay direct read tickets 1", key.map_or(&[], AsciiMetadataValue::as_bytes));
    blake3::keyed_hash(&secret, ticket.as_bytes())
}

fn session_token(key: Option<&AsciiMetadataValue>, expiry_s: u64) -> String {
    let secret = blake3::derive_key("overlay operator sessions 1", key.map_or(&[], AsciiMetadataValue::as_bytes));
    format!("{expiry_s}.{}", blake3::keyed_hash(&secret, &expiry_s.to_le_bytes()).to_hex())
}

impl Interceptor for ClusterKey {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.attach(request.metadata_mut());
        Ok(request)
    }
}

/// Compares in constant time, so that an attacker cannot guess the key digit by digit.
fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    let differing = left.iter().zip(right).fold(0, |differing, (a, b)| black_box(differing | (a ^ b)));
    left.len() == right.len() && differing == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digit: &str) -> ClusterKey {
        ClusterKey::parse(&digit.repeat(KEY_HEX_DIGITS)).unwrap()
    }

    #[test]
    fn accepts_only_matching_key() {
        let check = |caller: &ClusterKey, server: &ClusterKey, expected| {
            let mut metadata = MetadataMap::new();
            caller.attach(&mut metadata);
            assert_eq!(server.check(&metadata.into_headers(), None).is_ok(), expected);
        };
        let key_a = key("a");
        let key_b = key("b");
        let no_key = ClusterKey::default();
        check(&key_a, &key_a, true);
        check(&key_a, &key_b, false);
        check(&no_key, &key_a, false);
        check(&key_a, &no_key, false);
        check(&no_key, &no_key, false);
    }

    /// Two nodes that are at most one step apart accept each other. A node that never started the rotation is rejected
    /// once it is complete.
    #[test]
    fn rotates_key_without_downtime() {
        let old_key = key("a");
        let new_key = key("b");
        let steps = [KeyStep::Accept, KeyStep::Use, KeyStep::RetireOld];
        let key_after_steps = |count: usize| {
            let node = key("a");
            steps[..count].iter().for_each(|step| node.rotate(*step, &new_key));
            // Repeat the last step, which must have no effect.
            steps[..count].last().into_iter().for_each(|step| node.rotate(*step, &new_key));
            node
        };
        let accepts = |receiver: &ClusterKey, sender: &ClusterKey| {
            let mut metadata = MetadataMap::new();
            sender.attach(&mut metadata);
            let accepts_calls = receiver.check(&metadata.into_headers(), None).is_ok();
            assert_eq!(receiver.verify("ours", &sender.sign("ours", b"ping")).is_some(), accepts_calls);
            accepts_calls
        };
        for count in 0..=steps.len() {
            for peer_count in [count, (count + 1).min(steps.len())] {
                let node = key_after_steps(count);
                let peer = key_after_steps(peer_count);
                assert!(accepts(&node, &peer) && accepts(&peer, &node), "{count}");
            }
        }
        assert!(!accepts(&key_after_steps(3), &old_key) && !accepts(&old_key, &key_after_steps(3)));
    }

    #[test]
    fn verifies_only_unmodified_datagrams() {
        let receiver = key("a");
        let signed = key("a").sign("ours", b"ping");
        assert_eq!(receiver.verify("ours", &signed), Some(&b"ping"[..]));
        assert_eq!(receiver.verify("theirs", &signed), None);
        assert_eq!(receiver.verify("ours", &ClusterKey::default().sign("ours", b"ping")), None);
        for bit in 0..signed.len() * 8 {
            let mut corrupt = signed.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((receiver.verify("ours", &corrupt), receiver.verify("ours", &signed[..bit / 8])), (None, None));
        }
    }

    #[test]
    fn sessions_need_the_key_and_expire() {
        let seconds = Duration::from_secs;
        let no_key = ClusterKey::default();
        let is_valid =
            |server: &ClusterKey, token: &str, now| server.check_session(token.as_bytes(), seconds(now)).is_ok();
        let token = key("a").session_token(seconds(100));
        assert!(is_valid(&key("a"), &token, 99));
        assert!(!is_valid(&key("a"), &token, 100));
        assert!(!is_valid(&key("b"), &token, 99));
        assert!(!is_valid(&key("a"), &token.replacen("100", "900", 1), 99));
        assert!(!is_valid(&no_key, &no_key.session_token(seconds(100)), 99));
    }

    #[test]
    fn parses_only_64_hex_digits() {
        assert!(ClusterKey::parse(&format!("{}\n", "0aF3".repeat(16))).is_some());
        for text in ["", "\n", "0aF3", &"0aF3".repeat(17), &"0aG3".repeat(16)] {
            assert!(ClusterKey::parse(text).is_none(), "{text:?}");
        }
    }
}
