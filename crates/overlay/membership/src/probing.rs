//! Runs the [`FailureDetector`] on a dedicated thread, so that an overloaded node still responds to probes.
//!
//! That thread never waits for DNS, or for a lock that is held during disk writes. A second task on the node's main
//! runtime supplies it with the members' addresses and passes its verdicts to [`Membership`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::liveness::failure_detector::DATAGRAM_BYTES_MAX;
use overlay_cluster::liveness::{FailureDetector, ProbeVerdict};
use overlay_config::{ProcessConfig, join_host_port};
use overlay_core::NodeId;
use overlay_core::moment::Moment;
use overlay_runtime::environment::Environment;
use overlay_runtime::injected_faults::ActiveFaults;
use overlay_transport::cluster_key::{ClusterKey, SIGNATURE_BYTES};
use overlay_transport::datagrams::DatagramSocket;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Membership, ProbeTarget};
use crate::context::NodeContext;

/// The timeout for a DNS lookup. A failed lookup is retried on the next membership change.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to contact members that are reachable over links but not by probes, `gossip_fanout` at a time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time for which a stream of incoming datagrams may delay timers.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(50);

/// The members to probe, including this node, with their addresses.
type ProbeTargets = BTreeMap<NodeId, (ProbeTarget, SocketAddr)>;
type Verdicts = BTreeMap<NodeId, ProbeVerdict>;

/// The socket for probes.
pub struct GossipPort {
    socket: Arc<dyn DatagramSocket>,
    /// The port to announce, or `None` if it has the same number as the gRPC port.
    pub advertised: Option<u16>,
}

/// The socket for probes cannot be bound.
#[derive(Debug)]
pub struct BindError {
    pub address: String,
    pub source: io::Error,
}

impl GossipPort {
    /// Binds the configured gossip port. If none is configured, binds the UDP port with the same number as `grpc_port`,
    /// or any free port if that one is in use.
    pub async fn open(
        process: &ProcessConfig,
        grpc_port: u16,
        environment: &Environment,
        runtime: &Handle,
    ) -> Result<GossipPort, BindError> {
        let address = |port| join_host_port(process.bind_address().0, port);
        let bind = async |port| {
            let network = Arc::clone(&environment.datagrams);
            let address = address(port);
            let socket = runtime.spawn(async move { network.bind(&address).await }).await??;
            let advertised = Some(socket.port()?).filter(|port| *port != grpc_port);
            io::Result::Ok(GossipPort { socket, advertised })
        };
        let preferred = process.gossip_port.unwrap_or(grpc_port);
        let bind_result = match bind(preferred).await {
            Err(error) if process.gossip_port.is_none() => {
                tracing::warn!(%error, port = preferred, "cannot bind the UDP port for probes; using a free port instead");
                bind(0).await
            }
            bind_result => bind_result,
        };
        let address = format!("{} (UDP, gossip_port)", address(preferred));
        bind_result.map_err(|source| BindError { address, source })
    }
}

/// The resources needed to run the failure detector.
pub struct Prober {
    pub node: Arc<NodeContext>,
    pub port: GossipPort,
    pub key: ClusterKey,
    pub faults: Option<ActiveFaults>,
}

