//! Plans reconciling the sides of a table that was written during a network split. `docs/design/tables.md` has the rules.
//!
//! This is a three-way merge of sets of rows: what one side has changed since the common ancestor is applied to the
//! other. Every step is a subtraction, which holds two partitions in memory.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use overlay_cluster::tables::ancestry::{common_ancestor, common_logs, remove_idle_sides};
use overlay_cluster::tables::merges::{Content, Overruled};
use overlay_cluster::tables::{ClosedLog, TableEntry, TablePartition, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::declaration::Declaration;
use overlay_core::plural::plural;
use overlay_core::{Date, DateRange, PartitionId, TableSchema};
use overlay_storage::PartitionReplica;
use overlay_storage::log::Changes;
use overlay_storage::merging::sides::{convert, merge_rows, needs_conversion, unite};
use overlay_storage::rows::{concat_rows, match_by_name, time_ranges};

use super::rewriter::{Rewriter, count_rows, ids};
use crate::partitions::to_known_partition;
use crate::write::transaction::{Plan, Transaction};
use crate::write::writer::{JobSize, TableWriter};

/// The partitions of one date, or of all dates that compacted partitions of any side connect.
#[derive(Default)]
struct Group {
    ancestor: Vec<PartitionId>,
    /// The side that wins where both have changed a value.
    preferred: Vec<TablePartition>,
    other: Vec<TablePartition>,
}

/// The state of one merge.
struct Merge<'a> {
    transaction: &'a Transaction<'a>,
    /// Works with the united columns.
    rewriter: Rewriter<'a>,
    /// The logs that were read, so that one which several sides list counts once.
    replayed: Vec<ClosedLog>,
    /// The rows whose values both sides have changed, with the values that lost.
    overruled_rows: Vec<TablePartition>,
    /// The number of those in which a value did lose.
    overruled_count: u64,
    /// The rows that one side has deleted, and the other has changed.
    undeleted_rows: Vec<TablePartition>,
}

/// Plans merging the sides of a table with their logs. The side named `keep` is preferred, or else the one that was
/// changed last.
///
/// # Errors
/// `TABLE_CONFLICT` if the sides cannot be united.
pub async fn plan_merge<'a>(transaction: &Transaction<'a>, keep: Option<&str>) -> Result<Plan<'a>, Failure> {
    let name = transaction.table();
    let sides = active_sides(transaction, keep)?;
    let present = Vec::from_iter(sides.iter().copied().filter(|side| side.current().is_some()));
    let mut descriptions = Vec::new();
    let mut content = None;
    let mut overruled = None;
    let mut replayed = Vec::new();
    if !present.is_empty() {
        let (schema, overruled_schema) = unite_schemas(&present).map_err(cannot_unite)?;
        let mut merge = Merge {
            transaction,
            rewriter: Rewriter::by_key(&transaction.workspace, &schema, None),
            replayed: Vec::new(),
            overruled_rows: Vec::new(),
            overruled_count: 0,
            undeleted_rows: Vec::new(),
        };
        let partitions = merge.merge_sides(&present).await?;
        let alternative = merge.with_overruled_rows(&partitions).await?;
        if let Some(removal) = sides.iter().find(|side| side.current().is_none()) {
            descriptions.push(format!("Its removal or renaming on node {} was overruled.", removal.changed_by));
        }
        if overruled_schema != schema {
            descriptions.push("The earlier change of its definition was overruled.".to_owned());
        }
        if let Some(column) = present.iter().find_map(|side| returning_column(side, &schema)) {
            descriptions.push(format!("The removal or renaming of the column {column} was overruled."));
        }
        let count = merge.overruled_count + count_rows(&merge.undeleted_rows);
        if count > 0 {
            descriptions.push(format!("The changes of one side to {} were overruled.", plural(count, "row")));
        }
        if !descriptions.is_empty() {
            let content = Content { schema: overruled_schema, partitions: alternative };
            overruled =
                Some(Overruled { description: descriptions.join(" "), content, updated: merge.overruled_count });
        }
        replayed = merge.replayed;
        content = Some(Content { schema, partitions });
    }
    let computed = computed_partitions(&sides, content.iter().chain(overruled.iter().map(|it| &it.content)));
    let logs = &transaction.writer.logs;
    let is_copy = transaction.catalog().is_in_conflict(name)
        && overruled.is_none()
        && matches!(sides[..], [side] if side.log.as_ref().is_none_or(|log| logs.is_on_all_others(log)));
    let sides: Vec<TableEntry> = sides.into_iter().cloned().collect();
    let plan = Plan::infallible(move |catalog, author| {
        let mut proposal = catalog.resolve(name, &Vec::from_iter(&sides), content.clone(), overruled.clone(), author);
        for closed in &replayed {
            proposal.add_closed_log(closed.clone());
        }
        if is_copy {
            proposal.mark_as_copy_of(&sides[0]);
        }
        for removal in sides.iter().filter(|side| side.current().is_none() && content.is_some()) {
            catalog.restore_supporting(&mut proposal, name, removal, author);
        }
        proposal
    });
    Ok(plan.replicating(computed))
}

