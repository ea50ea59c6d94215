//! The measurement of one request, and the file format that `--raw` writes.
//!
//! The file is CSV with a header and one request per line. Times are microseconds since the start of the run's
//! measurement period, so warm-up requests have negative times. All request statistics can be recomputed from the file.

use std::io::{self, Write};
use std::sync::Arc;

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Status {
    /// The result was complete and had the expected number of rows.
    Ok,
    /// The result had gaps, which the request allowed.
    Partial,
    /// The result had an unexpected number of rows.
    WrongRowCount,
    /// Admission control rejected the request, and it was not retried successfully in time.
    Rejected,
    /// The deadline passed.
    Expired,
    /// Any other error, such as a broken connection or a failed node.
    Failed,
    /// The request was never sent, because the generator had reached its limit of outstanding requests.
    Unissued,
    /// The run ended before the request finished.
    Unfinished,
}

impl Status {
    const ALL: [Status; 8] = [
        Status::Ok,
        Status::Partial,
        Status::WrongRowCount,
        Status::Rejected,
        Status::Expired,
        Status::Failed,
        Status::Unissued,
        Status::Unfinished,
    ];

    /// Returns the name used in files.
    pub fn name(self) -> &'static str {
        match self {
            Status::Ok => "ok",
            Status::Partial => "partial",
            Status::WrongRowCount => "wrong",
            Status::Rejected => "refused",
            Status::Expired => "expired",
            Status::Failed => "failed",
            Status::Unissued => "unissued",
            Status::Unfinished => "open",
        }
    }

    fn from_name(name: &str) -> Option<Status> {
        Status::ALL.into_iter().find(|status| status.name() == name)
    }
}

/// The measurement of one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The name of the run, such as `load`.
    pub run: Arc<str>,
    /// The team that was charged, or `none`.
    pub team: Arc<str>,
    /// The name of the query in the workload mix.
    pub kind: Arc<str>,
    /// When the request was scheduled to be sent. Latency is measured from this time.
    pub due_us: i64,
    /// When the request was first sent.
    pub start_us: i64,
    /// When the first chunk arrived, or `end_us` if none did.
    pub first_chunk_us: i64,
    /// When the last byte or the rejection arrived.
    pub end_us: i64,
    /// Execution time on the Leader according to the footer, excluding queueing. 0 if the request did not succeed.
    pub run_us: u64,
    pub rows: u64,
    pub bytes: u64,
    /// Number of attempts.
    pub attempts: u32,
    pub status: Status,
}

/// The CSV header.
pub const HEADER: &str = "run,team,kind,due_us,start_us,first_chunk_us,end_us,run_us,rows,bytes,tries,status";

impl Record {
    /// Returns the time from when the request was due until it finished, in milliseconds.
    pub fn latency_ms(&self) -> f64 {
        (self.end_us - self.due_us) as f64 / 1e3
    }

    /// Returns whether the request was due in the measurement period, rather than the warm-up.
    pub fn is_measured(&self) -> bool {
        self.due_us >= 0
    }

    fn parse(line: &str) -> Option<Record> {
        let fields: Vec<&str> = line.split(',').collect();
        let [run, team, kind, due, start, first_chunk, end, run_time, rows, bytes, tries, status] = fields[..] else {
            return None;
        };
        Some(Record {
            run: run.into(),
            team: team.into(),
            kind: kind.into(),
            due_us: due.parse().ok()?,
            start_us: start.parse().ok()?,
            first_chunk_us: first_chunk.parse().ok()?,
            end_us: end.parse().ok()?,
            run_us: run_time.parse().ok()?,
            rows: rows.parse().ok()?,
            bytes: bytes.parse().ok()?,
            attempts: tries.parse().ok()?,
            status: Status::from_name(status)?,
        })
    }
}

/// Writes the records as CSV. The caller must ensure that run, team and query names contain no commas or line breaks.
pub fn write(records: &[Record], out: impl Write) -> io::Result<()> {
    let mut out = io::BufWriter::new(out);
    writeln!(out, "{HEADER}")?;
    for Record { run, team, kind, due_us, start_us, first_chunk_us, end_us, run_us, rows, bytes, attempts, status } in
        records
    {
        let status = status.name();
        write!(out, "{run},{team},{kind},{due_us},{start_us},{first_chunk_us},{end_us},")?;
        writeln!(out, "{run_us},{rows},{bytes},{attempts},{status}")?;
    }
    out.flush()
}

/// Parses the output of [`write()`]. The error identifies the first invalid line.
pub fn read(text: &str) -> Result<Vec<Record>, String> {
    let mut lines = text.lines();
    if lines.next() != Some(HEADER) {
        return Err(format!("line 1: expected the header {HEADER:?}"));
    }
    let parse =
        |(index, line)| Record::parse(line).ok_or_else(|| format!("line {}: invalid record {line:?}", index + 2));
    lines.enumerate().map(parse).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the record of a successful request. Times are in milliseconds.
    pub(crate) fn ok_record(team: &str, kind: &str, due_ms: i64, end_ms: i64) -> Record {
        Record {
            run: "run".into(),
            team: team.into(),
            kind: kind.into(),
            due_us: due_ms * 1000,
            start_us: due_ms * 1000,
            first_chunk_us: (due_ms + end_ms) * 500,
            end_us: end_ms * 1000,
            run_us: ((end_ms - due_ms) * 1000) as u64,
            rows: 10,
            bytes: 100,
            attempts: 1,
            status: Status::Ok,
        }
    }

    #[test]
    fn records_round_trip() {
        let mut records = vec![ok_record("green", "small", -5, 7), ok_record("none", "scan", 3, 900)];
        records.extend(Status::ALL.map(|status| Record { status, attempts: 3, ..ok_record("pink", "q", 1, 2) }));
        let mut file = Vec::new();
        write(&records, &mut file).unwrap();
        let text = String::from_utf8(file).unwrap();
        assert_eq!(text.lines().count(), records.len() + 1);
        assert_eq!(read(&text).unwrap(), records);
        assert!(!records[0].is_measured() && records[1].is_measured());
        assert_eq!(records[0].latency_ms(), 12.0);
    }

    #[test]
    fn error_reports_the_invalid_line() {
        assert!(read("").unwrap_err().contains("line 1"));
        let text = format!("{HEADER}\nrun,t,k,1,2,3,3,4,5,6,1,ok\nrun,t,k,1,2,3,3,4,5,6,1,good\n");
        assert!(read(&text).unwrap_err().starts_with("line 3"));
    }
}
