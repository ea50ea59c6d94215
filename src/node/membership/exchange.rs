//! What is told to each neighbour, and which links are live: hello, news out, and what follows when an exchange
//! succeeds or fails. When to speak is the tasks' in [`crate::node::links`] to decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::{Membership, MembershipState};
use crate::moment::Moment;
use crate::routing::{Announcement, Announcements, NodeId};
use crate::transport::services::{HelloAnswer, News, NewsAnswer};

/// A link counts as live this long after its last good exchange.
const LINK_LIVE: Duration = Duration::from_secs(4);
/// For how long digests may differ because news are on their way.
const DIFFERENCE_MAX: Duration = Duration::from_millis(500);
/// A message takes no further announcement once it has this many [`partition_entries`], which is about 3 MB. Together,
/// the announcements of a few nodes with 10,000 partitions each exceed the message limit.
const NEWS_ENTRIES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Neighbor {
    /// Wakes who keeps the link. One each, and no watch that all share: that wakes its waiters in an order of chance.
    pub(super) news: Arc<Notify>,
    /// The last good exchange.
    heard: Option<Moment>,
    /// When it last called with news of its own.
    called: Option<Moment>,
    /// From news to the answer, over about the last four.
    round_trip: Option<Duration>,
    /// The process that answered last, by its nonce.
    process: Option<u64>,
    pub(super) is_over_unix_socket: bool,
    /// Since when its digest of all announcements is another than this node's.
    differs_since: Option<Moment>,
    /// Origins whose newest announcement it has not been sent.
    pub(super) unsent: BTreeSet<NodeId>,
    /// The digest of the known list that it was sent last, by origin.
    sent_known: BTreeMap<NodeId, u64>,
    /// By origin, the last announcement sent over this link, and the last one received. The next one is encoded as its
    /// difference from it, so that a change to one partition does not resend the lists of all.
    sent: BTreeMap<NodeId, Announcement>,
    received: BTreeMap<NodeId, Announcement>,
    /// When a call to it last failed.
    pub(super) failed: Option<Moment>,
}

/// What to send to a neighbour, and how to take it back if that fails.
pub struct Outgoing {
    pub news: News,
    /// Each with the digest of the list that the neighbour has afterwards.
    origins: Vec<(NodeId, Option<u64>)>,
}

