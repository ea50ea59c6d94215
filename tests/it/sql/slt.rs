//! Runs the `.slt` files in `tests/sql`; see `tests/sql/README.md` for the format.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::{Path, PathBuf};

use arrow::array::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use async_trait::async_trait;
use datafusion::prelude::SessionContext;
use overlay_air_quality::operations::declare::Options;
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::duration::parse_duration;
use overlay_engine::message::ScanPath;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::services::TableEdit;
use sqllogictest::{AsyncDB, Condition, DBOutput, DefaultColumnType, Record, Runner};

use crate::engine::scan_paths::SingleNodeFixture;
use crate::support::client;
use crate::support::cluster::{Cluster, Setup, TestTopology};

/// The label of records that run on unmodified DataFusion (`onlyif datafusion`) instead of on Overlay.
const UPSTREAM: &str = "datafusion";

type Output = DBOutput<DefaultColumnType>;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct QueryError(String);

impl From<Failure> for QueryError {
    fn from(failure: Failure) -> QueryError {
        QueryError(failure.message)
    }
}

/// Overlay's engine, without a node around it.
struct OverlaySession(SingleNodeFixture);

#[async_trait]
impl AsyncDB for OverlaySession {
    type Error = QueryError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<Output, QueryError> {
        if let Some(name) = sql.strip_prefix("SET TIME ZONE ") {
            self.0.time_zone = name.trim_matches('\'').parse().expect("the time zone is valid");
            return Ok(DBOutput::StatementComplete(0));
        }
        if let Some(query) = sql.strip_prefix("COLUMNS OF ") {
            let (_, plan) = self.0.plan(query, ScanPath::Any).await.map_err(QueryError)?;
            let fields = plan.schema().fields().to_vec().into_iter();
            let rows = fields.map(|field| vec![field.name().clone(), field.data_type().to_string()]).collect();
            return Ok(DBOutput::Rows { types: vec![DefaultColumnType::Any; 2], rows });
        }
        let (batches, _) = self.0.batches(sql, ScanPath::Any).await.map_err(QueryError)?;
        to_output(&batches)
    }

    async fn shutdown(&mut self) {}
}

/// A client of a whole node, which can also write.
struct NodeSession {
    client: Client,
    /// The options of every statement.
    options: QuerySpec,
}

impl NodeSession {
    /// Declares a table, given the arguments of `overlay table declare`, none of which may have a space.
    async fn declare(&self, arguments: &str) -> Result<(), QueryError> {
        let mut parts = arguments.split(" --");
        let table = parts.next().expect("a table follows DECLARE");
        let mut options = Options::default();
        for part in parts {
            let (name, value) = part.split_once(' ').unwrap_or((part, ""));
            match name {
                "site" => options.site = Some(value.to_owned()),
                "value" => options.values.push(value.to_owned()),
                "parameter" => options.parameter = Some(value.to_owned()),
                "unit" => options.unit = Some(value.to_owned()),
                "duration" => options.duration_s = Some(parse_duration(value).unwrap()),
                "correction" => options.checks.corrections.push(value.to_owned()),
                "checked" => options.is_checked = true,
                _ => panic!("DECLARE does not support --{name}"),
            }
        }
        let tables = self.client.list_for_write().await?;
        let (_, entry) = tables.iter().find(|(name, _)| name == table).expect("the table exists");
        let schema = &entry.current().expect("the table exists").schema;
        let declaration = options.declare(table, schema, None).map_err(|error| QueryError(error.to_string()))?;
        self.client.edit_table(table, &TableEdit::Declare(Some(Box::new(declaration))), new_change_id()?).await?;
        Ok(())
    }
}

#[async_trait]
impl AsyncDB for NodeSession {
    type Error = QueryError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<Output, QueryError> {
        if let Some(name) = sql.strip_prefix("SET TIME ZONE ") {
            self.options.time_zone = name.trim_matches('\'').parse().expect("the time zone is valid");
            return Ok(DBOutput::StatementComplete(0));
        }
        if let Some(arguments) = sql.strip_prefix("UNDO ") {
            let mut words = arguments.split(' ');
            let table = words.next().expect("a table follows UNDO");
            let version = words.next().map(|word| word.parse().expect("the version is a number"));
            self.client.edit_table(table, &TableEdit::Undo(version), new_change_id()?).await?;
            return Ok(DBOutput::StatementComplete(0));
        }
        if let Some(arguments) = sql.strip_prefix("DECLARE ") {
            self.declare(arguments).await?;
            return Ok(DBOutput::StatementComplete(0));
        }
        if let Some((table, network)) = sql.strip_prefix("ADD ").and_then(|rest| rest.split_once(" TO NETWORK ")) {
            let request = ObjectRequest::AddToNetwork { network: network.to_owned(), table: table.to_owned() };
            self.client.manage_objects(&request).await?;
            return Ok(DBOutput::StatementComplete(0));
        }
        let spec = QuerySpec { kind: QueryKind::Sql(sql.to_owned()), ..self.options.clone() };
        if spec.kind.as_write().is_some() {
            let (outcome, _) = self.client.execute(spec).await?;
            return Ok(DBOutput::StatementComplete(outcome.rows.cast_unsigned()));
        }
        let mut reader = self.client.open(spec).await?;
        let mut batches = Vec::new();
        while let Some(batch) = reader.next().await {
            batches.push(batch?);
        }
        to_output(&batches)
    }

    async fn shutdown(&mut self) {}
}

/// Unmodified DataFusion.
struct UpstreamSession(SessionContext);

