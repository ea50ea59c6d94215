//! Serves calls from neighbours: handshakes, announcements, scans and replica transfers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use overlay_cluster::routing::Load;
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_config::fingerprint::Fingerprint;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::{ScanRelay, ScanStream};
use overlay_engine::message::{BranchFailure, ScanMessage, ScanRequest};
use overlay_engine::scan::Output;
use overlay_membership::context::{NodeContext, ScanGuard};
use overlay_results::billing::Billing;
use overlay_rpc::adopted_links::AdoptedLinks;
use overlay_rpc::peer_link::PeerLinks;
use overlay_rpc::peer_service::PeerService;
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::fairness::{Cost, Share};
use overlay_scheduler::meter::Usage;
use overlay_transport::services::{
    AnnounceResponse, AnnouncementBatch, FetchRequest, ForwardedRows, Hello, HelloResponse, Identity, LinkKind,
    LogCall, LogReply, ReplicaStream, RowOutcome, SharedStateUpdate,
};

use super::trace::Tracer;
use crate::replicas::ReplicaTransfers;
use crate::replicas::logs::LogReplicas;
use crate::write::live::LiveTables;

/// How long the process at the other end of an existing link has to prove that it is still running.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Smaller messages are sent immediately, because scheduling them would cost more than sending them.
const SCHEDULED_BYTES_MIN: u64 = 16 << 10;

/// The implementation of [`PeerService`].
pub struct PeerApi {
    pub transfers: Arc<ReplicaTransfers>,
    pub logs: Arc<LogReplicas>,
    pub live: Arc<LiveTables>,
    pub node: Arc<NodeContext>,
    pub relay: Arc<ScanRelay>,
    pub links: Arc<PeerLinks>,
    pub adopted_links: Arc<AdoptedLinks>,
    pub tracer: Tracer,
    pub billing: Arc<Billing>,
    /// Returns this node's current load.
    pub load: Arc<dyn Fn() -> Load + Send + Sync>,
}

impl PeerService for PeerApi {
    fn hello(&self, hello: Hello) -> BoxFuture<'_, Result<HelloResponse, Failure>> {
        Box::pin(async move {
            let me = self.node.membership.me();
            let reject = |reason, message: String| Err(Failure::new(reason, message).with_node(me));
            self.node.membership.check_cluster(hello.cluster)?;
            let peer_fingerprint = Fingerprint::from_keys(hello.fingerprint.clone());
            let differences = self.node.fingerprint.differences(&peer_fingerprint);
            if !differences.is_empty() {
                let keys = differences.join(", ");
                let message = format!("the configurations of {me} and {} differ in {keys}", hello.process_id);
                return reject(Reason::Fingerprint, message);
            }
            if hello.process_id == *me && hello.nonce != self.node.membership.nonce() {
                return reject(Reason::IdInUse, format!("another node is already running as {me}"));
            }
            if let Err((reason, message)) = self.check_link(&hello) {
                return reject(reason, message);
            }
            if let Some(known_nonce) = self.node.membership.live_process_nonce(&hello.process_id)
                && known_nonce != hello.nonce
                && self.is_still_running(&hello.process_id, hello.kind, known_nonce).await
            {
                let message = format!("another node is already running as {}", hello.process_id);
                return Err(Failure::new(Reason::IdInUse, message).with_node(me));
            }
            if hello.kind == LinkKind::Adopted {
                self.adopted_links.open(&hello.process_id, LinkKind::AdoptedBack);
            }
            Ok(HelloResponse {
                process_id: me.clone(),
                incarnation: self.node.membership.instance().incarnation,
                newest_incarnation: self.node.membership.newest_incarnation(&hello.process_id),
                nonce: self.node.membership.nonce(),
                is_over_unix_socket: false,
            })
        })
    }

    fn identify(&self) -> Identity {
        self.node.membership.identity()
    }

    fn announce(&self, update: AnnouncementBatch, per_mb: Option<Duration>) -> Result<AnnounceResponse, Failure> {
        if let Some(per_mb) = per_mb {
            self.node.membership.record_transfer(&update.from, per_mb);
        }
        let response = self.node.membership.receive(update)?;
        Ok(AnnounceResponse { load: Some((self.load)()), ..response })
    }

    fn scan(&self, request: ScanRequest) -> Result<ScanStream, Failure> {
        let me = self.node.membership.me();
        let newest_incarnation = self.node.membership.newest_incarnation(&request.leader.id);
        if request.leader.incarnation < newest_incarnation {
            let message = format!("the Leader {} has restarted since it requested this scan", request.leader.id);
            return Err(Failure::new(Reason::OldLeader, message).with_node(me));
        }
        if request.hops.contains(me) {
            let route = overlay_core::ids::join_ids(&request.hops, " → ");
            let message = format!("routing loop: {me} is already on the route ({route})");
            return Err(Failure::new(Reason::Loop, message).with_node(me));
        }
        let describe = || format!("scan {} → {me}", overlay_core::ids::join_ids(&request.hops, " → "));
        let scan_guard = ScanGuard::begin(&self.node, request.query, describe)?;
        let cancel = CancelToken::default();
        let stop = cancel.clone();
        let time_left = request.time_left;
        // Dropping the set, with the stream, aborts the task.
        let mut timer = tokio::task::JoinSet::new();
        timer.spawn(async move {
            tokio::time::sleep(time_left).await;
            stop.cancel(CancelReason::Deadline);
        });
        let share = request.share();
        let messages =
            schedule_sends(self.relay.run(request, cancel, Output::ForPeer), self.billing.pool().clone(), share);
        let guards = (scan_guard, timer);
        let me = me.clone();
        let load = Arc::clone(&self.load);
        let node = Arc::clone(&self.node);
        Ok(messages
            .map(move |message| {
                let _ = &guards;
                match message {
                    ScanMessage::Done { work, skipped, load: None } if work.node == me => {
                        ScanMessage::Done { work, skipped, load: Some(without_finished_scan(load())) }
                    }
                    // A failure without partitions means that the scan was stopped, and is its final message.
                    ScanMessage::Failed(failure) if failure.node == me && failure.partitions.is_empty() => {
                        ScanMessage::Failed(BranchFailure { load: Some(without_finished_scan(load())), ..failure })
                    }
                    ScanMessage::Zones(results) => {
                        let rows = results.iter().map(|result| result.rows).sum();
                        let bytes = results.iter().map(|result| result.payload.bytes_sent()).sum();
                        node.traffic.lock().add(rows, bytes, node.now());
                        ScanMessage::Zones(results)
                    }
                    other => other,
                }
            })
            .boxed())
    }

    fn trace(&self, request: TraceRequest) -> BoxFuture<'_, Result<TraceHop, Failure>> {
        Box::pin(async move { self.tracer.relay_trace(request).await })
    }

    fn fetch(&self, request: FetchRequest) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move { self.transfers.serve_fetch(request).await })
    }

    fn list_replicas(&self) -> Vec<PartitionId> {
        self.transfers.data.as_ref().map(|data| data.replicas().ids()).unwrap_or_default()
    }

    fn replicate(&self, partition: PartitionId) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move { self.transfers.replicate(partition).await })
    }

    fn delete_replica(&self, partition: PartitionId) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move { self.transfers.delete(partition).await })
    }

    fn confirm_removal(&self, id: &NodeId, version: u64) -> Result<(), Failure> {
        self.node.membership.confirm_removal(id, version)
    }

    fn reconcile(&self, update: SharedStateUpdate) -> Result<SharedStateUpdate, Failure> {
        self.node.membership.reconcile(update)
    }

    fn charge(&self, share: &Share, usage: Usage) {
        self.billing.bill_direct_read(share, usage);
    }

    fn call_log(&self, call: LogCall) -> BoxFuture<'_, Result<LogReply, Failure>> {
        Box::pin(self.logs.serve(call))
    }

    fn write_rows(&self, request: ForwardedRows) -> BoxFuture<'_, Result<RowOutcome, Failure>> {
        Box::pin(self.live.serve_forwarded(request))
    }
}

