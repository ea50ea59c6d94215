//! The changes of the catalog that small writes need. Each is an ordinary write under the write lock, and fails with
//! `NOT_SYNCHRONIZED` if the table is no longer as it was when the change was planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use overlay_cluster::routing::KnownPartition;
use overlay_cluster::tables::{
    Author, ChangeKind, PartitionWrite, Stamp, TableCatalog, TableEntry, TableLog, TablePartition, TableVersion,
};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_storage::rows::{concat_rows, sort_rows, time_ranges};
use overlay_storage::upsert::overwriting_rows;
use overlay_storage::{Error, PARTITION_ROWS_MAX, PartitionReplica, batch_stats};
use overlay_transport::principal::Principal;
use overlay_transport::services::TableWrite;

use super::cell_count;
use super::classify::{check_teams, merge_fields, optional_fields};
use super::tail::{Segment, arrival_ms};
use crate::write::plan::rewriter::Keys;
use crate::write::queues::{changed_meanwhile, check_no_other_log};
use crate::write::writer::{Plan, TableWriter};

/// The rows of a log that are about to be flushed.
pub(super) struct Flush {
    pub table: String,
    pub schema: TableSchema,
    /// The log as the catalog has it now.
    pub log: TableLog,
    /// The log's first segments.
    pub segments: Vec<Segment>,
    pub closes_log: bool,
    pub billed_team: Option<Team>,
}

impl TableWriter {
    /// Creates a table with `schema`, or gives it that schema if it still has `base`.
    pub(super) async fn commit_schema(
        &self,
        name: &str,
        base: Option<&TableSchema>,
        schema: TableSchema,
    ) -> Result<(), Failure> {
        self.check_name(name)?;
        self.commit_change(&[], async |catalog, author| {
            self.check_not_configured(catalog, name)?;
            if catalog.current_version(name).map(|version| &version.schema) != base {
                return Err(changed_meanwhile(name));
            }
            let proposal = match base {
                None => catalog.create(name, schema, author),
                Some(_) => catalog.write(name, PartitionWrite::new(schema), author),
            };
            Ok((proposal.map_err(|error| self.rejection_failure(&error))?, BTreeSet::new()))
        })
        .await
    }

    /// Opens the log `id` for a table whose last change is still `base`.
    pub(super) async fn open_log(&self, name: &str, id: u64, base: &Stamp) -> Result<TableLog, Failure> {
        let membership = &self.node.membership;
        let mut opened = None;
        self.commit_change(&[], async |catalog, author| {
            self.check_not_configured(catalog, name)?;
            if !catalog.get(name).is_ok_and(|entry| entry.is_some_and(|entry| entry.stamp == *base)) {
                return Err(changed_meanwhile(name));
            }
            let nodes = membership.placement().log_nodes();
            self.check_disk_space(&[], 0)?;
            if let Some(min) = membership.config().replicas_min.filter(|min| nodes.len() < *min as usize) {
                let message = format!(
                    "nothing was added: only {} can store the rows, and replicas_min is {min}",
                    plural(nodes.len(), "node")
                );
                return Err(self.node.fail(Reason::NotReplicated, message));
            }
            let (proposal, log) =
                catalog.open_log(name, id, nodes, author).map_err(|error| self.rejection_failure(&error))?;
            // The copies come first, so that recovery can tell an empty copy from a lost one.
            self.logs.create(name, &log).await?;
            opened = Some(log);
            Ok((proposal, BTreeSet::new()))
        })
        .await?;
        opened.ok_or_else(|| changed_meanwhile(name))
    }

