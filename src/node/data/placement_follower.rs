//! Holds what the placement says, of all data sets: loads what is to come, gives up what somebody else holds by now.
//! What follows from a data set that is ingested again while the node runs is [`super::reload`]'s.
//!
//! Rows come from this node's own copies, else from the data sets on its host, else from another node. A day that
//! cannot be had from any of them is left out: queries name it as missing, and all other days are answered. It is tried
//! again every few seconds, and when the data set was ingested again.
//!
//! Memory is filled up to `data_bytes_max`. What does not fit stays in its Parquet file, and is read from there by each
//! scan of it. Where there is none, neither a copy nor a cache, the node ends, saying how much it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use overlay_cluster::routing::announcements::NodeState;
use overlay_cluster::routing::placement::Placement;
use overlay_core::PartitionId;
use overlay_engine::storage::store::Store;
use tokio::time::{Instant, MissedTickBehavior};

use super::local_datasets::HostData;
use super::local_partitions::LocalData;
use super::read_partitions::{LoadError, RowFiles, fill};
use super::reload::ChangeOver;
use super::replicas::{CopyExchange, Unobtainable, set_aside};
use super::source::memory_bytes;
use crate::node::membership::Membership;
use crate::node::runtime::os;

/// How often a newer cache is looked for.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// After which time a day is looked for again whose files here cannot be used.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// After which time other nodes are asked again for a day: they may only just load it.
const ASK_PAUSE: Duration = Duration::from_secs(1);
/// After so many attempts it is no longer a matter of moments.
const ATTEMPTS_UNTOLD: u32 = 10;
/// Copies that are made at the same time.
const COPIED_AT_ONCE: usize = 2;
/// How long copies are fetched before they are loaded and announced. Each round costs time in proportion to all
/// partitions, so rounds of a fixed number of copies would make a repair quadratic.
const OBTAIN_ROUND: Duration = Duration::from_secs(3);

/// Days that could not be had; at most all that there are.
type Retries = BTreeMap<PartitionId, Retry>;

/// When a day is looked for again, and how often it was.
struct Retry {
    at: Instant,
    attempts: u32,
}

/// Follows the placement until the node ends, or loading fails.
pub async fn keep_loaded(
    exchange: Arc<CopyExchange>,
    store: Arc<Store>,
    data: Arc<HostData>,
) -> Result<Infallible, LoadError> {
    let membership = Arc::clone(&exchange.node.membership);
    let mut placements = membership.placements();
    let mut changes = membership.changes();
    let mut change_overs = ChangeOver::of_each(&membership, &store, &data, exchange.threads);
    let loader = Loader { exchange, membership, store, data };
    let mut left_out = Retries::new();
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let placement = placements.borrow_and_update().clone();
        if let Some(placement) = placement {
            let wanted = loader.wanted(&placement);
            left_out.retain(|id, _| wanted.contains(id));
            let is_due = |id: &PartitionId| left_out.get(id).is_none_or(|retry| retry.at <= Instant::now());
            let due = wanted.iter().copied().filter(is_due).collect();
            let loaded = loader.load_missing(&wanted, due, &left_out).await;
            // A file that was there may be gone because a newer cache does not name it.
            let all_loaded = loaded.as_ref().is_ok_and(BTreeMap::is_empty);
            if !all_loaded && look(&mut change_overs).await {
                left_out.clear();
                continue;
            }
            for (id, why) in loaded? {
                retry(&mut left_out, id, &why);
            }
            loader.give_up(&placement, &wanted);
            change_overs.iter_mut().for_each(|change_over| change_over.drop_replaced(&placement));
        }
        // The end of either channel would mean that the membership is gone, and this task with it.
        tokio::select! {
            biased;
            _ = looks.tick() => {
                if look(&mut change_overs).await {
                    left_out.clear();
                }
            }
            _ = placements.changed() => {}
            _ = changes.changed() => {}
        }
    }
}

/// Whether any data set was ingested again since the last look.
async fn look(change_overs: &mut [ChangeOver]) -> bool {
    let mut is_any = false;
    for change_over in change_overs {
        is_any |= change_over.look().await;
    }
    is_any
}

/// Leaves a day out for the time being. Everybody knows it under its id, and nothing else would be right under it: a
/// hole with a name is.
fn retry(left_out: &mut Retries, id: PartitionId, why: &Unobtainable) {
    let (pause, told_at, hint) = match why {
        Unobtainable::Here(error) => (RETRY_PAUSE, 1, error.hint()),
        Unobtainable::Elsewhere(_) => (ASK_PAUSE, ATTEMPTS_UNTOLD, None),
    };
    let attempts = left_out.get(&id).map_or(0, |retry| retry.attempts).saturating_add(1);
    left_out.insert(id, Retry { at: Instant::now() + pause, attempts });
    if attempts != told_at {
        return;
    }
    let (date, hint) = (id.date, hint.unwrap_or("ingest the data set again, or start the node again"));
    let error: &dyn std::error::Error = why;
    tracing::error!(%date, error, hint, "this day cannot be loaded and is left out");
}

