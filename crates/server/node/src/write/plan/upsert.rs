//! Plans a change that adds uploaded partitions to a table. An incoming row updates the row with its key.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::tables::{PartitionWrite, TableEntry, TablePartition};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_core::plural::{agree, plural};
use overlay_core::row_counts::RowCounts;
use overlay_core::view::not_a_table_message;
use overlay_core::{Date, DateRange, PartitionId, TableSchema};
use overlay_transport::principal::Principal;
use overlay_transport::services::TableWrite;

use super::rewriter::{Rewriter, SMALL_PARTITION_ROWS, TINY_PARTITION_ROWS, count_rows, ids};
use crate::write::permissions::{check_effect, check_upload_name, permitted_schema, replacing_schema};
use crate::write::transaction::{Plan, Transaction};
use crate::write::workspace::Workspace;
use crate::write::writer::TableWriter;

/// States whether the table may already have the keys of incoming rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keys<'a> {
    MayExist,
    /// The rows are those of a flush. Only these partitions may have some of the keys, so it needs no others.
    OnlyIn(&'a BTreeSet<PartitionId>),
}

/// Plans adding the partitions of `request`, which this node must be able to read, to the transaction's table.
pub async fn plan<'a>(
    transaction: &Transaction<'a>,
    request: &TableWrite,
    caller: &Principal,
    keys: Keys<'_>,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let catalog = transaction.catalog();
    catalog.check_not_view(&request.name).map_err(|error| writer.rejection_failure(&error))?;
    if request.schema.is_view() {
        return Err(writer.invalid_request(not_a_table_message(&request.name)).with_state(SqlState::WrongObjectType));
    }
    check_upload_name(&writer.node, catalog, caller, &request.name)?;
    let current = transaction.version()?;
    let entry = catalog.entry(&request.name);
    let appended = current.filter(|_| !request.replace);
    let schema = match appended {
        None => replacing_schema(caller, current, &request.schema)?,
        Some(version) => permitted_schema(caller, &version.schema, &request.schema).map_err(|difference| {
            writer.invalid_request(format!("the rows do not fit table {:?}: {difference}", request.name))
        })?,
    };
    let mut write = PartitionWrite {
        sources: request.sources.clone(),
        idempotency_key: request.idempotency_key,
        tags: request.tags.clone(),
        replace: request.replace,
        ..PartitionWrite::new(schema.clone())
    };
    let is_repeated = !schema.has_unique_key && has_sources(writer, entry.filter(|_| !request.replace), request)?;
    let mut rewriter = rewriter_for(&transaction.workspace, &schema, request);
    rewriter.match_columns.retain(|_| keys != Keys::OnlyIn(&BTreeSet::new()));
    if keys != Keys::MayExist {
        rewriter.always_absorbed_rows = TINY_PARTITION_ROWS;
    }
    let mut incoming = incoming_partitions(writer, request)?;
    if !schema.extends(&request.schema) {
        rewriter.widen(&mut incoming).await?;
    }
    if let Some(limit_s) = writer.incoming_limit_s(&request.name, entry).await {
        write.rows_expired = omit_expired(&rewriter, request, &mut incoming, limit_s).await?;
    }
    write.oldest_unix_s = incoming.iter().filter_map(|partition| partition.oldest_unix_s(&schema)).min();
    write.newest_unix_s = incoming.iter().filter_map(|partition| partition.newest_unix_s(&schema)).max();
    let mut untouched = ids(&incoming);
    let mut unavailable = BTreeSet::new();
    let stored =
        current.into_iter().flat_map(|version| version.partitions.iter().map(|old| old.dates(&version.schema)));
    let ranges = DateRange::join_overlapping(stored.chain(incoming.iter().map(|new| new.dates(&schema))));
    let mut by_date: BTreeMap<Date, Vec<TablePartition>> = BTreeMap::new();
    for partition in incoming {
        by_date.entry(partition.metadata.id.date).or_default().push(partition);
    }
    // Scans never convert values, so a wider type rewrites every date in this same change.
    let widened = appended.filter(|version| !schema.extends(&version.schema));
    for dates in ranges {
        let mut incoming: Vec<_> = by_date.range(dates.from..=dates.to).flat_map(|(_, day)| day).cloned().collect();
        if incoming.is_empty() && widened.is_none() {
            continue;
        }
        let existing = current.map_or(&[][..], |version| version.partitions_in(dates));
        if let Some(version) = current.filter(|_| !is_repeated) {
            incoming = rewriter.combine_incoming(version, existing, incoming).await?;
        }
        let mut partitions = existing.to_vec();
        for lost in existing.iter().filter(|partition| writer.is_lost(&partition.metadata.id)) {
            if !incoming.iter().any(|new| rewriter.may_match(&rewriter.match_columns, lost, new)) {
                untouched.insert(lost.metadata.id);
                unavailable.insert(lost.metadata.id);
            }
        }
        if let Keys::OnlyIn(needed) = keys {
            let others = existing.iter().filter(|partition| !needed.contains(&partition.metadata.id));
            unavailable.extend(ids(others.clone()).into_iter().filter(|id| !writer.has_intact_partition(id)));
            // Rewriting them at every other flush would cost memory and time. Compaction merges them later.
            let large = others.filter(|partition| partition.rows() > 2 * SMALL_PARTITION_ROWS);
            untouched.extend(large.map(|partition| partition.metadata.id).chain(unavailable.iter().copied()));
        }
        if widened.is_some() {
            rewriter.widen(&mut partitions).await?;
        }
        let stated_team = request.team.as_ref().filter(|_| !incoming.is_empty());
        if is_repeated {
            write.written.unchanged += count_rows(&incoming);
        } else if request.replace {
            let is_comparable = schema.has_unique_key && current.is_some_and(|version| version.schema == schema);
            write.written += replace(&rewriter, is_comparable, &mut partitions, incoming).await?;
        } else {
            for partition in incoming {
                write.written += rewriter.append(&mut partitions, partition, &untouched).await?;
            }
        }
        let team = stated_team.or_else(|| existing.first()?.team.as_ref());
        write.partitions.extend(partitions.into_iter().map(|new| TablePartition { team: team.cloned(), ..new }));
    }
    check_effect(caller, &request.name, current, &write)?;
    let to_replicate = &ids(&write.partitions) - &unavailable;
    let name = transaction.table();
    Ok(Plan::new(move |catalog, author| catalog.write(name, write.clone(), author)).replicating(to_replicate))
}