impl Prober {
    /// Probes on `runtime` until `shutdown` completes, and then notifies the other members that this node is leaving.
    pub fn start<E: Send + 'static>(
        self,
        tasks: &mut JoinSet<Result<(), E>>,
        runtime: &Handle,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) {
        let membership = Arc::clone(&self.node.membership);
        let me = membership.instance();
        let settings = membership.config().membership.probe_settings();
        let detector = FailureDetector::new(&me.id, me.incarnation, &settings, membership.nonce());
        let (targets, targets_receiver) = watch::channel(ProbeTargets::new());
        let (verdicts, verdicts_receiver) = watch::channel(Verdicts::new());
        let bridge_task = bridge_to_membership(membership, Arc::clone(&self.port.socket), targets, verdicts_receiver);
        tasks.spawn(async move { match bridge_task.await {} });
        let probe_task = async move {
            self.run_probes(detector, targets_receiver, verdicts, shutdown).await;
            Ok(())
        };
        tasks.spawn_on(probe_task, runtime);
    }

    async fn run_probes(
        &self,
        mut detector: FailureDetector,
        mut target_updates: watch::Receiver<ProbeTargets>,
        verdicts: watch::Sender<Verdicts>,
        shutdown: impl Future<Output = ()>,
    ) {
        // Sign with the fingerprint too: two clusters on one machine may end up using each other's ports.
        let cluster_fingerprint = self.node.fingerprint.to_string();
        let mut random = fastrand::Rng::with_seed(self.node.membership.nonce());
        let mut buffer = [0; SIGNATURE_BYTES + DATAGRAM_BYTES_MAX];
        let mut targets = ProbeTargets::new();
        let mut reconnect_at = Moment::START;
        let mut late_since = None;
        tokio::pin!(shutdown);
        loop {
            let now = self.node.now();
            let due = detector.next_due().map_or(reconnect_at, |due| due.min(reconnect_at));
            late_since = (due <= now).then(|| late_since.unwrap_or(now));
            let may_receive = late_since.is_none_or(|since| now.since(since) < TIMER_DELAY_MAX);
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                Ok(()) = target_updates.changed() => {
                    let previous_targets = std::mem::replace(&mut targets, target_updates.borrow_and_update().clone());
                    for (id, (target, _)) in targets.iter().filter(|(id, entry)| previous_targets.get(*id) != Some(*entry)) {
                        detector.register(id, target.incarnation, self.node.now());
                    }
                }
                Ok(length) = self.port.socket.receive(&mut buffer), if may_receive => {
                    let Some(datagram) = self.key.verify(&cluster_fingerprint, &buffer[..length]) else { continue };
                    detector.receive(datagram, self.node.now());
                }
                () = tokio::time::sleep(due.since(now)) => {
                    let now = self.node.now();
                    detector.advance(now);
                    if reconnect_at <= now {
                        reconnect_at = now + RECONNECT_INTERVAL;
                        let unconfirmed = unconfirmed_members(&targets, &verdicts.borrow(), self.node.me());
                        let fanout = self.node.membership.config().membership.gossip_fanout;
                        random.choose_multiple(unconfirmed, fanout).into_iter().for_each(|id| detector.reconnect(id, targets[id].0.incarnation, now));
                    }
                }
            }
            self.send(&mut detector, &targets, &cluster_fingerprint).await;
            let is_known = |(id, verdict)| verdicts.borrow().get(id) == Some(&verdict);
            if detector.verdicts().count() != verdicts.borrow().len() || !detector.verdicts().all(is_known) {
                verdicts.send_replace(detector.verdicts().map(|(id, verdict)| (id.clone(), verdict)).collect());
            }
        }
        detector.leave(self.node.now());
        self.send(&mut detector, &targets, &cluster_fingerprint).await;
    }

    async fn send(&self, detector: &mut FailureDetector, targets: &ProbeTargets, cluster_fingerprint: &str) {
        while let Some((to, datagram)) = detector.next_datagram() {
            let is_cut = self.faults.as_ref().is_some_and(|faults| faults.is_cut(self.node.me(), &to));
            if let Some((_, address)) = targets.get(&to).filter(|_| !is_cut) {
                // Treat a send error as packet loss, which probes are designed to detect.
                let _ = self.port.socket.send(&self.key.sign(cluster_fingerprint, &datagram), *address).await;
            }
        }
    }
}

/// Returns the members that are reachable over links but that probes do not report as alive.
fn unconfirmed_members<'a>(targets: &'a ProbeTargets, verdicts: &Verdicts, me: &NodeId) -> Vec<&'a NodeId> {
    let reachable = targets.iter().filter(|(id, (target, _))| target.is_reachable && *id != me).map(|(id, _)| id);
    reachable.filter(|id| verdicts.get(*id) != Some(&ProbeVerdict::Alive)).collect()
}

/// Passes probe targets to the failure detector and its verdicts to the membership.
async fn bridge_to_membership(
    membership: Arc<Membership>,
    socket: Arc<dyn DatagramSocket>,
    targets: watch::Sender<ProbeTargets>,
    mut verdicts: watch::Receiver<Verdicts>,
) -> Infallible {
    let mut changes = membership.changes();
    // The presence version of the targets, unless some could not be resolved.
    let mut resolved_version = None;
    let mut resolved_at = Moment::START;
    loop {
        let resolve_target = async |(id, target): (NodeId, ProbeTarget)| {
            let cached = targets.borrow().get(&id).cloned();
            let address = match cached {
                // Resolve again after a restart or a network outage, because the name may then refer to another host.
                Some((previous, address)) if previous == target || !target.is_reachable => address,
                _ => tokio::time::timeout(RESOLVE_TIMEOUT, socket.resolve(&target.address)).await.ok()?.ok()?,
            };
            Some((id, (target, address)))
        };
        let (version, count) = membership.with_announcements(|all| (all.presence_version(), all.known_count()));
        let now = (membership.clock)();
        // A large graph changes too often to follow each version. The next tick catches up.
        if resolved_version != Some(version) && (now >= resolved_at + RECONNECT_INTERVAL / 2 || !membership.is_dense())
        {
            resolved_at = now;
            let resolved = join_all(membership.probe_targets().into_iter().map(resolve_target)).await;
            let resolved: ProbeTargets = resolved.into_iter().flatten().collect();
            resolved_version = (resolved.len() == count).then_some(version);
            send_if_changed(&targets, resolved);
        }
        tokio::select! {
            biased;
            Ok(()) = verdicts.changed() => {
                let verdicts = verdicts.borrow_and_update().clone();
                membership.set_verdicts(verdicts);
            }
            // This cannot fail: the sender belongs to `membership`, which this task owns.
            _ = changes.changed() => {}
        }
    }
}

/// Sends `value` only if it differs from the current one, to avoid needless wakeups.
fn send_if_changed<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    if *channel.borrow() != value {
        channel.send_replace(value);
    }
}
