//! Merges the sides of a table that was written during a network split.
//!
//! This is a three-way merge of sets of rows: what one side has changed since the common ancestor is applied to the
//! other. The Leader does so by itself, unless the sides changed the same key in different ways, one of them removed the
//! table, or their schemas are incompatible. Every step is a subtraction, which holds two partitions in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::ancestry::common_ancestor;
use overlay_cluster::tables::objects::is_object_name;
use overlay_cluster::tables::{Author, Stamp, TableCatalog, TableEntry, TablePartition};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::{Date, DateRange, PartitionId};
use tokio::time::Instant;

use super::rewriter::{Rewriter, count_rows};
use crate::partitions::to_known_partition;
use crate::write::writer::{Plan, TableWriter};

/// The delay after a failed merge. It doubles with each failure, because only an operator ends a real conflict.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// The longest delay after a failure other than a conflict. Writes wait for the merge, and are retried for 30 s.
const TRANSIENT_RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// The last attempt to merge a table.
pub struct FailedMerge {
    sides: Vec<Stamp>,
    failure: Failure,
    failed_at: Instant,
    retry_delay: Duration,
}

/// The partitions of one date, or of all dates that compacted partitions of any side connect.
#[derive(Default)]
struct Sides {
    ancestor: Vec<PartitionId>,
    /// The side that wins a conflict.
    preferred: Vec<TablePartition>,
    other: Vec<TablePartition>,
}

/// Merges concurrent changes whenever this node leads, until it stops.
pub async fn merge_concurrent_changes(writer: Arc<TableWriter>) -> Infallible {
    let mut changes = writer.node.membership.changes();
    loop {
        let _ = tokio::time::timeout(RETRY_DELAY_MIN, changes.changed()).await;
        writer.reconcile_all().await;
    }
}

impl TableWriter {
    /// Merges every table that has several sides and needs no decision.
    pub(crate) async fn reconcile_all(&self) {
        let catalog = self.node.membership.catalog().current();
        self.failed_merges.lock().retain(|name, _| catalog.is_in_conflict(name));
        for (name, _) in catalog.iter() {
            // The failure has been logged.
            let _ = self.reconcile(name).await;
        }
    }

    /// Merges the sides of a table, if it has several. The caller must not hold the write lock.
    pub(crate) async fn reconcile(&self, name: &str) -> Result<(), Failure> {
        if self.due_merge(name)?.is_none() {
            return Ok(());
        }
        let _guard = self.write_lock.lock().await;
        let Some((sides, retry_delay)) = self.due_merge(name)? else { return Ok(()) };
        self.commit_merge(name).await.inspect_err(|failure| {
            if retry_delay == RETRY_DELAY_MIN {
                let hint = "see `overlay table conflicts`";
                tracing::warn!(table = name, error = %failure, hint, "cannot merge the sides of a network split");
            }
            let failed = FailedMerge { sides, failure: failure.clone(), failed_at: Instant::now(), retry_delay };
            self.failed_merges.lock().insert(name.to_owned(), failed);
        })
    }

    /// Returns the sides to merge and the delay if that fails, or else the failure of a recent attempt.
    fn due_merge(&self, name: &str) -> Result<Option<(Vec<Stamp>, Duration)>, Failure> {
        let catalog = self.node.membership.catalog().current();
        if !catalog.is_in_conflict(name) || !self.node.membership.is_leader() {
            return Ok(None);
        }
        let sides = catalog.conflict(name, None).into_iter().flatten().map(|side| side.stamp.clone()).collect();
        match self.failed_merges.lock().get(name).filter(|last| last.sides == sides) {
            Some(last) if last.failed_at.elapsed() < last.retry_delay => Err(last.failure.clone()),
            Some(last) => {
                let is_conflict = last.failure.reason == Some(Reason::TableConflict);
                let delay_max = if is_conflict { RETRY_DELAY_MAX } else { TRANSIENT_RETRY_DELAY_MAX };
                Ok(Some((sides, delay_max.min(2 * last.retry_delay))))
            }
            None => Ok(Some((sides, RETRY_DELAY_MIN))),
        }
    }

