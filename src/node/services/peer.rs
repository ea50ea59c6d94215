//! What this node does for its neighbours: answers hello, takes news, runs scans.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use overlay_cluster::routing::Load;
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::status::CONFIGURATIONS_DIFFER;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::{ScanRelay, ScanStream};
use overlay_engine::message::{BranchFailure, ScanMessage, ScanRequest};
use overlay_engine::scan::Output;
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::fairness::{Cost, Share};
use overlay_transport::services::{
    CopyStream, FetchRequest, Hello, HelloAnswer, LinkKind, News, NewsAnswer, SharedNews,
};

use super::trace::Tracer;
use crate::config::fingerprint::Fingerprint;
use crate::node::data::replicas::CopyExchange;
use crate::node::membership::adopted_links::AdoptedLinks;
use crate::node::runtime::context::NodeContext;
use crate::rpc::peer_link::PeerLinks;
use crate::rpc::peer_service::PeerService;

/// Scans under way at one node, at most: the Leader's 100 running queries with ten leaves each. More are refused.
const SCANS_MAX: usize = 1000;
/// How long the process that a link was made with may take to show that it is still there.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Less leaves at once: to wait for a turn would cost more than to send it.
const IN_TURN_BYTES_MIN: u64 = 16 << 10;

/// Serves neighbours.
pub struct Peers {
    pub copies: Arc<CopyExchange>,
    pub node: Arc<NodeContext>,
    pub relay: Arc<ScanRelay>,
    pub links: Arc<PeerLinks>,
    pub adopted: Arc<AdoptedLinks>,
    pub tracer: Tracer,
    pub pool: CpuPool,
    /// How busy this node is.
    pub load: Arc<dyn Fn() -> Load + Send + Sync>,
}

#[async_trait]
impl PeerService for Peers {
    async fn hello(&self, hello: Hello) -> Result<HelloAnswer, Failure> {
        let me = self.node.membership.me();
        let refuse = |reason, message: String| Err(Failure::new(reason, message).at(me));
        let theirs = Fingerprint::from_keys(hello.fingerprint.clone());
        let differences = self.node.fingerprint.differences(&theirs);
        if !differences.is_empty() {
            let keys = differences.join(", ");
            let message = format!("the configurations of {me} and {} {CONFIGURATIONS_DIFFER} {keys}", hello.process_id);
            return refuse(Reason::Fingerprint, message);
        }
        if hello.process_id == *me && hello.nonce != self.node.membership.nonce() {
            return refuse(Reason::IdInUse, format!("another process runs as {me} already"));
        }
        if let Err((reason, message)) = self.may_link(&hello) {
            return refuse(reason, message);
        }
        if let Some(before) = self.node.membership.live_process(&hello.process_id)
            && before != hello.nonce
            && self.still_answers(&hello.process_id, hello.kind, before).await
        {
            let message = format!("another process runs as {} already", hello.process_id);
            return Err(Failure::new(Reason::IdInUse, message).at(me));
        }
        if hello.kind == LinkKind::Adopted {
            self.adopted.begin(&hello.process_id, LinkKind::AdoptedBack);
        }
        Ok(HelloAnswer {
            process_id: me.clone(),
            incarnation: self.node.membership.instance().incarnation,
            newest_incarnation: self.node.membership.newest_incarnation(&hello.process_id),
            nonce: self.node.membership.nonce(),
            is_over_unix_socket: false,
        })
    }

    fn announce(&self, news: News) -> Result<NewsAnswer, Failure> {
        let answer = self.node.membership.receive(news)?;
        Ok(NewsAnswer { load: Some((self.load)()), ..answer })
    }

    fn scan(&self, request: ScanRequest) -> Result<ScanStream, Failure> {
        let me = self.node.membership.me();
        let newest = self.node.membership.newest_incarnation(&request.leader.id);
        if request.leader.incarnation < newest {
            let message = format!("{} was started again since this was ordered", request.leader.id);
            return Err(Failure::new(Reason::OldLeader, message).at(me));
        }
        if request.hops.contains(me) {
            let route = overlay_core::ids::names(&request.hops, " → ");
            let message = format!("loop: {me} is on the route already ({route})");
            return Err(Failure::new(Reason::Loop, message).at(me));
        }
        let Some(running) = ScanGuard::begin(&self.node) else {
            let message = format!("{SCANS_MAX} scans are running");
            return Err(Failure::new(Reason::Scans, message).at(me));
        };
        let stop = Stop::default();
        let timer = Timer(tokio::spawn({
            let (stop, time_left) = (stop.clone(), request.time_left);
            async move {
                tokio::time::sleep(time_left).await;
                stop.set(StopReason::Deadline);
            }
        }));
        let share = request.share();
        let messages = in_turns(self.relay.run(request, stop, Output::ForPeer), self.pool.clone(), share);
        let held_until_dropped = (running, timer);
        let (me, load, node) = (me.clone(), Arc::clone(&self.load), Arc::clone(&self.node));
        Ok(messages
            .map(move |message| {
                let _ = &held_until_dropped;
                match message {
                    ScanMessage::Done { work, skipped, load: None } if work.node == me => {
                        ScanMessage::Done { work, skipped, load: Some(without_one(load())) }
                    }
                    // Of no partition: the scan was stopped, and this is its last word.
                    ScanMessage::Failed(failure) if failure.node == me && failure.partitions.is_empty() => {
                        ScanMessage::Failed(BranchFailure { load: Some(without_one(load())), ..failure })
                    }
                    ScanMessage::Zones(answers) => {
                        let rows = answers.iter().map(|answer| answer.rows).sum();
                        let bytes = answers.iter().map(|answer| answer.payload.bytes_sent()).sum();
                        node.traffic().add(rows, bytes, node.now());
                        ScanMessage::Zones(answers)
                    }
                    other => other,
                }
            })
            .boxed())
    }

