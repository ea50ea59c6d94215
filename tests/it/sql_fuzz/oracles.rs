//! Runs statements on PostgreSQL or DuckDB over the test data, through `tests/ask_oracle.py`.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use overlay_ingest::Partition;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::data::to_csv;
use super::results::ComparableResult;

pub struct SqlOracle {
    pub name: &'static str,
    process: Child,
    responses: BufReader<ChildStdout>,
    _rows: TempDir,
}

impl SqlOracle {
    /// Starts a PostgreSQL server in a temporary directory.
    pub fn postgresql(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("PostgreSQL", "postgresql", days)
    }

    /// Starts DuckDB with `utc` as an instant.
    pub fn duckdb(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb", days)
    }

    /// Starts DuckDB with `utc` as a wall-clock value, because its arithmetic on instants is not PostgreSQL's.
    pub fn duckdb_without_zones(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb-without-zones", days)
    }

    /// Uses the Python of `OVERLAY_PYTHON`, or else `python3`.
    fn start(name: &'static str, system: &str, days: &[Partition]) -> SqlOracle {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let rows = directory.path().join("observations.csv");
        std::fs::write(&rows, to_csv(days)).expect("the write succeeds");
        let python = std::env::var_os("OVERLAY_PYTHON").unwrap_or_else(|| "python3".into());
        let mut process = Command::new(&python)
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ask_oracle.py"))
            .arg(system)
            .arg(rows)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {python:?}: {error}; set OVERLAY_PYTHON"));
        let responses = BufReader::new(process.stdout.take().expect("piped"));
        SqlOracle { name, process, responses, _rows: directory }
    }

    /// Runs a statement in a session time zone, and returns its rows or its error.
    pub fn query(&mut self, zone: &str, sql: &str) -> Result<ComparableResult, String> {
        let (mut line, request) = (String::new(), format!("{}\n", json!([zone, sql])));
        let sent = self.process.stdin.as_mut().expect("piped").write_all(request.as_bytes());
        let read = sent.and_then(|()| self.responses.read_line(&mut line));
        assert!(read.is_ok_and(|bytes| bytes > 0), "{} has exited; see CONTRIBUTING.md for what it needs", self.name);
        match serde_json::from_str(&line).expect("one line of JSON") {
            Value::Array(rows) => Ok(ComparableResult::from_json(&rows)),
            Value::String(error) => Err(error),
            other => panic!("neither rows nor an error: {other}"),
        }
    }
}

impl Drop for SqlOracle {
    /// `wait` closes the script's input, and the script then stops its server.
    fn drop(&mut self) {
        let _ = self.process.wait();
    }
}