    async fn commit_merge(&self, name: &str) -> Result<(), Failure> {
        let Some((catalog, author)) = self.begin_write(self.new_change_id()?).await? else { return Ok(()) };
        let Ok(sides) = catalog.conflict(name, None) else { return Ok(()) };
        let plan = if is_object_name(name) {
            (catalog.resolve_object(name, &author).map_err(|error| self.rejection_failure(&error))?, BTreeSet::new())
        } else if sides.iter().any(|side| side.current().is_none()) {
            let message = format!("table {name:?} was removed or renamed on one side, and changed on another");
            return Err(self.node.fail(Reason::TableConflict, message));
        } else {
            self.plan_resolution(&catalog, name, None, false, &author).await?
        };
        self.apply(&catalog, plan).await?;
        self.acknowledge(author.change).await?;
        self.discard_uploads(&catalog, &[]);
        tracing::info!(table = name, sides = sides.len(), "merged the sides of a network split");
        Ok(())
    }

    /// Plans a change that merges all sides of a conflict. With `replace`, keeps only the side named `keep`.
    pub(crate) async fn plan_resolution(
        &self,
        catalog: &TableCatalog,
        name: &str,
        keep: Option<&str>,
        replace: bool,
        author: &Author,
    ) -> Result<Plan, Failure> {
        let mut sides = catalog.conflict(name, keep).map_err(|error| self.rejection_failure(&error))?;
        if replace && keep.is_some() {
            sides.drain(..sides.len() - 1);
        }
        self.plan_merge(catalog, name, sides, keep.is_some(), false, author).await
    }

    /// Plans a change that closes the logs of a table, with the rows that can be read. Any sides are merged.
    pub(crate) async fn plan_abandonment(
        &self,
        catalog: &TableCatalog,
        name: &str,
        keep: Option<&str>,
        author: &Author,
    ) -> Result<Plan, Failure> {
        let sides = match catalog.get(name) {
            Ok(entry) => Vec::from_iter(entry),
            Err(_) => catalog.conflict(name, keep).map_err(|error| self.rejection_failure(&error))?,
        };
        if sides.iter().all(|side| side.log.is_none()) {
            return Err(self.invalid_request(format!("table {name:?} has no log")));
        }
        tracing::warn!(table = name, "abandoning the rows of its log that cannot be read");
        self.plan_merge(catalog, name, sides, keep.is_some(), true, author).await
    }

