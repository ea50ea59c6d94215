//! The secret that the nodes of a cluster share. [`crate::access_policy`] lists the calls that require it. Datagrams are
//! signed with it.
//!
//! It is sent as it is, and so are rows: whoever can read what goes over the network has both. Where that matters, the
//! hosts need an encrypted network below, such as WireGuard.

use std::hint::black_box;
use std::sync::Arc;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::RwLock;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// The request header that carries the key.
pub const HEADER: &str = "overlay-key";
/// Hexadecimal digits of a key.
const DIGITS: usize = 64;
/// What [`ClusterKey::sign`] adds.
pub const SIGNATURE_BYTES: usize = blake3::OUT_LEN;

/// The key; by default there is none, and calls go without. Clones stay the same key when it is changed.
#[derive(Clone, Default)]
pub struct ClusterKey(Arc<RwLock<KeyRing>>);

#[derive(Default)]
struct KeyRing {
    /// What calls from here carry.
    own: Option<AsciiMetadataValue>,
    /// Calls to here may carry this one as well: the next, or the one before, while not all nodes have the same.
    other: Option<AsciiMetadataValue>,
}

/// How far a node is on its way to another key. Each step is for all nodes before the next one begins, so that none
/// refuses another meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStep {
    /// Calls with the next key are let in too.
    Accept,
    /// Calls carry the next key, and those with the one before are still let in.
    Use,
    /// The one before is worth nothing.
    Settle,
}

impl ClusterKey {
    /// Reads what stands in a key's file; `None` if that is no key.
    pub fn read(text: &str) -> Option<ClusterKey> {
        let text = text.trim_end();
        let is_key = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut value = AsciiMetadataValue::try_from(text).ok().filter(|_| is_key)?;
        // Not to be shown where a request is.
        value.set_sensitive(true);
        Some(ClusterKey(Arc::new(RwLock::new(KeyRing { own: Some(value), other: None }))))
    }

    /// Returns whether calls carry a key.
    pub fn is_set(&self) -> bool {
        self.0.read().own.is_some()
    }

    /// Goes a step towards the next key. A step that was made before changes nothing.
    pub fn change(&self, step: KeyStep, next: &ClusterKey) {
        let next = next.0.read().own.clone();
        let mut ring = self.0.write();
        match step {
            KeyStep::Accept if ring.own != next => ring.other = next,
            KeyStep::Use if ring.own != next => ring.other = std::mem::replace(&mut ring.own, next),
            KeyStep::Settle if ring.own == next => ring.other = None,
            KeyStep::Accept | KeyStep::Use | KeyStep::Settle => {}
        }
    }

    /// The datagram behind its signature, which holds within the cluster of this name.
    pub fn sign(&self, cluster: &str, datagram: &[u8]) -> Vec<u8> {
        [signature(self.0.read().own.as_ref(), cluster, datagram).as_bytes(), datagram].concat()
    }

    /// The datagram that was signed; `None` if that was with another key, for another cluster, or another datagram.
    pub fn verify<'a>(&self, cluster: &str, signed: &'a [u8]) -> Option<&'a [u8]> {
        let (given, datagram) = signed.split_first_chunk::<SIGNATURE_BYTES>()?;
        let ring = self.0.read();
        // Hashes are compared in constant time.
        let fits = |key| signature(key, cluster, datagram) == *given;
        (fits(ring.own.as_ref()) || ring.other.as_ref().is_some_and(|other| fits(Some(other)))).then_some(datagram)
    }

    /// Fails unless the request carries this key. A node without a key accepts none.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let ring = self.0.read();
        let mut accepted = ring.own.iter().chain(&ring.other);
        let message = match headers.get(HEADER) {
            Some(given) if accepted.any(|key| is_same(given.as_bytes(), key.as_bytes())) => return Ok(()),
            Some(_) => "the call has the key of another cluster",
            None => "the call has no key, and this cluster wants its own",
        };
        Err(Failure::new(Reason::ClusterKey, message))
    }

    /// Puts it into a call.
    pub(super) fn attach(&self, metadata: &mut MetadataMap) {
        if let Some(key) = &self.0.read().own {
            metadata.insert(HEADER, key.clone());
        }
    }
}

