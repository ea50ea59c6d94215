//! Runs generated statements on six real nodes with the mesh forced, and compares them with one node's results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use arrow_flight::sql::{CommandStatementIngest, TableDefinitionOptions, TableExistsOption, TableNotExistOption};
use fastrand::Rng;
use futures::stream;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::QuerySpec;
use serde_json::json;

use super::checks::{Verdict, unexpected_error, wrong_verdict};
use super::engine::EngineUnderTest;
use super::queries::Statement;
use super::report::Report;
use super::results::ComparableResult;
use super::{data, duckdb, postgresql, queries, run_in_parallel, shrink_time, time_series};
use crate::frontend::flight_sql::connect;
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup};
use crate::support::stored_table::StoredTable;

/// A worker is killed during one statement in this many. Restarting it takes longer than all the others.
const STATEMENTS_PER_KILL: u64 = 41;

#[test]
#[ignore = "long"]
fn results_are_the_same_on_the_mesh() {
    let report = check(&Vec::from_iter(0..80));
    report.print_and_assert();
    assert!(report.correct > 65, "only {} of 80 checks were conclusive", report.correct);
}

#[test]
#[ignore = "runs 10,000 statements"]
fn ten_thousand_statements_on_the_mesh() {
    run_in_parallel(check).0.print_and_assert();
}

/// Checks half of the seeds with the relational grammar, and half with those of the two dialects.
fn check(seeds: &[u64]) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let setup = Setup { replicas: json!(2), sites: 1, ..Setup::default() };
    let mut cluster = runtime
        .block_on(Cluster::start_with_overrides(setup, |config| config["strategies"]["exchange"] = json!("mesh")));
    let mut report = Report::default();
    let mut by_workers = BTreeMap::<usize, usize>::new();
    let mut failed_attempts = Vec::new();
    for (table, parity) in [(data::days(), 0), (data::transition_days(), 1)] {
        runtime.block_on(replace_table(&cluster, &table));
        let mut reference = EngineUnderTest::new(&table);
        let seeds = seeds.iter().copied().filter(|seed| seed % 2 == parity);
        report.merge(Report::collect(seeds, 1, shrink_time(), &mut |seed, _, choices| {
            let statement = match (parity, seed % 5) {
                (0, _) => queries::statement(choices),
                (_, 1) => time_series::statement(choices),
                (_, 0) => duckdb::statement(choices),
                _ => postgresql::statement(choices),
            };
            let expected = match reference.query_in_time_zone(statement.time_zone, &statement.sql) {
                Ok(expected) => expected,
                Err(error) => return Verdict::Inconclusive(error),
            };
            let outcome = match seed % STATEMENTS_PER_KILL {
                0 => runtime.block_on(query_with_kill(&mut cluster, &statement, Rng::with_seed(seed))),
                _ => runtime.block_on(async { query(cluster.client(), &statement).await }),
            };
            let (actual, workers) = match outcome {
                Ok(result) => result,
                Err(failure) => return unexpected_error(&statement.sql, failure.to_string()),
            };
            // The tree takes over from a failed attempt, which would hide the failure.
            if workers == 0 && seed % STATEMENTS_PER_KILL != 0 && runtime.block_on(starts_on_mesh(&cluster, &statement))
            {
                failed_attempts.push(seed);
            }
            *by_workers.entry(workers).or_default() += 1;
            match expected.difference_with_tolerance(statement.tolerance, &actual, statement.is_ordered) {
                Some(difference) => wrong_verdict(&statement.sql, "rows differ from one node", difference),
                None => Verdict::Correct,
            }
        }));
    }
    println!("statements by number of workers, 0 for the tree: {by_workers:?}");
    println!("statements that the tree took over, although no worker was killed: {failed_attempts:?}");
    // Just after a restart, a worker may still consider a replica unreachable, so isolated cases are no fault.
    assert!(failed_attempts.len() <= 1 + seeds.len() / 1000);
    assert!(seeds.len() < 20 || by_workers[&6] * 2 > seeds.len(), "most statements must use the mesh");
    report
}

async fn replace_table(cluster: &Cluster, table: &StoredTable) {
    let mut driver = connect(cluster.node("A").address()).await;
    driver.set_header("overlay-key", std::fs::read_to_string(cluster.dir().join("state/cluster.key")).unwrap().trim());
    let if_not_exist = TableNotExistOption::Create as i32;
    let if_exists = TableExistsOption::Replace as i32;
    let command = CommandStatementIngest {
        table: "observations".to_owned(),
        table_definition_options: Some(TableDefinitionOptions { if_not_exist, if_exists }),
        options: [("granularity".to_owned(), "day".to_owned())].into(),
        ..Default::default()
    };
    driver.execute_ingest(command, stream::iter(table.original_rows.clone().into_iter().map(Ok))).await.unwrap();
    cluster.wait_until_complete().await;
}

async fn starts_on_mesh(cluster: &Cluster, statement: &Statement) -> bool {
    let spec =
        QuerySpec { time_zone: statement.time_zone.parse().unwrap(), ..sql(&format!("EXPLAIN {}", statement.sql)) };
    cluster.query(spec).await.is_ok_and(|plan| plan.rows.iter().any(|row| row.starts_with("exchange|mesh")))
}

/// Returns the result, and the number of nodes that ran its stages.
async fn query(client: overlay_client::Client, statement: &Statement) -> Result<(ComparableResult, usize), Failure> {
    let spec = QuerySpec { time_zone: statement.time_zone.parse().unwrap(), ..sql(&statement.sql) };
    let mut reader = client.open(spec).await?;
    let mut batches = Vec::new();
    while let Some(batch) = reader.next().await {
        batches.push(batch?);
    }
    let workers = reader.footer().unwrap().work.iter().filter(|work| work.route.len() == 1).count();
    Ok((ComparableResult::from_batches(&batches), workers))
}

/// Kills a worker at a random point of the statement. Every partition has another replica, so it must still succeed.
async fn query_with_kill(
    cluster: &mut Cluster,
    statement: &Statement,
    mut rng: Rng,
) -> Result<(ComparableResult, usize), Failure> {
    let start = Instant::now();
    query(cluster.client(), statement).await?;
    let delay: Duration = start.elapsed().mul_f64(rng.f64());
    let victim = ["B", "C", "D", "E", "F"][rng.usize(..5)];
    let (outcome, ()) = tokio::join!(query(cluster.client(), statement), async {
        tokio::time::sleep(delay).await;
        cluster.kill(victim);
    });
    cluster.start_node(&victim.into()).await;
    cluster.wait_until_complete().await;
    outcome
}
