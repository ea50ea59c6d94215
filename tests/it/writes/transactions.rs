//! Tests that writes to different tables run concurrently, and are validated when they commit.

use std::cell::RefCell;
use std::fs;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use overlay_core::api::failure::Failure;
use serde_json::json;

use super::live_cluster::{LiveCluster, START_S, client, post};
use crate::support::client::sql;

/// A statement whose row belongs to the team of node C.
const CREATE_OLD: &str = "CREATE TABLE old AS SELECT TIMESTAMPTZ '1999-01-01 00:00:00Z' AS time, 'created' AS origin";

/// The number of rows that a statement has changed, once it has ended.
type Outcome = Rc<RefCell<Option<Result<i64, Failure>>>>;

/// Starts [`CREATE_OLD`] while node C is down, so that it waits for its partition to be replicated.
fn start_stalled_write() -> (LiveCluster, Outcome) {
    let mut cluster = LiveCluster::start_with(&["a", "b", "c"], 0, |json| {
        json["teams"]["early"] = json!({ "from": "19900101", "to": "19991231" });
        json["processes"]["C"]["team"] = "early".into();
        json["processes"]["C"]["role"] = "team_leader".into();
    });
    cluster.sim.crash("c");
    cluster.advance(15);
    let outcome = Outcome::default();
    let shared = Rc::clone(&outcome);
    let new_client = Rc::new(client(&cluster.config, &["a"]));
    // A host, because the simulation runs each call until all clients have ended.
    cluster.sim.host("analyst", move || {
        let shared = Rc::clone(&shared);
        let client = new_client();
        async move {
            shared.replace(Some(client.execute(sql(CREATE_OLD)).await.map(|(outcome, _)| outcome.rows)));
            Ok(())
        }
    });
    cluster.advance(2);
    (cluster, outcome)
}

fn execute(cluster: &mut LiveCluster, statement: &str) {
    let spec = sql(statement);
    cluster.call("a", async move |client| client.execute(spec).await.unwrap());
}

#[test]
fn stalled_write_holds_up_no_other_table() {
    let (mut cluster, outcome) = start_stalled_write();
    // These create the table, open its log, flush it for a new field, and correct a flushed row.
    for line in [("t,sensor=x n=1i", 0), ("t,sensor=x n=2i,added=1i", 1), ("t,sensor=x n=3i", 0)] {
        let start = cluster.sim.elapsed();
        cluster.write("a", &[line]);
        let duration = cluster.sim.elapsed() - start;
        assert!(duration < Duration::from_secs(2), "{line:?} took {duration:?}");
    }
    execute(&mut cluster, "UPDATE t SET n = n + 10");
    assert_eq!(*outcome.borrow(), None);

    cluster.sim.bounce("c");
    cluster.advance(20);
    assert_eq!(outcome.take(), Some(Ok(1)));
    assert_eq!(cluster.query("a", "SELECT n FROM t").unwrap(), "12 13");
    assert_eq!(cluster.query("a", "SELECT origin FROM old").unwrap(), "created");
}

#[test]
fn write_is_not_applied_to_a_table_that_took_its_name_meanwhile() {
    let (mut cluster, outcome) = start_stalled_write();
    let create = "CREATE TABLE new AS SELECT TIMESTAMPTZ '2020-01-01 00:00:00Z' AS time, 'renamed' AS origin";
    execute(&mut cluster, create);
    execute(&mut cluster, "ALTER TABLE new RENAME TO old");
    assert_eq!(*outcome.borrow(), None);

    cluster.sim.bounce("c");
    cluster.advance(20);
    let failure = outcome.take().expect("the statement has ended").unwrap_err();
    assert!(failure.message.contains("already exists"), "{failure}");
    assert_eq!(cluster.query("a", "SELECT origin FROM old").unwrap(), "renamed");
}

/// Equal rows give equal partitions, which the writes share. There are more of them than slots for rewrites.
#[test]
fn concurrent_writes_of_equal_rows_succeed_and_leave_no_upload() {
    const TABLES: u64 = 12;
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    // Each new field flushes the rows before it. The second flush has corrections, and rewrites a partition.
    for fields in ["n=1i", "n=2i,first=1i", "n=3i,second=1i"] {
        let statuses = cluster.call("a", async move |_| {
            let write = async |table: u64| {
                tokio::time::sleep(Duration::from_millis(15 * table)).await;
                let body =
                    format!("t{table},sensor=x {fields} {START_S}\nt{table},sensor={} n=0i {START_S}", table % 3);
                post("a", &body).await.map(|(status, _)| status)
            };
            join_all((0..TABLES).map(write)).await
        });
        assert_eq!(statuses, [Some(204); TABLES as usize], "{fields}");
    }
    for table in 0..TABLES {
        let rows = cluster.query("a", &format!("SELECT sensor, n FROM t{table}")).unwrap();
        assert_eq!(rows, format!("{}|0 x|3", table % 3));
    }
    cluster.advance(10);
    let uploads = fs::read_dir(cluster.wal_dir("a").with_file_name("uploads")).unwrap();
    let left: Vec<_> = uploads.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    assert!(left.is_empty(), "{left:?}");
}
