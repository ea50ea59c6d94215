//! Plans the partitions that result from adding rows to a table, and subtracts rows from partitions.
//!
//! A time range may have several partitions, as in a size-tiered log-structured merge tree (O'Neil et al., 1996).
//! Incoming rows *absorb* the small partitions of their range, and any that are no larger than they have become. Other
//! partitions are rewritten only if one of their rows is updated. A small append is therefore cheap however large the
//! table is, and a range has a logarithmic number of partitions that are not full.
//!
//! A [compacted](crate::write::maintenance::compaction) partition spans several ranges, and is a partition of each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_cluster::tables::{Author, PartitionWrite, TableCatalog, TableEntry, TablePartition};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::{agree, plural};
use overlay_core::row_counts::RowCounts;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::view::not_a_table_message;
use overlay_core::{Date, DateRange, PartitionId, TableSchema};
use overlay_storage::upsert::{self, Upsert, Upserted};
use overlay_storage::widening::widen;
use overlay_storage::{PARTITION_BYTES_MAX, PARTITION_ROWS_MAX, PartitionReplica};
use overlay_transport::principal::Principal;
use overlay_transport::services::TableWrite;
use parking_lot::Mutex;

use crate::replicas::uploads::{Uploads, to_failure};
use crate::write::permissions::{check_effect, permitted_schema, replacing_schema};
use crate::write::writer::{Plan, TableWriter};

/// The number of rows up to which a partition is absorbed by any append. Rewriting it takes about 0.1 s.
const SMALL_PARTITION_ROWS: u64 = 1 << 17;
/// The maximum number of values after absorbing, counting the nulls in columns that the older rows lack.
const ABSORBED_CELLS_MAX: u64 = 32 << 20;

/// What is known about the keys of incoming rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    MayExist,
    /// The table has none of them, so the write needs none of its partitions.
    New,
}

/// The state of planning one write.
pub(crate) struct Rewriter<'a> {
    pub schema: &'a TableSchema,
    /// See [`Upsert::new`].
    pub match_columns: Vec<usize>,
    pub unstated: UnstatedColumns,
    uploads: &'a Uploads,
    /// The team to bill, instead of that of each partition.
    billed_team: Option<&'a Team>,
    /// The partitions that planning has added to the uploads. They are deleted if it fails or is abandoned.
    computed: Mutex<BTreeSet<PartitionId>>,
}

impl Drop for Rewriter<'_> {
    fn drop(&mut self) {
        self.computed.get_mut().iter().for_each(|id| self.uploads.remove(id, "the write that computed it failed"));
    }
}

