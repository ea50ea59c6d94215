//! What every node last said of itself: the link-state database. It decides whether an announcement is news (and so is
//! flooded on) and for how long it counts; sending and timers are the node's, who is alive is [`crate::liveness`]'s.
//!
//! A node announces itself when something has changed, and else never. What it said counts while links lead to it, and
//! a little longer; then it is forgotten, until they do again. Neighbours compare a digest of all that counts, so what
//! got lost comes a second later (anti-entropy).
//!
//! A node numbers its announcements: (incarnation, sequence), and the incarnation grows at each start. An announcement
//! replaces all that its origin said before. The list of what a node knows is long and rarely changes; so most
//! announcements carry its digest only, and the list is kept if the digest is the same.
//!
//! Invariants: per origin the numbers accepted only grow, also past its death, so an old copy still in flight never
//! revives a node. Each announcement is passed on at most twice by each node (once without the list, once with it), so
//! flooding ends on any graph. Only configured origins are kept: that, and the transport's message limit, is the bound.
//!
//! Nodes believe each other: whoever is configured and reachable is believed in what it says, of others too. What is
//! guarded against is a fault, not an attack: a wrong number must not silence a node for good. A node that is told a
//! later number of itself than it gave counts on from there, and its own word stands again within a second or two.
//! Numbers beyond [`incarnation_max`], from where nobody could count on, are refused by `transport`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_core::{Link, NodeId, PartitionId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::inventory::{UNLISTED, toggled};
use super::{Graph, KnownPartition, Placement};

/// A clock that was never set is taken to be later than this: the second in which 2020 began.
const UNIX_SECONDS_MIN: u64 = 1_577_836_800;
/// How much later the clocks of other hosts may be, in seconds.
const CLOCKS_DIFFER_MAX: u64 = 86_400;

/// The highest incarnation that is believed at this time: nobody starts more than once a second since 1970.
///
/// The bound moves on, so a node that counts on from the highest number which somebody claimed for it is heard a second
/// later, however often that is claimed. With one that stands still it would never be heard again.
pub fn incarnation_max(unix_time: Duration) -> u64 {
    unix_time.as_secs().max(UNIX_SECONDS_MIN).saturating_add(CLOCKS_DIFFER_MAX)
}

/// How far a node has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It serves, but has no placement to load yet.
    Waiting,
    /// It loads partitions, and answers for those it holds.
    Loading,
    /// It holds what the placement asks of it.
    Ready,
    /// It finishes what it has and takes nothing new.
    Draining,
}

impl NodeState {
    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Waiting => "waiting",
            NodeState::Loading => "loading",
            NodeState::Ready => "ready",
            NodeState::Draining => "draining",
        }
    }
}

/// How busy a node is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// Queries and scans running.
    pub active: u32,
    /// Work that waits: queries for a permit, zones and plans for a core.
    pub queued: u32,
    /// Cores that it uses for them; 0 if unknown.
    pub capacity: u32,
    /// Mean time that its last pieces of work kept a core busy, in milliseconds; 0 if unknown.
    pub service_ms: f32,
}

impl Load {
    /// Whether less is to be done than it has cores. Not if it has not told how many.
    pub fn has_room(&self) -> bool {
        self.active.saturating_add(self.queued) < self.capacity
    }
}