/// BLAKE3 in its keyed mode. Without a key it finds damage, and datagrams of other clusters.
fn signature(key: Option<&AsciiMetadataValue>, cluster: &str, datagram: &[u8]) -> blake3::Hash {
    let secret = [key.map_or(&[0; DIGITS][..], AsciiMetadataValue::as_bytes), cluster.as_bytes()].concat();
    blake3::keyed_hash(&blake3::derive_key("overlay membership datagrams 1", &secret), datagram)
}

impl Interceptor for ClusterKey {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.attach(request.metadata_mut());
        Ok(request)
    }
}

/// Takes as long wherever they differ, so that nobody finds a key digit by digit.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    let differing = one.iter().zip(other).fold(0, |differing, (one, other)| black_box(differing | (one ^ other)));
    one.len() == other.len() && differing == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digit: &str) -> ClusterKey {
        ClusterKey::read(&digit.repeat(DIGITS)).unwrap()
    }

    #[test]
    fn who_is_let_in() {
        let check = |given: &ClusterKey, own: &ClusterKey, expected| {
            let mut metadata = MetadataMap::new();
            given.attach(&mut metadata);
            assert_eq!(own.check(&metadata.into_headers()).is_ok(), expected);
        };
        let (one, other, none) = (key("a"), key("b"), ClusterKey::default());
        check(&one, &one, true);
        check(&one, &other, false);
        check(&none, &one, false);
        check(&one, &none, false);
        check(&none, &none, false);
    }

    /// Whatever step each of two nodes has made, as long as they are no more than one apart, they hear each other; who has
    /// made none is not heard in the end.
    #[test]
    fn a_key_is_changed_without_a_pause() {
        let (before, next) = (key("a"), key("b"));
        let steps = [KeyStep::Accept, KeyStep::Use, KeyStep::Settle];
        let after = |count: usize| {
            let node = key("a");
            steps[..count].iter().for_each(|step| node.change(*step, &next));
            // Told twice.
            steps[..count].last().into_iter().for_each(|step| node.change(*step, &next));
            node
        };
        let hears = |one: &ClusterKey, other: &ClusterKey| {
            let mut metadata = MetadataMap::new();
            other.attach(&mut metadata);
            let takes_calls = one.check(&metadata.into_headers()).is_ok();
            assert_eq!(one.verify("ours", &other.sign("ours", b"ping")).is_some(), takes_calls);
            takes_calls
        };
        for count in 0..=steps.len() {
            for other in [count, (count + 1).min(steps.len())] {
                let (one, other) = (after(count), after(other));
                assert!(hears(&one, &other) && hears(&other, &one), "{count}");
            }
        }
        assert!(!hears(&after(3), &before) && !hears(&before, &after(3)));
    }

    #[test]
    fn a_datagram_is_taken_as_it_was_signed() {
        let (own, signed) = (key("a"), key("a").sign("ours", b"ping"));
        assert_eq!(own.verify("ours", &signed), Some(&b"ping"[..]));
        assert_eq!(own.verify("theirs", &signed), None);
        assert_eq!(own.verify("ours", &ClusterKey::default().sign("ours", b"ping")), None);
        for bit in 0..signed.len() * 8 {
            let mut damaged = signed.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((own.verify("ours", &damaged), own.verify("ours", &signed[..bit / 8])), (None, None));
        }
    }

    #[test]
    fn what_is_a_key() {
        assert!(ClusterKey::read(&format!("{}\n", "0aF3".repeat(16))).is_some());
        for text in ["", "\n", "0aF3", &"0aF3".repeat(17), &"0aG3".repeat(16)] {
            assert!(ClusterKey::read(text).is_none(), "{text:?}");
        }
    }
}
