//! What the records of a run come to: counts, latency, throughput, and how evenly something was shared. Pure.
//!
//! Latency is that of requests which ended well, from the time at which they were due. The others are counted by name,
//! so that quick refusals make no average look good.

use serde::{Deserialize, Serialize};

use crate::latency::Latencies;
use crate::record::{Record, Status};

/// The figures of a run. Times in milliseconds, 0 where there is nothing to measure.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// Requests that were due in the measured time; the sum of the next eight.
    pub total: u64,
    pub ok: u64,
    pub partial: u64,
    pub wrong: u64,
    pub refused: u64,
    pub expired: u64,
    pub failed: u64,
    pub unissued: u64,
    pub open: u64,
    /// Of 100 requests, those that are `ok`.
    pub success_percent: f64,
    /// Sent again after a refusal.
    pub retries: u64,
    pub average_ms: f64,
    pub p50_ms: f64,
    pub p95_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// From the first request to the last end.
    pub seconds: f64,
    /// Of requests that are `ok`, in a second.
    pub throughput: f64,
    /// Rows of those.
    pub records: u64,
    pub records_per_second: f64,
    pub bytes: u64,
    /// How much later than due requests were sent: what the generator adds by itself.
    pub late_p99_ms: f64,
}

/// The figures of these records; those of the warm-up are left out.
pub fn figures<'a>(records: impl Iterator<Item = &'a Record>) -> Figures {
    let records: Vec<&Record> = records.filter(|record| record.is_measured()).collect();
    let count = |status| records.iter().filter(|record| record.status == status).count() as u64;
    let ok: Vec<&Record> = records.iter().copied().filter(|record| record.status == Status::Ok).collect();
    let latencies: Latencies = ok.iter().map(|record| record.latency_ms()).collect();
    let sent = records.iter().filter(|record| record.status != Status::Unissued);
    let late: Latencies = sent.map(|record| (record.start_us - record.due_us) as f64 / 1e3).collect();
    let first = records.iter().map(|record| record.due_us).min().unwrap_or(0);
    let last = records.iter().map(|record| record.end_us).max().unwrap_or(0);
    let seconds = (last - first) as f64 / 1e6;
    let per_second = |number: u64| if seconds > 0.0 { number as f64 / seconds } else { 0.0 };
    let rows = ok.iter().map(|record| record.rows).sum();
    Figures {
        total: records.len() as u64,
        ok: count(Status::Ok),
        partial: count(Status::Partial),
        wrong: count(Status::Wrong),
        refused: count(Status::Refused),
        expired: count(Status::Expired),
        failed: count(Status::Failed),
        unissued: count(Status::Unissued),
        open: count(Status::Open),
        success_percent: if records.is_empty() { 0.0 } else { 100.0 * ok.len() as f64 / records.len() as f64 },
        retries: records.iter().map(|record| u64::from(record.tries.saturating_sub(1))).sum(),
        average_ms: latencies.average(),
        p50_ms: latencies.percentile(50.0),
        p95_ms: latencies.percentile(95.0),
        p99_ms: latencies.percentile(99.0),
        max_ms: latencies.max(),
        seconds,
        throughput: per_second(ok.len() as u64),
        records: rows,
        records_per_second: per_second(rows),
        bytes: ok.iter().map(|record| record.bytes).sum(),
        late_p99_ms: late.percentile(99.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::ended;

    #[test]
    fn a_run_is_summed_up_without_its_warm_up() {
        let refused = Record { status: Status::Refused, tries: 4, rows: 0, bytes: 0, ..ended("green", "q", 100, 101) };
        let late = Record { start_us: 204_000, ..ended("green", "q", 200, 240) };
        let warm = ended("green", "q", -10, 900);
        let all = [warm, ended("green", "q", 0, 20), refused, late];
        let found = figures(all.iter());
        assert_eq!((found.total, found.ok, found.refused, found.failed, found.retries), (3, 2, 1, 0, 3));
        assert!((found.success_percent - 200.0 / 3.0).abs() < 1e-9);
        assert_eq!((found.average_ms, found.p50_ms, found.p99_ms, found.max_ms), (30.0, 20.0, 40.0, 40.0));
        assert_eq!((found.seconds, found.records, found.bytes), (0.24, 20, 200));
        assert!((found.throughput - 2.0 / 0.24).abs() < 1e-9);
        assert_eq!(found.late_p99_ms, 4.0);
        let sum = found.ok + found.partial + found.wrong + found.refused + found.expired + found.failed;
        assert_eq!(sum + found.unissued + found.open, found.total);
        assert_eq!(figures([].iter()), Figures::default());
    }
}
