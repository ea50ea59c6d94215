//! Relays connections along the links, and accepts the spares of neighbours.
//!
//! Each node on the way opens a connection of its own to the next, and copies the bytes. The destination sees an ordinary
//! connection from its neighbour, and checks the credential of each call.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::any;
use futures::future::BoxFuture;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::Membership;
use overlay_transport::access_policy::{RELAY_PATH, REVERSE_PATH};
use overlay_transport::authentication::valid_token;
use overlay_transport::cluster_key::{self, ClusterKey};
use overlay_transport::connector::{Connection, Connector, SharedConnector};
use overlay_transport::detour::{DirectFirst, SilentAddresses};
use overlay_transport::grpc_status::to_status;
use overlay_transport::member_address;
use overlay_transport::principal::Principal;
use overlay_transport::upgrade::{RELAYS_MAX, Upgrade, UpgradeRequest};
use parking_lot::Mutex;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::checked_dial::{CheckedDial, Findings};
use crate::dialer::Dialer;
use crate::spares::{Spare, SpareConnector, Spares};

/// The time within which a relay reaches the destination. The first node gives up sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The buffer of a relayed connection, in each direction.
const BUFFER_BYTES: usize = 32 << 10;
/// The number of connections that a node relays for callers without the cluster key. One caller can nest any number of
/// relays, and each holds a descriptor that the connection limiter does not count.
pub const CLIENT_RELAYS_MAX: usize = 32;
/// The interval at which the token of a relay is checked.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The ways in which this node reaches others. As a [`Connector`], it takes [members' addresses](member_address).
#[derive(Clone)]
pub(crate) struct Routes {
    /// A channel may outlive its node, and must not keep the state directory locked.
    membership: Weak<Membership>,
    pub direct: SharedConnector,
    pub key: ClusterKey,
    pub findings: Findings,
    spares: Arc<Spares>,
    silent_addresses: SilentAddresses,
}

/// The first link on the way to a member.
struct NextHop {
    neighbor: NodeId,
    address: String,
    /// The address of that member, unless it is the neighbour.
    onward: Option<String>,
}

impl Routes {
    pub fn new(membership: &Arc<Membership>, direct: SharedConnector, key: ClusterKey) -> Routes {
        let membership = Arc::downgrade(membership);
        let spares = Arc::new(Spares::new(key.clone()));
        Routes {
            membership,
            direct,
            key,
            findings: Findings::default(),
            spares,
            silent_addresses: SilentAddresses::default(),
        }
    }

    /// Returns a connector that dials through `direct`, and fails unless `member` answers.
    pub fn checked(&self, direct: SharedConnector, member: &NodeId) -> SharedConnector {
        let Routes { membership, key, findings, .. } = self.clone();
        Arc::new(CheckedDial { membership, direct, key, findings, member: member.clone() })
    }

    /// Returns a connector that falls back from dialling `neighbor` through `direct` to its spares.
    pub fn or_spare(&self, direct: SharedConnector, neighbor: &NodeId) -> SharedConnector {
        let spares = SpareConnector { spares: Arc::clone(&self.spares), neighbor: neighbor.clone() };
        Arc::new(DirectFirst::new(self.checked(direct, neighbor), Arc::new(spares), self.silent_addresses.clone()))
    }

    /// Returns a connector that falls back from `first` to the links that lead to `member`.
    pub fn or_relayed(&self, first: SharedConnector, member: &NodeId) -> SharedConnector {
        let links = LinkConnector { routes: self.clone(), member: member.clone() };
        Arc::new(DirectFirst::new(first, Arc::new(links), self.silent_addresses.clone()))
    }

    /// Returns the member that a caller's address names.
    fn destination(&self, address: &str) -> io::Result<NodeId> {
        let (id, host_port) = member_address::split(address);
        let member = id.or_else(|| self.membership.upgrade()?.member_at(host_port));
        member.ok_or_else(|| io::Error::other(format!("no member is at {address:.100}")))
    }

    fn next_hop(&self, destination: &NodeId) -> io::Result<NextHop> {
        let no_route = || io::Error::other(format!("no links lead to {:.100}", destination.as_str()));
        let membership = self.membership.upgrade().ok_or_else(no_route)?;
        // A node on loopback would take the relayed connection for one of its own user, who may join without a token.
        let dialled =
            membership.dial_address(destination).filter(|dialled| !is_loopback(dialled)).ok_or_else(no_route)?;
        let neighbor = membership.next_hop(destination).ok_or_else(no_route)?;
        let address = membership.dial_address(&neighbor).ok_or_else(no_route)?;
        let onward = (neighbor != *destination).then(|| member_address::join(destination, &dialled));
        Ok(NextHop { neighbor, address, onward })
    }

    /// Connects to a member by way of `hop`, through at most `relays` further nodes.
    async fn connect_through(&self, hop: NextHop, relays: u8) -> io::Result<Connection> {
        let connection = self.or_spare(Arc::clone(&self.direct), &hop.neighbor).connect(hop.address).await?;
        let Some(address) = hop.onward else { return Ok(connection) };
        Upgrade::Relay { address, relays }.request(connection, &self.key.clone().into()).await
    }
}