/// Returns a rewriter that matches and updates rows only by what `request` states.
fn rewriter_for<'a>(workspace: &'a Workspace<'a>, schema: &'a TableSchema, request: &'a TableWrite) -> Rewriter<'a> {
    let mut rewriter = Rewriter::by_key(workspace, schema, request.billed_team.as_ref());
    if !request.replace {
        rewriter.unstated = request.unstated_columns.clone();
        let added = request.schema.columns.len()..schema.columns.len();
        rewriter.unstated.0.extend(added.filter(|column| !schema.series_key.contains(column)));
        rewriter.match_columns.retain(|column| !rewriter.unstated.ignores_key(schema, *column));
    }
    rewriter
}

/// Removes the rows before `limit_s` from `incoming` and returns their number, if the request permits that.
async fn omit_expired(
    rewriter: &Rewriter<'_>,
    request: &TableWrite,
    incoming: &mut Vec<TablePartition>,
    limit_s: i64,
) -> Result<u64, Failure> {
    let total = count_rows(incoming);
    for partition in std::mem::take(incoming) {
        incoming.extend(rewriter.trim(&partition, limit_s).await?);
    }
    let expired = total.saturating_sub(count_rows(incoming));
    let would_empty_table = request.replace && incoming.is_empty();
    if expired == 0 || (request.skips_expired_rows && !would_empty_table) {
        return Ok(expired);
    }
    let message = format!(
        "nothing was changed: {expired} of {} {} expired; the retention period of table {:?} begins on {}; omit \
         the older rows, or extend the period with `overlay table retain`",
        plural(total, "row"),
        agree(expired, "has", "have"),
        request.name,
        Date::from_unix_seconds(limit_s).unwrap_or(Date::NONE),
    );
    Err(rewriter.writer.node.fail(Reason::InvalidRows, message))
}

/// Returns whether the table already has the files of the request, because a concurrent import has added them.
fn has_sources(writer: &TableWriter, entry: Option<&TableEntry>, request: &TableWrite) -> Result<bool, Failure> {
    match entry.map_or(0, |entry| entry.source_digests().intersection(&request.sources).count()) {
        0 => Ok(false),
        count if count == request.sources.len() => Ok(true),
        _ => Err(writer.invalid_request("another import has just added some of these files; import them again".into())),
    }
}

fn incoming_partitions(writer: &TableWriter, request: &TableWrite) -> Result<Vec<TablePartition>, Failure> {
    let mut partitions = Vec::new();
    for id in &request.partitions {
        let metadata = writer.partition_metadata(id).ok_or_else(|| {
            let message = format!("partition {id} was not uploaded; repeat the import");
            writer.node.fail(Reason::ReplicaUnavailable, message)
        })?;
        if writer.transfers.uploads.schema(id).is_some_and(|schema| !request.schema.extends(&schema)) {
            return Err(writer.invalid_request(format!("partition {id} does not have the schema of the request")));
        }
        partitions.push(TablePartition { team: request.team.clone(), ..TablePartition::new(metadata) });
    }
    Ok(partitions)
}

/// Replaces the partitions of one date. If the rows are the same, the existing partition is kept, so that no new
/// version is created. `is_comparable` means that both have the same schema, with a unique key.
async fn replace(
    rewriter: &Rewriter<'_>,
    is_comparable: bool,
    partitions: &mut Vec<TablePartition>,
    incoming: Vec<TablePartition>,
) -> Result<RowCounts, Failure> {
    let mut counts = RowCounts::default();
    for partition in &incoming {
        let is_existing = partitions.iter().any(|existing| existing.metadata.id == partition.metadata.id);
        *(if is_existing { &mut counts.unchanged } else { &mut counts.inserted }) += partition.rows();
    }
    // `--replace` is how a user recovers a partition that has lost all its replicas, so do not try to read one.
    if let ([existing], [new]) = (partitions.as_slice(), incoming.as_slice())
        && is_comparable
        && counts.unchanged == 0
        && rewriter.writer.partition_metadata(&existing.metadata.id).is_some()
    {
        let _slot = rewriter.writer.rewrite_slot(existing.rows() + new.rows()).await;
        let mut upsert = rewriter.start_upsert(&rewriter.match_columns, new).await?;
        let replica = rewriter.writer.read(existing.metadata.id).await?;
        counts = rewriter.compute(new, move || upsert.absorb(&replica).map(|()| upsert.counts())).await?;
        if counts.unchanged == existing.rows() && counts.unchanged == new.rows() {
            return Ok(counts);
        }
    }
    *partitions = incoming;
    Ok(counts)
}
