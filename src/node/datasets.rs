//! Data sets that clients add, change and take back, at the Leader.
//!
//! Days are sent first ([`super::uploads`]). Then they are placed like those of the configuration, and fetched by those
//! who should hold them; only when all have them they become the data set's, in one change that is on this node's disk
//! and told to the others. So a query finds all of a change or nothing of it, and what fails on the way leaves nothing
//! but files that go by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use overlay_ingest::{PartitionId, observations};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::context::NodeContext;
use super::copies::CopyExchange;
use super::membership::Membership;
use super::membership::datasets::fault_to_failure;
use super::query_runner::QueryRunner;
use super::uploads;
use crate::api::failure::Failure;
use crate::api::reason::Reason;
use crate::config::is_table_name;
use crate::datasets::catalog::Author;
use crate::datasets::{DatasetCatalog, DatasetEntry, DatasetPartition};
use crate::engine::planning::sql_policy;
use crate::routing::{KnownPartition, NodeId};
use crate::transport::services::{AddOutcome, CopyStream, DatasetAddition, DatasetEdit, DatasetService, UploadedPiece};

/// How long nodes may fetch without one more partition being held.
const HELD_MAX: Duration = Duration::from_secs(30);
/// How long the others may take to hear of a change. Who is away hears of it later.
const TOLD_MAX: Duration = Duration::from_secs(5);

/// What the Leader does for who adds data sets.
pub struct DatasetKeeper {
    pub node: Arc<NodeContext>,
    pub copies: Arc<CopyExchange>,
    /// Who computes for queries too.
    pub runner: Arc<QueryRunner>,
    /// One at a time: what is on its way into a data set is placed beside what there is.
    pub adding: Mutex<()>,
}

/// Partitions that are placed before they are of a data set. Dropped, they are no more.
struct Preparation<'a>(&'a Membership);

impl<'a> Preparation<'a> {
    fn begin(membership: &'a Membership, next: DatasetCatalog) -> Preparation<'a> {
        membership.prepare_datasets(Some(next));
        Preparation(membership)
    }
}

impl Drop for Preparation<'_> {
    fn drop(&mut self) {
        self.0.prepare_datasets(None);
    }
}

impl DatasetKeeper {
    fn check_leads(&self) -> Result<(), Failure> {
        self.node.check_leads("data sets are changed")
    }

    fn check_name(&self, name: &str) -> Result<(), Failure> {
        let config = self.node.membership.config();
        let shown: String = name.chars().take(64).collect();
        if !is_table_name(name) {
            let message =
                format!("{shown:?} is no name of a data set: a lower-case letter, then up to 62 of a-z 0-9 _");
            return Err(self.node.fail(Reason::Dataset, message));
        }
        if sql_policy::parse(&format!("SELECT count(*) FROM {name}"), &observations()).is_err() {
            let message = format!("{shown:?} is a word of SQL, and no table can be called so");
            return Err(self.node.fail(Reason::Dataset, message));
        }
        if config.datasets.iter().any(|dataset| dataset.table == name) {
            let message = format!("{shown:?} is a data set of the configuration, and is changed there");
            return Err(self.node.fail(Reason::Dataset, message));
        }
        Ok(())
    }

    /// What is known of a partition that can be had without sending it.
    fn known(&self, id: &PartitionId) -> Option<KnownPartition> {
        if let Some(entry) = self.copies.uploads.entry(id) {
            let (csv_bytes, stats) = (entry.csv_bytes, Some(entry.stats));
            return Some(KnownPartition { id: *id, dataset: Default::default(), csv_bytes, stats });
        }
        let membership = &self.node.membership;
        let known = membership.catalog().entry(id)?.known.clone();
        let is_there = known.stats.is_some() && !membership.holders(id).is_empty();
        is_there.then_some(KnownPartition { dataset: Default::default(), ..known })
    }

    /// Waits until each of these is held by as many as `replicas_min` says; where that is not set by all who should
    /// hold it, as far as they are there. Gives how many hold each at least.
    async fn until_held(&self, ids: &BTreeSet<PartitionId>) -> Result<u32, Failure> {
        let membership = &self.node.membership;
        let least = membership.config().replicas_min.map(|least| least as usize);
        let mut changes = membership.changes();
        let (mut most, mut last) = (0, Instant::now());
        loop {
            changes.mark_unchanged();
            // Whoever leads now places what it knows of.
            self.check_leads()?;
            let placement = membership.placement();
            let copies = |id: &PartitionId| {
                let (placed, holders) = (placement.as_ref()?.holders.get(id)?, membership.holders(id));
                let held = placed.iter().filter(|node| holders.contains(node)).count();
                let there = placed.iter().filter(|node| membership.is_there(node)).count();
                (held >= least.unwrap_or(there.max(1))).then_some(held)
            };
            let held: BTreeMap<&PartitionId, usize> = ids.iter().filter_map(|id| Some((id, copies(id)?))).collect();
            if held.len() == ids.len() {
                return Ok(held.into_values().min().map_or(0, |copies| u32::try_from(copies).unwrap_or(u32::MAX)));
            }
            if held.len() > most {
                (most, last) = (held.len(), Instant::now());
            }
            if last.elapsed() >= HELD_MAX {
                let missing: Vec<String> =
                    ids.iter().filter(|id| !held.contains_key(id)).map(|id| id.date.to_string()).collect();
                let wanted = least.map_or(String::new(), |least| format!(" by {least} nodes, as replicas_min wants"));
                let message = format!("nothing was added: {} of {} days are held{wanted}", held.len(), ids.len());
                return Err(Failure { dates: missing, ..self.node.fail(Reason::NotHeld, message) });
            }
            // It tells of a change every second at least.
            let _ = tokio::time::timeout(HELD_MAX / 30, changes.changed()).await;
        }
    }
}

