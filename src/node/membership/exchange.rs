//! What is told to each neighbour, and which links are live: hello, news out, and what follows when an exchange
//! succeeds or fails. When to speak is the tasks' in [`crate::node::membership::link_tasks`] to decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::{Announcement, Announcements};
use overlay_core::NodeId;
use overlay_core::moment::Moment;
use overlay_transport::services::{HelloAnswer, News, NewsAnswer};
use tokio::sync::Notify;

use super::Membership;

/// A link counts as live this long after its last good exchange.
const LINK_LIVE: Duration = Duration::from_secs(4);
/// For how long digests may differ because news are on their way.
const DIFFERENCE_MAX: Duration = Duration::from_millis(500);
/// A message takes no further announcement once it has this many [`partition_entries`], which is about 3 MB. Together,
/// the announcements of a few nodes with 10,000 partitions each exceed the message limit.
const NEWS_ENTRIES_MAX: usize = 100_000;

/// The state of this node's links, and the announcements that are queued for each.
///
/// Invariant: an origin leaves a neighbour's queue only for an [`Outgoing`] message, and returns to it if that exchange
/// fails.
pub(super) struct NeighborTable {
    links: BTreeMap<NodeId, Neighbor>,
    /// The message with which a neighbour last refused a link, for `status`.
    refusal: Option<String>,
    /// A neighbour that refused this process because it is linked to another one with the same id.
    id_refused_by: Option<NodeId>,
}

#[derive(Default)]
struct Neighbor {
    /// Wakes who keeps the link. One each, and no watch that all share: that wakes its waiters in an order of chance.
    news: Arc<Notify>,
    /// The last good exchange.
    heard: Option<Moment>,
    /// When it last called with news of its own.
    called: Option<Moment>,
    /// From news to the answer, over about the last four.
    round_trip: Option<Duration>,
    /// The process that answered last, by its nonce.
    process: Option<u64>,
    is_over_unix_socket: bool,
    /// Since when its digest of all announcements is another than this node's.
    differs_since: Option<Moment>,
    /// Origins whose newest announcement it has not been sent.
    unsent: BTreeSet<NodeId>,
    /// The digest of the known list that it was sent last, by origin.
    sent_known: BTreeMap<NodeId, u64>,
    /// By origin, the last announcement sent over this link, and the last one received. The next one is encoded as its
    /// difference from it, so that a change to one partition does not resend the lists of all.
    sent: BTreeMap<NodeId, Announcement>,
    received: BTreeMap<NodeId, Announcement>,
    /// When a call to it last failed.
    failed: Option<Moment>,
}

/// What to send to a neighbour, and how to take it back if that fails.
pub struct Outgoing {
    pub news: News,
    /// Each with the digest of the list that the neighbour has afterwards.
    origins: Vec<(NodeId, Option<u64>)>,
}