/// Plans keeping one side under the name of the table, and each other as a new table. That side is `keep`, or else one
/// that takes readings, so that none is refused.
pub async fn plan_separation<'a>(transaction: &Transaction<'a>, keep: Option<&str>) -> Result<Plan<'a>, Failure> {
    let name = transaction.table();
    let mut sides = active_sides(transaction, keep)?;
    if keep.is_none() {
        sides.sort_by_key(|side| (side.last_changes.log.is_some(), side.view().is_none()));
    }
    let mut replayed = Vec::new();
    let mut parts = Vec::new();
    for side in sides.iter().rev() {
        let Some(version) = side.current() else { continue };
        let known = replayed.len();
        let partitions = partitions_with_log(transaction, side, &mut replayed).await?;
        let mut side = TableEntry::clone(side);
        side.closed_logs.extend_from_slice(&replayed[known..]);
        // The new table has no site edits, so it must not be publishable as it is.
        let undeclared = version.schema.with_declaration(None).ok().filter(|_| !parts.is_empty());
        parts.push((side, Content { schema: undeclared.unwrap_or_else(|| version.schema.clone()), partitions }));
    }
    let computed = computed_partitions(&sides, parts.iter().map(|(_, content)| content));
    let plan = Plan::infallible(move |catalog, author| {
        let kept = Vec::from_iter(parts.first().map(|(side, _)| side));
        let content = parts.first().map(|(_, content)| content.clone());
        let mut proposal = catalog.resolve(name, &kept, content, None, author);
        for (side, content) in parts.iter().skip(1) {
            catalog.set_aside(&mut proposal, name, side, content.clone(), author);
        }
        proposal
    });
    Ok(plan.replicating(computed))
}

/// Returns the sides that have changed the table, the preferred one last. A table without a conflict has one.
fn active_sides<'a>(transaction: &'a Transaction<'_>, keep: Option<&str>) -> Result<Vec<&'a TableEntry>, Failure> {
    let catalog = transaction.catalog();
    if let Some(entry) = catalog.entry(transaction.table()) {
        return Ok(vec![entry]);
    }
    let mut sides = catalog.conflict(transaction.table(), keep)?;
    remove_idle_sides(&mut sides);
    Ok(sides)
}

/// Returns the partitions of `contents` that no side has.
fn computed_partitions<'a>(
    sides: &[&TableEntry],
    contents: impl Iterator<Item = &'a Content>,
) -> BTreeSet<PartitionId> {
    &ids(contents.flat_map(|content| &content.partitions))
        - &ids(sides.iter().flat_map(|side| side.current_partitions()))
}

fn cannot_unite(reason: String) -> Failure {
    Failure::new(Reason::TableConflict, format!("the sides cannot be united: {reason}"))
}

/// Returns the schema of the merged table, and the one with the query or the declaration that lost, if any did.
fn unite_schemas(sides: &[&TableEntry]) -> Result<(TableSchema, TableSchema), String> {
    let schemas = Vec::from_iter(sides.iter().filter_map(|side| side.current()).map(|version| &version.schema));
    let mut schema = schemas[schemas.len() - 1].clone();
    if schemas.iter().all(|schema| schema.is_view()) {
        return Ok((schema, schemas[0].clone()));
    }
    for other in schemas.iter().rev().skip(1) {
        // The wider side goes first, so that the partitions of neither need to be converted.
        let (first, second) = if other.includes(&schema) { (*other, &schema) } else { (&schema, *other) };
        schema = unite(first, second, sides.iter().all(|side| side.last_changes.log.is_some()))?;
    }

    // The declarations that the sides have changed, or else their common one.
    let mut declarations = Vec::new();
    for (side, own) in sides.iter().zip(&schemas) {
        if sides.iter().any(|other| side.has_declared_unknown_to(other)) {
            declarations.push(own.declaration.as_deref());
        }
    }
    if declarations.is_empty() {
        declarations.push(schemas.iter().rev().find_map(|schema| schema.declaration.as_deref()));
    }
    let declared = |preferred: Option<&Declaration>| {
        let united = preferred.map(|preferred| with_values_of(preferred, declarations.iter().copied().flatten()));
        schema
            .with_declaration(united.as_ref())
            .or_else(|_| schema.with_declaration(preferred))
            .unwrap_or(schema.clone())
    };
    let winner = declarations.iter().rev().find_map(|declaration| *declaration);
    let merged = declared(winner);
    // Devices declare their columns on both sides, in any order.
    let mut losers = declarations.iter().filter(|own| own.is_none_or(|own| !includes(&merged, own)));
    let overruled = losers.next().map_or_else(|| merged.clone(), |loser| declared(*loser));
    Ok((merged, overruled))
}

