//! Packs the matching rows of a job's consecutive zones into one block.
//!
//! Each block has a fixed overhead, and values that repeat over many rows are sent once per block. There is still one
//! result per zone, with its own counts, so deduplication and retry deal only with zones.

use std::time::Duration;

use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;

use super::predicate::Matches;
use super::{Error, PendingZone, ScanJobs, ZoneOutcome};
use crate::message::{ZoneAccess, ZoneResult};

/// Accumulates the zones of one job into blocks.
pub(super) struct BlockBuilder<'a> {
    jobs: &'a ScanJobs,
    /// The partition that is being scanned.
    requested: PartitionId,
    outcomes: Vec<ZoneOutcome>,
    current_span: Option<ZoneSpan>,
}

/// Consecutive zones and their matching rows.
struct ZoneSpan {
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
            if self.cancel_token.reason().is_some() {
                builder.outcomes.push(ZoneOutcome::Skipped(requested));
                continue;
            }
            let matches = match self.matches(pending).and_then(|matches| self.apply_top_k(pending.rows(), matches)) {
                Ok(matches) => matches,
                Err(error) => {
                    builder.outcomes.push(self.failure_outcome(requested, zone, &error.into()));
                    continue;
                }
            };
            let entry = pending.stored_zone();
            let mut result = self.empty_result(requested, entry, pending.partition.zones.len(), ZoneAccess::Scanned);
            result.bytes_scanned = self.filter.bytes_of(&entry.rows);
            builder.add(result, pending.rows(), matches);
        }
        builder.finish()
    }

    pub(super) fn block_builder(&self, requested: PartitionId) -> BlockBuilder<'_> {
        BlockBuilder { jobs: self, requested, outcomes: Vec::new(), current_span: None }
    }

    fn finish_span(&self, requested: PartitionId, span: ZoneSpan) -> ZoneOutcome {
        let zone = span.results.first().map_or(0, |result| result.zone);
        match self.pack(span) {
            Ok(results) => ZoneOutcome::Completed(results, Duration::ZERO),
            Err(error) => {
                ZoneOutcome::Failed(requested, format!("failed to scan the zones starting at {zone}: {error}"))
            }
        }
    }

    /// Attaches the rows to the results as one block. If that block is too large, packs each zone separately in parts.
    fn pack(&self, span: ZoneSpan) -> Result<Vec<ZoneResult>, Error> {
        let ZoneSpan { mut results, rows, matches } = span;
        if matches.rows == 0 {
            return Ok(results);
        }
        let block = self.filter.pack(&rows, &matches)?;
        if block.bytes().len() <= self.part_bytes_max {
            let count = to_u32(results.len());
            if let Some(first) = results.first_mut() {
                first.payload = self.block_payload(block, count);
            }
            return Ok(results);
        }
        let batch = self.filter.take(&rows, &matches, matches.rows)?;
        let mut offset = 0;
        let mut parts = Vec::new();
        for result in results {
            let count = result.rows as usize;
            match count {
                0 => parts.push(result),
                _ => parts.extend(self.pack_in_parts(result, &batch.slice(offset, count))?),
            }
            offset += count;
        }
        Ok(parts)
    }
}

impl BlockBuilder<'_> {
    /// Appends the next zone, with its rows and matches.
    pub(super) fn add(&mut self, mut result: ZoneResult, rows: &ZoneRows, matches: Matches) {
        result.rows = matches.rows as u64;
        self.current_span = Some(match self.current_span.take() {
            None => ZoneSpan { results: vec![result], rows: rows.clone(), matches },
            Some(previous) => match previous.rows.try_merge(rows) {
                Some(joined) => ZoneSpan {
                    matches: previous.matches.concat(&previous.rows, matches, rows),
                    rows: joined,
                    results: previous.results.into_iter().chain([result]).collect(),
                },
                None => {
                    self.outcomes.push(self.jobs.finish_span(self.requested, previous));
                    ZoneSpan { results: vec![result], rows: rows.clone(), matches }
                }
            },
        });
    }

    pub(super) fn finish(mut self) -> Vec<ZoneOutcome> {
        self.outcomes.extend(self.current_span.map(|span| self.jobs.finish_span(self.requested, span)));
        self.outcomes
    }
}
