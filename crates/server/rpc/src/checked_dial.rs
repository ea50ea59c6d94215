//! Dials a member only if that member answers at its address.
//!
//! Two homes can have the same private address, and a new machine can get that of a dead one. The dial then fails, so that
//! a spare or a relay is used instead. A neighbour is checked by the handshake of its link, and another member once for each
//! of its processes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, try_join};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::Membership;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{Connection, Connector, SharedConnector};
use overlay_transport::services::Identity;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peer_link::PeerLink;

const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which an address at which another node has answered is not dialled again.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// What this node has found at the address of each member. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Findings(Arc<Mutex<BTreeMap<NodeId, Finding>>>);

#[derive(Clone)]
enum Finding {
    /// The member's process with this random number has answered.
    Member { address: String, nonce: u64 },
    /// Another node has answered.
    Stranger { address: String, at: Instant },
}

impl Findings {
    /// Records that another node has answered at the address of `member`.
    pub fn record_stranger(&self, membership: &Membership, member: &NodeId) {
        let address = membership.dial_address(member).unwrap_or_default();
        self.record(membership, member, Finding::Stranger { address, at: Instant::now() });
    }

    fn record(&self, membership: &Membership, member: &NodeId, finding: Finding) {
        let topology = membership.topology();
        let mut findings = self.0.lock();
        findings.insert(member.clone(), finding);
        findings.retain(|id, _| topology.members.contains_key(id));
    }
}

/// Connects to one member through `direct`.
#[derive(Clone)]
pub(crate) struct CheckedDial {
    /// A channel may outlive its node, and must not keep the state directory locked.
    pub membership: Weak<Membership>,
    pub direct: SharedConnector,
    pub key: ClusterKey,
    pub findings: Findings,
    pub member: NodeId,
}

impl CheckedDial {
    /// Returns whether the node at `address` must identify itself, or fails if it is known to be another.
    fn needs_check(&self, address: &str) -> io::Result<bool> {
        let membership = self.membership.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let member = &self.member;
        // The ports of one machine are unique.
        if member == membership.me() || membership.config().is_on_loopback() {
            return Ok(false);
        }
        if membership.dial_address(membership.me()).is_some_and(|own| own == address) {
            return Err(self.stranger_error(address));
        }
        let finding = self.findings.0.lock().get(member).cloned();
        match finding {
            Some(Finding::Stranger { address: known, at }) if known == address => {
                if at.elapsed() < RECHECK_DELAY {
                    Err(self.stranger_error(address))
                } else {
                    Ok(true)
                }
            }
            _ if membership.has_neighbor(member) => Ok(false),
            Some(Finding::Member { address: known, nonce }) if known == address => {
                Ok(membership.with_announcements(|all| all.get(member).is_none_or(|peer| peer.nonce != nonce)))
            }
            _ => Ok(true),
        }
    }

    async fn check(&self, address: &str) -> io::Result<()> {
        let target = address.to_owned();
        let link = PeerLink::new(Arc::clone(&self.direct), Arc::new(move || Some(target.clone())), self.key.clone());
        let answer = link.identify(IDENTIFY_TIMEOUT).await;
        self.judge(address, answer)
    }

    fn judge(&self, address: &str, answer: Result<Identity, Failure>) -> io::Result<()> {
        let membership = self.membership.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let member = &self.member;
        match answer {
            Ok(identity) if membership.is_member(member, &identity) => {
                let finding = Finding::Member { address: address.to_owned(), nonce: identity.nonce };
                self.findings.record(&membership, member, finding);
                return Ok(());
            }
            Ok(identity) => {
                if let Err(failure) = membership.check_cluster(identity.cluster) {
                    let message = format!("a node of another cluster runs at {address}: {}", failure.message);
                    membership.link_rejected(failure.reason, message);
                }
            }
            Err(failure) if failure.reason != Some(Reason::ClusterKey) => {
                return Err(io::Error::other(failure.message));
            }
            // A member that is heard accepts the key. A silent one may have an old key, which its handshake should report.
            Err(_) if !membership.is_alive(member) => return Ok(()),
            Err(_) => {}
        }
        self.findings.record_stranger(&membership, member);
        Err(self.stranger_error(address))
    }

    fn stranger_error(&self, address: &str) -> io::Error {
        io::Error::other(format!("another node than {} runs at {address}", self.member))
    }
}

impl Connector for CheckedDial {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let this = self.clone();
        Box::pin(async move {
            if !this.needs_check(&address)? {
                return this.direct.connect(address).await;
            }
            let (connection, ()) = try_join(this.direct.connect(address.clone()), this.check(&address)).await?;
            Ok(connection)
        })
    }

    fn is_encrypted(&self) -> bool {
        self.direct.is_encrypted()
    }
}