    async fn trace(&self, request: TraceRequest) -> Result<TraceHop, Failure> {
        self.tracer.follow(request).await
    }

    async fn fetch(&self, request: FetchRequest) -> Result<CopyStream, Failure> {
        self.copies.give(request).await
    }

    fn list_copies(&self) -> Vec<PartitionId> {
        self.copies.data.as_ref().map(|data| data.copies().ids()).unwrap_or_default()
    }

    async fn replicate(&self, partition: PartitionId) -> Result<bool, Failure> {
        self.copies.replicate(partition).await
    }

    async fn delete_copy(&self, partition: PartitionId) -> Result<bool, Failure> {
        self.copies.delete(partition).await
    }

    fn exchange_shared(&self, news: SharedNews) -> SharedNews {
        self.node.membership.exchange_shared(news)
    }
}

/// Rows leave in their team's turn, those that are only passed on as well.
fn in_turns(messages: ScanStream, pool: CpuPool, share: Share) -> ScanStream {
    let sent = messages.then(move |message| {
        let (pool, share) = (pool.clone(), share.clone());
        async move {
            if let ScanMessage::Zones(answers) = &message
                && let bytes @ IN_TURN_BYTES_MIN.. =
                    answers.iter().map(|answer| answer.payload.bytes_sent()).sum::<u64>()
            {
                pool.turn_to_send(&share, Cost::sent(bytes).core_time()).await;
            }
            message
        }
    });
    sent.boxed()
}

/// The load without the scan that ends with the word that carries it.
fn without_one(load: Load) -> Load {
    Load { active: load.active.saturating_sub(1), ..load }
}

impl Peers {
    /// Whether there may be such a link to the caller; else a reason and a message.
    fn may_link(&self, hello: &Hello) -> Result<(), (Reason, String)> {
        let (me, config, peer) = (self.node.membership.me(), self.node.membership.config(), &hello.process_id);
        let topology = self.node.membership.topology();
        let is_configured = topology.are_neighbors(me, peer);
        match hello.kind {
            LinkKind::Configured if is_configured => Ok(()),
            LinkKind::AdoptedBack if self.adopted.has_adopted(peer) => Ok(()),
            LinkKind::Adopted
                if config.adopt_links && !is_configured && peer != me && topology.members.contains_key(peer) =>
            {
                if self.node.membership.leads_on_without(peer) {
                    return Ok(());
                }
                Err((Reason::NoLeader, format!("{me} hears nobody who leads without {peer}")))
            }
            LinkKind::Configured => {
                Err((Reason::NotANeighbor, format!("{me} has no link to {peer} in its configuration")))
            }
            LinkKind::Adopted | LinkKind::AdoptedBack => {
                Err((Reason::NotAdopted, format!("{me} has no adopted link to {peer}")))
            }
        }
    }

    /// Whether the process that this node has a live link to is still that one.
    async fn still_answers(&self, id: &NodeId, kind: LinkKind, nonce: u64) -> bool {
        let Some(link) = self.links.get(id) else { return false };
        let me = self.node.membership.instance();
        let probe = Hello {
            process_id: me.id,
            incarnation: me.incarnation,
            nonce: self.node.membership.nonce(),
            fingerprint: self.node.fingerprint.keys().clone(),
            // The same link, seen from this end.
            kind: match kind {
                LinkKind::Configured => LinkKind::Configured,
                LinkKind::Adopted => LinkKind::AdoptedBack,
                LinkKind::AdoptedBack => LinkKind::Adopted,
            },
        };
        link.hello(probe, PROBE_TIMEOUT).await.is_ok_and(|answer| answer.nonce == nonce)
    }
}

/// Counts a scan from its begin to the drop of its stream.
struct ScanGuard(Arc<NodeContext>);

impl ScanGuard {
    fn begin(node: &Arc<NodeContext>) -> Option<ScanGuard> {
        let begun = node.scans.fetch_update(Ordering::AcqRel, Ordering::Acquire, |n| (n < SCANS_MAX).then_some(n + 1));
        begun.ok().map(|_| ScanGuard(Arc::clone(node)))
    }
}

impl Drop for ScanGuard {
    fn drop(&mut self) {
        self.0.scans.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Ends with the stream it watches over.
struct Timer(tokio::task::JoinHandle<()>);

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