/// Schedules outgoing rows under their team's share, including rows that are only relayed.
fn schedule_sends(messages: ScanStream, pool: CpuPool, share: Share) -> ScanStream {
    let scheduled = messages.then(move |message| {
        let pool = pool.clone();
        let share = share.clone();
        async move {
            if let ScanMessage::Zones(results) = &message
                && let bytes @ SCHEDULED_BYTES_MIN.. =
                    results.iter().map(|result| result.payload.bytes_sent()).sum::<u64>()
            {
                pool.wait_to_send(&share, Cost::network(bytes).core_time()).await;
            }
            message
        }
    });
    scheduled.boxed()
}

/// Subtracts the scan that has just finished from the load. That scan still counts as running while its final message,
/// which reports the load, is being sent.
fn without_finished_scan(load: Load) -> Load {
    Load { active: load.active.saturating_sub(1), ..load }
}

impl PeerApi {
    /// Checks whether the caller may open this kind of link. The error is a reason and a message.
    fn check_link(&self, hello: &Hello) -> Result<(), (Reason, String)> {
        let me = self.node.membership.me();
        let config = self.node.membership.config();
        let peer = &hello.process_id;
        let topology = self.node.membership.topology();
        let is_configured = topology.are_neighbors(me, peer);
        match hello.kind {
            LinkKind::Configured if is_configured => Ok(()),
            LinkKind::AdoptedBack if self.adopted_links.has_adopted(peer) => Ok(()),
            LinkKind::Adopted
                if config.adopt_links && !is_configured && peer != me && topology.members.contains_key(peer) =>
            {
                if self.node.membership.can_route_to_leader(peer) {
                    return Ok(());
                }
                Err((Reason::NoLeader, format!("{me} has no route to a Leader except through {peer}")))
            }
            LinkKind::Configured => {
                Err((Reason::NotANeighbor, format!("{me} has no link to {peer} in its configuration")))
            }
            LinkKind::Adopted | LinkKind::AdoptedBack => Err((
                Reason::NotAdopted,
                format!("{me} has no adopted link to {peer} (a temporary link that bypasses a failed node)"),
            )),
        }
    }

    /// Returns whether the process with `nonce` still responds on the existing link to `id`.
    async fn is_still_running(&self, id: &NodeId, kind: LinkKind, nonce: u64) -> bool {
        let Some(link) = self.links.get(id) else { return false };
        let me = self.node.membership.instance();
        let probe = Hello {
            process_id: me.id,
            incarnation: me.incarnation,
            nonce: self.node.membership.nonce(),
            fingerprint: self.node.fingerprint.keys().clone(),
            cluster: self.node.membership.cluster_id(),
            // The same link, seen from this end.
            kind: match kind {
                LinkKind::Configured => LinkKind::Configured,
                LinkKind::Adopted => LinkKind::AdoptedBack,
                LinkKind::AdoptedBack => LinkKind::Adopted,
            },
        };
        link.hello(probe, PROBE_TIMEOUT).await.is_ok_and(|response| response.nonce == nonce)
    }
}
