//! Builds request records for unit tests.

use overlay_bench::record::{Record, Status};

/// Returns the record of a successful request. Times are in milliseconds.
pub fn ok_record(team: &str, kind: &str, due_ms: i64, end_ms: i64) -> Record {
    Record {
        run: "run".into(),
        team: team.into(),
        kind: kind.into(),
        due_us: due_ms * 1000,
        start_us: due_ms * 1000,
        end_us: end_ms * 1000,
        run_us: ((end_ms - due_ms) * 1000) as u64,
        rows: 10,
        bytes: 100,
        attempts: 1,
        status: Status::Ok,
    }
}
