//! Prepares the rows of a copy that is read after its log was closed. They are older than every stored row with the
//! same key, so they supply only the values that the table lacks, and correct those that they have overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use overlay_cluster::tables::{ClosedLog, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_storage::batch_stats;
use overlay_storage::log::Changes;
use overlay_storage::points::apply_delayed;
use overlay_storage::rows::{concat_rows, match_by_name, sort_rows, time_ranges};

use super::deferral;
use super::key_index::keys;
use crate::write::writer::{JobSize, TableWriter};

/// Returns the rows of `records` by the start of their time range in Unix seconds, each with the values that `version` has for its key.
pub async fn upsert_into_stored(
    writer: &TableWriter,
    version: &TableVersion,
    records: Vec<RecordBatch>,
    closed: &ClosedLog,
) -> Result<BTreeMap<i64, RecordBatch>, Failure> {
    let schema = version.schema.clone();
    let ClosedLog { is_gap, deferred_s, .. } = *closed;
    let prepare = move || {
        let select = |rows: RecordBatch| {
            // Columns may have been added, widened or dropped since the rows were logged.
            let rows = match_by_name(&schema, &rows)?;
            let Some(times) = deferred_s else { return Ok(rows) };
            deferral::split(&schema, &rows, times).map(|(deferred, _)| deferred)
        };
        let mut changes = Vec::new();
        for record in &records {
            let Changes { inserted, updated, mut overwritten } = Changes::from_record(record);
            if !is_gap && records.len() == 1 {
                // It was probably not acknowledged. It may have been repeated, and the old value written again.
                overwritten = overwritten.slice(0, 0);
            }
            let [inserted, updated, overwritten] = [inserted, updated, overwritten].map(select);
            changes.push(Changes { inserted: inserted?, updated: updated?, overwritten: overwritten? });
        }
        let rows = sort_rows(&schema, &Vec::from_iter(changes.iter().flat_map(Changes::results)))?;
        Ok((batch_stats(&schema, &rows), Arc::new(BTreeSet::from_iter(keys(&schema, &rows))), changes))
    };
    let (stats, wanted, changes) = writer.run_job(None, JobSize::Large, prepare).await?;
    let mut batches = Vec::new();
    let key = version.schema.sort_columns();
    for partition in &version.partitions {
        if partition.metadata.stats.as_ref().is_some_and(|other| !other.may_overlap(&stats, &version.schema, &key)) {
            continue;
        }
        let replica = writer.read(partition.metadata.id).await?;
        let schema = version.schema.clone();
        let wanted = Arc::clone(&wanted);
        let select = move || {
            let stored = concat_rows(&schema, &[replica.rows()?])?;
            let is_wanted: Vec<bool> = keys(&schema, &stored).iter().map(|key| wanted.contains(key)).collect();
            Ok(filter_record_batch(&stored, &BooleanArray::from(is_wanted))?)
        };
        let stored = writer.run_job(None, JobSize::Large, select).await?;
        if stored.num_rows() > 0 {
            batches.push(stored);
        }
    }
    let schema = version.schema.clone();
    let merge = move || Ok(time_ranges(&schema, &apply_delayed(&schema, &batches, &changes)?)?);
    writer.run_job(None, JobSize::Large, merge).await
}