impl NeighborTable {
    pub(super) fn new<'a>(neighbors: impl Iterator<Item = &'a NodeId>) -> NeighborTable {
        let links = neighbors.map(|id| (id.clone(), Neighbor::default())).collect();
        NeighborTable { links, refusal: None, id_refused_by: None }
    }

    fn add(&mut self, neighbor: &NodeId) {
        self.links.entry(neighbor.clone()).or_default();
    }

    fn remove(&mut self, neighbor: &NodeId) {
        self.links.remove(neighbor);
    }

    /// Returns the notification that wakes the task of a link.
    pub(super) fn notifier(&self, neighbor: &NodeId) -> Arc<Notify> {
        self.links.get(neighbor).map(|entry| Arc::clone(&entry.news)).unwrap_or_default()
    }

    /// Wakes the task of every link that has announcements queued.
    pub(super) fn notify_pending(&self) {
        self.links.values().filter(|entry| !entry.unsent.is_empty()).for_each(|entry| entry.news.notify_one());
    }

    /// Queues the announcement of `origin` for one neighbour.
    pub(super) fn enqueue(&mut self, neighbor: &NodeId, origin: NodeId) {
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.unsent.insert(origin);
        }
    }

    /// Dequeues as many announcements for a neighbour as fit in one message.
    fn outgoing(&mut self, neighbor: &NodeId, me: &NodeId, incarnation: u64, all: &Announcements) -> Outgoing {
        let (announcements, bases) = Default::default();
        let mut news = News { from: me.clone(), incarnation, announcements, bases };
        let mut origins = Vec::new();
        if let Some(entry) = self.links.get_mut(neighbor) {
            let mut entries = 0;
            while entries < NEWS_ENTRIES_MAX
                && let Some(origin) = entry.unsent.pop_first()
            {
                let Some(mut announcement) = all.last_of(&origin).cloned() else { continue };
                let listed = (!announcement.lacks_known()).then_some(announcement.known_digest);
                if entry.sent_known.get(&origin) == Some(&announcement.known_digest) {
                    announcement.known = None;
                }
                // A failed exchange is followed by a hello, which clears `sent`.
                let base = entry.sent.insert(origin.clone(), announcement.clone());
                if let Some(base) = base.filter(|base| base.nonce == announcement.nonce) {
                    news.bases.insert(origin.clone(), base.sequence);
                    announcement = announcement.toggled(&base);
                }
                origins.push((origin, listed));
                entries += partition_entries(&announcement);
                news.announcements.push(announcement);
            }
            if !entry.unsent.is_empty() {
                entry.news.notify_one();
            }
        }
        Outgoing { news, origins }
    }

    /// Records an incoming call. Returns whether it is the first within [`LINK_LIVE`], or `None` if there is no link.
    pub(super) fn record_call(&mut self, neighbor: &NodeId, now: Moment) -> Option<bool> {
        let entry = self.links.get_mut(neighbor)?;
        let is_back = !entry.has_called(now);
        entry.called = Some(now);
        Some(is_back)
    }

    /// Records a handshake, and queues all announcements for the neighbour in full.
    fn record_hello(&mut self, neighbor: &NodeId, answer: &HelloAnswer, all: &Announcements) {
        self.refusal = None;
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.process = Some(answer.nonce);
            entry.is_over_unix_socket = answer.is_over_unix_socket;
            entry.sent_known.clear();
            entry.sent.clear();
            entry.unsent.extend(all.iter().map(|announcement| announcement.origin.clone()));
        }
    }

    /// Records a successful exchange. Returns whether the link came up, or `None` if there is no link.
    fn record_success(
        &mut self,
        neighbor: &NodeId,
        outgoing: &Outgoing,
        answer: &NewsAnswer,
        took: Duration,
        all: &Announcements,
        now: Moment,
    ) -> Option<bool> {
        let entry = self.links.get_mut(neighbor)?;
        let was_live = entry.is_live(now);
        entry.heard = Some(now);
        entry.process = Some(answer.nonce);
        entry.round_trip = Some(entry.round_trip.map_or(took, |before| (before * 3 + took) / 4));
        entry.sent_known.extend(outgoing.origins.iter().filter_map(|(origin, list)| Some((origin.clone(), (*list)?))));
        entry.compare(all, answer.digest, now);
        for origin in &answer.wanted {
            entry.sent_known.remove(origin);
            entry.sent.remove(origin);
            // A list that is not here either is passed on when it comes; one that was sent in vain is not the
            // one that is wanted.
            let was_left_out = |sent: &Announcement| sent.origin == *origin && sent.known.is_none();
            let is_here = all.get(origin).is_some_and(|said| said.known.is_some());
            let was_difference = outgoing.news.bases.contains_key(origin);
            if was_difference || is_here && outgoing.news.announcements.iter().any(was_left_out) {
                entry.unsent.insert(origin.clone());
            }
        }
        Some(!was_live)
    }

    /// Records a failed exchange and queues its announcements again. Returns whether the link went down.
    fn record_failure(&mut self, neighbor: &NodeId, outgoing: Option<Outgoing>, gone: bool, now: Moment) -> bool {
        let Some(entry) = self.links.get_mut(neighbor) else { return false };
        if let Some(outgoing) = outgoing {
            entry.unsent.extend(outgoing.origins.into_iter().map(|(origin, _)| origin));
        }
        entry.failed = Some(now);
        let was_live = entry.heard.is_some();
        if gone || !entry.is_live(now) {
            entry.heard = None;
        }
        let went_down = was_live && entry.heard.is_none();
        entry.called.take_if(|_| went_down);
        went_down
    }

    /// Returns whether a call to the neighbour has failed at or after `since`, or `None` if there is no link.
    pub(super) fn has_failed_since(&self, neighbor: &NodeId, since: Moment) -> Option<bool> {
        self.links.get(neighbor).map(|entry| entry.failed >= Some(since))
    }

    fn record_refusal(&mut self, refusal: String) {
        self.refusal = Some(refusal);
    }

    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    pub(super) fn record_id_refusal(&mut self, neighbor: &NodeId) {
        self.id_refused_by = Some(neighbor.clone());
    }

    pub(super) fn id_refused_by(&self) -> Option<&NodeId> {
        self.id_refused_by.as_ref()
    }

    pub(super) fn is_over_unix_socket(&self, neighbor: &NodeId) -> bool {
        self.links.get(neighbor).is_some_and(|entry| entry.is_over_unix_socket)
    }

    fn round_trips(&self, now: Moment) -> Vec<(NodeId, Duration)> {
        let live = self.links.iter().filter(|(_, entry)| entry.is_live(now));
        live.filter_map(|(id, entry)| Some((id.clone(), entry.round_trip?))).collect()
    }

    fn live_process(&self, neighbor: &NodeId, now: Moment) -> Option<u64> {
        self.links.get(neighbor).filter(|entry| entry.is_live(now)).and_then(|entry| entry.process)
    }

    /// Decodes an announcement that `sender` encoded relative to the one with the sequence number `base`. Returns `None`
    /// if that one is not here.
    pub(super) fn decode(
        &mut self,
        sender: &NodeId,
        said: Announcement,
        base: Option<&u64>,
        all: &Announcements,
    ) -> Option<Announcement> {
        let received = &mut self.links.get_mut(sender)?.received;
        let said = match (base, received.remove(&said.origin)) {
            (None, _) => said,
            (Some(base), Some(last)) if (last.nonce, last.sequence) == (said.nonce, *base) => said.toggled(&last),
            (Some(_), _) => return None,
        };
        if all.accepts(&said.origin) {
            received.insert(said.origin.clone(), Announcement { known: None, ..said.clone() });
        }
        Some(said)
    }

    /// The neighbours that answer. Not one whose last word is that it reaches this node, while it does not: the link would
    /// count, and with it all that the neighbour and those behind it said long ago.
    pub(super) fn live_links(&self, me: &NodeId, all: &Announcements, now: Moment) -> Vec<NodeId> {
        let claims_link = |id: &NodeId| all.last_of(id).is_some_and(|said| said.links.contains(me));
        let live =
            self.links.iter().filter(|(id, entry)| entry.is_live(now) && (entry.has_called(now) || !claims_link(id)));
        live.map(|(id, _)| id.clone()).collect()
    }

    /// When a neighbour answered last from which links lead on to that node.
    pub(super) fn last_answer_towards(&self, me: &NodeId, node: &NodeId, all: &Announcements) -> Option<Moment> {
        let graph = all.graph();
        let around_it = graph.among(&|other| other != me).reachable(node);
        let on_the_way = graph.neighbors(me).filter(|neighbor| *neighbor == node || around_it.contains(*neighbor));
        on_the_way.filter_map(|neighbor| self.links.get(neighbor)?.heard).max()
    }

    /// Queues the announcement of `origin` for every neighbour except `sender` and the origin itself.
    pub(super) fn broadcast(&mut self, origin: &NodeId, sender: Option<&NodeId>) {
        for (id, entry) in &mut self.links {
            if Some(id) != sender && id != origin {
                entry.unsent.insert(origin.clone());
            }
        }
    }
}

