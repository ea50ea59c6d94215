//! Recovers the logs of earlier Leaders, and reads the copies of closed logs that have become reachable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use overlay_cluster::tables::{ClosedLog, EARLIEST_LOST_S, TableLog};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, TableSchema};
use overlay_storage::log::Changes;
use overlay_storage::rows::sort_rows;
use tokio::time::Instant;

use super::{OPERATION, OpenLog, TableTask};
use crate::replicas::logs::HORIZON_LEAD_S;
use crate::write::live::CHECK_INTERVAL;
use crate::write::live::commits;
use crate::write::live::deferral::unavailable_partitions;
use crate::write::live::gaps::label;
use crate::write::live::tail::Segment;
use crate::write::maintenance::lost_partitions::replace_by_gaps;
use crate::write::writer::JobSize;

/// A failed recovery is repeated after ten times its duration, but at most after this long.
const RECOVERY_DELAY_MAX: Duration = Duration::from_secs(30);

impl TableTask {
    /// Drops the rows that the catalog has, and recovers the logs that this task does not know.
    pub(super) async fn follow_catalog(&mut self) -> Result<(), Failure> {
        self.drop_flushed();
        self.drop_incomplete();
        let catalog = self.catalog();
        let is_conflict = catalog.is_in_conflict(&self.queue.table);
        for entry in catalog.entries(&self.queue.table) {
            let Some((log, version)) = entry.log.as_ref().zip(entry.current()) else { continue };
            if self.side_logs.contains(&log.id) || self.log.as_ref().is_some_and(|own| own.entry.id == log.id) {
                continue;
            }
            self.writer.node.ensure_leader(OPERATION)?;
            let started = Instant::now();
            if let Some(failure) = self.recovery_failure.clone().filter(|_| started < self.next_recovery_at) {
                return Err(failure);
            }
            let (segments, closed) = self.recover(log, &version.schema).await.inspect_err(|failure| {
                self.recovery_failure = Some(failure.clone());
                self.next_recovery_at = Instant::now() + RECOVERY_DELAY_MAX.min(10 * started.elapsed());
            })?;
            if closed.is_gap {
                self.tails.mark_gap(closed.clone());
            }
            self.tails.publish(log.id, segments.clone());
            if is_conflict || self.log.is_some() {
                self.side_logs.push(log.id);
            } else {
                let schema = version.schema.clone();
                self.log = Some(OpenLog {
                    entry: log.clone(),
                    schema,
                    segments,
                    current: None,
                    last_write_at: started,
                    recovered: Some(closed),
                });
            }
            self.drop_flushed();
        }
        Ok(())
    }

    /// Seals a log, and reads its unflushed rows. Also returns the state in which it can be closed.
    async fn recover(&mut self, log: &TableLog, schema: &TableSchema) -> Result<(Vec<Segment>, ClosedLog), Failure> {
        let name = &self.queue.table;
        let content = self.writer.logs.read(name, log).await;
        let mut closed = content.closing(log);
        let mut by_segment: BTreeMap<u64, (Vec<Changes>, u64)> = BTreeMap::new();
        for ((number, end), rows) in content.records {
            let (records, bytes) = by_segment.entry(number).or_default();
            let changes = Changes::from_record(&rows);
            if log.horizon_s.is_none()
                && let Some(lost) = closed.lost_s.as_mut().filter(|lost| lost.min == EARLIEST_LOST_S)
            {
                // The end is an estimate, and the intact records show how far the clocks of the writers were ahead.
                lost.max = lost.max.max(label(schema, &changes, None).record_s.max.saturating_add(HORIZON_LEAD_S));
            }
            records.push(changes);
            *bytes = end.max(*bytes);
        }
        let mut segments = Vec::new();
        for (number, (records, bytes)) in by_segment {
            let tails = Arc::clone(&self.tails);
            let schema = schema.clone();
            let mut segment = Segment::new(number);
            segment.bytes = bytes as usize;
            let add = move || {
                let (inserted, updated): (Vec<_>, Vec<_>) =
                    records.into_iter().map(|it| (it.inserted, it.updated)).unzip();
                let inserted = Changes::inserting(sort_rows(&schema, &inserted)?);
                tails.add(&mut segment, &schema, &Changes { updated: sort_rows(&schema, &updated)?, ..inserted })?;
                // The log does not record when its rows arrived.
                segment.arrival_ms = segment.arrival_ms.map(|(_, last)| (0, last));
                Ok(segment)
            };
            segments.push(self.writer.run_job(None, JobSize::Large, add).await?);
        }
        tracing::info!(table = name, rows = segments.iter().map(Segment::rows).sum::<usize>(), "recovered the log");
        if closed.is_gap {
            tracing::warn!("{}", closed.describe(name));
            self.damaged_copies.extend(content.nodes.into_iter().map(|node| (log.id, node)));
        }
        Ok((segments, closed))
    }

