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
    _data_dir: TempDir,
}

impl SqlOracle {
    /// Starts a PostgreSQL server in a temporary directory.
    pub fn postgresql(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("PostgreSQL", "postgresql", days)
    }

    /// Starts DuckDB with the `utc` column as a timestamp with time zone.
    pub fn duckdb(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb", days)
    }

    /// Starts DuckDB with the `utc` column as a timestamp without time zone, because its arithmetic on zoned timestamps
    /// differs from PostgreSQL's.
    pub fn duckdb_without_zones(days: &[Partition]) -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb-without-zones", days)
    }

    /// Starts the script with the Python interpreter named by `OVERLAY_PYTHON`, or else `python3`.
    fn start(name: &'static str, system: &str, days: &[Partition]) -> SqlOracle {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let csv_path = directory.path().join("observations.csv");
        std::fs::write(&csv_path, to_csv(days)).expect("the write succeeds");
        let python = std::env::var_os("OVERLAY_PYTHON").unwrap_or_else(|| "python3".into());
        let mut process = Command::new(&python)
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ask_oracle.py"))
            .arg(system)
            .arg(csv_path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {python:?}: {error}; set OVERLAY_PYTHON"));
        let responses = BufReader::new(process.stdout.take().expect("stdout is piped"));
        SqlOracle { name, process, responses, _data_dir: directory }
    }

    /// Runs a statement in a session time zone, and returns its rows or its error.
    pub fn query(&mut self, zone: &str, sql: &str) -> Result<ComparableResult, String> {
        let (mut line, request) = (String::new(), format!("{}\n", json!([zone, sql])));
        let write_result = self.process.stdin.as_mut().expect("stdin is piped").write_all(request.as_bytes());
        let read_result = write_result.and_then(|()| self.responses.read_line(&mut line));
        assert!(
            read_result.is_ok_and(|bytes| bytes > 0),
            "{} has exited; see CONTRIBUTING.md for what it needs",
            self.name
        );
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