impl Membership {
    /// What is to be told to a neighbour now; with no news at all, an empty message keeps the link alive.
    pub fn outgoing(&self, neighbor: &NodeId) -> Outgoing {
        let state = &mut *self.lock();
        state.neighbors.outgoing(neighbor, &self.me, state.own.incarnation(), &state.announcements)
    }

    /// A link that is not in the configuration begins.
    pub fn add_neighbor(&self, peer: &NodeId) {
        self.lock().neighbors.add(peer);
    }

    /// A link that is not in the configuration has ended.
    pub fn remove_neighbor(&self, peer: &NodeId) {
        self.lock().neighbors.remove(peer);
        self.announce_self();
    }

    /// The neighbour took the news, and answered after so long.
    pub fn told(&self, neighbor: &NodeId, outgoing: &Outgoing, answer: &NewsAnswer, took: Duration) {
        let now = (self.clock)();
        let came_up = {
            let state = &mut *self.lock();
            let recorded = state.neighbors.record_success(neighbor, outgoing, answer, took, &state.announcements, now);
            let Some(came_up) = recorded else { return };
            if let Some(load) = answer.load {
                state.loads.replied(neighbor, load, now);
            }
            came_up
        };
        if came_up {
            tracing::info!(%neighbor, "link up");
            self.announce_self();
        } else if !answer.wanted.is_empty() {
            self.bump();
        }
    }