    /// Reads the copies of closed logs that have become reachable.
    pub(super) async fn read_closed_logs(&mut self) {
        let writer = Arc::clone(&self.writer);
        let membership = &writer.node.membership;
        let catalog = self.catalog();
        let Some(entry) = catalog.entry(&self.queue.table).filter(|_| membership.is_leader()) else {
            return self.damaged_copies.clear();
        };
        self.damaged_copies.retain(|(id, node)| {
            entry.log.iter().chain(entry.gaps()).any(|log| log.id == *id) && writer.logs.can_reach(node)
        });
        // A stored value counts as newer than a returned one, so the newest log comes first.
        for closed in entry.closed_logs.iter().rev() {
            let log = TableLog { nodes: self.readable_nodes(&closed.log), ..closed.log.clone() };
            if log.nodes.is_empty() || Instant::now() < self.next_reading_at || membership.check_majority().is_err() {
                continue;
            }
            if self.awaits_later_log(log.id) {
                continue;
            }
            let unavailable = unavailable_partitions(&writer, &self.queue.table, closed.deferred_s.as_slice());
            if unavailable.iter().any(|partition| !writer.is_lost(&partition.metadata.id)) {
                continue;
            }
            if let Err(error) = self.read_closed_log(closed, &log).await {
                tracing::warn!(table = self.queue.table, %error, "cannot add the rows of an earlier log; trying again");
                self.next_reading_at = Instant::now() + self.reading_delay;
                self.reading_delay = RECOVERY_DELAY_MAX.min(2 * self.reading_delay);
            } else {
                self.reading_delay = CHECK_INTERVAL;
            }
        }
    }

    /// Reads the copies of `closed` on the nodes of `log`, and adds the rows that the table lacks.
    async fn read_closed_log(&mut self, closed: &ClosedLog, log: &TableLog) -> Result<(), Failure> {
        let name = self.queue.table.clone();
        let content = self.writer.logs.read(&name, log).await;
        let mut next = closed.after_reading(&content.nodes, content.end);
        let was_read = closed.lost_s.is_some_and(|times| times.min > EARLIEST_LOST_S);
        if next.is_gap && was_read && closed.log.nodes.len() == 1 && closed.lost_s == content.lost_s {
            // The only copy is as it was when its intact records were added.
            self.damaged_copies.extend(log.nodes.iter().map(|node| (log.id, node.clone())));
            return Ok(());
        }
        if next.is_gap && closed.deferred_s.is_none() {
            next.lost_s = next.lost_s.or(content.lost_s);
        }
        let is_longer = content.last_position().is_some_and(|last| last > closed.end());
        let records = closed.needed_records(content.records);
        if is_longer && records.is_empty() {
            tracing::warn!(table = name, "ignoring the last record of a longer copy; it was probably not acknowledged");
        }
        let rows: usize = records.iter().map(RecordBatch::num_rows).sum();
        if !records.is_empty() {
            replace_by_gaps(&self.writer, &name, closed.deferred_s.or(next.lost_s).as_slice()).await?;
            // The tail may have the same keys, and the index will lack the others.
            self.flush_all().await?;
            self.index = None;
            // That may have closed a recovered log with a gap.
            if self.awaits_later_log(log.id) {
                return Ok(());
            }
        }
        if !records.is_empty() || next != *closed {
            let own_log = self.log.as_ref().map(|log| log.entry.id);
            commits::add_returned_rows(&self.writer, &name, closed, &next, records, own_log).await?;
            tracing::info!(table = name, rows, has_gap = next.is_gap, "read further copies of an earlier log");
        }
        let has_read_all = content.nodes.len() == log.nodes.len();
        if next.is_gap {
            self.damaged_copies.extend(content.nodes.into_iter().map(|node| (log.id, node)));
        }
        if has_read_all {
            return Ok(());
        }
        Err(self.writer.node.fail(Reason::ReplicaUnavailable, "one of its copies cannot be read"))
    }

    /// Returns whether a log after the closed log `id` is missing, and has a copy that is not known to be damaged.
    fn awaits_later_log(&self, id: u64) -> bool {
        let catalog = self.catalog();
        let Some(entry) = catalog.entry(&self.queue.table) else { return false };
        let mut later = entry.later_gaps(id).into_iter();
        later.any(|log| log.nodes.iter().any(|node| !self.damaged_copies.contains(&(log.id, node.clone()))))
    }

    /// Drops a log that was recovered without an intact copy, if another copy can be read before it is closed.
    fn drop_incomplete(&mut self) {
        let Some(log) = &self.log else { return };
        let has_gap = log.recovered.as_ref().is_some_and(|closed| closed.is_gap);
        if has_gap && self.background_flush.is_empty() && !self.readable_nodes(&log.entry).is_empty() {
            self.tails.remove(log.entry.id);
            self.log = None;
        }
    }

    /// Returns the nodes of a log that are reachable, and whose copies are not known to be damaged.
    fn readable_nodes(&self, log: &TableLog) -> Vec<NodeId> {
        let mut nodes = log.nodes.clone();
        nodes.retain(|node| self.writer.logs.can_reach(node) && !self.damaged_copies.contains(&(log.id, node.clone())));
        nodes
    }
}