/// All that a node says of itself.
#[derive(Debug, Clone, PartialEq)]
pub struct Announcement {
    pub origin: NodeId,
    /// Counts the starts of the node; kept on its disk.
    pub incarnation: u64,
    /// Counts the announcements of this incarnation.
    pub sequence: u64,
    /// A random number of the process: a node that has lost its disk gives the same numbers again.
    pub nonce: u64,
    pub state: NodeState,
    /// Where it listens; for people to see, since nodes go by the configuration.
    pub address: Arc<str>,
    /// The UDP port at which it is probed; `None`: that with the number of the port at which it is dialled.
    pub gossip_port: Option<u16>,
    /// The peers it hears. A link counts when both ends report it.
    pub links: Vec<NodeId>,
    /// Those of them that it reaches over a Unix socket; for people to see.
    pub socket_links: Vec<NodeId>,
    /// `known_digest` of the list, or `UNLISTED` while the node has not read its files.
    pub known_digest: u64,
    /// What it has the files of, by id, days of other teams and of none included; `None` means "as before, see the
    /// digest".
    pub known: Option<Arc<Vec<KnownPartition>>>,
    /// What it can scan right now, ascending.
    pub holds: Arc<Vec<PartitionId>>,
    /// Those of them that it reads from disk for every scan; for people to see.
    pub on_disk: Arc<Vec<PartitionId>>,
    /// Partitions whose copy it has set aside as damaged, and not made again yet; for people to see.
    pub quarantined: Arc<Vec<PartitionId>>,
    /// Partitions of data sets that were added of which it has a file, held or not: others can have it.
    pub copies: Arc<Vec<PartitionId>>,
    /// Digest of what all nodes should know alike: data sets that were added, and nodes that joined.
    pub shared_digest: u64,
    /// Its load at rest. How busy it is travels with replies, see [`super::live_load`].
    pub load: Load,
    /// Below its state folder, to within a fifth; 0 if unknown. For people to see.
    pub disk_bytes_free: u64,
    /// Where partitions should be; only the Leader says so.
    pub placement: Option<Arc<Placement>>,
    pub sync: SyncReport,
}

/// The part of an announcement from which a Leader learns whether the members agree with it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncReport {
    /// Changes whenever the node starts, resumes after a pause, or begins to lead. Terms are not ordered.
    pub term: u64,
    /// The term of the Leader that it follows; 0 if it has not heard that node.
    pub leader_term: u64,
    /// Digest of the partition lists that it has stored for all members.
    pub lists_digest: u64,
    /// The members that it considers down.
    pub down: Vec<NodeId>,
    /// Whether it has failed to write its dataset catalog to disk.
    pub is_catalog_unstored: bool,
}

impl Announcement {
    /// Converts the partition lists and the placement to their differences from those of `base`, or back again.
    pub fn toggled(mut self, base: &Announcement) -> Announcement {
        let lists =
            [(&mut self.holds, &base.holds), (&mut self.on_disk, &base.on_disk), (&mut self.copies, &base.copies)];
        for (list, base) in lists {
            // Sharing an unchanged list saves memory on nodes with many links.
            *list = if list.is_empty() { Arc::clone(base) } else { Arc::new(toggled(list, base)) };
        }
        if let (Some(placement), Some(base)) = (&mut self.placement, &base.placement) {
            *placement = Arc::new(placement.toggled(base));
        }
        self
    }

    /// Announcements of one origin are ordered by this.
    pub fn number(&self) -> (u64, u64) {
        (self.incarnation, self.sequence)
    }

    /// Whether there is a list, and it is not here.
    pub fn lacks_known(&self) -> bool {
        self.known.is_none() && self.known_digest != UNLISTED
    }
}

/// What an announcement was to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Novelty {
    /// News: flood it, as it came, to every neighbour but the sender.
    Fresh,
    /// News, but the list behind its digest is not here: flood it all the same, and ask the sender for the full one.
    NeedsKnown,
    /// Nothing new: drop it.
    Stale,
    /// Its origin is not configured: drop it.
    Unconfigured,
    /// It is a later announcement of this very node than it made itself: either its incarnation counter was lost (start
    /// again above the number given) or a second process runs under its id. Do not flood it.
    Impostor { incarnation: u64 },
}

/// The newest announcement of each node, this node's own included.
#[derive(Debug)]
pub struct Announcements {
    me: NodeId,
    configured: BTreeSet<NodeId>,
    forget_after: Duration,
    last: BTreeMap<NodeId, LastWord>,
    /// Counts the changes of what [`Announcements::graph`] gives.
    graph_version: u64,
}