    /// The neighbour said hello back: everything alive is news to it.
    pub fn greeted(&self, neighbor: &NodeId, answer: &HelloAnswer) {
        let state = &mut *self.lock();
        state.neighbors.record_hello(neighbor, answer, &state.announcements);
    }

    /// The exchange with the neighbour failed. `gone`: its process is not there, so the link is down at once.
    pub fn untold(&self, neighbor: &NodeId, outgoing: Option<Outgoing>, gone: bool) {
        let now = (self.clock)();
        let went_down = self.lock().neighbors.record_failure(neighbor, outgoing, gone, now);
        if went_down {
            tracing::warn!(%neighbor, "link down");
            self.announce_self();
        }
    }

    /// How long neighbours take to answer, of those whose link is live.
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        let now = (self.clock)();
        self.lock().neighbors.round_trips(now)
    }

    /// A neighbour refuses the link, in its words.
    pub fn refused(&self, refusal: String) {
        self.lock().neighbors.record_refusal(refusal);
    }

    /// The process, by its nonce, that a neighbour was at the last exchange, while its link is live.
    pub fn live_process(&self, neighbor: &NodeId) -> Option<u64> {
        let now = (self.clock)();
        self.lock().neighbors.live_process(neighbor, now)
    }
}

/// Estimates the size of an announcement in partition ids. A partition with its statistics counts as ten.
fn partition_entries(said: &Announcement) -> usize {
    let known = said.known.as_ref().map_or(0, |known| known.len());
    let placed = said.placement.as_ref().map_or(0, |placement| placement.holders.len());
    10 * known + 2 * placed + said.holds.len() + said.on_disk.len() + said.quarantined.len() + said.copies.len()
}

impl Neighbor {
    /// Anti-entropy: a neighbour that has known otherwise for a while is told everything, as this node is by it.
    fn compare(&mut self, own: &Announcements, digest: u64, now: Moment) {
        self.differs_since = (own.digest() != digest).then(|| self.differs_since.unwrap_or(now));
        if self.differs_since.take_if(|since| now.since(*since) >= DIFFERENCE_MAX).is_some() {
            self.unsent.extend(own.iter().map(|said| said.origin.clone()));
            self.news.notify_one();
        }
    }

    fn has_called(&self, now: Moment) -> bool {
        self.called.is_some_and(|called| now.since(called) <= LINK_LIVE)
    }

    fn is_live(&self, now: Moment) -> bool {
        self.heard.is_some_and(|heard| now.since(heard) <= LINK_LIVE)
    }
}
