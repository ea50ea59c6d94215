//! Plans merging the rows of a backup into a table that has received later rows.
//!
//! The result is what the table would be if it had never been lost: the later rows are converted to the earlier columns,
//! and written to the earlier partitions. The table's writes wait meanwhile, but the other partitions are not read
//! unless a type has to be widened.
//!
//! Flags, calibrations and site edits have no key, so their result is the union of the rows.

use std::collections::BTreeSet;

use overlay_cluster::tables::{PartitionWrite, TablePartition};
use overlay_core::DateRange;
use overlay_core::api::failure::Failure;
use overlay_core::row_counts::RowCounts;
use overlay_core::supporting::SupportingKind;
use overlay_import::has_fixed_type;
use overlay_storage::merging::{Merge, SAME_KEY};
use overlay_transport::principal::Principal;

use super::rewriter::{Rewriter, count_rows, ids};
use crate::air::write::privacy::Purpose;
use crate::air::write::supporting::{add_rows, read_rows};
use crate::write::transaction::{Plan, Transaction};

const OTHER_TAGS: &str = "a row has the key and the time of one in the backup, but differs in a tag outside that key";

/// Plans adding the rows of the table `source` to the transaction's table, whose log must be empty.
pub async fn plan<'a>(transaction: &Transaction<'a>, source: &'a str, caller: &Principal) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let name = transaction.table();
    let refusal = |reason: String| writer.invalid_request(format!("cannot merge {source:?} into {name:?}: {reason}"));
    let entry = transaction.catalog().get_existing(source).map_err(|error| writer.rejection_failure(&error))?;
    let Some((earlier, current)) = entry.current().zip(transaction.version()?) else {
        return Err(refusal("the table was removed".to_owned()));
    };
    let purpose = Purpose::Move { from: source, to: name };
    if let Some((kind, _)) = SupportingKind::of(name, &earlier.schema) {
        transaction.catalog().check_not_view(name)?;
        let rows = vec![read_rows(writer, kind, source, earlier).await?];
        let write = add_rows(&transaction.workspace, kind, name, Some(current), rows).await?;
        let write = write.unwrap_or_else(|| PartitionWrite::new(current.schema.clone()));
        let plan = Plan::adding_rows(name, PartitionWrite { sources: entry.source_digests(), ..write });
        return Ok(plan.with_purpose(purpose));
    }

    let team = caller.billed_team(None);
    let reader = Rewriter::by_key(&transaction.workspace, &current.schema, team.as_ref());
    let mut merge = Merge::new(&earlier.schema, &current.schema).map_err(refusal)?;
    let unwidened = merge.schema().clone();
    for partition in &current.partitions {
        merge = reader.transform(partition, move |replica| merge.admit(&replica)).await?.map_err(refusal)?;
    }
    let schema = merge.schema().clone();
    for (index, old) in unwidened.columns.iter().enumerate() {
        let needed = &schema.columns[index].data_type;
        if *needed != old.data_type && has_fixed_type(&unwidened, index) {
            let reason =
                format!("column {:?} would need the type {needed}, but is fixed as {}", old.name, old.data_type);
            return Err(refusal(reason));
        }
    }
    let mut rewriter = Rewriter::by_key(&transaction.workspace, &schema, team.as_ref());
    // As in line protocol, a later row keeps the values that it lacks.
    let fields = (0..schema.columns.len()).filter(|column| !schema.series_key.contains(column));
    rewriter.unstated.0.extend(fields.filter(|column| schema.columns[*column].nullable));

    let mut later = Vec::new();
    for partition in &current.partitions {
        let merge = merge.clone();
        let replicas = reader.transform(partition, move |replica| merge.convert(&replica)).await?.map_err(refusal)?;
        for replica in replicas {
            later.push(TablePartition { team: partition.team.clone(), ..rewriter.store(partition, replica).await? });
        }
    }
    let mut restored = earlier.partitions.clone();
    if !schema.extends(&earlier.schema) {
        rewriter.widen(&mut restored).await?;
    }

    let mut write =
        PartitionWrite { sources: entry.source_digests(), is_complete: true, ..PartitionWrite::new(schema.clone()) };
    write.newest_unix_s = restored.iter().filter_map(|partition| partition.newest_unix_s(&schema)).max();
    let ranges = DateRange::join_overlapping(restored.iter().chain(&later).map(|partition| partition.dates(&schema)));
    for dates in ranges {
        let is_in_range = |partition: &mut TablePartition| partition.dates(&schema).overlaps(&dates);
        let mut partitions: Vec<_> = restored.extract_if(.., is_in_range).collect();
        let incoming: Vec<_> = later.extract_if(.., is_in_range).collect();
        let team = partitions.first().or(incoming.first()).and_then(|first| first.team.clone());
        // Rows of different partitions may differ only in a column that is no longer a part of the key.
        let mut distinct = Vec::new();
        for partition in incoming {
            let rows = partition.rows();
            if rewriter.append(&mut distinct, partition, &BTreeSet::new()).await?.inserted != rows {
                return Err(refusal(SAME_KEY.to_owned()));
            }
        }
        if overwrites(&rewriter, &merge, &partitions, &distinct).await? {
            return Err(refusal(OTHER_TAGS.to_owned()));
        }
        let untouched = ids(&distinct);
        for partition in distinct {
            rewriter.append(&mut partitions, partition, &untouched).await?;
        }
        write.partitions.extend(partitions.into_iter().map(|new| TablePartition { team: team.clone(), ..new }));
    }
    let inserted = count_rows(&write.partitions).saturating_sub(current.rows());
    write.written = RowCounts { inserted, ..RowCounts::default() };

    let to_replicate = ids(&write.partitions);
    let plan = Plan::new(move |catalog, author| catalog.write(name, write.clone(), author)).replicating(to_replicate);
    let plan = plan.with_purpose(purpose);
    // The log is empty, but flushing it would restore its schema.
    Ok(if schema == current.schema { plan } else { plan.leaving_log(None) })
}

/// Returns whether a `later` row would replace an `earlier` one from which only the later key tells it apart.
async fn overwrites(
    rewriter: &Rewriter<'_>,
    merge: &Merge,
    earlier: &[TablePartition],
    later: &[TablePartition],
) -> Result<bool, Failure> {
    if merge.labels().is_empty() {
        return Ok(false);
    }
    for old in earlier {
        for new in later {
            let merge = merge.clone();
            let converted = rewriter.writer.read(new.metadata.id).await?;
            if rewriter.transform(old, move |replica| merge.overwrites(&replica, &converted)).await? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