    /// Adds the rows of some segments to the table's partitions, and advances or closes its log in the same change.
    pub(super) async fn flush(self: Arc<Self>, flush: Flush) -> Result<(), Failure> {
        let Flush { table, schema, log, segments, closes_log, billed_team } = flush;
        let mut ranges: BTreeMap<i64, Vec<RecordBatch>> = BTreeMap::new();
        for (start, batches) in segments.iter().flat_map(Segment::time_ranges) {
            ranges.entry(start).or_default().extend(batches);
        }
        // A flush that cannot succeed would hold the write lock until its timeout.
        self.node.ensure_writable(FLUSH_OPERATION).await?;
        check_teams(&self.node.membership.placement().teams_down(), ranges.keys())?;
        let partitions = self.store_partitions(&schema, ranges.into_values(), billed_team.as_ref()).await?;
        let ids: Vec<PartitionId> = partitions.iter().map(|partition| partition.id).collect();
        self.commit_change(&ids, async |catalog, author| {
            if catalog.entry(&table).and_then(|entry| entry.log.as_ref()) != Some(&log) {
                return Err(changed_meanwhile(&table));
            }
            let request = row_request(&table, &schema, &ids, billed_team, author);
            let author = Author { arrival_ms: arrival_ms(segments.iter()), ..author.clone() };
            let plan = self.plan_write(catalog, &request, &author, &Principal::Operator, Keys::New).await;
            // The writers that wait for this flush are not at fault, and must not discard their rows.
            let mut plan = plan.map_err(|failure| match failure.reason {
                Some(Reason::CatalogLimit) => self.node.fail(Reason::NotReplicated, failure.message),
                _ => failure,
            })?;
            let first_segment = segments.last().map_or(log.first_segment, |last| last.number + 1);
            plan.0.set_log((!closes_log).then_some(TableLog { first_segment, ..log }));
            Ok(plan)
        })
        .await
    }

    /// Merges points into the table's partitions. Its log, if it has one, must be `own_log` and empty.
    pub(super) async fn upsert_points(
        &self,
        name: &str,
        schema: &TableSchema,
        points: Vec<RecordBatch>,
        own_log: Option<u64>,
        billed_team: Option<Team>,
    ) -> Result<(), Failure> {
        let table = schema.clone();
        let cells = points.iter().map(cell_count).sum();
        let split = move || Ok(time_ranges(&table, &merge_fields(&table, &points)?)?);
        let ranges = self.run_job(billed_team.as_ref(), cells, split).await?;
        let partitions =
            self.store_partitions(schema, ranges.into_values().map(|rows| vec![rows]), billed_team.as_ref()).await?;
        let ids: Vec<PartitionId> = partitions.iter().map(|partition| partition.id).collect();
        self.commit_change(&ids, async |catalog, author| {
            self.check_not_configured(catalog, name)?;
            check_no_other_log(catalog, name, own_log)?;
            if catalog.current_version(name).is_none_or(|version| version.schema != *schema) {
                return Err(changed_meanwhile(name));
            }
            let unstated_columns = optional_fields(schema);
            let request = TableWrite { unstated_columns, ..row_request(name, schema, &ids, billed_team, author) };
            self.plan_write(catalog, &request, author, &Principal::Operator, Keys::MayExist).await
        })
        .await
    }

    /// Returns which of `points` would change a stored value, as opposed to adding one.
    pub(super) async fn find_overwrites(
        &self,
        version: &TableVersion,
        points: &RecordBatch,
        billed_team: Option<&Team>,
    ) -> Result<BooleanBuffer, Failure> {
        let schema = &version.schema;
        let stats = batch_stats(schema, points);
        let may_match = |partition: &&TablePartition| {
            partition
                .metadata
                .stats
                .as_ref()
                .is_none_or(|other| other.may_overlap(&stats, schema, &schema.sort_columns()))
        };
        let mut overwrites = BooleanBuffer::new_unset(points.num_rows());
        for partition in version.partitions.iter().filter(may_match) {
            let stored = self.read(partition.metadata.id).await?;
            let schema = schema.clone();
            let points = points.clone();
            let compare = move || Ok(overwriting_rows(&schema, &stored.rows()?, &points)?);
            overwrites = &overwrites | &self.run_job(billed_team, usize::MAX, compare).await?;
        }
        Ok(overwrites)
    }