/// Returns a column of the `merged` table that `side` had, and no longer has.
fn returning_column<'a>(side: &TableEntry, merged: &'a TableSchema) -> Option<&'a str> {
    let has = |schema: &TableSchema, name: &str| schema.columns.iter().any(|column| column.name == name);
    let current = &side.current()?.schema;
    let mut names = merged.columns.iter().map(|column| column.name.as_str());
    names.find(|name| !merged.is_view() && !has(current, name) && side.schemas().any(|earlier| has(earlier, name)))
}

/// Adds the values that only `others` declare, unless `preferred` has removed them.
fn with_values_of<'a>(preferred: &Declaration, others: impl Iterator<Item = &'a Declaration>) -> Declaration {
    let mut united = preferred.clone();
    for value in others.flat_map(|other| &other.values) {
        if united.values.iter().all(|own| own.column != value.column) && !united.removed.contains(&value.column) {
            united.values.push(value.clone());
        }
    }
    united
}

/// Returns whether the declaration of `schema` is `own`, apart from further values.
fn includes(schema: &TableSchema, own: &Declaration) -> bool {
    schema.declaration.as_deref().is_some_and(|all| {
        own.values.iter().all(|value| all.values.contains(value))
            && *all == Declaration { values: all.values.clone(), ..own.clone() }
    })
}

