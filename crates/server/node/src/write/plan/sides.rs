//! Plans reconciling the sides of a table that was written during a network split.
//!
//! This is a three-way merge of sets of rows: what one side has changed since the common ancestor is applied to the
//! other. The Leader does so by itself, unless the sides changed the same key in different ways, one of them removed the
//! table, or their schemas are incompatible. Every step is a subtraction, which holds two partitions in memory.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use overlay_cluster::tables::ancestry::{common_ancestor, remove_idle_sides};
use overlay_cluster::tables::{ClosedLog, TableEntry, TablePartition};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::{Date, DateRange, PartitionId};
use overlay_storage::log::Changes;
use overlay_storage::rows::{concat_rows, time_ranges};

use super::rewriter::{Rewriter, count_rows, ids};
use crate::partitions::to_known_partition;
use crate::write::transaction::{Plan, Transaction};
use crate::write::writer::{JobSize, TableWriter};

/// The partitions of one date, or of all dates that compacted partitions of any side connect.
#[derive(Default)]
struct Sides {
    ancestor: Vec<PartitionId>,
    /// The side that wins a conflict.
    preferred: Vec<TablePartition>,
    other: Vec<TablePartition>,
}

/// Plans a change that reconciles all sides of a conflict. With `replace`, keeps only the side named `keep`.
pub async fn plan_resolution<'a>(
    transaction: &Transaction<'a>,
    keep: Option<&str>,
    replace: bool,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let mut sides =
        transaction.catalog().conflict(transaction.table(), keep).map_err(|error| writer.rejection_failure(&error))?;
    if replace && keep.is_some() {
        sides.drain(..sides.len() - 1);
    }
    if keep.is_none() {
        remove_idle_sides(&mut sides);
    }
    plan_sides(transaction, sides, keep.is_some()).await
}

/// Plans a change that closes the logs of a table with the rows that can be read, and ends its gaps. Any sides are
/// reconciled.
pub async fn plan_abandonment<'a>(transaction: &Transaction<'a>, keep: Option<&str>) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let catalog = transaction.catalog();
    let name = transaction.table();
    let sides = match catalog.get(name) {
        Ok(entry) => Vec::from_iter(entry),
        Err(_) => catalog.conflict(name, keep).map_err(|error| writer.rejection_failure(&error))?,
    };
    if sides.iter().all(|side| side.log.is_none() && side.gaps().next().is_none()) {
        return Err(writer.invalid_request(format!("table {name:?} has no log")));
    }
    tracing::warn!(table = name, "abandoning the rows of its log that cannot be read");
    let plan = plan_sides(transaction, sides, keep.is_some()).await?;
    Ok(plan.amended(|proposal, _| proposal.abandon_gaps()))
}