/// Returns whether `HOST:PORT` is reachable only from its own machine.
fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.starts_with("localhost:"),
    }
}

impl Connector for Routes {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let direct = Arc::clone(&self.direct);
        match member_address::split(&address) {
            (Some(member), host_port) => {
                self.or_relayed(self.checked(direct, &member), &member).connect(host_port.to_owned())
            }
            (None, _) => direct.connect(address),
        }
    }

    fn is_encrypted(&self) -> bool {
        self.direct.is_encrypted()
    }
}

/// Connects to one member with spares and relays only, whatever the address.
struct LinkConnector {
    routes: Routes,
    member: NodeId,
}

impl Connector for LinkConnector {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
        let routes = self.routes.clone();
        let member = self.member.clone();
        Box::pin(async move {
            let hop = routes.next_hop(&member)?;
            if hop.onward.is_none() {
                return routes.spares.take(&member).await;
            }
            routes.connect_through(hop, RELAYS_MAX).await
        })
    }
}

/// Serves the upgrades of connections.
struct Upgrades {
    routes: Routes,
    /// One for each upgraded connection, which the connection limiter bounds. They end with the server.
    tasks: Mutex<JoinSet<()>>,
    client_slots: Arc<Semaphore>,
}

/// Returns the routes that reverse and relay connections.
pub fn routes(dialer: &Dialer) -> Router {
    let client_slots = Arc::new(Semaphore::new(CLIENT_RELAYS_MAX));
    let upgrades = Arc::new(Upgrades { routes: dialer.routes.clone(), tasks: Mutex::default(), client_slots });
    Router::new().route(REVERSE_PATH, any(serve)).route(RELAY_PATH, any(serve)).with_state(upgrades)
}

async fn serve(State(upgrades): State<Arc<Upgrades>>, head: Parts) -> Response {
    let outcome = async {
        let request = UpgradeRequest::parse(&head)?;
        match &request.upgrade {
            Upgrade::Reverse { from } => Ok(upgrades.accept_spare(&request, from.clone(), &head)),
            Upgrade::Relay { address, relays } => {
                upgrades.relay(&request, Principal::of(&head.extensions), address, *relays).await
            }
        }
    };
    outcome.await.unwrap_or_else(|failure| to_status(failure).into_http())
}

impl Upgrades {
    fn accept_spare(&self, request: &UpgradeRequest, from: NodeId, head: &Parts) -> Response {
        let key = head.headers.get(cluster_key::HEADER).map_or(Vec::new(), |value| value.as_bytes().to_vec());
        let (response, connection) = request.accept();
        let routes = self.routes.clone();
        self.spawn(async move {
            let Ok(connection) = connection.await else { return };
            let Some(membership) = routes.membership.upgrade() else { return };
            routes
                .spares
                .insert(from, Spare { connection: connection.into_outgoing(), key }, |id| membership.has_neighbor(id));
        });
        response
    }

    async fn relay(
        &self,
        request: &UpgradeRequest,
        caller: &Principal,
        address: &str,
        relays: u8,
    ) -> Result<Response, Failure> {
        let slot = (*caller != Principal::Operator).then(|| Arc::clone(&self.client_slots).try_acquire_owned());
        let slot = slot.transpose().map_err(|_| {
            Failure::new(Reason::NoLink, format!("the node already relays {CLIENT_RELAYS_MAX} connections of clients"))
        })?;
        let connect = async {
            let hop = self.routes.next_hop(&self.routes.destination(address)?)?;
            timeout(CONNECT_TIMEOUT, self.routes.connect_through(hop, relays - 1)).await?
        };
        let mut outgoing = connect.await.map_err(|error: io::Error| {
            Failure::new(Reason::NoLink, format!("cannot relay the connection: {error}"))
        })?;
        let (response, incoming) = request.accept();
        // The limiter closes idle connections first.
        let call = request.lease.begin_call();
        let token_end =
            wait_until_invalid(self.routes.membership.clone(), caller.token().map(|token| token.hash.clone()));
        self.spawn(async move {
            let _guards = (call, slot);
            let Ok(mut incoming) = incoming.await else { return };
            // Both ends notice a failure, because their connections close.
            tokio::select! {
                biased;
                _ = copy_bidirectional_with_sizes(&mut incoming, &mut outgoing, BUFFER_BYTES, BUFFER_BYTES) => {}
                () = token_end => {}
            }
        });
        Ok(response)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }
}

/// Returns when the token with this hash has expired or been revoked, and never without one.
async fn wait_until_invalid(membership: Weak<Membership>, hash: Option<String>) {
    let Some(hash) = hash else { return std::future::pending().await };
    let is_valid = |node: Arc<Membership>| valid_token(&node.tokens().table().read(), &hash, node.unix_time()).is_ok();
    while membership.upgrade().is_some_and(is_valid) {
        sleep(TOKEN_CHECK_INTERVAL).await;
    }
}
