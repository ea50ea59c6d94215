//! A node rejects each statement of `tests/sql/rejected.slt` as a client error and keeps no resources for it.

use std::path::Path;

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use sqllogictest::{DefaultColumnType, Record};

use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT};

/// Requests without a statement, which an `.slt` file cannot express.
const EMPTY_STATEMENTS: [&str; 3] = ["", " ; ", "-- nothing"];

/// Returns the statements of `rejected.slt`, followed by [`EMPTY_STATEMENTS`]. The wording of the errors is checked by
/// the `.slt` file itself.
pub fn rejected_statements() -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sql/rejected.slt");
    let records = sqllogictest::parse_file::<DefaultColumnType>(path).unwrap_or_else(|error| panic!("{error}"));
    let statements = records.into_iter().filter_map(|record| match record {
        Record::Statement { sql, .. } => Some(sql),
        _ => None,
    });
    statements.chain(EMPTY_STATEMENTS.map(str::to_owned)).collect()
}

/// The metric `cpu_slots_busy` is the number of time slices in use.
#[tokio::test]
async fn rejected_statements_are_client_errors_and_hold_no_resources() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let statements = rejected_statements();
    let mut unexpected = Vec::new();
    for statement in &statements {
        match cluster.query(QuerySpec { time_left: Some(WAIT_TIMEOUT), ..sql(statement) }).await {
            Err(failure)
                if failure.kind == FailureKind::InvalidArgument
                    && failure.message.contains("no statement") == EMPTY_STATEMENTS.contains(&statement.as_str())
                    && !failure.message.to_lowercase().contains("internal") => {}
            Err(failure) => unexpected.push(format!("{statement}: {} {failure}", failure.kind.name())),
            Ok(result) => unexpected.push(format!("{statement}: {} rows", result.rows.len())),
        }
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    assert!(statements.len() >= 60, "only {} statements", statements.len());
    let metrics = cluster.metrics().await;
    assert_eq!((metrics.active_requests, metrics.results, metrics.cpu_slots_busy), (0, 0, 0));
    assert_eq!(cluster.query(sql("SELECT 1")).await.expect("the node still serves queries").rows, ["1"]);
}
