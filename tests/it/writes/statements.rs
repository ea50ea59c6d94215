//! Tests SQL statements that write, together with logs, failovers and network splits.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::write::WriteRequest;
use tokio::time::{sleep, timeout};

use super::live_cluster::{LiveCluster, START_S, client, post};
use super::live_faults::inject;
use super::simulation::{FAULT_PERIOD, run_for, run_seeds};
use crate::support::client::sql;

const HOSTS: [&str; 3] = ["a", "b", "c"];

/// Returns the number of rows that a statement has changed.
fn execute(cluster: &mut LiveCluster, host: &str, statement: &str) -> Result<i64, Failure> {
    let spec = sql(statement);
    cluster.call(host, async move |client| Ok(client.execute(spec).await?.0.rows))
}

fn partitions(cluster: &mut LiveCluster) -> BTreeSet<PartitionId> {
    let (tables, _) = cluster.call("a", async |client| client.list_tables().await.unwrap());
    tables[0].1.current_partitions().iter().map(|partition| partition.metadata.id).collect()
}

#[test]
fn repeated_change_returns_its_first_outcome_on_the_next_leader() {
    let mut cluster = LiveCluster::start(&HOSTS, 0);
    cluster.write("a", &[("t,sensor=x n=1i", 0), ("t,sensor=y n=5i", 0)]);
    let statements = ["UPDATE t SET n = n + 1", "DELETE FROM t WHERE n = 6", "ALTER TABLE t RENAME n TO m"];
    let run_all = |cluster: &mut LiveCluster, host| {
        cluster.call(host, async move |client| {
            let mut outcomes = Vec::new();
            for (statement, change) in statements.into_iter().zip(1..) {
                let write = Some(WriteRequest { change, token_hash: None });
                outcomes.push(client.execute(QuerySpec { write, ..sql(statement) }).await.unwrap().0);
            }
            outcomes
        })
    };
    let first = run_all(&mut cluster, "a");
    assert_eq!(Vec::from_iter(first.iter().map(|outcome| outcome.rows)), [2, 1, 0]);
    cluster.sim.crash("a");
    cluster.advance(15);
    assert_eq!(run_all(&mut cluster, "b"), first);
    assert_eq!(cluster.query("b", "SELECT sensor, m FROM t").unwrap(), "x|2");
}

#[test]
fn tag_is_dropped_from_the_key_unless_rows_would_merge() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,sensor=x n=1i", 0), ("t,sensor=x,rom=r n=2i", 0), ("t,sensor=x,rom=r n=3i", 1)]);
    let failure = execute(&mut cluster, "a", "ALTER TABLE t DROP COLUMN rom").unwrap_err();
    assert!(failure.message.contains("1 row would have the same key"), "{failure}");
    assert_eq!(execute(&mut cluster, "a", "DELETE FROM t WHERE n = 2"), Ok(1));
    assert_eq!(execute(&mut cluster, "a", "ALTER TABLE t DROP COLUMN rom"), Ok(0));
    cluster.write("a", &[("t,sensor=x n=4i", 1), ("t,sensor=x n=5i", 2)]);
    assert_eq!(cluster.query("a", "SELECT sensor, n FROM t").unwrap(), "x|1 x|4 x|5");
}

#[test]
fn log_restores_neither_deleted_rows_nor_dropped_columns() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,sensor=x n=1i,old=1i", 0), ("t,sensor=x n=2i,old=1i", 1)]);
    assert_eq!(execute(&mut cluster, "a", "DELETE FROM t WHERE n = 2"), Ok(1));
    assert_eq!(execute(&mut cluster, "a", "ALTER TABLE t DROP old"), Ok(0));
    // The key index must forget the deleted key, and learn the inserted one.
    let insert = format!("INSERT INTO t (time, sensor, n) VALUES (to_timestamp({}), 'x', 3)", START_S + 9);
    assert_eq!(execute(&mut cluster, "a", &insert), Ok(1));
    cluster.write("a", &[("t,sensor=x n=4i", 9), ("t,sensor=x n=5i", 10)]);
    cluster.sim.crash("a");
    cluster.sim.bounce("a");
    cluster.advance(12);
    assert_eq!(cluster.query("a", "SELECT * EXCEPT (time) FROM t").unwrap(), "x|1 x|4 x|5");
}

#[test]
#[ignore = "long"]
fn missing_log_or_partition_rejects_the_statement() {
    let mut cluster =
        LiveCluster::start_with(&["a", "b", "c", "d", "e", "f", "g"], 0, |json| json["repair_after_s"] = 3600.into());
    cluster.write("a", &[("t,sensor=x n=1i", 0)]);
    cluster.sim.crash("a");
    cluster.sim.crash("b");
    cluster.sim.crash("c");
    cluster.advance(20);
    assert!(execute(&mut cluster, "d", "DELETE FROM t").is_err());
    let copy = QuerySpec { allow_partial: true, ..sql("CREATE TABLE copy AS SELECT * FROM t") };
    let failure = cluster.call("d", async move |client| client.execute(copy).await.unwrap_err());
    assert_eq!(failure.reason, Some(Reason::MissingPartitions), "{failure}");
    cluster.sim.bounce("b");
    cluster.advance(45);
    let rows = ["b", "d"].into_iter().find_map(|host| cluster.query(host, "SELECT n FROM t").ok());
    assert_eq!(rows.as_deref(), Some("1"));
}

