//! Sends one request, reads its result to the last chunk, and classifies the outcome.
//!
//! Chunks are validated (order, checksum, footer) but not decoded, because a decoder on the same cores would distort
//! the measurement. The row count of the chunks must match both the footer and the expected count.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use overlay_bench::record::Status;
use overlay_client::{Client, ResultReader};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::QueryState;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;

/// How long after the query's deadline to wait for an unresponsive Leader.
const GRACE: Duration = Duration::from_secs(3);

/// One query of a workload mix.
#[derive(Debug, Clone)]
pub struct MixQuery {
    /// The query's name. It contains no commas or newlines, because it is written to CSV files.
    pub name: Arc<str>,
    pub kind: QueryKind,
    pub time_zone: TimeZone,
    pub limit: Option<u64>,
    pub allow_partial: bool,
    /// The expected row count, or `None` to accept any.
    pub expected_rows: Option<u64>,
}

/// The options with which requests are sent.
#[derive(Debug, Clone, Copy)]
pub struct SendOptions {
    /// The time limit of a request, including its retries.
    pub deadline: Duration,
    /// Whether to retry a rejected request after the suggested delay.
    pub retry: bool,
    pub encoding: &'static str,
}

/// The outcome of a request.
#[derive(Debug, Clone)]
pub struct RequestOutcome {
    pub first_chunk: Option<Instant>,
    pub end: Instant,
    /// The Leader's execution time according to the footer, excluding time in the queue.
    pub execution_time: Duration,
    pub rows: u64,
    pub bytes: u64,
    pub attempts: u32,
    pub status: Status,
    /// The error message, if the request did not succeed.
    pub error: Option<String>,
}

impl MixQuery {
    /// Returns the request to send for this query.
    pub fn spec(&self, team: Option<Team>, options: SendOptions) -> QuerySpec {
        QuerySpec {
            time_zone: self.time_zone,
            team,
            encoding: options.encoding,
            time_left: Some(options.deadline),
            allow_partial: self.allow_partial,
            limit: self.limit,
            cancel_on_disconnect: true,
            ..QuerySpec::new(self.kind.clone())
        }
    }
}

/// Sends a request and reads its result. Then releases the result on the Leader, outside the measured time.
pub async fn send(client: &Client, query: &MixQuery, team: Option<Team>, options: SendOptions) -> RequestOutcome {
    let mut outcome = RequestOutcome {
        first_chunk: None,
        end: Instant::now(),
        execution_time: Duration::ZERO,
        rows: 0,
        bytes: 0,
        attempts: 1,
        status: Status::Failed,
        error: None,
    };
    let spec = query.spec(team, options);
    let attempts = Arc::new(AtomicU32::new(1));
    let mut reader = None;
    let attempt_counter = Arc::clone(&attempts);
    let on_retry = move |_: &Failure, _| {
        attempt_counter.fetch_add(1, Ordering::Relaxed);
    };
    let reading = async {
        let opened = match options.retry {
            true => client.open_with_retry(spec, on_retry).await?,
            false => client.open(spec).await?,
        };
        read_result(reader.insert(opened), &mut outcome).await
    };
    let read = tokio::time::timeout(options.deadline + GRACE, reading).await;
    let read =
        read.unwrap_or_else(|_| Err(Failure::new(Reason::Timeout, "the Leader did not respond before the deadline")));
    outcome.end = Instant::now();
    outcome.attempts = attempts.load(Ordering::Relaxed);
    let mismatched_rows = query.expected_rows.filter(|mismatched_rows| *mismatched_rows != outcome.rows);
    (outcome.status, outcome.error) = match (read, mismatched_rows) {
        (Err(failure), _) => (status_of(&failure), Some(failure.message)),
        // The row count of a partial result cannot be checked.
        (Ok(QueryState::Partial), _) => (Status::Partial, None),
        (Ok(_), Some(expected)) => {
            (Status::WrongRowCount, Some(format!("received {}, expected {expected}", plural(outcome.rows, "row"))))
        }
        (Ok(_), None) => (Status::Ok, None),
    };
    if let Some(mut reader) = reader {
        reader.cancel().await;
    }
    outcome
}

async fn read_result(reader: &mut ResultReader, outcome: &mut RequestOutcome) -> Result<QueryState, Failure> {
    while let Some(chunk) = reader.count_next().await {
        let chunk = chunk?;
        outcome.first_chunk.get_or_insert_with(Instant::now);
        outcome.rows += chunk.rows;
        outcome.bytes += chunk.bytes;
    }
    let corrupt = |message: String| Failure::new(Reason::Corrupt, message);
    let footer = reader.footer().ok_or_else(|| corrupt("the result ended before it was complete".into()))?;
    if footer.rows != outcome.rows {
        let received = plural(outcome.rows, "row");
        return Err(corrupt(format!("received {received}, but the Leader reports sending {}", footer.rows)));
    }
    outcome.execution_time = footer.elapsed.saturating_sub(footer.queue_time);
    Ok(footer.state)
}

fn status_of(failure: &Failure) -> Status {
    match failure.kind {
        // A result that exceeds its budget is not a rejection: it failed after work was spent on it.
        FailureKind::ResourceExhausted if failure.reason != Some(Reason::ResultBytes) => Status::Rejected,
        FailureKind::DeadlineExceeded => Status::Expired,
        _ => Status::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_failures_to_statuses() {
        let check = |reason, status| assert_eq!(status_of(&Failure::new(reason, "")), status, "{reason:?}");
        check(Reason::QueueFull, Status::Rejected);
        check(Reason::DeadlineCannotBeMet, Status::Rejected);
        check(Reason::ResultBytes, Status::Failed);
        check(Reason::Deadline, Status::Expired);
        assert_eq!(status_of(&Failure::without_reason(FailureKind::Unavailable, "")), Status::Failed);
    }
}