impl Membership {
    /// What is to be told to a neighbour now; with no news at all, an empty message keeps the link alive.
    pub fn outgoing(&self, neighbor: &NodeId) -> Outgoing {
        let mut state = self.lock();
        let state = &mut *state;
        let (announcements, bases) = Default::default();
        let mut news = News { from: self.me.clone(), incarnation: state.incarnation, announcements, bases };
        let mut origins = Vec::new();
        if let Some(entry) = state.neighbors.get_mut(neighbor) {
            let mut entries = 0;
            while entries < NEWS_ENTRIES_MAX
                && let Some(origin) = entry.unsent.pop_first()
            {
                let Some(mut announcement) = state.announcements.last_of(&origin).cloned() else { continue };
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

    /// A link that is not in the configuration begins.
    pub fn add_neighbor(&self, peer: &NodeId) {
        self.lock().neighbors.entry(peer.clone()).or_default();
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
            let Some(entry) = state.neighbors.get_mut(neighbor) else { return };
            let was_live = entry.is_live(now);
            entry.heard = Some(now);
            entry.process = Some(answer.nonce);
            entry.round_trip = Some(entry.round_trip.map_or(took, |before| (before * 3 + took) / 4));
            if let Some(load) = answer.load {
                state.live.replied(neighbor, load, now);
            }
            entry
                .sent_known
                .extend(outgoing.origins.iter().filter_map(|(origin, list)| Some((origin.clone(), (*list)?))));
            entry.compare(&state.announcements, answer.digest, now);
            for origin in &answer.wanted {
                entry.sent_known.remove(origin);
                entry.sent.remove(origin);
                // A list that is not here either is passed on when it comes; one that was sent in vain is not the
                // one that is wanted.
                let was_left_out = |sent: &Announcement| sent.origin == *origin && sent.known.is_none();
                let is_here = state.announcements.get(origin).is_some_and(|said| said.known.is_some());
                let was_difference = outgoing.news.bases.contains_key(origin);
                if was_difference || is_here && outgoing.news.announcements.iter().any(was_left_out) {
                    entry.unsent.insert(origin.clone());
                }
            }
            !was_live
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
        let mut state = self.lock();
        state.refusal = None;
        let origins: BTreeSet<NodeId> = state.announcements.iter().map(|a| a.origin.clone()).collect();
        if let Some(entry) = state.neighbors.get_mut(neighbor) {
            entry.process = Some(answer.nonce);
            entry.is_over_unix_socket = answer.is_over_unix_socket;
            entry.sent_known.clear();
            entry.sent.clear();
            entry.unsent.extend(origins);
        }
    }

    /// The exchange with the neighbour failed. `gone`: its process is not there, so the link is down at once.
    pub fn untold(&self, neighbor: &NodeId, outgoing: Option<Outgoing>, gone: bool) {
        let now = (self.clock)();
        let went_down = {
            let mut state = self.lock();
            let Some(entry) = state.neighbors.get_mut(neighbor) else { return };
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
        };
        if went_down {
            tracing::warn!(%neighbor, "link down");
            self.announce_self();
        }
    }

    /// How long neighbours take to answer, of those whose link is live.
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        let now = (self.clock)();
        let state = self.lock();
        let live = state.neighbors.iter().filter(|(_, entry)| entry.is_live(now));
        live.filter_map(|(id, entry)| Some((id.clone(), entry.round_trip?))).collect()
    }

    /// A neighbour refuses the link, in its words.
    pub fn refused(&self, refusal: String) {
        self.lock().refusal = Some(refusal);
    }

    /// The process, by its nonce, that a neighbour was at the last exchange, while its link is live.
    pub fn live_process(&self, neighbor: &NodeId) -> Option<u64> {
        let now = (self.clock)();
        let state = self.lock();
        state.neighbors.get(neighbor).filter(|entry| entry.is_live(now)).and_then(|entry| entry.process)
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

    /// It calls; gives whether that is the first time in a while.
    pub(super) fn calls(&mut self, now: Moment) -> bool {
        let is_back = !self.has_called(now);
        self.called = Some(now);
        is_back
    }

    fn has_called(&self, now: Moment) -> bool {
        self.called.is_some_and(|called| now.since(called) <= LINK_LIVE)
    }

    fn is_live(&self, now: Moment) -> bool {
        self.heard.is_some_and(|heard| now.since(heard) <= LINK_LIVE)
    }
}

impl MembershipState {
    /// Decodes an announcement that `sender` encoded relative to the one with the sequence number `base`. Returns `None`
    /// if that one is not here.
    pub(super) fn decode(&mut self, sender: &NodeId, said: Announcement, base: Option<&u64>) -> Option<Announcement> {
        let received = &mut self.neighbors.get_mut(sender)?.received;
        let said = match (base, received.remove(&said.origin)) {
            (None, _) => said,
            (Some(base), Some(last)) if (last.nonce, last.sequence) == (said.nonce, *base) => said.toggled(&last),
            (Some(_), _) => return None,
        };
        if self.announcements.accepts(&said.origin) {
            received.insert(said.origin.clone(), Announcement { known: None, ..said.clone() });
        }
        Some(said)
    }

    /// The neighbours that answer. Not one whose last word is that it reaches this node, while it does not: the link would
    /// count, and with it all that the neighbour and those behind it said long ago.
    pub(super) fn live_links(&self, me: &NodeId, now: Moment) -> Vec<NodeId> {
        let claims_link = |id: &NodeId| self.announcements.last_of(id).is_some_and(|said| said.links.contains(me));
        let live = self
            .neighbors
            .iter()
            .filter(|(id, entry)| entry.is_live(now) && (entry.has_called(now) || !claims_link(id)));
        live.map(|(id, _)| id.clone()).collect()
    }

    /// When a neighbour answered last from which links lead on to that node.
    pub(super) fn last_answer_towards(&self, me: &NodeId, node: &NodeId) -> Option<Moment> {
        let graph = self.announcements.graph();
        let around_it = graph.among(&|other| other != me).reachable(node);
        let on_the_way = graph.neighbors(me).filter(|neighbor| *neighbor == node || around_it.contains(*neighbor));
        on_the_way.filter_map(|neighbor| self.neighbors.get(neighbor)?.heard).max()
    }

    pub(super) fn tell_all_but(&mut self, origin: &NodeId, sender: Option<&NodeId>) {
        for (id, entry) in &mut self.neighbors {
            if Some(id) != sender && id != origin {
                entry.unsent.insert(origin.clone());
            }
        }
    }
}