impl Merge<'_> {
    /// Returns the partitions of the merged table.
    async fn merge_sides(&mut self, sides: &[&TableEntry]) -> Result<Vec<TablePartition>, Failure> {
        let schema = self.rewriter.schema;
        let mut fitting: Vec<&TableVersion> = sides.iter().filter_map(|side| side.current()).collect();
        fitting.retain(|version| !needs_conversion(schema, &version.schema));
        let fitting_ids = ids(fitting.iter().flat_map(|version| &version.partitions));
        let mut partitions: Vec<TablePartition> = Vec::new();
        for (index, side) in sides.iter().enumerate() {
            let Some(version) = side.current() else { continue };
            let mut preferred = Vec::new();
            for partition in partitions_with_log(self.transaction, side, &mut self.replayed).await? {
                if !needs_conversion(schema, &version.schema) || fitting_ids.contains(&partition.metadata.id) {
                    preferred.push(partition);
                } else {
                    preferred.extend(self.convert(&version.schema, partition).await?);
                }
            }
            let mut ancestor = self.shared_log_rows(&sides[..=index]).await?;
            ancestor.extend(common_ancestor(&sides[..index], side));
            let mut all_ids = &ids(&partitions) | &ids(&preferred);
            all_ids.extend(&ancestor);
            let starts = group_by_dates(self.rewriter.writer, sides, all_ids).await?;
            let mut groups: BTreeMap<Date, Group> = BTreeMap::new();
            for id in ancestor {
                groups.entry(starts[&id]).or_default().ancestor.push(id);
            }
            for partition in preferred {
                groups.entry(starts[&partition.metadata.id]).or_default().preferred.push(partition);
            }
            for partition in partitions.drain(..) {
                groups.entry(starts[&partition.metadata.id]).or_default().other.push(partition);
            }
            for group in groups.into_values() {
                partitions.extend(self.merge_group(group).await?);
            }
        }
        if fitting.iter().any(|version| !schema.extends(&version.schema)) {
            self.rewriter.widen(&mut partitions).await?;
        }
        Ok(partitions)
    }

    /// Gives a partition of a table with the schema `own` the united columns.
    async fn convert(&self, own: &TableSchema, partition: TablePartition) -> Result<Vec<TablePartition>, Failure> {
        let united = self.rewriter.schema.clone();
        let own = own.clone();
        let replicas = self.rewriter.transform(&partition, move |replica| convert(&united, &own, replica)).await?;
        let mut converted = Vec::new();
        for replica in replicas.map_err(cannot_unite)? {
            converted.push(self.store(&partition, replica).await?);
        }
        Ok(converted)
    }

    /// Stores rows that come from `origin`, unless they are that partition.
    async fn store(&self, origin: &TablePartition, replica: PartitionReplica) -> Result<TablePartition, Failure> {
        if replica.id() == origin.metadata.id {
            return Ok(origin.clone());
        }
        Ok(TablePartition { team: origin.team.clone(), ..self.rewriter.store(origin, replica).await? })
    }

    /// Returns the rows of the [`common_logs`].
    async fn shared_log_rows(&self, sides: &[&TableEntry]) -> Result<Vec<PartitionId>, Failure> {
        let mut rows = Vec::new();
        for (log, end) in common_logs(sides) {
            for record in self.rewriter.writer.logs.read_closed(log, end).await? {
                rows.extend(Changes::from_record(&record).results());
            }
        }
        // Rows that do not fit were rewritten by a side, and are compared without an ancestor.
        rows.retain(|rows| match_by_name(self.rewriter.schema, rows).is_ok());
        Ok(ids(&store(self.transaction, self.rewriter.schema, rows).await?).into_iter().collect())
    }

    /// Returns the merged partitions of a group.
    async fn merge_group(&mut self, group: Group) -> Result<Vec<TablePartition>, Failure> {
        let Group { mut ancestor, preferred, other } = group;
        let ancestor_ids: BTreeSet<PartitionId> = ancestor.iter().copied().collect();
        if ids(&other) == ancestor_ids || ids(&other) == ids(&preferred) {
            return Ok(preferred);
        }
        if ids(&preferred) == ancestor_ids {
            return Ok(other);
        }
        let shared = &ids(&preferred) & &ids(&other);
        let (mut merged, mut preferred): (Vec<_>, Vec<_>) =
            preferred.into_iter().partition(|partition| shared.contains(&partition.metadata.id));
        let mut other: Vec<_> = other.into_iter().filter(|it| !shared.contains(&it.metadata.id)).collect();
        ancestor.retain(|id| !shared.contains(id));

        let rewriter = &self.rewriter;
        rewriter.widen(&mut preferred).await?;
        rewriter.widen(&mut other).await?;
        let values: &[usize] = &Vec::from_iter(0..rewriter.schema.columns.len());
        let key: &[usize] = if rewriter.schema.has_unique_key { &rewriter.match_columns } else { values };
        let mut ancestor = self.read_ancestor(key, ancestor).await?;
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
        let mut to_remove = rewriter.subtract(values, &removed_by_other, &removed_by_preferred).await?;
        let mut to_add = rewriter.subtract(values, &added_by_other, &added_by_preferred).await?;
        if rewriter.schema.has_unique_key {
            let contested = rewriter.intersect(key, &to_add, &added_by_preferred).await?;
            to_add = rewriter.subtract(key, &to_add, &contested).await?;
            let deleted_by_other = rewriter.subtract(key, &removed_by_other, &added_by_other).await?;
            self.undeleted_rows.extend(rewriter.intersect(key, &deleted_by_other, &added_by_preferred).await?);
            self.undeleted_rows.extend(rewriter.intersect(key, &to_add, &removed_by_preferred).await?);
            for partition in rewriter.intersect(key, &added_by_preferred, &contested).await? {
                let other = self.read_rows_like(&partition, &contested).await?;
                let ancestor = self.read_rows_like(&partition, &removed_by_preferred).await?;
                let schema = rewriter.schema.clone();
                let step = move |preferred| merge_rows(&schema, &preferred, &other, &ancestor);
                let result = rewriter.transform(&partition, step).await?;
                if result.overruled_count > 0 {
                    let rows = [self.store(&partition, result.overruled).await?];
                    // With three sides, a row can lose twice.
                    self.overruled_rows = rewriter.subtract(key, &self.overruled_rows, &rows).await?;
                    self.overruled_rows.extend(rows);
                    self.overruled_count += result.overruled_count;
                }
                to_add.push(self.store(&partition, result.rows).await?);
                to_remove.push(partition);
            }
        }
        merged.extend(rewriter.subtract(values, &preferred, &to_remove).await?);
        merged.extend(to_add);
        Ok(merged)
    }

    /// Reads the rows of `partitions` that have a key of `wanted`.
    async fn read_rows_like(
        &self,
        wanted: &TablePartition,
        partitions: &[TablePartition],
    ) -> Result<Vec<PartitionReplica>, Failure> {
        let rewriter = &self.rewriter;
        let mut replicas = Vec::new();
        for rows in rewriter.intersect(&rewriter.match_columns, partitions, std::slice::from_ref(wanted)).await? {
            replicas.push(rewriter.writer.read(rows.metadata.id).await?);
        }
        Ok(replicas)
    }

    /// Returns the first row of each key in the partitions `ids`. The rows of one that is lost or does not fit count as
    /// written by the sides that have them.
    async fn read_ancestor(&self, key: &[usize], ids: Vec<PartitionId>) -> Result<Vec<TablePartition>, Failure> {
        let writer = self.rewriter.writer;
        let mut ancestor = Vec::new();
        for id in ids {
            let replica = match writer.read(id).await {
                Ok(replica) => replica,
                Err(failure) if writer.transfers.is_fetchable(&id) => return Err(failure),
                Err(_) => {
                    tracing::warn!(partition = %id, "no reachable node has a partition from before the network split");
                    continue;
                }
            };
            let partition = TablePartition::new(to_known_partition(replica.entry()));
            let converted = match self.convert(replica.schema(), partition).await {
                Ok(converted) => converted,
                Err(failure) if is_lasting(&failure) => continue,
                Err(failure) => return Err(failure),
            };
            let rows = self.rewriter.subtract(key, &converted, &ancestor).await?;
            ancestor.extend(rows);
        }
        Ok(ancestor)
    }

    /// Returns the partitions that the table would have if the overruled changes of rows had won.
    async fn with_overruled_rows(&self, merged: &[TablePartition]) -> Result<Vec<TablePartition>, Failure> {
        let replaced = [self.undeleted_rows.as_slice(), &self.overruled_rows].concat();
        let mut partitions = self.rewriter.subtract(&self.rewriter.match_columns, merged, &replaced).await?;
        partitions.extend_from_slice(&self.overruled_rows);
        Ok(partitions)
    }
}