impl<'a> Rewriter<'a> {
    /// Matches rows by their unique key, or not at all if there is none.
    pub fn by_key(schema: &'a TableSchema, uploads: &'a Uploads, billed_team: Option<&'a Team>) -> Rewriter<'a> {
        let match_columns = if schema.has_unique_key { schema.sort_columns() } else { Vec::new() };
        Rewriter {
            schema,
            match_columns,
            unstated: UnstatedColumns::default(),
            uploads,
            billed_team,
            computed: Mutex::default(),
        }
    }

    /// Matches and updates rows only by what `request` states.
    fn for_request(schema: &'a TableSchema, uploads: &'a Uploads, request: &'a TableWrite) -> Rewriter<'a> {
        let mut rewriter = Rewriter::by_key(schema, uploads, request.billed_team.as_ref());
        if !request.replace {
            rewriter.unstated = request.unstated_columns.clone();
            let added = request.schema.columns.len()..schema.columns.len();
            rewriter.unstated.0.extend(added.filter(|column| !schema.series_key.contains(column)));
            rewriter.match_columns.retain(|column| !rewriter.unstated.ignores_key(schema, *column));
        }
        rewriter
    }

    /// Deletes a superseded partition if it was only an intermediate result.
    fn discard(&self, partition: &TablePartition) {
        if self.computed.lock().remove(&partition.metadata.id) {
            self.uploads.remove(&partition.metadata.id, "it was an intermediate result of a write");
        }
    }

    /// Retains the computed partitions that are in `results`, and deletes the others.
    pub fn finish(mut self, results: &BTreeSet<PartitionId>) {
        self.computed.get_mut().retain(|id| !results.contains(id));
    }

    /// Returns whether two partitions have a time range in common. A table without a time column has one range.
    pub fn share_range(&self, existing: &TablePartition, incoming: &TablePartition) -> bool {
        let starts = |partition: &TablePartition| {
            let times = partition.metadata.stats.as_ref()?.time_bounds(self.schema)?;
            Some((self.schema.granularity?.start(times.min)?, self.schema.granularity?.start(times.max)?))
        };
        starts(existing).zip(starts(incoming)).is_none_or(|(a, b)| a.0 <= b.1 && b.0 <= a.1)
    }

    fn may_match(&self, columns: &[usize], existing: &TablePartition, incoming: &TablePartition) -> bool {
        let stats = existing.metadata.stats.as_ref().zip(incoming.metadata.stats.as_ref());
        !columns.is_empty() && stats.is_none_or(|(a, b)| a.may_overlap(b, self.schema, columns))
    }
}

impl TableWriter {
    /// Plans a change that adds the uploaded partitions of `request` to a table.
    pub(crate) async fn plan_write(
        &self,
        catalog: &TableCatalog,
        request: &TableWrite,
        author: &Author,
        caller: &Principal,
        keys: Keys,
    ) -> Result<Plan, Failure> {
        catalog.check_not_view(&request.name).map_err(|error| self.rejection_failure(&error))?;
        if request.schema.is_view() {
            return Err(self.invalid_request(not_a_table_message(&request.name)));
        }
        let entry = catalog.get(&request.name).map_err(|error| self.rejection_failure(&error))?;
        let current = entry.and_then(TableEntry::current);
        let appended = current.filter(|_| !request.replace);
        let schema = match appended {
            None => replacing_schema(caller, current, &request.schema)?,
            Some(version) => permitted_schema(caller, &version.schema, &request.schema).map_err(|difference| {
                self.invalid_request(format!("the rows do not fit table {:?}: {difference}", request.name))
            })?,
        };
        let mut write = PartitionWrite {
            sources: request.sources.clone(),
            idempotency_key: request.idempotency_key,
            tags: request.tags.clone(),
            replace: request.replace,
            ..PartitionWrite::new(schema.clone())
        };
        let is_repeated = !schema.has_unique_key && self.has_sources(entry.filter(|_| !request.replace), request)?;
        let mut rewriter = Rewriter::for_request(&schema, &self.transfers.uploads, request);
        rewriter.match_columns.retain(|_| keys == Keys::MayExist);
        let mut incoming = self.incoming_partitions(request)?;
        if !schema.extends(&request.schema) {
            self.widen(&rewriter, &mut incoming).await?;
        }
        if let Some(limit_s) = self.incoming_limit_s(&request.name, entry).await {
            write.rows_expired = self.omit_expired(&rewriter, request, &mut incoming, limit_s).await?;
        }
        write.oldest_unix_s = incoming.iter().filter_map(|partition| partition.oldest_unix_s(&schema)).min();
        write.newest_unix_s = incoming.iter().filter_map(|partition| partition.newest_unix_s(&schema)).max();
        let mut untouched: BTreeSet<PartitionId> = incoming.iter().map(|partition| partition.metadata.id).collect();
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
                incoming = self.combine_incoming(&rewriter, version, existing, incoming).await?;
            }
            let mut partitions = existing.to_vec();
            if keys == Keys::New {
                let ids = existing.iter().map(|partition| partition.metadata.id);
                unavailable.extend(ids.filter(|id| self.partition_metadata(id).is_none()));
                // Rewriting them at every other flush would cost memory and time. Compaction merges them later.
                let large = existing.iter().filter(|partition| partition.rows() > 2 * SMALL_PARTITION_ROWS);
                untouched.extend(large.map(|partition| partition.metadata.id).chain(unavailable.iter().copied()));
            }
            if widened.is_some() {
                self.widen(&rewriter, &mut partitions).await?;
            }
            let stated_team = request.team.as_ref().filter(|_| !incoming.is_empty());
            if is_repeated {
                write.written.unchanged += count_rows(&incoming);
            } else if request.replace {
                let is_comparable = schema.has_unique_key && current.is_some_and(|version| version.schema == schema);
                write.written += self.replace(&rewriter, is_comparable, &mut partitions, incoming).await?;
            } else {
                for partition in incoming {
                    write.written += self.append(&rewriter, &mut partitions, partition, &untouched).await?;
                }
            }
            let team = stated_team.or_else(|| existing.first()?.team.as_ref());
            write.partitions.extend(partitions.into_iter().map(|new| TablePartition { team: team.cloned(), ..new }));
        }
        check_effect(caller, &request.name, current, &write)?;
        let ids = write.partitions.iter().map(|partition| partition.metadata.id);
        let ids = ids.filter(|id| !unavailable.contains(id)).collect();
        let proposal = catalog.write(&request.name, write, author).map_err(|error| self.rejection_failure(&error))?;
        rewriter.finish(&ids);
        Ok((proposal, ids))
    }

