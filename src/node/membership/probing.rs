//! Runs the [`FailureDetector`], on a thread of its own: a node that has too much to do still answers probes.
//!
//! That thread waits for no lock under which a disk is written, and for no name server. A second task, among the
//! node's others, tells it whom to probe and where, and brings its verdicts to [`Membership`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::liveness::failure_detector::DATAGRAM_BYTES_MAX;
use overlay_cluster::liveness::{FailureDetector, ProbeVerdict};
use overlay_core::NodeId;
use overlay_core::moment::Moment;
use overlay_transport::cluster_key::{ClusterKey, SIGNATURE_BYTES};
use overlay_transport::datagrams::DatagramSocket;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Membership, ProbeTarget};
use crate::config::{ProcessConfig, join_host_port};
use crate::node::NodeError;
use crate::node::runtime::context::NodeContext;
use crate::node::runtime::environment::Environment;
use crate::node::runtime::injected_faults::LessonsInForce;

/// How long a name may take to be looked up; it is tried again with the next news.
const RESOLVE_MAX: Duration = Duration::from_secs(1);
/// How often members are spoken to that links lead to and probes do not, `gossip_fanout` of them at a time.
const RECALL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest that datagrams which keep coming put off what is due.
const TIMERS_LATE_MAX: Duration = Duration::from_millis(50);

/// Whom to probe, this node among them, and where.
type Roster = BTreeMap<NodeId, (ProbeTarget, SocketAddr)>;
type Verdicts = BTreeMap<NodeId, ProbeVerdict>;

/// The socket for probes.
pub struct GossipPort {
    socket: Arc<dyn DatagramSocket>,
    /// What others are told; `None`: it has the number of the port that they dial.
    pub advertised: Option<u16>,
}

impl GossipPort {
    /// The configured port. Without one that with the number of `grpc_port`, or any if that is taken.
    pub async fn open(
        process: &ProcessConfig,
        grpc_port: u16,
        environment: &Environment,
        thread: &Handle,
    ) -> Result<GossipPort, NodeError> {
        let address = |port| join_host_port(process.listening().0, port);
        let bind = async |port| {
            let (network, address) = (Arc::clone(&environment.datagrams), address(port));
            let socket = thread.spawn(async move { network.bind(&address).await }).await??;
            let advertised = Some(socket.port()?).filter(|port| *port != grpc_port);
            io::Result::Ok(GossipPort { socket, advertised })
        };
        let wanted = process.gossip_port.unwrap_or(grpc_port);
        let bound = match bind(wanted).await {
            Err(error) if process.gossip_port.is_none() => {
                tracing::warn!(%error, port = wanted, "the UDP port for probes cannot be had; taking any other");
                bind(0).await
            }
            bound => bound,
        };
        let address = format!("{} (UDP, gossip_port)", address(wanted));
        bound.map_err(|source| NodeError::Listen { id: process.id.clone(), address, source })
    }
}

/// What probing takes.
pub struct Prober {
    pub node: Arc<NodeContext>,
    pub port: GossipPort,
    pub key: ClusterKey,
    pub lessons: Option<LessonsInForce>,
}

impl Prober {
    /// Probes on `thread` until `end` is done, and then says that this node leaves.
    pub fn start(
        self,
        tasks: &mut JoinSet<Result<(), NodeError>>,
        thread: &Handle,
        end: impl Future<Output = ()> + Send + 'static,
    ) {
        let membership = Arc::clone(&self.node.membership);
        let (me, settings) = (membership.instance(), membership.config().membership.probes());
        let detector = FailureDetector::new(&me.id, me.incarnation, &settings, membership.nonce());
        let (roster, roster_seen) = watch::channel(Roster::new());
        let (verdicts, verdicts_seen) = watch::channel(Verdicts::new());
        let mediating = mediate(membership, Arc::clone(&self.port.socket), roster, verdicts_seen);
        tasks.spawn(async move { match mediating.await {} });
        let probing = async move {
            self.probe(detector, roster_seen, verdicts, end).await;
            Ok(())
        };
        tasks.spawn_on(probing, thread);
    }