    /// Plans a change that merges `sides` with their logs. If they changed a row in different ways, it fails unless
    /// `prefers_last`.
    async fn plan_merge(
        &self,
        catalog: &TableCatalog,
        name: &str,
        mut sides: Vec<&TableEntry>,
        prefers_last: bool,
        abandons_logs: bool,
        author: &Author,
    ) -> Result<Plan, Failure> {
        sides.retain(|side| side.current().is_some());
        let mut schemas = sides.iter().filter_map(|side| side.current()).map(|version| &version.schema);
        let first_schema = schemas.next().cloned().unwrap_or_else(overlay_core::observations::table);
        let schema = schemas.try_fold(first_schema, |merged, next| merged.merged_with(next)).map_err(|difference| {
            let message = format!(
                "the sides of table {name:?} have incompatible schemas: {difference}; \
                 choose one with --keep and --replace"
            );
            self.node.fail(Reason::TableConflict, message)
        })?;
        let has_removal = sides.iter().any(|side| sides.iter().any(|other| side.has_removal_unknown_to(other)));
        let has_other_columns =
            |side: &&TableEntry| side.current().is_some_and(|it| it.schema.columns != schema.columns);
        let may_restore_removed = |what: &str| {
            let message = format!(
                "one side of table {name:?} has removed rows or columns, and merging might restore them because {what}; \
                 merge with --keep and repeat the statement, or add --replace to discard the other side"
            );
            self.node.fail(Reason::TableConflict, message)
        };
        if has_removal && !prefers_last && sides.iter().any(has_other_columns) {
            return Err(may_restore_removed("the sides have different columns"));
        }
        let rewriter = Rewriter::by_key(&schema, &self.transfers.uploads, None);
        let mut lacks_ancestor = false;
        let is_widened = sides.iter().filter_map(|side| side.current()).any(|version| !schema.extends(&version.schema));
        let mut partitions: Vec<TablePartition> = Vec::new();
        let mut conflicts: BTreeMap<Date, u64> = BTreeMap::new();
        let mut replayed = BTreeSet::new();
        for (index, side) in sides.iter().enumerate() {
            let ancestor = common_ancestor(&sides[..index], side);
            let preferred = self.partitions_with_log(catalog, name, side, abandons_logs, &mut replayed).await?;
            let mut all_ids = &ids(&partitions) | &ids(&preferred);
            all_ids.extend(&ancestor);
            let starts = self.group_by_dates(&sides, all_ids).await?;
            let mut dates: BTreeMap<Date, Sides> = BTreeMap::new();
            for id in ancestor {
                dates.entry(starts[&id]).or_default().ancestor.push(id);
            }
            for partition in preferred {
                dates.entry(starts[&partition.metadata.id]).or_default().preferred.push(partition);
            }
            for partition in partitions.drain(..) {
                dates.entry(starts[&partition.metadata.id]).or_default().other.push(partition);
            }
            for (date, sides) in dates {
                let (merged, conflicting_rows) = self.merge_date(&rewriter, sides, &mut lacks_ancestor).await?;
                partitions.extend(merged);
                *conflicts.entry(date).or_default() += conflicting_rows;
            }
        }
        conflicts.retain(|_, rows| *rows > 0);
        if !prefers_last && !conflicts.is_empty() {
            let dates: Vec<_> =
                conflicts.keys().map(|date| PartitionId { date: *date, digest: 0 }.date_label()).collect();
            let message = format!(
                "the sides of table {name:?} changed {} in different ways, first on {}; choose one with --keep",
                plural(conflicts.values().sum::<u64>(), "row"),
                dates[0]
            );
            return Err(Failure { dates, ..self.node.fail(Reason::TableConflict, message) });
        }
        if has_removal && !prefers_last {
            if lacks_ancestor {
                return Err(may_restore_removed("a partition from before the split is lost"));
            }
            // Rows that both sides have flushed from one log look as if each had inserted them.
            let has_logged = sides.iter().any(|side| side.last_changes.log.is_some());
            let gains_rows = |side: &&TableEntry| {
                sides.iter().any(|other| side.has_removal_unknown_to(other))
                    && !ids(&partitions).is_subset(&ids(side.current_partitions()))
            };
            if has_logged && sides.iter().any(gains_rows) {
                return Err(may_restore_removed("they may have been in its log when the network split"));
            }
        }
        if is_widened {
            self.widen(&rewriter, &mut partitions).await?;
        }
        let computed = &ids(&partitions) - &ids(sides.iter().flat_map(|side| side.current_partitions()));
        rewriter.finish(&computed);
        Ok((catalog.resolve(name, &sides, schema, partitions, author), computed))
    }

    /// Groups the partitions whose dates overlap, and returns the first date of each one's group. Rewriter date by date
    /// would take the days that one side has compacted for deleted, and its compacted partition for new rows.
    async fn group_by_dates(
        &self,
        sides: &[&TableEntry],
        ids: BTreeSet<PartitionId>,
    ) -> Result<BTreeMap<PartitionId, Date>, Failure> {
        let mut known = BTreeMap::new();
        for version in sides.iter().filter_map(|side| side.current()) {
            known.extend(version.partitions.iter().map(|it| (it.metadata.id, it.dates(&version.schema))));
        }
        let mut ranges = Vec::new();
        for id in &ids {
            ranges.push(match known.get(id) {
                Some(dates) => *dates,
                None => match self.read(*id).await {
                    Ok(replica) => id.dates(Some(&replica.entry().stats), replica.schema()),
                    Err(failure) if self.transfers.is_fetchable(id) => return Err(failure),
                    Err(_) => DateRange { from: id.date, to: id.date },
                },
            });
        }
        let groups = DateRange::join_overlapping(ranges);
        let start = |id: PartitionId| (id, groups[groups.partition_point(|group| group.to < id.date)].from);
        Ok(ids.into_iter().map(start).collect())
    }

