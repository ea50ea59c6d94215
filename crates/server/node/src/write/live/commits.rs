//! The changes of the catalog that small writes need. Each is an ordinary transaction, and fails with
//! `NOT_SYNCHRONIZED` if the table is no longer as its task last saw it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use overlay_cluster::routing::KnownPartition;
use overlay_cluster::tables::{ChangeKind, ClosedLog, PartitionWrite, Stamp, TableCatalog, TableLog};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::stats::Bounds;
use overlay_core::table::TableDefinition;
use overlay_core::{NodeId, TableSchema, Team};
use overlay_transport::principal::Principal;
use overlay_transport::services::TableWrite;

use super::classify::check_teams;
use super::deferral::{self, partition_times, to_seconds};
use super::invalid_rows;
use super::key_index::{ALL_TIMES, contains, overlap};
use super::returned_rows::upsert_into_stored;
use super::tail::{Segment, arrival_ms};
use super::widening::WiderColumns;
use crate::replicas::logs::HORIZON_LEAD_S;
use crate::write::adoption::Target;
use crate::write::maintenance::lost_partitions::replace_by_gaps;
use crate::write::plan::upsert::{self, Keys};
use crate::write::queues::{changed_meanwhile, check_no_other_log};
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::workspace::Workspace;
use crate::write::writer::TableWriter;

const FLUSH_OPERATION: &str = "logs are flushed";

/// The rows of a log that are about to be flushed.
pub struct Flush {
    pub table: String,
    pub schema: TableSchema,
    /// The log as the catalog has it now.
    pub log: TableLog,
    /// The log's first segments.
    pub segments: Vec<Segment>,
    /// The state in which the log is closed, or `None` if it stays open.
    pub closed: Option<ClosedLog>,
    pub billed_team: Option<Team>,
}

/// Creates a table, and opens the log `id` for it in the same change.
pub async fn create_table(
    writer: &TableWriter,
    name: &str,
    schema: &TableSchema,
    id: u64,
) -> Result<TableLog, Failure> {
    writer.check_name(name)?;
    let transaction = begin(writer, live_change(writer, name, Target::NotConfigured)?).await?;
    if transaction.catalog().current_version(name).is_some() {
        return Err(changed_meanwhile(name));
    }
    let plan = Plan::new(|catalog, author| {
        let mut proposal = catalog.create(name, schema.clone(), author)?;
        proposal.open_log(id, log_nodes(writer)?);
        proposal.set_log_horizon(first_horizon_s(writer, author.unix_ms));
        Ok::<_, Failure>(proposal)
    });
    let committed = transaction.commit(plan).await?;
    listed_log(&committed.catalog, name, id)
}

/// Gives a table `schema` if it still has `base`.
pub async fn commit_schema(
    writer: &TableWriter,
    name: &str,
    base: &TableSchema,
    schema: TableSchema,
) -> Result<(), Failure> {
    writer.check_name(name)?;
    let transaction = begin(writer, live_change(writer, name, Target::NotConfigured)?).await?;
    if transaction.catalog().current_version(name).is_none_or(|version| version.schema != *base) {
        return Err(changed_meanwhile(name));
    }
    let plan = Plan::new(|catalog, author| catalog.write(name, PartitionWrite::new(schema.clone()), author));
    transaction.commit(plan).await.map(drop)
}

/// Gives some columns of a table wider types, and rewrites its partitions. The table must have `base` and no log.
///
/// # Errors
/// `INVALID_ROWS` if a stored value would change, or the table's declaration would no longer fit.
pub async fn widen_columns(
    writer: &TableWriter,
    name: &str,
    base: &TableSchema,
    columns: &WiderColumns,
    billed_team: Option<Team>,
) -> Result<TableSchema, Failure> {
    let (transaction, schema) = begin_widening(writer, name, base, columns).await?;
    let request = row_request(&transaction, &schema, &[], billed_team);
    let plan = upsert::plan(&transaction, &request, &Principal::Operator, Keys::MayExist).await?;
    transaction.commit(plan).await?;
    Ok(schema)
}

