//! Runs statements on PostgreSQL or DuckDB over the test data, through `tests/ask_oracle.py`.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use super::data::{sql_columns, to_csv};
use super::results::ComparableResult;
use crate::support::stored_table::StoredTable;

pub struct SqlOracle {
    pub name: &'static str,
    process: Child,
    responses: BufReader<ChildStdout>,
}

impl SqlOracle {
    /// Starts a PostgreSQL server in a temporary directory.
    pub fn postgresql() -> SqlOracle {
        SqlOracle::start("PostgreSQL", "postgresql")
    }

    /// Starts DuckDB.
    pub fn duckdb() -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb")
    }

    /// Starts DuckDB with all timestamps stored without time zone, because its arithmetic on zoned timestamps
    /// differs from PostgreSQL's.
    pub fn duckdb_without_time_zones() -> SqlOracle {
        SqlOracle::start("DuckDB", "duckdb-without-time-zones")
    }

    /// Starts the script with the Python interpreter named by `OVERLAY_PYTHON`, or else `python3`.
    fn start(name: &'static str, system: &str) -> SqlOracle {
        let python = std::env::var_os("OVERLAY_PYTHON").unwrap_or_else(|| "python3".into());
        let mut process = Command::new(&python)
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ask_oracle.py"))
            .arg(system)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {python:?}: {error}; set OVERLAY_PYTHON"));
        let responses = BufReader::new(process.stdout.take().expect("stdout is piped"));
        SqlOracle { name, process, responses }
    }

    /// Replaces the table `observations`.
    pub fn load(&mut self, table: &StoredTable) {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
        std::fs::write(&file, to_csv(table)).expect("the write succeeds");
        self.ask(&json!({ "columns": sql_columns(table), "rows": file.path() })).expect("the rows can be loaded");
    }

    /// Runs a statement in a session time zone, and returns its rows or its error.
    pub fn query(&mut self, time_zone: &str, sql: &str) -> Result<ComparableResult, String> {
        self.ask(&json!([time_zone, sql]))
    }

    fn ask(&mut self, request: &Value) -> Result<ComparableResult, String> {
        let mut line = String::new();
        let request = format!("{request}\n");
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