#[async_trait]
impl AsyncDB for UpstreamSession {
    type Error = QueryError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<Output, QueryError> {
        let batches = async { self.0.sql(sql).await?.collect().await };
        to_output(&batches.await.map_err(|error| QueryError(error.strip_backtrace()))?)
    }

    async fn shutdown(&mut self) {}

    fn engine_name(&self) -> &str {
        UPSTREAM
    }
}

fn to_output(batches: &[RecordBatch]) -> Result<Output, QueryError> {
    let options = FormatOptions::default().with_null("NULL");
    let mut rows = Vec::new();
    for batch in batches {
        let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options));
        let columns = columns.collect::<Result<Vec<_>, _>>().map_err(|error| QueryError(error.to_string()))?;
        let mark_empty = |text: String| if text.is_empty() { "(empty)".to_owned() } else { text };
        let row = |row| columns.iter().map(|column| mark_empty(column.value(row).to_string())).collect();
        rows.extend((0..batch.num_rows()).map(row));
    }
    let types = vec![DefaultColumnType::Any; batches.first().map_or(0, RecordBatch::num_columns)];
    Ok(DBOutput::Rows { types, rows })
}

fn is_upstream(record: &Record<DefaultColumnType>) -> bool {
    let (Record::Query { conditions, .. } | Record::Statement { conditions, .. }) = record else { return false };
    conditions.iter().any(|condition| matches!(condition, Condition::OnlyIf { label } if label == UPSTREAM))
}

/// Returns the failures of one file.
async fn run_file(path: &Path, fixture: &SingleNodeFixture) -> Vec<String> {
    let mut overlay_runner =
        Runner::new(|| ready(Ok(OverlaySession(fixture.with_planner(crate::engine::scan_paths::planner())))));
    let mut upstream_runner = Runner::new(|| ready(Ok(UpstreamSession(SessionContext::new()))));
    let mut failures = Vec::new();
    let mut tables = String::new();
    for mut record in sqllogictest::parse_file(path).unwrap_or_else(|error| panic!("{error}")) {
        if let Record::Query { sql, .. } | Record::Statement { sql, .. } = &mut record {
            if let Some(definitions) = sql.strip_prefix("DEFINE ") {
                tables = format!("WITH {definitions}\n");
                continue;
            }
            if !sql.starts_with("SET ") {
                sql.insert_str(0, &tables);
            }
        }
        let failure = match is_upstream(&record) {
            true => {
                upstream_runner.run_async(record).await.err().map(|error| format!("DataFusion has changed: {error}"))
            }
            false => overlay_runner.run_async(record).await.err().map(|error| error.to_string()),
        };
        failures.extend(failure);
    }
    failures
}

/// Returns the failures of one file, which gets a new node.
async fn run_file_on_node(path: &Path) -> Vec<String> {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, days: 3, ..Setup::default() }).await;
    let node_client = cluster.client();
    let mut runner = Runner::new(|| ready(Ok(NodeSession { client: node_client.clone(), options: client::sql("") })));
    let mut failures = Vec::new();
    for record in sqllogictest::parse_file(path).unwrap_or_else(|error| panic!("{error}")) {
        if let Err(error) = runner.run_async(record).await {
            failures.push(error.to_string());
        }
    }
    failures
}

/// Returns the files of a directory. If `OVERLAY_SLT` is set, returns only those whose name contains its value.
fn selected_files(directory: &str) -> Vec<PathBuf> {
    let name_filter = std::env::var("OVERLAY_SLT").unwrap_or_default();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let mut files: Vec<_> = directory.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "slt"));
    files.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().contains(&name_filter)));
    files.sort();
    assert!(!files.is_empty(), "no file of {} matches {name_filter:?}", directory.display());
    files
}

#[tokio::test]
async fn slt_files_pass() {
    let fixture = SingleNodeFixture::new(3);
    let mut failures = Vec::new();
    for path in selected_files("tests/sql") {
        failures.extend(run_file(&path, &fixture).await);
    }
    assert!(failures.is_empty(), "{} records failed:\n{}", failures.len(), failures.join("\n"));
}

#[tokio::test]
async fn node_files_pass() {
    let mut failures = Vec::new();
    for path in selected_files("tests/sql/node") {
        failures.extend(run_file_on_node(&path).await);
    }
    assert!(failures.is_empty(), "{} records failed:\n{}", failures.len(), failures.join("\n"));
}

/// Prints how many reports of wrong results were reviewed, by outcome. [`slt_files_pass`] checks the outcomes.
#[test]
fn each_datafusion_report_has_one_outcome() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sql/datafusion_reports.slt");
    let text = std::fs::read_to_string(path).unwrap();
    let mut outcomes = BTreeMap::new();
    for report in text.split("\n# datafusion#").skip(1) {
        let (number, rest) = report.split_once(": ").expect("a description follows the number");
        let outcome = match rest.lines().nth(1).unwrap_or_default() {
            _ if rest.starts_with("Unreachable: ") => "unreachable",
            record if record.starts_with("query error ") => "rejected",
            record if record.starts_with("query ") => "correct",
            _ => panic!("report {number} has no query"),
        };
        assert!(outcomes.insert(number, outcome).is_none(), "report {number} is listed twice");
    }
    let count = |name| format!("{} {name}", outcomes.values().filter(|outcome| **outcome == name).count());
    println!("{} reviewed: {}", outcomes.len(), ["unreachable", "correct", "rejected"].map(count).join(", "));
}