/// Fails if [`widen_columns`] would change a stored value. Commits nothing.
pub async fn check_widening(
    writer: &TableWriter,
    name: &str,
    base: &TableSchema,
    columns: &WiderColumns,
    billed_team: Option<Team>,
) -> Result<(), Failure> {
    let (transaction, schema) = begin_widening(writer, name, base, columns).await?;
    let request = row_request(&transaction, &schema, &[], billed_team);
    upsert::plan(&transaction, &request, &Principal::Operator, Keys::MayExist).await?;
    Ok(())
}

/// Locks a table whose schema is still `base`, and returns its schema with `columns`.
async fn begin_widening<'a>(
    writer: &'a TableWriter,
    name: &'a str,
    base: &TableSchema,
    columns: &WiderColumns,
) -> Result<(Transaction<'a>, TableSchema), Failure> {
    let mut definition = TableDefinition::clone(base);
    for (index, column) in columns {
        definition.columns[*index] = column.clone();
    }
    let schema = TableSchema::new(definition).map_err(|error| Failure::new(Reason::InvalidRows, error.to_string()))?;
    replace_by_gaps(writer, name, &[ALL_TIMES]).await?;
    let transaction = begin(writer, live_change(writer, name, Target::NotConfigured)?).await?;
    check_no_other_log(transaction.catalog(), name, None)?;
    if transaction.catalog().current_version(name).is_none_or(|version| version.schema != *base) {
        return Err(changed_meanwhile(name));
    }
    Ok((transaction, schema))
}

/// Opens the log `id` for a table whose last change is still `base`.
pub async fn open_log(writer: &TableWriter, name: &str, id: u64, base: &Stamp) -> Result<TableLog, Failure> {
    let transaction = begin(writer, live_change(writer, name, Target::NotConfigured)?).await?;
    if transaction.catalog().entry(name).is_none_or(|entry| entry.stamp != *base) {
        return Err(changed_meanwhile(name));
    }
    let plan = Plan::new(|catalog, author| {
        let mut proposal = catalog.open_log(name, id, log_nodes(writer)?, author)?;
        proposal.set_log_horizon(first_horizon_s(writer, author.unix_ms));
        Ok::<_, Failure>(proposal)
    });
    let committed = transaction.commit(plan).await?;
    listed_log(&committed.catalog, name, id)
}

/// Returns the horizon of a new log. Only a single node needs one, because it has no other copy to wait for.
fn first_horizon_s(writer: &TableWriter, unix_ms: u64) -> Option<i64> {
    let is_single = writer.node.membership.topology().members.len() == 1;
    is_single.then_some((unix_ms / 1000).cast_signed() + HORIZON_LEAD_S)
}

/// Changes the horizon of the open log `id`, which must not be flushing.
pub async fn move_horizon(writer: &TableWriter, name: &str, id: u64, horizon_s: i64) -> Result<(), Failure> {
    let transaction = begin(writer, live_change(writer, name, Target::Entry)?).await?;
    listed_log(transaction.catalog(), name, id)?;
    let plan = Plan::new(|catalog, author| catalog.move_log_horizon(name, horizon_s, author));
    transaction.commit(plan).await.map(drop)
}

/// Returns the nodes for the copies of a new log, or fails if too few can take one.
fn log_nodes(writer: &TableWriter) -> Result<Vec<NodeId>, Failure> {
    let membership = &writer.node.membership;
    let nodes = membership.placement().log_nodes();
    writer.check_disk_space(&[], 0)?;
    if let Some(min) = membership.config().replicas_min
        && nodes.len() < min as usize
    {
        let message = format!(
            "nothing was added: only {} can store the rows, and replicas_min is {min}",
            plural(nodes.len(), "node")
        );
        return Err(Failure::new(Reason::NotReplicated, message));
    }
    Ok(nodes)
}