/// Plans a change that reconciles `sides` with their logs. If they changed a row in different ways, it fails unless
/// `prefers_last`.
async fn plan_sides<'a>(
    transaction: &Transaction<'a>,
    mut sides: Vec<&TableEntry>,
    prefers_last: bool,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let name = transaction.table();
    sides.retain(|side| side.current().is_some());
    let mut schemas = sides.iter().filter_map(|side| side.current()).map(|version| &version.schema);
    let first_schema = schemas.next().cloned().unwrap_or_else(overlay_core::observations::table);
    let schema = schemas.try_fold(first_schema, |merged, next| merged.merged_with(next)).map_err(|difference| {
        let message = format!(
            "the sides of table {name:?} have incompatible schemas: {difference}; \
             choose one with --keep and --replace"
        );
        writer.node.fail(Reason::TableConflict, message)
    })?;
    let has_removal = sides.iter().any(|side| sides.iter().any(|other| side.has_removal_unknown_to(other)));
    let has_other_columns = |side: &&TableEntry| side.current().is_some_and(|it| it.schema.columns != schema.columns);
    let may_restore_removed = |what: &str| {
        let message = format!(
            "one side of table {name:?} has removed rows or columns, and merging might restore them because {what}; \
             merge with --keep and repeat the statement, or add --replace to discard the other side"
        );
        writer.node.fail(Reason::TableConflict, message)
    };
    if has_removal && !prefers_last && sides.iter().any(has_other_columns) {
        return Err(may_restore_removed("the sides have different columns"));
    }
    let rewriter = Rewriter::by_key(&transaction.workspace, &schema, None);
    let mut lacks_ancestor = false;
    let is_widened = sides.iter().filter_map(|side| side.current()).any(|version| !schema.extends(&version.schema));
    let mut partitions: Vec<TablePartition> = Vec::new();
    let mut conflicts: BTreeMap<Date, u64> = BTreeMap::new();
    let mut replayed = Vec::new();
    for (index, side) in sides.iter().enumerate() {
        let ancestor = common_ancestor(&sides[..index], side);
        let preferred = partitions_with_log(transaction, side, &mut replayed).await?;
        let mut all_ids = &ids(&partitions) | &ids(&preferred);
        all_ids.extend(&ancestor);
        let starts = group_by_dates(writer, &sides, all_ids).await?;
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
            let (merged, conflicting_rows) = reconcile_date(&rewriter, sides, &mut lacks_ancestor).await?;
            partitions.extend(merged);
            *conflicts.entry(date).or_default() += conflicting_rows;
        }
    }
    conflicts.retain(|_, rows| *rows > 0);
    if !prefers_last && !conflicts.is_empty() {
        let dates: Vec<_> = conflicts.keys().map(|date| PartitionId { date: *date, digest: 0 }.date_label()).collect();
        let message = format!(
            "the sides of table {name:?} changed {} in different ways, first on {}; choose one with --keep",
            plural(conflicts.values().sum::<u64>(), "row"),
            dates[0]
        );
        return Err(Failure { dates, ..writer.node.fail(Reason::TableConflict, message) });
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
        rewriter.widen(&mut partitions).await?;
    }
    let computed = &ids(&partitions) - &ids(sides.iter().flat_map(|side| side.current_partitions()));
    let sides: Vec<TableEntry> = sides.into_iter().cloned().collect();
    let plan = Plan::infallible(move |catalog, author| {
        let mut proposal = catalog.resolve(name, &Vec::from_iter(&sides), schema.clone(), partitions.clone(), author);
        for closed in &replayed {
            proposal.add_closed_log(closed.clone());
        }
        proposal
    });
    Ok(plan.replicating(computed))
}