    /// Returns the partitions of one side of a conflict, with the rows of its log. `replayed` collects the logs that
    /// were read, so that one which several sides list counts once.
    pub(crate) async fn partitions_with_log(
        &self,
        catalog: &TableCatalog,
        name: &str,
        side: &TableEntry,
        accepts_loss: bool,
        replayed: &mut BTreeSet<u64>,
    ) -> Result<Vec<TablePartition>, Failure> {
        let mut partitions = side.current_partitions().to_vec();
        let Some((log, version)) = side.log.as_ref().zip(side.current()) else { return Ok(partitions) };
        // Otherwise another side has flushed more of it.
        if catalog.first_needed_segment(name, log) == Some(log.first_segment) && replayed.insert(log.id) {
            let segments = self.logs.read(name, log, accepts_loss).await?.segments;
            let batches: Vec<RecordBatch> = segments.into_values().flat_map(|(batches, _)| batches).collect();
            let schema = version.schema.clone();
            let split = move || Ok(time_ranges(&schema, &concat_rows(&schema, &batches)?)?);
            let ranges = self.run_job(None, usize::MAX, split).await?.into_values().map(|rows| vec![rows]);
            let stored = self.store_partitions(&version.schema, ranges, None).await?;
            partitions.extend(stored.into_iter().map(TablePartition::new));
        }
        Ok(partitions)
    }

    /// Encodes the batches of each time range, and stores the partitions with the uploads.
    async fn store_partitions(
        &self,
        schema: &TableSchema,
        ranges: impl Iterator<Item = Vec<RecordBatch>> + Send,
        billed_team: Option<&Team>,
    ) -> Result<Vec<KnownPartition>, Failure> {
        let mut partitions = Vec::new();
        for batches in ranges {
            let schema = schema.clone();
            let uploads = Arc::clone(&self.transfers.uploads);
            let store = move || -> Result<Result<Vec<KnownPartition>, Failure>, Error> {
                let rows = sort_rows(&schema, &batches)?;
                let mut stored = Vec::new();
                for start in (0..rows.num_rows()).step_by(PARTITION_ROWS_MAX) {
                    let part = rows.slice(start, PARTITION_ROWS_MAX.min(rows.num_rows() - start));
                    stored.push(uploads.insert(&PartitionReplica::from_rows(
                        &schema,
                        &concat_rows(&schema, &[part])?,
                        0,
                    )?));
                }
                Ok(stored.into_iter().collect())
            };
            let stored = self.run_job(billed_team, usize::MAX, store).await?;
            partitions.extend(stored.map_err(|failure| self.redirect_if_full(failure))?);
        }
        Ok(partitions)
    }

    /// Plans a change under the write lock, commits it, and deletes the `uploaded` partitions that it does not keep.
    async fn commit_change(
        &self,
        uploaded: &[PartitionId],
        plan: impl AsyncFnOnce(&TableCatalog, &Author) -> Result<Plan, Failure>,
    ) -> Result<(), Failure> {
        let _guard = self.write_lock.lock().await;
        let mut before = Arc::default();
        let commit = async {
            let repeated_id = || self.node.fail(Reason::NotSynchronized, "the id of the change is in use");
            let (catalog, author) = self.begin_write(self.new_change_id()?).await?.ok_or_else(repeated_id)?;
            let author = author.doing(ChangeKind::Live);
            self.apply(&catalog, plan(&catalog, &author).await?).await?;
            self.acknowledge(author.change).await?;
            before = catalog;
            Ok(())
        };
        let outcome = commit.await.map_err(|failure| self.redirect_if_full(failure));
        self.discard_uploads(&before, uploaded);
        outcome
    }
}

const FLUSH_OPERATION: &str = "logs are flushed";

fn row_request(
    name: &str,
    schema: &TableSchema,
    ids: &[PartitionId],
    billed_team: Option<Team>,
    author: &Author,
) -> TableWrite {
    TableWrite {
        name: name.to_owned(),
        schema: schema.clone(),
        partitions: ids.to_vec(),
        sources: BTreeSet::new(),
        tags: BTreeSet::new(),
        team: None,
        billed_team,
        replace: false,
        change: author.change,
        idempotency_key: None,
        // The rows had not expired when they arrived.
        skips_expired_rows: true,
        unstated_columns: Default::default(),
    }
}