#[test]
fn only_partitions_with_matching_rows_are_rewritten() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    let create = "CREATE TABLE t (PRIMARY KEY (sensor, time)) WITH (granularity = day) AS \
                  SELECT utc AS time, sensor, 0 AS n FROM hours('2020-08-01', '2020-08-05 23:00'), \
                  (VALUES ('x'), ('y')) AS s(sensor)";
    execute(&mut cluster, "a", create).unwrap();
    // The conditions exclude no partition by its statistics.
    for (statement, rows) in [
        ("DELETE FROM t WHERE sensor = 'x' AND extract(day FROM time) = 2", 24),
        ("UPDATE t SET n = 1 WHERE extract(day FROM time) IN (SELECT 3)", 48),
    ] {
        let before = partitions(&mut cluster);
        assert_eq!(execute(&mut cluster, "a", statement), Ok(rows));
        let after = partitions(&mut cluster);
        assert_eq!(((&before - &after).len(), (&after - &before).len()), (1, 1), "{statement}");
    }
}

#[test]
fn merging_a_split_restores_no_deleted_rows_or_values() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    execute(&mut cluster, "a", "CREATE TABLE plain AS VALUES (1), (1), (2), (3)").unwrap();
    execute(&mut cluster, "a", "CREATE TABLE narrowed AS VALUES (1, 2)").unwrap();
    cluster.write("a", &[("t,sensor=x n=1i", 0), ("t,sensor=x n=2i", 1)]);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    for (host, statement) in [
        ("a", "DELETE FROM plain WHERE column1 = 1"),
        ("b", "INSERT INTO plain VALUES (4)"),
        ("a", "ALTER TABLE narrowed DROP column2"),
        ("b", "INSERT INTO narrowed VALUES (3, 4)"),
        ("a", "DELETE FROM t WHERE n = 1"),
    ] {
        execute(&mut cluster, host, statement).unwrap();
    }
    // A side that has only flushed the log would take no part in the merge.
    cluster.write("b", &[("t,sensor=y n=3i", 2)]);
    cluster.set_isolated("a", false);
    cluster.advance(30);
    assert_eq!(cluster.query("a", "SELECT * FROM plain").unwrap(), "2 3 4");
    assert_eq!(cluster.query("a", "SELECT * FROM narrowed").unwrap(), "1|null 3|4");
    assert_eq!(cluster.query("a", "SELECT n FROM t").unwrap(), "2 3");
}

#[derive(Default)]
struct Model {
    increments: i64,
    /// The increments whose outcome is unknown.
    uncertain: i64,
    acknowledged: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// The readings that a statement has tried to delete.
    targeted: BTreeSet<u64>,
}

/// Increments a counter and deletes readings in one table, while a sensor writes to it.
fn run_seed(seed: u64) -> usize {
    let mut rng = Rng::with_seed(seed);
    // In odd seeds, a fourth member replaces each voter that fails.
    let members = &["a", "b", "c", "d"][..3 + seed as usize % 2];
    let mut cluster =
        LiveCluster::start_with(members, seed, |json| json["membership"] = serde_json::json!({ "voters": 3 }));
    cluster.write("a", &[("t,sensor=counter n=0i", 0)]);
    let model = Rc::new(RefCell::new(Model::default()));
    let shared = Rc::clone(&model);
    cluster.sim.client("sensor", async move {
        for n in (1..).take_while(|_| turmoil::elapsed() < FAULT_PERIOD) {
            let line = format!("t,sensor=x n={n}i {}", START_S + n);
            if let Ok(Some((204, _))) = timeout(Duration::from_secs(8), post(HOSTS[n as usize % 3], &line)).await {
                shared.borrow_mut().acknowledged.insert(n);
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    });
    let shared = Rc::clone(&model);
    let new_client = client(&cluster.config, &HOSTS);
    cluster.sim.client("analyst", async move {
        while turmoil::elapsed() < FAULT_PERIOD {
            match new_client().execute(sql("UPDATE t SET n = n + 1 WHERE sensor = 'counter'")).await {
                Ok((outcome, _)) => shared.borrow_mut().increments += outcome.rows,
                Err(failure) => {
                    shared.borrow_mut().uncertain += i64::from(failure.reason == Some(Reason::OutcomeUnknown))
                }
            }
            let Some(n) = shared.borrow().acknowledged.last().copied() else { continue };
            shared.borrow_mut().targeted.insert(n);
            if new_client().execute(sql(&format!("DELETE FROM t WHERE sensor = 'x' AND n = {n}"))).await.is_ok() {
                shared.borrow_mut().deleted.insert(n);
            }
            sleep(Duration::from_millis(300)).await;
        }
        Ok(())
    });
    while cluster.sim.elapsed() < FAULT_PERIOD {
        run_for(&mut cluster.sim, rng.u64(..5_000));
        inject(&mut cluster, &HOSTS, &mut rng, false);
    }
    cluster.sim.run().unwrap();
    cluster.advance(30);
    let mut values = |sensor: &str| -> Vec<u64> {
        let rows = cluster.query("a", &format!("SELECT n FROM t WHERE sensor = '{sensor}'")).unwrap();
        rows.split_whitespace().map(|n| n.parse().unwrap()).collect()
    };
    let Model { increments, uncertain, acknowledged, deleted, targeted } = model.take();
    let counter = values("counter")[0].cast_signed();
    assert!((increments..=increments + uncertain).contains(&counter), "{counter}, {increments} + {uncertain}");
    let stored = BTreeSet::from_iter(values("x"));
    assert!(stored.is_superset(&(&acknowledged - &targeted)) && stored.is_disjoint(&deleted), "{stored:?} {deleted:?}");
    increments as usize + deleted.len()
}

#[test]
#[ignore = "long"]
fn no_fault_repeats_a_statement_or_loses_a_concurrent_point() {
    run_seeds(0..2, |seed, totals| {
        let acknowledged = run_seed(seed);
        totals.lock().acknowledged += acknowledged as u64;
    });
}