    /// Rewrites the partitions that have narrower types than the table.
    pub(crate) async fn widen(
        &self,
        rewriter: &Rewriter<'_>,
        partitions: &mut [TablePartition],
    ) -> Result<(), Failure> {
        for partition in partitions {
            let replica = self.read(partition.metadata.id).await?;
            if !rewriter.schema.extends(replica.schema()) {
                let schema = rewriter.schema.clone();
                let widened = self.compute(rewriter, partition, move || widen(&replica, &schema)).await?;
                *partition = self.supersede(rewriter, partition, partition, widened).await?;
            }
        }
        Ok(())
    }

    /// Removes the rows before `limit_s` from `incoming` and returns their number, if the request permits that.
    async fn omit_expired(
        &self,
        rewriter: &Rewriter<'_>,
        request: &TableWrite,
        incoming: &mut Vec<TablePartition>,
        limit_s: i64,
    ) -> Result<u64, Failure> {
        let total = count_rows(incoming);
        for partition in std::mem::take(incoming) {
            incoming.extend(self.trim(rewriter, &partition, limit_s).await?);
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
        Err(self.node.fail(Reason::InvalidRows, message))
    }

    /// Returns the rows of a partition that are not older than `limit_s`, if there are any.
    pub(crate) async fn trim(
        &self,
        rewriter: &Rewriter<'_>,
        partition: &TablePartition,
        limit_s: i64,
    ) -> Result<Option<TablePartition>, Failure> {
        if partition.ends_before(rewriter.schema, limit_s) {
            return Ok(None);
        }
        if !partition.has_rows_before(rewriter.schema, limit_s) {
            return Ok(Some(partition.clone()));
        }
        let replica = self.read(partition.metadata.id).await?;
        match self.compute(rewriter, partition, move || upsert::trim(replica, limit_s)).await? {
            Some(rows) => self.supersede(rewriter, partition, partition, rows).await.map(Some),
            None => Ok(None),
        }
    }

    /// Removes from `partitions` one row for each row of `known` that is equal in `columns`, and returns what remains.
    pub(crate) async fn subtract(
        &self,
        rewriter: &Rewriter<'_>,
        columns: &[usize],
        partitions: &[TablePartition],
        known: &[TablePartition],
    ) -> Result<Vec<TablePartition>, Failure> {
        let mut partitions = partitions.to_vec();
        let is_in = |list: &[TablePartition], id| list.iter().any(|other| other.metadata.id == id);
        let unshared = Vec::from_iter(known.iter().filter(|known| !is_in(&partitions, known.metadata.id)));
        partitions.retain(|partition| !is_in(known, partition.metadata.id));
        for known in unshared {
            let (candidates, others): (Vec<_>, Vec<_>) =
                partitions.into_iter().partition(|partition| rewriter.may_match(columns, partition, known));
            partitions = others;
            if candidates.is_empty() {
                continue;
            }
            let mut upsert = self.start_upsert(rewriter, columns, known).await?;
            for candidate in candidates {
                if upsert.is_exhausted() {
                    partitions.push(candidate);
                    continue;
                }
                let (replica, remainder);
                replica = self.read(candidate.metadata.id).await?;
                (remainder, upsert) =
                    self.compute(rewriter, known, move || Ok((upsert.subtract(replica)?, upsert))).await?;
                match remainder {
                    Some(rows) if rows.id() == candidate.metadata.id => partitions.push(candidate),
                    Some(rows) => {
                        let remainder = self.store(rewriter, known, rows).await?;
                        let TablePartition { team, is_compacted, .. } = candidate;
                        partitions.push(TablePartition { team, is_compacted, ..remainder });
                    }
                    None => {}
                }
            }
        }
        Ok(partitions)
    }

    /// Returns whether the table already has the files of the request, because a concurrent import has added them.
    fn has_sources(&self, entry: Option<&TableEntry>, request: &TableWrite) -> Result<bool, Failure> {
        match entry.map_or(0, |entry| entry.source_digests().intersection(&request.sources).count()) {
            0 => Ok(false),
            count if count == request.sources.len() => Ok(true),
            _ => {
                Err(self.invalid_request("another import has just added some of these files; import them again".into()))
            }
        }
    }

    fn incoming_partitions(&self, request: &TableWrite) -> Result<Vec<TablePartition>, Failure> {
        let mut partitions = Vec::new();
        for id in &request.partitions {
            let metadata = self.partition_metadata(id).ok_or_else(|| {
                let message = format!("partition {id} was not uploaded; repeat the import");
                self.node.fail(Reason::ReplicaUnavailable, message)
            })?;
            if self.transfers.uploads.schema(id).is_some_and(|schema| !request.schema.extends(&schema)) {
                return Err(self.invalid_request(format!("partition {id} does not have the schema of the request")));
            }
            partitions.push(TablePartition { team: request.team.clone(), ..TablePartition::new(metadata) });
        }
        Ok(partitions)
    }

    /// Replaces the partitions of one date. If the rows are the same, the existing partition is kept, so that no new
    /// version is created. `is_comparable` means that both have the same schema, with a unique key.
    async fn replace(
        &self,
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
            && self.partition_metadata(&existing.metadata.id).is_some()
        {
            let mut upsert = self.start_upsert(rewriter, &rewriter.match_columns, new).await?;
            let replica = self.read(existing.metadata.id).await?;
            counts = self.compute(rewriter, new, move || upsert.absorb(&replica).map(|()| upsert.counts())).await?;
            if counts.unchanged == existing.rows() && counts.unchanged == new.rows() {
                return Ok(counts);
            }
        }
        *partitions = incoming;
        Ok(counts)
    }

    /// Merges `incoming` into the partitions of its date. New partitions are stored with the uploads. `untouched`
    /// are partitions that have none of its rows and are not absorbed, such as those that arrive together with it.
    pub(crate) async fn append(
        &self,
        rewriter: &Rewriter<'_>,
        partitions: &mut Vec<TablePartition>,
        incoming: TablePartition,
        untouched: &BTreeSet<PartitionId>,
    ) -> Result<RowCounts, Failure> {
        if partitions.iter().any(|existing| existing.metadata.id == incoming.metadata.id) {
            return Ok(RowCounts { unchanged: incoming.rows(), ..RowCounts::default() });
        }
        partitions.sort_by_key(|partition| (partition.rows(), partition.metadata.id));
        let is_in_range = |existing: &TablePartition| rewriter.share_range(existing, &incoming);
        let mut candidates: Vec<usize> = (0..partitions.len()).collect();
        candidates
            .retain(|index| is_in_range(&partitions[*index]) && !untouched.contains(&partitions[*index].metadata.id));
        let count = absorbed_count(rewriter.schema, &incoming, candidates.iter().map(|index| &partitions[*index]));
        let absorbed = candidates[..count].to_vec();
        let mut updated = candidates[count..].to_vec();
        updated.retain(|index| rewriter.may_match(&rewriter.match_columns, &partitions[*index], &incoming));
        if absorbed.is_empty() && updated.is_empty() {
            let counts = RowCounts { inserted: incoming.rows(), ..RowCounts::default() };
            partitions.push(incoming);
            return Ok(counts);
        }

        let team = incoming.team.clone().or_else(|| partitions[0].team.clone());
        let mut upsert = self.start_upsert(rewriter, &rewriter.match_columns, &incoming).await?;
        for index in updated {
            if upsert.is_exhausted() {
                break;
            }
            let (replica, replacement);
            replica = self.read(partitions[index].metadata.id).await?;
            (replacement, upsert) =
                self.compute(rewriter, &incoming, move || Ok((upsert.update(&replica)?, upsert))).await?;
            if let Some(replacement) = replacement {
                partitions[index] = self.supersede(rewriter, &partitions[index], &incoming, replacement).await?;
            }
        }
        for index in &absorbed {
            let replica = self.read(partitions[*index].metadata.id).await?;
            upsert = self.compute(rewriter, &incoming, move || upsert.absorb(&replica).map(|()| upsert)).await?;
        }
        let counts = upsert.counts();
        let merged = match self.compute(rewriter, &incoming, move || upsert.finish()).await? {
            Upserted::Existing => return Ok(counts),
            Upserted::Incoming => incoming,
            Upserted::New(replica) => self.store(rewriter, &incoming, *replica).await?,
        };
        absorbed.iter().rev().for_each(|index| rewriter.discard(&partitions.remove(*index)));
        partitions.push(TablePartition { team, ..merged });
        Ok(counts)
    }

    async fn start_upsert(
        &self,
        rewriter: &Rewriter<'_>,
        columns: &[usize],
        incoming: &TablePartition,
    ) -> Result<Upsert, Failure> {
        let schema = rewriter.schema.clone();
        let columns = columns.to_vec();
        let replica = self.read(incoming.metadata.id).await?;
        let upsert = self.compute(rewriter, incoming, move || Upsert::new(&schema, replica, columns)).await?;
        Ok(upsert.keeping(rewriter.unstated.clone()))
    }

    pub(crate) async fn read(&self, id: PartitionId) -> Result<PartitionReplica, Failure> {
        self.transfers.read(id).await.map_err(|failure| {
            let message =
                format!("nothing was changed: cannot read the existing rows of {}: {failure}", id.date_label());
            Failure { dates: vec![id.date_label()], ..self.node.fail(Reason::ReplicaUnavailable, message) }
        })
    }

    /// Stores a partition that was computed for `incoming` with the uploads.
    pub(crate) async fn store(
        &self,
        rewriter: &Rewriter<'_>,
        incoming: &TablePartition,
        replica: PartitionReplica,
    ) -> Result<TablePartition, Failure> {
        let uploads = Arc::clone(&self.transfers.uploads);
        if uploads.entry(&replica.id()).is_none() {
            rewriter.computed.lock().insert(replica.id());
        }
        let metadata = self.compute(rewriter, incoming, move || Ok(uploads.insert(&replica))).await??;
        Ok(TablePartition::new(metadata))
    }

    /// Stores the rows that replace those of `old`.
    async fn supersede(
        &self,
        rewriter: &Rewriter<'_>,
        old: &TablePartition,
        incoming: &TablePartition,
        replica: PartitionReplica,
    ) -> Result<TablePartition, Failure> {
        let new = self.store(rewriter, incoming, replica).await?;
        rewriter.discard(old);
        Ok(TablePartition { team: old.team.clone(), is_compacted: old.is_compacted, ..new })
    }

    /// Runs one step of the work for `incoming` on a blocking thread, and bills it.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        rewriter: &Rewriter<'_>,
        incoming: &TablePartition,
        step: impl FnOnce() -> Result<T, overlay_storage::Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let work = self.transfers.threads.run_blocking(step);
        let outcome = self
            .billing
            .run_write_job(&incoming.metadata.id, rewriter.billed_team.or(incoming.team.as_ref()), work)
            .await;
        outcome.map_err(|error| self.node.fail(Reason::ShuttingDown, error.to_string()))?.map_err(to_failure)
    }