/// Returns whether a merge has failed because the rows do not fit each other, so that repeating it is useless.
pub fn is_lasting(failure: &Failure) -> bool {
    matches!(failure.reason, Some(Reason::TableConflict | Reason::CatalogLimit | Reason::Corrupt))
        || failure.kind == FailureKind::InvalidArgument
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

/// Returns the partitions of one side of a conflict, with the rows of its log unless that is in `replayed`, which it extends.
async fn partitions_with_log(
    transaction: &Transaction<'_>,
    side: &TableEntry,
    replayed: &mut Vec<ClosedLog>,
) -> Result<Vec<TablePartition>, Failure> {
    let name = transaction.table();
    let mut partitions = side.current_partitions().to_vec();
    let Some((log, version)) = side.log.as_ref().zip(side.current()) else { return Ok(partitions) };
    let is_replayed = replayed.iter().any(|closed| closed.log.id == log.id);
    // Otherwise another side has flushed more of it.
    if transaction.catalog().first_needed_segment(name, log) == Some(log.first_segment) && !is_replayed {
        let content = transaction.writer.logs.read(name, log).await;
        replayed.push(content.closing(log));
        let changes = Vec::from_iter(content.records.iter().map(|(_, rows)| Changes::from_record(rows)));
        let has_updates = changes.iter().any(|changes| changes.updated.num_rows() > 0);
        let incoming = store(transaction, &version.schema, changes.iter().flat_map(Changes::results).collect()).await?;
        let rewriter = Rewriter::by_key(&transaction.workspace, &version.schema, None);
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

/// Stores rows as partitions of `schema`. Of several rows with one key, the last is kept.
async fn store(
    transaction: &Transaction<'_>,
    schema: &TableSchema,
    batches: Vec<RecordBatch>,
) -> Result<Vec<TablePartition>, Failure> {
    if batches.is_empty() {
        return Ok(Vec::new());
    }
    let target = schema.clone();
    let split = move || {
        let batches = batches.iter().map(|rows| match_by_name(&target, rows)).collect::<Result<Vec<_>, _>>()?;
        let rows = concat_rows(&target, &batches)?;
        if target.granularity.is_none() {
            return Ok(vec![rows]);
        }
        Ok(time_ranges(&target, &rows)?.into_values().collect())
    };
    let ranges = transaction.writer.run_job(None, JobSize::Large, split).await?;
    let stored = transaction.workspace.store_rows(schema, ranges.into_iter().map(|rows| vec![rows]), None).await?;
    Ok(stored.into_iter().map(TablePartition::new).collect())
}