/// Loads for one node.
struct Loader {
    exchange: Arc<CopyExchange>,
    membership: Arc<Membership>,
    store: Arc<Store>,
    data: Arc<HostData>,
}

impl Loader {
    /// What the placement gives to this node, and what it has copies of that not all hold yet who should: it may be the
    /// only one. Not what this host's files have under another id by now: others still say the old one.
    fn wanted(&self, placement: &Placement) -> BTreeSet<PartitionId> {
        let known: BTreeSet<PartitionId> = self.data.sets().iter().flat_map(|set| ids(set)).collect();
        let catalog = self.membership.catalog();
        let is_elsewhere = |id: &PartitionId| {
            // No host has it with its own files.
            if placement.added.contains(id) {
                return true;
            }
            let set = catalog.entry(id).and_then(|entry| entry.known.dataset.of(self.data.sets()));
            set.is_some_and(|set| set.known().binary_search_by_key(&id.date, |known| known.id.date).is_err())
        };
        let placed = placement.holds(self.membership.me()).into_iter();
        let is_needed = |id: &PartitionId| placement.holders.contains_key(id) && !self.is_held_as_placed(placement, id);
        let mut wanted: BTreeSet<PartitionId> = placed.filter(|id| known.contains(id) || is_elsewhere(id)).collect();
        wanted.extend(self.data.copies().ids().into_iter().filter(is_needed));
        wanted
    }

    /// Whether everybody holds the partition who should.
    fn is_held_as_placed(&self, placement: &Placement, id: &PartitionId) -> bool {
        placement.holders.get(id).is_some_and(|holders| self.membership.is_held_by_all(id, holders))
    }

    /// Loads those that are due of what is wanted and not held. Gives those that could not be had, and why.
    async fn load_missing(
        &self,
        wanted: &BTreeSet<PartitionId>,
        due: BTreeSet<PartitionId>,
        left_out: &Retries,
    ) -> Result<BTreeMap<PartitionId, Unobtainable>, LoadError> {
        let (membership, store, data) = (&self.membership, &self.store, &self.data);
        let held: BTreeSet<PartitionId> = store.ids().into_iter().collect();
        let mut missing: BTreeSet<PartitionId> = due.difference(&held).copied().collect();
        let (node_state, _) = membership.node_state();
        if missing.is_empty() {
            if matches!(node_state, NodeState::Waiting | NodeState::Loading) {
                membership.set_held(store, NodeState::Ready);
            }
            return Ok(BTreeMap::new());
        }
        let max = membership.config().limits.data_bytes_max;
        // What is parsed has no file that scans could read, so it has to find room, and comes first.
        let (parsed, cached): (Vec<_>, Vec<_>) = data.sets().iter().partition(|data| data.source().is_parsed());
        let has_no_copy = |id: &PartitionId| data.copies().get(id).is_none();
        let parsed_bytes = || memory_of(&parsed, &wanted.iter().copied().filter(has_no_copy).collect());
        // What is only tried again keeps nobody waiting, and is told of if it succeeds.
        let is_new = !missing.iter().all(|id| left_out.contains_key(id));
        if is_new {
            membership.set_held(store, NodeState::Loading);
        }
        let mut failed = BTreeMap::new();
        if parsed_bytes() > max {
            // Days of others came to its own, or there are too many. A copy can stay on disk.
            self.obtain(missing.iter().copied().filter(has_no_copy), &mut failed).await;
            check_size(max, parsed_bytes())?;
        }
        self.make_room(memory_of(&parsed, &missing), max);
        self.load_copies(&mut missing, &mut failed, max).await?;
        for set in parsed.into_iter().chain(cached) {
            let of_set: Vec<PartitionId> = ids(set).into_iter().filter(|id| missing.contains(id)).collect();
            let why = self.fill(of_set.clone(), set.view(), max).await?;
            missing.retain(|id| of_set.binary_search(id).is_err() || why.contains_key(id));
            failed.extend(why.into_iter().map(|(id, error)| (id, Unobtainable::Here(error))));
        }
        // Some at a time: they are answered for at once, and the placement may be another by then.
        let begun = Instant::now();
        self.obtain(missing.iter().copied().take_while(|_| begun.elapsed() < OBTAIN_ROUND), &mut failed).await;
        self.load_copies(&mut missing, &mut failed, max).await?;
        failed.retain(|id, _| missing.contains(id));
        if missing.len() > failed.len() {
            membership.set_held(store, NodeState::Loading);
            return Ok(failed);
        }
        if !is_new && store.ids().len() == held.len() {
            return Ok(failed);
        }
        membership.set_held(store, NodeState::Ready);
        tracing::info!(
            partitions = store.ids().len(),
            on_disk = store.ids_on_disk().len(),
            rows = store.rows(),
            bytes = store.memory_bytes(),
            "ready"
        );
        Ok(failed)
    }