#[derive(Debug)]
struct LastWord {
    announcement: Announcement,
    reach: Reach,
}

/// Whether links lead to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    Within,
    OutSince(Moment),
    Forgotten,
}

impl Announcements {
    /// Hears nobody yet; `announce` before the first `receive`, or old copies of this node's own words look like an
    /// impostor's. `configured` are the only ids accepted; `forget_after` is how long the word of a node counts to
    /// which no link leads: time to adopt one.
    pub fn new(me: NodeId, configured: BTreeSet<NodeId>, forget_after: Duration) -> Announcements {
        Announcements { me, configured, forget_after, last: BTreeMap::new(), graph_version: 0 }
    }

    /// Only these are heard from now on; nothing is kept of others.
    pub fn configure(&mut self, members: BTreeSet<NodeId>) {
        self.last.retain(|node, _| members.contains(node));
        self.configured = members;
        self.graph_version += 1;
    }

    /// Returns whether announcements of this node are accepted.
    pub fn accepts(&self, origin: &NodeId) -> bool {
        self.configured.contains(origin)
    }

    /// Replaces what this node says of itself, and gives what to flood: the list of the known goes along only if it
    /// changed. `own.known` must be the list (or `None` with `UNLISTED`).
    pub fn announce(&mut self, own: Announcement, now: Moment) -> Announcement {
        assert_eq!(own.origin, self.me, "a node announces itself only");
        let before = self.get(&self.me).map(|said| said.known_digest);
        let mut to_flood = own.clone();
        if before == Some(own.known_digest) {
            to_flood.known = None;
        }
        self.keep(own, now);
        to_flood
    }

    /// Takes an announcement from a neighbour, of whichever origin.
    pub fn receive(&mut self, mut announcement: Announcement, now: Moment) -> Novelty {
        if !self.configured.contains(&announcement.origin) {
            return Novelty::Unconfigured;
        }
        let newest = self.newest(&announcement.origin);
        if announcement.origin == self.me {
            let is_mine = self.get(&self.me).is_some_and(|mine| {
                announcement.incarnation < mine.incarnation
                    || (announcement.nonce == mine.nonce && announcement.number() <= mine.number())
            });
            return if is_mine { Novelty::Stale } else { Novelty::Impostor { incarnation: announcement.incarnation } };
        }
        let before = self.last.get_mut(&announcement.origin).map(|heard| &mut heard.announcement);
        if newest.is_some_and(|newest| announcement.number() <= newest) {
            // The one thing an equal announcement can still bring is the list that was asked for.
            if let Some(held) = before
                && held.number() == announcement.number()
                && held.lacks_known()
                && held.known_digest == announcement.known_digest
                && announcement.known.is_some()
            {
                held.known = announcement.known;
                return Novelty::Fresh;
            }
            return Novelty::Stale;
        }
        if let Some(before) = before
            && announcement.known.is_none()
            && before.known_digest == announcement.known_digest
        {
            announcement.known = before.known.take();
        }
        let received = if announcement.lacks_known() { Novelty::NeedsKnown } else { Novelty::Fresh };
        self.keep(announcement, now);
        received
    }

    /// Finds out whom links lead to, after announcements were taken. Names those of them that had been forgotten.
    pub fn find_reachable(&mut self, now: Moment) -> Vec<NodeId> {
        let reachable = self.graph_of(|node| self.last_of(node)).reachable(&self.me);
        let mut returned = Vec::new();
        for (node, word) in &mut self.last {
            if *node == self.me || reachable.contains(node) {
                returned.extend((word.reach == Reach::Forgotten).then(|| node.clone()));
                word.reach = Reach::Within;
            } else if word.reach == Reach::Within {
                word.reach = Reach::OutSince(now);
            }
        }
        self.graph_version += returned.len() as u64;
        returned
    }