/// Waits until the others know of data sets and nodes what this node does, but for one that comes or goes; gives how many
/// nodes do.
pub async fn until_told(membership: &Membership, but: Option<&NodeId>) -> u32 {
    let mut changes = membership.changes();
    let begun = Instant::now();
    loop {
        changes.mark_unchanged();
        let mut others = membership.who_knows_the_same();
        others.retain(|(node, _)| Some(node) != but);
        let told = others.iter().filter(|(_, knows)| *knows).count();
        if told == others.len() || begun.elapsed() >= TOLD_MAX {
            return u32::try_from(told + 1).unwrap_or(u32::MAX);
        }
        let _ = tokio::time::timeout(TOLD_MAX / 10, changes.changed()).await;
    }
}

#[async_trait]
impl DatasetService for DatasetKeeper {
    fn list(&self) -> Vec<(String, DatasetEntry)> {
        let datasets = self.node.membership.datasets();
        datasets.present().into_iter().map(|(name, entry)| (name.to_owned(), entry.clone())).collect()
    }

    async fn offer(&self, partitions: Vec<PartitionId>) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        self.check_leads()?;
        let missing = partitions.into_iter().filter(|id| self.known(id).is_none());
        Ok(missing.map(|id| (id, self.copies.uploads.received(&id))).collect())
    }

    async fn upload(&self, piece: UploadedPiece) -> Result<u64, Failure> {
        self.check_leads()?;
        if self.copies.uploads.entry(&piece.partition).is_none() && self.known(&piece.partition).is_some() {
            return Ok(u64::MAX);
        }
        let taken = self.copies.uploads.take(piece, self.copies.threads, &self.runner).await;
        taken.map_err(|failure| failure.at(self.node.me()))
    }

    async fn add(&self, addition: DatasetAddition) -> Result<AddOutcome, Failure> {
        let DatasetAddition { name, partitions, tags, team, replace } = addition;
        self.check_leads()?;
        self.check_name(&name)?;
        let membership = &self.node.membership;
        if let Some(team) = team.as_ref().filter(|team| !membership.config().team_ranges().contains_key(*team)) {
            return Err(self.node.fail(Reason::Query, format!("no team {team:?} holds data")));
        }
        let _turn = self.adding.lock().await;
        let mut days = Vec::new();
        for id in &partitions {
            let Some(known) = self.known(id) else {
                return Err(self.node.fail(Reason::NoCopy, format!("partition {id} was not sent")));
            };
            days.push(DatasetPartition { known, team: team.clone() });
        }
        if days.is_empty() {
            return Err(self.node.fail(Reason::Dataset, "a data set has at least one day"));
        }
        let change = |catalog: &mut DatasetCatalog, by: Author<'_>| {
            catalog.add(&name, days.clone(), &tags, replace, membership.config().versions_kept, by)
        };
        let (next, summary) =
            membership.try_change(change).map_err(|fault| fault_to_failure(&fault).at(self.node.me()))?;
        let has_same_tags = next.existing(&name).map(|entry| entry.tags.clone())
            == membership.datasets().existing(&name).map(|entry| entry.tags.clone());
        if summary.is_unchanged() && has_same_tags {
            let copies = self.until_held(&partitions.into_iter().collect()).await?;
            return Ok(AddOutcome { summary, copies, nodes_told: until_told(&self.node.membership, None).await });
        }
        // Before they are placed, so that they are within reach.
        uploads::tell(&self.copies.uploads, membership, self.copies.data.as_deref());
        let preparation = Preparation::begin(membership, next);
        let copies = self.until_held(&partitions.into_iter().collect()).await?;
        self.check_leads()?;
        let summary = membership.change_datasets(change)?;
        drop(preparation);
        tracing::info!(dataset = name, version = summary.version, days = summary.days, rows = summary.rows, "added");
        Ok(AddOutcome { summary, copies, nodes_told: until_told(&self.node.membership, None).await })
    }

    async fn edit(&self, name: &str, edit: DatasetEdit) -> Result<u32, Failure> {
        self.check_leads()?;
        if let DatasetEdit::Rename(to) = &edit {
            self.check_name(to)?;
        }
        tracing::info!(dataset = name, ?edit, "changed");
        self.node.membership.change_datasets(|catalog, by| match &edit {
            DatasetEdit::Remove => catalog.remove(name, by),
            DatasetEdit::Rename(to) => catalog.rename(name, to, by),
            DatasetEdit::Tag { added, removed } => catalog.tag(name, added, removed, by),
            DatasetEdit::Resolve(keep) => catalog.resolve(name, keep.as_ref(), by),
        })?;
        Ok(until_told(&self.node.membership, None).await)
    }

    async fn download(&self, partition: PartitionId) -> Result<CopyStream, Failure> {
        self.copies.hand_out(partition).await
    }
}