/// Groups the partitions whose dates overlap, and returns the first date of each one's group. Going date by date
/// would take the days that one side has compacted for deleted, and its compacted partition for new rows.
async fn group_by_dates(
    writer: &TableWriter,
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
            None => match writer.read(*id).await {
                Ok(replica) => id.dates(Some(&replica.entry().stats), replica.schema()),
                Err(failure) if writer.transfers.is_fetchable(id) => return Err(failure),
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
async fn reconcile_date(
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
    let mut other: Vec<_> = other.into_iter().filter(|partition| !shared.contains(&partition.metadata.id)).collect();

    rewriter.widen(&mut preferred).await?;
    rewriter.widen(&mut other).await?;
    let values: &[usize] = &Vec::from_iter(0..rewriter.schema.columns.len());
    let key: &[usize] = if rewriter.schema.has_unique_key { &rewriter.match_columns } else { values };
    let (mut ancestor, missing) = read_ancestor(rewriter, key, ancestor).await?;
    *lacks_ancestor |= missing.is_some();
    // Each subtraction would otherwise rewrite a compacted partition once for each of its days.
    if preferred.iter().chain(&other).chain(&ancestor).any(|partition| partition.is_merged(rewriter.schema)) {
        preferred = rewriter.combine(preferred).await?;
        other = rewriter.combine(other).await?;
        ancestor = rewriter.combine(ancestor).await?;
    }
    // An update appears as one removed and one added row.
    let added_by_preferred = rewriter.subtract(values, &preferred, &ancestor).await?;
    let removed_by_preferred = rewriter.subtract(values, &ancestor, &preferred).await?;
    let added_by_other = rewriter.subtract(values, &other, &ancestor).await?;
    let removed_by_other = rewriter.subtract(values, &ancestor, &other).await?;
    let to_remove = rewriter.subtract(values, &removed_by_other, &removed_by_preferred).await?;
    let mut to_add = rewriter.subtract(values, &added_by_other, &added_by_preferred).await?;
    let mut conflicts = 0;
    if rewriter.schema.has_unique_key {
        let deleted = rewriter.subtract(key, &removed_by_other, &added_by_other).await?;
        let changed_keys = count_rows(&to_add) + count_rows(&deleted);
        to_add = rewriter.subtract(key, &to_add, &added_by_preferred).await?;
        to_add = rewriter.subtract(key, &to_add, &removed_by_preferred).await?;
        let deleted = rewriter.subtract(key, &deleted, &added_by_preferred).await?;
        conflicts = changed_keys.saturating_sub(count_rows(&to_add) + count_rows(&deleted));
    }
    // Without the ancestor, an update by one side looks like a conflict, and `--keep` could revert it.
    if let Some(failure) = missing.filter(|_| conflicts > 0 && !rewriter.writer.node.membership.catalog().is_final()) {
        return Err(failure);
    }
    merged.extend(rewriter.subtract(values, &preferred, &to_remove).await?);
    merged.extend(to_add);
    Ok((merged, conflicts))
}

/// Returns the first row of each key in the partitions `ids`, and a failure if no reachable node has one of them.
async fn read_ancestor(
    rewriter: &Rewriter<'_>,
    key: &[usize],
    ids: Vec<PartitionId>,
) -> Result<(Vec<TablePartition>, Option<Failure>), Failure> {
    let mut ancestor = Vec::new();
    let mut missing = None;
    for id in ids {
        let metadata = match rewriter.writer.read(id).await {
            Ok(replica) if rewriter.schema.includes(replica.schema()) => to_known_partition(replica.entry()),
            // All sides have replaced these rows.
            Ok(_) => continue,
            Err(failure) if rewriter.writer.transfers.is_fetchable(&id) => return Err(failure),
            Err(failure) => {
                tracing::warn!(partition = %id, "no reachable node has a partition from before the network split");
                missing = Some(failure);
                continue;
            }
        };
        let mut partition = [TablePartition::new(metadata)];
        rewriter.widen(&mut partition).await?;
        let rows = rewriter.subtract(key, &partition, &ancestor).await?;
        ancestor.extend(rows);
    }
    Ok((ancestor, missing))
}

/// Returns the partitions of one side of a conflict, with the rows of its log. `replayed` collects the logs that
/// were read, so that one which several sides list counts once.
async fn partitions_with_log(
    transaction: &Transaction<'_>,
    side: &TableEntry,
    replayed: &mut Vec<ClosedLog>,
) -> Result<Vec<TablePartition>, Failure> {
    let writer = transaction.writer;
    let name = transaction.table();
    let mut partitions = side.current_partitions().to_vec();
    let Some((log, version)) = side.log.as_ref().zip(side.current()) else { return Ok(partitions) };
    let is_replayed = replayed.iter().any(|closed| closed.log.id == log.id);
    // Otherwise another side has flushed more of it.
    if transaction.catalog().first_needed_segment(name, log) == Some(log.first_segment) && !is_replayed {
        let content = writer.logs.read(name, log).await;
        replayed.push(content.closing(log));
        let changes = Vec::from_iter(content.records.iter().map(|(_, rows)| Changes::from_record(rows)));
        let has_updates = changes.iter().any(|changes| changes.updated.num_rows() > 0);
        let batches: Vec<RecordBatch> = changes.iter().flat_map(Changes::results).collect();
        let schema = version.schema.clone();
        let split = move || Ok(time_ranges(&schema, &concat_rows(&schema, &batches)?)?);
        let ranges = writer.run_job(None, JobSize::Large, split).await?.into_values().map(|rows| vec![rows]);
        let stored = transaction.workspace.store_rows(&version.schema, ranges, None).await?;
        let rewriter = Rewriter::by_key(&transaction.workspace, &version.schema, None);
        let incoming = Vec::from_iter(stored.into_iter().map(TablePartition::new));
        let untouched = ids(&incoming);
        for rows in incoming {
            let mut in_range =
                Vec::from_iter(partitions.extract_if(.., |it| has_updates && rewriter.share_range(it, &rows)));
            rewriter.append(&mut in_range, rows, &untouched).await?;
            partitions.extend(in_range);
        }
    }
    Ok(partitions)
}