    pub(crate) fn invalid_request(&self, reason: String) -> Failure {
        self.node.fail(Reason::InvalidTableRequest, format!("nothing was changed: {reason}"))
    }
}

pub(crate) fn count_rows(partitions: &[TablePartition]) -> u64 {
    partitions.iter().map(TablePartition::rows).sum()
}

/// Returns how many partitions `incoming` absorbs, given those of its time range in ascending size. The result stays
/// within half of the limits of a partition, so that partitions of about the intended size are left alone.
fn absorbed_count<'a>(
    schema: &TableSchema,
    incoming: &TablePartition,
    ascending: impl Iterator<Item = &'a TablePartition>,
) -> usize {
    let mut rows = incoming.rows();
    let mut bytes = incoming.metadata.csv_bytes;
    let is_absorbed = |existing: &&TablePartition| {
        let is_small = existing.rows() <= rows.max(SMALL_PARTITION_ROWS);
        (rows, bytes) = (rows + existing.rows(), bytes + existing.metadata.csv_bytes);
        let cells = rows * schema.columns.len() as u64;
        is_small
            && cells <= ABSORBED_CELLS_MAX
            && rows <= PARTITION_ROWS_MAX as u64 / 2
            && bytes <= PARTITION_BYTES_MAX as u64
    };
    ascending.take_while(is_absorbed).count()
}
