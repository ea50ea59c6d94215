//! Packs the matching rows of a job's consecutive zones into one block.
//!
//! Each block has a fixed overhead, and values that repeat over many rows are sent once per block. There is still one
//! result per zone, with its own counts, so deduplication and retry deal only with zones.

use std::time::Duration;

use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;

use super::predicate::Matches;
use super::{Error, PendingZone, ScanJobs, ZoneOutcome, column_bytes};
use crate::message::{ZoneAccess, ZoneResult};

/// Accumulates the zones of one job into blocks.
pub(super) struct BlockBuilder<'a> {
    jobs: &'a ScanJobs,
    requested: PartitionId,
    outcomes: Vec<ZoneOutcome>,
    open: Option<Span>,
}

/// Consecutive zones and their matching rows.
struct Span {
    results: Vec<ZoneResult>,
    rows: ZoneRows,
    matches: Matches,
}

impl ScanJobs {
    /// Scans zones of one partition and packs their rows into shared blocks.
    pub(super) fn scan_into_blocks(&self, pending_zones: &[PendingZone]) -> Vec<ZoneOutcome> {
        let Some(requested) = pending_zones.first().map(|pending| pending.requested) else { return Vec::new() };
        let mut builder = self.block_builder(requested);
        for pending in pending_zones {
            let zone = pending.zone;
            if self.stop.reason().is_some() {
                builder.outcomes.push(ZoneOutcome::Skipped(requested));
                continue;
            }
            let start = (self.work_clock)();
            let matches =
                match self.matches(pending).and_then(|matches| self.apply_top_k(&pending.entry().rows, matches)) {
                    Ok(matches) => matches,
                    Err(error) => {
                        builder.outcomes.push(self.failed(requested, zone, &error.into()));
                        continue;
                    }
                };
            let entry = pending.entry();
            let mut result = self.empty_result(requested, entry, pending.partition.zones.len(), ZoneAccess::Scanned);
            result.bytes_scanned = column_bytes(&entry.rows, self.filter.columns());
            result.cpu = pending.evaluation_cpu() + (self.work_clock)().since(start);
            builder.add(result, &entry.rows, matches);
        }
        builder.finish()
    }

    pub(super) fn block_builder(&self, requested: PartitionId) -> BlockBuilder<'_> {
        BlockBuilder { jobs: self, requested, outcomes: Vec::new(), open: None }
    }

    fn close(&self, requested: PartitionId, span: Span) -> ZoneOutcome {
        let start = (self.work_clock)();
        let zone = span.results.first().map_or(0, |result| result.zone);
        match self.pack(span) {
            Ok(mut results) => {
                if let Some(first) = results.first_mut() {
                    first.cpu += (self.work_clock)().since(start);
                }
                let cpu_time: Duration = results.iter().map(|result| result.cpu).sum();
                ZoneOutcome::Completed(results, cpu_time)
            }
            Err(error) => {
                ZoneOutcome::Failed(requested, format!("failed to scan the zones starting at {zone}: {error}"))
            }
        }
    }

    /// Attaches the rows to the results as one block. If that block is too large, packs each zone separately in parts.
    fn pack(&self, span: Span) -> Result<Vec<ZoneResult>, Error> {
        let Span { mut results, rows, matches } = span;
        if matches.rows == 0 {
            return Ok(results);
        }
        let block = self.filter.pack(&rows, &matches)?;
        if block.bytes().len() <= self.part_bytes_max {
            let count = to_u32(results.len());
            if let Some(first) = results.first_mut() {
                first.payload = self.packed(block, count);
            }
            return Ok(results);
        }
        let all = self.filter.take(&rows, &matches, matches.rows)?;
        let mut at = 0;
        let mut parts = Vec::new();
        for result in results {
            let count = result.rows as usize;
            match count {
                0 => parts.push(result),
                _ => parts.extend(self.pack_in_parts(result, &all.slice(at, count))?),
            }
            at += count;
        }
        Ok(parts)
    }
}

impl BlockBuilder<'_> {
    /// Appends the next zone, with its rows and matches.
    pub(super) fn add(&mut self, mut result: ZoneResult, rows: &ZoneRows, matches: Matches) {
        result.rows = matches.rows as u64;
        self.open = Some(match self.open.take() {
            None => Span { results: vec![result], rows: rows.clone(), matches },
            Some(previous) => match previous.rows.joined(rows) {
                Some(joined) => Span {
                    matches: previous.matches.concat(&previous.rows, matches, rows),
                    rows: joined,
                    results: previous.results.into_iter().chain([result]).collect(),
                },
                None => {
                    self.outcomes.push(self.jobs.close(self.requested, previous));
                    Span { results: vec![result], rows: rows.clone(), matches }
                }
            },
        });
    }

    pub(super) fn finish(mut self) -> Vec<ZoneOutcome> {
        self.outcomes.extend(self.open.map(|span| self.jobs.close(self.requested, span)));
        self.outcomes
    }
}
