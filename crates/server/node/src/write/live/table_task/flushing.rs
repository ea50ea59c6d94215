//! Decides when the segments of a log are flushed into partitions, and runs at most one flush at a time.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::memory;
use tokio::time::Instant;

use super::TableTask;
use crate::write::live::classify::TIME_RANGES_MAX;
use crate::write::live::commits::{self, Flush};
use crate::write::live::propagate_panic;
use crate::write::live::tail::Segment;
use crate::write::plan::rewriter::TINY_PARTITION_ROWS;

/// A segment is flushed at this many rows, which is the intended size of a partition.
const FLUSH_ROWS: usize = 1 << 20;
/// A segment is flushed at this size, which bounds the time of a recovery.
const FLUSH_BYTES_MAX: usize = 48 << 20;
/// The sizes at which the segments of all tables are flushed add up to at most this. One segment of a table may be
/// flushing while the next fills, and each may have twice that size.
const ALL_FLUSH_BYTES_MAX: usize = 128 << 20;
/// A segment is flushed when it has rows in this many time ranges.
const FLUSH_TIME_RANGES: usize = TIME_RANGES_MAX / 4;
const FLUSH_RETRY_DELAY: Duration = Duration::from_secs(5);
/// A segment is flushed at this age.
const FLUSH_AGE: Duration = Duration::from_secs(600);
/// One with fewer than [`TINY_PARTITION_ROWS`] waits longer, because its flush writes far more than its rows.
const TINY_FLUSH_AGE: Duration = Duration::from_secs(3600);

impl Segment {
    /// Returns the time until the segment is flushed for its age, unless it grows.
    pub(super) fn time_until_flush(&self) -> Duration {
        let age_max = if (self.rows() as u64) < TINY_PARTITION_ROWS { TINY_FLUSH_AGE } else { FLUSH_AGE };
        age_max.saturating_sub(self.created_at.elapsed())
    }
}

impl TableTask {
    /// Starts flushing in the background, if that is due and no flush is running.
    pub(super) fn flush_if_due(&mut self) {
        let Some(log) = &self.log else { return };
        let is_due = |oldest: &Segment| {
            Some(oldest.number) != log.current || self.fill(oldest) >= 1 || oldest.time_until_flush().is_zero()
        };
        if self.background_flush.is_empty()
            && Instant::now() >= self.next_flush_at
            && (log.current.is_none() || log.segments.first().is_some_and(is_due))
        {
            self.start_flush();
        }
    }

    /// Starts flushing all segments. Further records go to a new one.
    fn start_flush(&mut self) {
        let catalog = self.catalog();
        if catalog.is_in_conflict(&self.queue.table) {
            return;
        }
        let Some(log) = &mut self.log else { return };
        let closes_log = log.current.is_none();
        let mut segments = log.segments.clone();
        // A retry leaves the current segment open, so that failures do not create more and more of them.
        if closes_log || segments.len() == 1 && log.current_segment().is_some() {
            log.current = log.current.map(|number| number + 1);
        } else {
            segments.retain(|segment| Some(segment.number) != log.current);
        }
        self.background_flush.spawn(commits::flush(
            Arc::clone(&self.writer),
            Flush {
                table: self.queue.table.clone(),
                schema: log.schema.clone(),
                log: log.entry.clone(),
                segments,
                closed: closes_log.then(|| log.closed()),
                billed_team: self.billed_team.clone(),
            },
        ));
    }

    pub(super) fn end_flush(&mut self, outcome: Option<Result<(), Failure>>) -> Result<(), Failure> {
        self.drop_flushed();
        outcome.unwrap_or(Ok(())).inspect_err(|failure| {
            tracing::warn!(table = self.queue.table, error = %failure, "cannot flush the log; its rows remain readable");
            self.next_flush_at = Instant::now() + FLUSH_RETRY_DELAY;
        })
    }

    pub(super) async fn finish_background_flush(&mut self) -> Result<(), Failure> {
        let ended = self.background_flush.join_next().await;
        self.end_flush(ended.and_then(propagate_panic))
    }

    /// Moves all logged rows into partitions, and closes the log if it takes no more records. Does nothing during a
    /// conflict, whose resolution reads the logs itself.
    pub(super) async fn flush_all(&mut self) -> Result<(), Failure> {
        self.finish_background_flush().await?;
        self.follow_catalog().await?;
        while self.log.as_ref().is_some_and(|log| log.current.is_none() || !log.segments.is_empty()) {
            self.start_flush();
            if self.background_flush.is_empty() {
                break;
            }
            self.finish_background_flush().await?;
        }
        Ok(())
    }

    /// Like [`TableTask::flush_all`], for a caller that cannot wait for a partition to return. Closing the log defers its
    /// updates; see [`commits::flush`].
    pub(super) async fn flush_or_close(&mut self) -> Result<(), Failure> {
        match self.flush_all().await {
            Err(failure) if failure.reason == Some(Reason::ReplicaUnavailable) => {
                self.stop_appending();
                self.flush_all().await
            }
            outcome => outcome,
        }
    }

    /// Drops the segments that were flushed, and the log if it was closed or this node no longer leads.
    pub(super) fn drop_flushed(&mut self) {
        let catalog = self.catalog();
        let is_leader = self.writer.node.membership.is_leader();
        if !is_leader || !catalog.is_in_conflict(&self.queue.table) {
            self.side_logs.drain(..).for_each(|log| self.tails.remove(log));
        }
        let Some(log) = &mut self.log else { return };
        let listed = catalog.entries(&self.queue.table).iter().filter_map(|entry| entry.log_with_id(log.entry.id));
        match listed.max_by_key(|listed| listed.first_segment).filter(|_| is_leader) {
            Some(listed) if *listed == log.entry => {}
            Some(listed) => {
                log.entry = listed.clone();
                log.segments.retain(|segment| segment.number >= listed.first_segment);
                self.tails.publish(listed.id, log.segments.clone());
            }
            None => {
                self.tails.remove(log.entry.id);
                self.log = None;
                self.index = None;
            }
        }
    }

    /// Returns the size of a segment as a multiple of that at which it is flushed, rounded down.
    pub(super) fn fill(&self, segment: &Segment) -> usize {
        (segment.bytes / self.flush_bytes())
            .max(segment.rows() / FLUSH_ROWS)
            .max(segment.time_range_starts().count() / FLUSH_TIME_RANGES)
    }

    fn flush_bytes(&self) -> usize {
        memory::scaled(FLUSH_BYTES_MAX.min(ALL_FLUSH_BYTES_MAX / self.tails.count().max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tiny_segment_is_due_after_an_hour() {
        let segment = Segment::new(0);
        tokio::time::advance(Duration::from_secs(3599)).await;
        assert_eq!(segment.time_until_flush(), Duration::from_secs(1));
    }
}