fn listed_log(catalog: &TableCatalog, name: &str, id: u64) -> Result<TableLog, Failure> {
    let listed = catalog.entries(name).iter().find_map(|entry| entry.log_with_id(id));
    listed.cloned().ok_or_else(|| changed_meanwhile(name))
}

/// Adds the rows of some segments to the table's partitions, and advances or closes its log in the same change.
///
/// If a partition with updated rows is unavailable, closing the log [defers](deferral) its updates, and advancing it fails.
pub async fn flush(writer: Arc<TableWriter>, flush: Flush) -> Result<(), Failure> {
    let Flush { table, schema, log, segments, mut closed, billed_team } = flush;
    let writer = &*writer;
    let mut ranges: BTreeMap<i64, Vec<RecordBatch>> = BTreeMap::new();
    for (start, rows) in segments.iter().flat_map(Segment::new_rows) {
        ranges.entry(start).or_default().push(rows.clone());
    }
    // A flush that cannot succeed would encode its rows again every few seconds, and hold its table until the timeout.
    writer.node.ensure_writable(FLUSH_OPERATION).await?;
    check_teams(&writer.node.membership.placement().teams_down(), ranges.keys())?;
    let updates = Vec::from_iter(segments.iter().flat_map(Segment::updates_by_range));
    let mut updated_s = Vec::new();
    for (_, updates) in &updates {
        let Bounds { min, max } = updates.times;
        updated_s.push(Bounds { min: to_seconds(&schema, min), max: to_seconds(&schema, max) });
    }
    replace_by_gaps(writer, &table, &updated_s).await?;
    let mut deferred_s = deferral::times_to_defer(writer, &table, &schema, &updated_s).await;
    // After a restart, the damage may have been found during that wait.
    if deferred_s.is_some() && replace_by_gaps(writer, &table, &updated_s).await? {
        deferred_s = deferral::times_to_defer(writer, &table, &schema, &updated_s).await;
    }
    let mut has_deferred = false;
    for (start, updates) in updates {
        let mut rows = updates.rows.clone();
        if let Some(times) = deferred_s {
            let (deferred, others) = deferral::split(&schema, &rows, times).map_err(invalid_rows)?;
            has_deferred |= deferred.num_rows() > 0;
            rows = others;
        }
        if rows.num_rows() > 0 {
            ranges.entry(start).or_default().push(rows);
        }
    }
    if has_deferred {
        let message = format!("table {table:?} has updated rows in a partition that is unavailable");
        let Some(closed) = &mut closed else { return Err(writer.node.fail(Reason::ReplicaUnavailable, message)) };
        tracing::warn!("{message}; it has a gap until that returns");
        // A log that lacks records must be added as a whole.
        closed.lost_s = None;
        if !closed.is_gap {
            *closed = ClosedLog { deferred_s, ..ClosedLog::unread(&log) };
        }
    }
    let workspace = Workspace::new(writer);
    let partitions = workspace.store_rows(&schema, ranges.into_values(), billed_team.as_ref()).await?;
    let change = Change { arrival_ms: arrival_ms(segments.iter()), ..live_change(writer, &table, Target::Entry)? };
    let transaction = begin(writer, change).await?;
    if transaction.catalog().entry(&table).and_then(|entry| entry.log.as_ref()) != Some(&log) {
        return Err(changed_meanwhile(&table));
    }
    let request = row_request(&transaction, &schema, &partitions, billed_team);
    let first_segment = segments.last().map_or(log.first_segment, |last| last.number + 1);
    // Otherwise the log may have taken rows during a split, and the flush stands for those writes.
    let is_on_all_others = writer.logs.is_on_all_others(&log);
    let next_log = closed.is_none().then_some(TableLog { first_segment, ..log });
    let mut updated = BTreeSet::new();
    for partition in transaction.version()?.into_iter().flat_map(|version| version.partitions.iter()) {
        let times = partition_times(&schema, partition);
        let is_deferred = deferred_s.is_some_and(|all| contains(all, times.min) && contains(all, times.max));
        if !is_deferred && updated_s.iter().any(|updated| overlap(*updated, times)) {
            updated.insert(partition.metadata.id);
        }
    }
    let commit = async {
        let plan = upsert::plan(&transaction, &request, &Principal::Operator, Keys::OnlyIn(&updated)).await?;
        let plan = plan.leaving_log(next_log).amended(|proposal, catalog| {
            if is_on_all_others {
                proposal.mark_as_flush(catalog, &table);
            }
            if let Some(closed) = &closed {
                proposal.add_closed_log(closed.clone());
            }
        });
        transaction.commit(plan).await
    };
    // The writers that wait for this flush are not at fault, and must not discard their rows.
    commit.await.map(drop).map_err(|failure| match failure.reason {
        Some(Reason::CatalogLimit) => writer.node.fail(Reason::NotReplicated, failure.message),
        _ => failure,
    })
}

