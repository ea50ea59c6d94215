//! Opens this node's connections to other members. `docs/design/links.md` explains the design.
//!
//! A connection is dialled if possible. Otherwise, one to a neighbour is a spare that the neighbour has opened, and one
//! to another member is relayed along the links. A link itself is never relayed.

use std::sync::Arc;

use overlay_core::NodeId;
use overlay_membership::Membership;
use overlay_membership::context::NodeContext;
use overlay_runtime::injected_faults::ActiveFaults;
use overlay_transport::channel::AddressResolver;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{Connection, SharedConnector};
use overlay_transport::fault_injection::Throttle;
use overlay_transport::services::{Hello, LinkKind};
use tokio::sync::mpsc;

use crate::peer_link::PeerLink;
use crate::relay::Routes;

/// Creates connections to other members, and this node's handshake messages.
#[derive(Clone)]
pub struct Dialer {
    pub(crate) membership: Arc<Membership>,
    pub(crate) routes: Routes,
    /// Receives each spare of this node when its neighbour begins to use it.
    pub(crate) reversed: mpsc::Sender<Connection>,
    hello: Hello,
    pub(crate) faults: Option<ActiveFaults>,
}

impl Dialer {
    /// Creates a dialer that introduces itself as `node`, and authenticates with `key`. The node must serve the
    /// connections that are sent to `reversed`.
    pub fn new(
        direct: SharedConnector,
        node: &NodeContext,
        key: ClusterKey,
        faults: Option<ActiveFaults>,
        reversed: mpsc::Sender<Connection>,
    ) -> Dialer {
        let membership = Arc::clone(&node.membership);
        let hello = Hello {
            process_id: membership.me().clone(),
            incarnation: membership.instance().incarnation,
            nonce: membership.nonce(),
            fingerprint: node.fingerprint.keys().clone(),
            kind: LinkKind::Configured,
            cluster: None,
        };
        Dialer { routes: Routes::new(&membership, direct, key), membership, reversed, hello, faults }
    }

    /// Returns a connector that reaches every member to which links lead, by its [`Membership::member_address`].
    pub fn member_connector(&self) -> SharedConnector {
        Arc::new(self.routes.clone())
    }

    /// Returns a lazy connection for calls to any member.
    pub fn member(&self, id: &NodeId) -> PeerLink {
        let (connector, address, key) = self.connection_parts(id);
        PeerLink::new(self.routes.or_relayed(connector, id), address, key)
    }

    /// Returns the lazy connection of a link. The peer's address is looked up when the connection is dialled.
    pub fn link(&self, peer: &NodeId) -> PeerLink {
        let (connector, address, key) = self.connection_parts(peer);
        let throttle = self.faults.as_ref().map(|faults| Throttle::new(faults.source(&self.hello.process_id, peer)));
        PeerLink::new(connector, address, key).with_throttle(throttle.map(Arc::new))
    }

    /// Returns what a connection to a peer needs, if it must not be relayed. The connector applies any injected faults.
    pub fn connection_parts(&self, peer: &NodeId) -> (SharedConnector, AddressResolver, ClusterKey) {
        let mut direct = Arc::clone(&self.routes.direct);
        if let Some(faults) = &self.faults {
            direct = faults.wrap_connector(&self.hello.process_id, peer, direct);
        }
        let connector = self.routes.or_spare(direct, peer);
        let membership = Arc::downgrade(&self.membership);
        let peer = peer.clone();
        let address = move || membership.upgrade()?.dial_address(&peer);
        (connector, Arc::new(address), self.routes.key.clone())
    }

    /// Returns a connection to a fixed address, whichever node listens there.
    pub fn link_to(&self, address: String) -> PeerLink {
        let Routes { direct, key, .. } = &self.routes;
        PeerLink::new(Arc::clone(direct), Arc::new(move || Some(address.clone())), key.clone())
    }

    /// Returns a handshake in the name of `id`, which any other process with that id rejects with `ID_IN_USE`.
    pub fn hello_as(&self, id: &NodeId) -> Hello {
        Hello { process_id: id.clone(), ..self.hello(LinkKind::Configured) }
    }

    /// Returns this node's handshake for a link of the given kind.
    pub fn hello(&self, kind: LinkKind) -> Hello {
        let incarnation = self.membership.instance().incarnation;
        Hello { kind, incarnation, cluster: self.membership.cluster_id(), ..self.hello.clone() }
    }
}