    /// Loads those of which this node has a copy, and takes them from the missing. A damaged copy is set aside.
    async fn load_copies(
        &self,
        missing: &mut BTreeSet<PartitionId>,
        failed: &mut BTreeMap<PartitionId, Unobtainable>,
        max: u64,
    ) -> Result<(), LoadError> {
        let copies = self.data.copies();
        let copied: Vec<PartitionId> = missing.iter().copied().filter(|id| copies.get(id).is_some()).collect();
        let unreadable = self.fill(copied.clone(), Arc::clone(copies), max).await?;
        missing.retain(|id| copied.binary_search(id).is_err() || unreadable.contains_key(id));
        for (id, error) in unreadable {
            if error.is_damage() {
                set_aside(copies, &id, &error);
            }
            failed.insert(id, Unobtainable::Here(error));
        }
        Ok(())
    }

    /// Reads these; gives those that could not be read.
    async fn fill(
        &self,
        partitions: Vec<PartitionId>,
        files: Arc<impl RowFiles + Send + 'static>,
        max: u64,
    ) -> Result<BTreeMap<PartitionId, overlay_ingest::Error>, LoadError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let store = Arc::clone(&self.store);
        let filled = self.exchange.threads.blocking(move || fill(&store, &*files, &partitions, max)).await;
        let filled = filled.map_err(|error| LoadError::Interrupted(error.to_string()))??;
        // Decoding needs several times the memory that stays.
        os::give_back_memory();
        self.membership.count(&filled.counted);
        Ok(filled.failed)
    }

    /// Makes copies of these, from this host's files or those of other nodes. Why one cannot be had is only told if
    /// nothing was found wrong here.
    async fn obtain(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        failed: &mut BTreeMap<PartitionId, Unobtainable>,
    ) {
        let fetched = stream::iter(partitions)
            .map(|id| async move { (id, self.exchange.obtain(id).await) })
            .buffer_unordered(COPIED_AT_ONCE);
        for (id, outcome) in fetched.collect::<Vec<_>>().await {
            if let Err(error) = outcome {
                failed.entry(id).or_insert(error);
            }
        }
    }

    /// Leaves days to their files until so much more fits into memory.
    fn make_room(&self, needed: u64, max: u64) {
        let on_disk: BTreeSet<PartitionId> = self.store.ids_on_disk().into_iter().collect();
        let mut used = self.store.memory_bytes();
        for id in self.store.ids().into_iter().filter(|id| !on_disk.contains(id)) {
            if used.saturating_add(needed) <= max {
                return;
            }
            if let Some(file) = self.data.on_disk(&id) {
                used = used.saturating_sub(self.store.get(&id).map_or(0, |held| held.memory_bytes));
                self.store.insert_on_disk(file);
            }
        }
    }

    /// Gives a partition up only once every new holder says that it holds it.
    fn give_up(&self, placement: &Placement, wanted: &BTreeSet<PartitionId>) {
        let (membership, store) = (&self.membership, &self.store);
        let mut gave_up = false;
        for id in store.ids() {
            if wanted.contains(&id) {
                continue;
            }
            // One that is placed here under the id that others still say; this host's files have become others.
            let is_placed_here = placement.holders.get(&id).is_some_and(|holders| holders.contains(membership.me()));
            if !is_placed_here && self.is_held_as_placed(placement, &id) {
                store.remove(&id);
                gave_up = true;
            }
        }
        if gave_up {
            os::give_back_memory();
            membership.set_held(store, NodeState::Ready);
        }
    }
}

fn ids(data: &LocalData) -> Vec<PartitionId> {
    data.known().iter().map(|known| known.id).collect()
}

/// What these partitions take in memory, of these data sets.
fn memory_of(sets: &[&Arc<LocalData>], partitions: &BTreeSet<PartitionId>) -> u64 {
    let of_set = |data: &&Arc<LocalData>| -> u64 {
        let known = data.known();
        let meant = known.iter().filter(|known| partitions.contains(&known.id));
        meant.map(|known| memory_bytes(known.stats.as_ref().map(|stats| stats.rows), known.csv_bytes)).sum()
    };
    sets.iter().map(of_set).sum()
}

fn check_size(max: u64, needed: u64) -> Result<(), LoadError> {
    if needed > max { Err(LoadError::TooLarge { needed, max }) } else { Ok(()) }
}