    /// Whether links led to the node when that was found out last.
    pub fn is_reachable(&self, node: &NodeId) -> bool {
        self.last.get(node).is_some_and(|word| word.reach == Reach::Within)
    }

    /// Forgets nodes to which no link leads, if they have ended or it is for longer than `forget_after`, and names
    /// them. Never forgets this node.
    pub fn expire(&mut self, now: Moment, has_ended: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let mut forgotten = Vec::new();
        for (node, word) in &mut self.last {
            if matches!(word.reach, Reach::OutSince(since) if now.since(since) > self.forget_after || has_ended(node)) {
                word.reach = Reach::Forgotten;
                forgotten.push(node.clone());
            }
        }
        self.graph_version += forgotten.len() as u64;
        forgotten
    }

    /// The announcement of a node that counts, with its list if that is here.
    pub fn get(&self, node: &NodeId) -> Option<&Announcement> {
        self.last.get(node).filter(|word| word.reach != Reach::Forgotten).map(|word| &word.announcement)
    }

    /// The newest one, whether it counts or not.
    pub fn last_of(&self, node: &NodeId) -> Option<&Announcement> {
        self.last.get(node).map(|word| &word.announcement)
    }

    /// All that count, by id; this node's own included.
    pub fn iter(&self) -> impl Iterator<Item = &Announcement> {
        self.last.values().filter(|word| word.reach != Reach::Forgotten).map(|word| &word.announcement)
    }

    /// The same at two nodes that have nothing to tell each other.
    pub fn digest(&self) -> u64 {
        let mut digest = Xxh3::new();
        for said in self.iter() {
            let id = said.origin.as_str();
            for number in [id.len() as u64, said.incarnation, said.sequence, said.nonce, said.lacks_known().into()] {
                digest.update(&number.to_le_bytes());
            }
            digest.update(id.as_bytes());
        }
        digest.digest()
    }

    /// The announcement of a node to send to a neighbour that asked for the full one; `None` if the node is not alive
    /// or its list is not here either.
    #[cfg(test)]
    pub fn to_send_full(&self, origin: &NodeId) -> Option<Announcement> {
        self.get(origin).filter(|announcement| !announcement.lacks_known()).cloned()
    }

    /// The highest (incarnation, sequence) ever accepted of a node, dead or alive. A node that comes back with less
    /// lost its counter, and is told this number when it says hello.
    pub fn newest(&self, node: &NodeId) -> Option<(u64, u64)> {
        self.last_of(node).map(Announcement::number)
    }

    /// The links that both ends report, among nodes whose word counts.
    pub fn graph(&self) -> Graph {
        self.graph_of(|node| self.get(node))
    }

    fn graph_of<'a>(&self, said_by: impl Fn(&NodeId) -> Option<&'a Announcement>) -> Graph {
        let reports = |from: &NodeId, to: &NodeId| said_by(from).is_some_and(|said| said.links.contains(to));
        let mut graph = Graph::default();
        for announcement in self.last.keys().filter_map(&said_by) {
            for peer in announcement.links.iter().filter(|peer| reports(peer, &announcement.origin)) {
                graph.insert(Link::between(&announcement.origin, peer));
            }
        }
        graph
    }

    /// Another number than before means that [`Announcements::graph`] may be another one.
    pub fn graph_version(&self) -> u64 {
        self.graph_version
    }

    fn keep(&mut self, announcement: Announcement, now: Moment) {
        let origin = announcement.origin.clone();
        if self.get(&origin).is_none_or(|before| before.links != announcement.links) {
            self.graph_version += 1;
        }
        let reach = if origin == self.me || self.is_reachable(&origin) { Reach::Within } else { Reach::OutSince(now) };
        self.last.insert(origin, LastWord { announcement, reach });
    }
}

#[cfg(test)]
#[path = "announcements_tests.rs"]
mod tests;