    async fn probe(
        &self,
        mut detector: FailureDetector,
        mut rosters: watch::Receiver<Roster>,
        verdicts: watch::Sender<Verdicts>,
        end: impl Future<Output = ()>,
    ) {
        // Two clusters of one machine have no key, and may come to have each other's ports.
        let cluster = self.node.fingerprint.to_string();
        let mut random = fastrand::Rng::with_seed(self.node.membership.nonce());
        let mut buffer = [0; SIGNATURE_BYTES + DATAGRAM_BYTES_MAX];
        let (mut roster, mut recall_at, mut late_since) = (Roster::new(), Moment::START, None);
        tokio::pin!(end);
        loop {
            let (now, due) = (self.node.now(), detector.next_due().map_or(recall_at, |due| due.min(recall_at)));
            late_since = (due <= now).then(|| late_since.unwrap_or(now));
            let may_receive = late_since.is_none_or(|since| now.since(since) < TIMERS_LATE_MAX);
            tokio::select! {
                biased;
                () = &mut end => break,
                Ok(()) = rosters.changed() => {
                    let before = std::mem::replace(&mut roster, rosters.borrow_and_update().clone());
                    for (id, (target, _)) in roster.iter().filter(|(id, entry)| before.get(*id) != Some(*entry)) {
                        detector.introduce(id, target.incarnation, self.node.now());
                    }
                }
                Ok(length) = self.port.socket.receive(&mut buffer), if may_receive => {
                    let Some(datagram) = self.key.verify(&cluster, &buffer[..length]) else { continue };
                    detector.receive(datagram, self.node.now());
                }
                () = tokio::time::sleep(due.since(now)) => {
                    let now = self.node.now();
                    detector.advance(now);
                    if recall_at <= now {
                        recall_at = now + RECALL_INTERVAL;
                        let missed = missed(&roster, &verdicts.borrow(), self.node.me());
                        let fanout = self.node.membership.config().membership.gossip_fanout;
                        random.choose_multiple(missed, fanout).into_iter().for_each(|id| detector.recall(id, roster[id].0.incarnation, now));
                    }
                }
            }
            self.send(&mut detector, &roster, &cluster).await;
            publish(&verdicts, detector.verdicts().map(|(id, verdict)| (id.clone(), verdict)).collect());
        }
        detector.leave(self.node.now());
        self.send(&mut detector, &roster, &cluster).await;
    }

    async fn send(&self, detector: &mut FailureDetector, roster: &Roster, cluster: &str) {
        while let Some((to, datagram)) = detector.next_datagram() {
            let is_cut = self.lessons.as_ref().is_some_and(|lessons| lessons.is_cut(self.node.me(), &to));
            if let Some((_, address)) = roster.get(&to).filter(|_| !is_cut) {
                // One that cannot be sent is one that got lost, which is what probes are there to find.
                let _ = self.port.socket.send(&self.key.sign(cluster, &datagram), *address).await;
            }
        }
    }
}

/// Those that links lead to, and probes do not.
fn missed<'a>(roster: &'a Roster, verdicts: &Verdicts, me: &NodeId) -> Vec<&'a NodeId> {
    let reachable = roster.iter().filter(|(id, (target, _))| target.is_reachable && *id != me).map(|(id, _)| id);
    reachable.filter(|id| verdicts.get(*id) != Some(&ProbeVerdict::Alive)).collect()
}

/// Between the detector and the rest of the node.
async fn mediate(
    membership: Arc<Membership>,
    socket: Arc<dyn DatagramSocket>,
    roster: watch::Sender<Roster>,
    mut verdicts: watch::Receiver<Verdicts>,
) -> Infallible {
    let mut changes = membership.changes();
    loop {
        let locate = async |(id, target): (NodeId, ProbeTarget)| {
            let before = roster.borrow().get(&id).cloned();
            let address = match before {
                // A name may mean another host after a start, or after the network was away.
                Some((known, address)) if known == target || !target.is_reachable => address,
                _ => tokio::time::timeout(RESOLVE_MAX, socket.resolve(&target.address)).await.ok()?.ok()?,
            };
            Some((id, (target, address)))
        };
        let located = join_all(membership.probe_targets().into_iter().map(locate)).await;
        publish(&roster, located.into_iter().flatten().collect());
        tokio::select! {
            biased;
            Ok(()) = verdicts.changed() => {
                let verdicts = verdicts.borrow_and_update().clone();
                membership.set_verdicts(verdicts);
            }
            // Its sender is the membership's, which is held here.
            _ = changes.changed() => {}
        }
    }
}

/// Wakes nobody unless it is news.
fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    if *channel.borrow() != value {
        channel.send_replace(value);
    }
}