    /// Returns the merged partitions of one date, and the number of keys in conflict. Sets `lacks_ancestor` if it needs
    /// a partition that no reachable node has.
    async fn merge_date(
        &self,
        rewriter: &Rewriter<'_>,
        sides: Sides,
        lacks_ancestor: &mut bool,
    ) -> Result<(Vec<TablePartition>, u64), Failure> {
        let Sides { mut ancestor, preferred, other } = sides;
        let ancestor_ids: BTreeSet<PartitionId> = ancestor.iter().copied().collect();
        if ids(&other) == ancestor_ids || ids(&other) == ids(&preferred) {
            return Ok((preferred, 0));
        }
        if ids(&preferred) == ancestor_ids {
            return Ok((other, 0));
        }
        let shared = &ids(&preferred) & &ids(&other);
        ancestor.retain(|id| !shared.contains(id));
        let (mut merged, mut preferred): (Vec<_>, Vec<_>) =
            preferred.into_iter().partition(|partition| shared.contains(&partition.metadata.id));
        let mut other: Vec<_> =
            other.into_iter().filter(|partition| !shared.contains(&partition.metadata.id)).collect();

        self.widen(rewriter, &mut preferred).await?;
        self.widen(rewriter, &mut other).await?;
        let values: &[usize] = &Vec::from_iter(0..rewriter.schema.columns.len());
        let key: &[usize] = if rewriter.schema.has_unique_key { &rewriter.match_columns } else { values };
        let (mut ancestor, missing) = self.read_ancestor(rewriter, key, ancestor).await?;
        *lacks_ancestor |= missing.is_some();
        // Each subtraction would otherwise rewrite a compacted partition once for each of its days.
        if preferred.iter().chain(&other).chain(&ancestor).any(|partition| partition.is_merged(rewriter.schema)) {
            preferred = self.combine(rewriter, preferred).await?;
            other = self.combine(rewriter, other).await?;
            ancestor = self.combine(rewriter, ancestor).await?;
        }
        // An update appears as one removed and one added row.
        let added_by_preferred = self.subtract(rewriter, values, &preferred, &ancestor).await?;
        let removed_by_preferred = self.subtract(rewriter, values, &ancestor, &preferred).await?;
        let added_by_other = self.subtract(rewriter, values, &other, &ancestor).await?;
        let removed_by_other = self.subtract(rewriter, values, &ancestor, &other).await?;
        let to_remove = self.subtract(rewriter, values, &removed_by_other, &removed_by_preferred).await?;
        let mut to_add = self.subtract(rewriter, values, &added_by_other, &added_by_preferred).await?;
        let mut conflicts = 0;
        if rewriter.schema.has_unique_key {
            let deleted = self.subtract(rewriter, key, &removed_by_other, &added_by_other).await?;
            let changed_keys = count_rows(&to_add) + count_rows(&deleted);
            to_add = self.subtract(rewriter, key, &to_add, &added_by_preferred).await?;
            to_add = self.subtract(rewriter, key, &to_add, &removed_by_preferred).await?;
            let deleted = self.subtract(rewriter, key, &deleted, &added_by_preferred).await?;
            conflicts = changed_keys.saturating_sub(count_rows(&to_add) + count_rows(&deleted));
        }
        // Without the ancestor, an update by one side looks like a conflict, and `--keep` could revert it.
        if let Some(failure) = missing.filter(|_| conflicts > 0 && !self.node.membership.catalog().is_final()) {
            return Err(failure);
        }
        merged.extend(self.subtract(rewriter, values, &preferred, &to_remove).await?);
        merged.extend(to_add);
        Ok((merged, conflicts))
    }

    /// Returns the first row of each key in the partitions `ids`, and a failure if no reachable node has one of them.
    async fn read_ancestor(
        &self,
        rewriter: &Rewriter<'_>,
        key: &[usize],
        ids: Vec<PartitionId>,
    ) -> Result<(Vec<TablePartition>, Option<Failure>), Failure> {
        let mut ancestor = Vec::new();
        let mut missing = None;
        for id in ids {
            let metadata = match self.read(id).await {
                Ok(replica) if rewriter.schema.includes(replica.schema()) => to_known_partition(replica.entry()),
                // All sides have replaced these rows.
                Ok(_) => continue,
                Err(failure) if self.transfers.is_fetchable(&id) => return Err(failure),
                Err(failure) => {
                    tracing::warn!(partition = %id, "no reachable node has a partition from before the network split");
                    missing = Some(failure);
                    continue;
                }
            };
            let mut partition = [TablePartition::new(metadata)];
            self.widen(rewriter, &mut partition).await?;
            let rows = self.subtract(rewriter, key, &partition, &ancestor).await?;
            ancestor.extend(rows);
        }
        Ok((ancestor, missing))
    }
}

fn ids<'a>(partitions: impl IntoIterator<Item = &'a TablePartition>) -> BTreeSet<PartitionId> {
    partitions.into_iter().map(|partition| partition.metadata.id).collect()
}
