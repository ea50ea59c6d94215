//! Summary statistics of a run: counts, latency and throughput.
//!
//! Latency covers only successful requests, and is measured from the time at which each was due. Other outcomes are
//! counted separately, so that fast rejections cannot improve the averages.

use serde::{Deserialize, Serialize};

use crate::latency::Latencies;
use crate::record::{Record, Status};

/// The summary statistics of a run. Latencies are in milliseconds, and 0 if there is nothing to measure.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    /// Requests that were due in the measurement period. The next eight fields divide them by [`Status`].
    pub total: u64,
    pub ok: u64,
    pub partial: u64,
    pub wrong: u64,
    #[serde(rename = "refused")]
    pub rejected: u64,
    pub expired: u64,
    pub failed: u64,
    pub unissued: u64,
    #[serde(rename = "open")]
    pub unfinished: u64,
    /// Percentage of requests that succeeded.
    pub success_percent: f64,
    /// Number of retries after rejections.
    pub retries: u64,
    pub average_ms: f64,
    pub p50_ms: f64,
    pub p95_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// Median time from when a request was due until its first chunk arrived.
    pub first_chunk_p50_ms: f64,
    /// Time from when the first request was due until the last one finished.
    pub seconds: f64,
    /// Successful requests per second.
    pub throughput: f64,
    /// Rows returned by successful requests.
    #[serde(rename = "records")]
    pub rows: u64,
    #[serde(rename = "records_per_second")]
    pub rows_per_second: f64,
    /// Bytes returned by successful requests.
    pub bytes: u64,
    /// 99th percentile of the delay between a request being due and being sent. This is the generator's own overhead.
    #[serde(rename = "late_p99_ms")]
    pub send_delay_p99_ms: f64,
}

/// Summarizes the records, excluding those of the warm-up.
pub fn summarize<'a>(records: impl Iterator<Item = &'a Record>) -> RunSummary {
    let records: Vec<&Record> = records.filter(|record| record.is_measured()).collect();
    let count = |status| records.iter().filter(|record| record.status == status).count() as u64;
    let successes: Vec<&Record> = records.iter().copied().filter(|record| record.status == Status::Ok).collect();
    let latencies: Latencies = successes.iter().map(|record| record.latency_ms()).collect();
    let first_chunks: Latencies =
        successes.iter().map(|record| (record.first_chunk_us - record.due_us) as f64 / 1e3).collect();
    let sent = records.iter().filter(|record| record.status != Status::Unissued);
    let send_delays: Latencies = sent.map(|record| (record.start_us - record.due_us) as f64 / 1e3).collect();
    let first_due_us = records.iter().map(|record| record.due_us).min().unwrap_or(0);
    let last_end_us = records.iter().map(|record| record.end_us).max().unwrap_or(0);
    let seconds = (last_end_us - first_due_us) as f64 / 1e6;
    let per_second = |number: u64| if seconds > 0.0 { number as f64 / seconds } else { 0.0 };
    let rows = successes.iter().map(|record| record.rows).sum();
    RunSummary {
        total: records.len() as u64,
        ok: count(Status::Ok),
        partial: count(Status::Partial),
        wrong: count(Status::WrongRowCount),
        rejected: count(Status::Rejected),
        expired: count(Status::Expired),
        failed: count(Status::Failed),
        unissued: count(Status::Unissued),
        unfinished: count(Status::Unfinished),
        success_percent: if records.is_empty() { 0.0 } else { 100.0 * successes.len() as f64 / records.len() as f64 },
        retries: records.iter().map(|record| u64::from(record.attempts.saturating_sub(1))).sum(),
        average_ms: latencies.average(),
        p50_ms: latencies.percentile(50.0),
        p95_ms: latencies.percentile(95.0),
        p99_ms: latencies.percentile(99.0),
        max_ms: latencies.max(),
        first_chunk_p50_ms: first_chunks.percentile(50.0),
        seconds,
        throughput: per_second(successes.len() as u64),
        rows,
        rows_per_second: per_second(rows),
        bytes: successes.iter().map(|record| record.bytes).sum(),
        send_delay_p99_ms: send_delays.percentile(99.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::ok_record;

    #[test]
    fn summary_excludes_warm_up() {
        let rejected =
            Record { status: Status::Rejected, attempts: 4, rows: 0, bytes: 0, ..ok_record("green", "q", 100, 101) };
        let late = Record { start_us: 204_000, ..ok_record("green", "q", 200, 240) };
        let warm_up = ok_record("green", "q", -10, 900);
        let records = [warm_up, ok_record("green", "q", 0, 20), rejected, late];
        let summary = summarize(records.iter());
        assert_eq!((summary.total, summary.ok, summary.rejected, summary.failed, summary.retries), (3, 2, 1, 0, 3));
        assert!((summary.success_percent - 200.0 / 3.0).abs() < 1e-9);
        assert_eq!((summary.average_ms, summary.p50_ms, summary.p99_ms, summary.max_ms), (30.0, 20.0, 40.0, 40.0));
        assert_eq!((summary.seconds, summary.rows, summary.bytes), (0.24, 20, 200));
        assert!((summary.throughput - 2.0 / 0.24).abs() < 1e-9);
        assert_eq!(summary.send_delay_p99_ms, 4.0);
        let sum = summary.ok + summary.partial + summary.wrong + summary.rejected + summary.expired + summary.failed;
        assert_eq!(sum + summary.unissued + summary.unfinished, summary.total);
        assert_eq!(summarize([].iter()), RunSummary::default());
    }
}