/// Adds the `records` that further copies of a closed log had, and changes its state from `closed` to `next`. With any
/// records, the table's log must be `own_log` and empty, if it has one.
pub async fn add_returned_rows(
    writer: &TableWriter,
    name: &str,
    closed: &ClosedLog,
    next: &ClosedLog,
    records: Vec<RecordBatch>,
    own_log: Option<u64>,
) -> Result<(), Failure> {
    let transaction = begin(writer, live_change(writer, name, Target::Entry)?).await?;
    let entry = transaction.catalog().entry(name).filter(|entry| entry.closed_logs.contains(closed));
    let version = entry.and_then(|entry| entry.current()).ok_or_else(|| changed_meanwhile(name))?;
    if records.is_empty() {
        let plan = Plan::new(|catalog, author| catalog.update_closed_log(name, next, author));
        return transaction.commit(plan).await.map(drop);
    }
    check_no_other_log(transaction.catalog(), name, own_log)?;
    let ranges = upsert_into_stored(writer, version, records, closed).await?;
    // The commit would otherwise hold up the table's writes until its timeout.
    check_teams(&writer.node.membership.placement().teams_down(), ranges.keys())?;
    let ranges = ranges.into_values().map(|rows| vec![rows]);
    let workspace = Workspace::new(writer);
    let partitions = workspace.store_rows(&version.schema, ranges, None).await?;
    let request = row_request(&transaction, &version.schema, &partitions, None);
    let plan = upsert::plan(&transaction, &request, &Principal::Operator, Keys::MayExist).await?;
    transaction.commit(plan.amended(|proposal, _| proposal.update_closed_log(next))).await.map(drop)
}

fn live_change<'a>(writer: &TableWriter, table: &'a str, target: Target) -> Result<Change<'a>, Failure> {
    Ok(Change { kind: Some(ChangeKind::Live), ..Change::automatic(writer, table, target)? })
}

async fn begin<'a>(writer: &'a TableWriter, change: Change<'a>) -> Result<Transaction<'a>, Failure> {
    let transaction = Transaction::begin(writer, change).await?;
    transaction.ok_or_else(|| writer.node.fail(Reason::NotSynchronized, "the id of the change is in use"))
}

fn row_request(
    transaction: &Transaction<'_>,
    schema: &TableSchema,
    partitions: &[KnownPartition],
    billed_team: Option<Team>,
) -> TableWrite {
    TableWrite {
        name: transaction.table().to_owned(),
        schema: schema.clone(),
        partitions: partitions.iter().map(|partition| partition.id).collect(),
        sources: BTreeSet::new(),
        tags: BTreeSet::new(),
        team: None,
        billed_team,
        replace: false,
        change: transaction.id(),
        idempotency_key: None,
        // The rows had not expired when they arrived.
        skips_expired_rows: true,
        unstated_columns: Default::default(),
    }
}
