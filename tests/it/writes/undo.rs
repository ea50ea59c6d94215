//! Tests the history of a table: undo against a model, reading the past, and what happens to old files.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use overlay_cluster::tables::history::format_time;
use overlay_cluster::tables::{ChangeId, TruncationReason};
use overlay_core::api::failure::Failure;
use overlay_core::api::request::QuerySpec;
use overlay_core::table::Granularity;
use overlay_transport::services::TableEdit;
use serde_json::json;

use super::live_cluster::{LiveCluster, START_S};
use super::scripted_cluster::{Row, ScriptedCluster};
use crate::support::client::{collect_result, sql};

/// The number of copies of each row.
type Rows = BTreeMap<Row, i64>;

/// Returns the rows after reverting the change from `before` to `after`, or `None` if it overlaps a later one.
fn reverted(before: &Rows, after: &Rows, current: &Rows, has_key: bool) -> Option<Rows> {
    let mut result = current.clone();
    let count = |rows: &Rows, row: &Row| rows.get(row).copied().unwrap_or(0);
    for row in before.keys().chain(after.keys()).filter(|row| count(before, row) != count(after, row)) {
        if has_key {
            let find = |rows: &Rows| rows.keys().copied().find(|other| (other.0, other.1) == (row.0, row.1));
            if find(current) != find(after) && find(current) != find(before) {
                return None;
            }
            result.retain(|other, _| (other.0, other.1) != (row.0, row.1));
            result.extend(find(before).map(|row| (row, 1)));
        } else {
            result.insert(*row, count(current, row) + count(before, row) - count(after, row));
        }
    }
    result.retain(|_, count| *count != 0);
    result.values().all(|count| *count > 0).then_some(result)
}

fn stored_rows(cluster: &mut ScriptedCluster, table: &str) -> Rows {
    let start_s = super::scripted_cluster::START_S;
    let query =
        sql(&format!("SELECT ({start_s} - extract(epoch FROM \"time\")::BIGINT) / 3600, sensor, pm FROM {table}"));
    let mut rows = Rows::new();
    for line in cluster.call("a", async move |client| collect_result(&client, query).await.unwrap().rows) {
        let cells: Vec<&str> = line.split('|').collect();
        let row = (cells[0].parse().unwrap(), cells[1].parse().unwrap(), cells[2].parse().unwrap());
        *rows.entry(row).or_default() += 1;
    }
    rows
}

#[test]
#[ignore = "long"]
fn random_undos_match_a_model_across_compaction() {
    for (seed, has_key) in [(1, true), (2, false)] {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let mut cluster = ScriptedCluster::start(&["a"], "majority");
        cluster.has_key = has_key;
        cluster.granularity = Granularity::Day;
        // Enough days for the older months to be compacted.
        let days: Vec<Row> = [0, 40, 41, 42, 43, 44, 70].map(|day| (24 * day, 'a', 0)).into();
        cluster.write("a", &days);
        let mut versions = vec![Rows::new(), days.iter().map(|row| (*row, 1)).collect()];
        let mut undoes = BTreeMap::new();
        let mut outcomes = [0; 2];
        for step in 0..60 {
            let current = versions[versions.len() - 1].clone();
            if step % 20 == 10 {
                cluster.advance(75);
                assert!(step > 10 || cluster.entry().current_partitions().iter().any(|it| it.is_compacted));
            }
            if versions.len() < 4 || random.bool() {
                let row = |_| (24 * [0, 40, 42][random.usize(..3)], random.char('a'..='b'), random.u32(..3));
                let mut rows: Vec<Row> = (0..2).map(row).collect();
                rows.dedup_by_key(|row| (row.0, row.1));
                let replace = step > 10 && random.u8(..8) == 0;
                let mut next = if replace { Rows::new() } else { current };
                for row in &rows {
                    next.retain(|old, _| !has_key || (old.0, old.1) != (row.0, row.1));
                    *next.entry(*row).or_default() += 1;
                }
                let version = cluster.write_with("a", &rows, |write| write.replace = replace).unwrap().version;
                versions.resize(version as usize + 1, next);
            } else {
                let target = random.usize(2..versions.len());
                let mut undone = Vec::new();
                for (undo, target) in undoes.iter().rev() {
                    undone.extend((!undone.contains(undo)).then_some(*target));
                }
                let expected = reverted(&versions[target - 1], &versions[target], &current, has_key);
                let expected = expected.filter(|_| !undone.contains(&target));
                match cluster.edit("a", TableEdit::Undo(Some(target as u32))) {
                    Ok(_) => {
                        undoes.insert(versions.len(), target);
                        versions.push(expected.unwrap_or_else(|| panic!("step {step}: {target} overlaps")));
                        outcomes[0] += 1;
                    }
                    Err(failure) => {
                        assert_eq!(failure.reason_code(), "CANNOT_UNDO", "{failure}");
                        assert!(expected.is_none_or(|rows| rows == current), "step {step}: {failure}");
                        outcomes[1] += 1;
                    }
                }
            }
            assert_eq!(stored_rows(&mut cluster, "t"), versions[versions.len() - 1], "step {step}");
        }
        assert!(outcomes.iter().all(|count| *count >= 3), "{outcomes:?}");
        cluster.restart("a");
        for (number, rows) in versions.iter().enumerate().skip(1) {
            assert_eq!(stored_rows(&mut cluster, &format!("\"t@{number}\"")), *rows, "version {number}");
        }
    }
}

/// Returns whether each partition of the table is in memory, ordered by its name in the status.
fn residence(cluster: &mut ScriptedCluster) -> Vec<(String, bool)> {
    cluster.advance(2);
    let status = cluster.call("a", async |client| client.status(Duration::from_secs(5)).await.unwrap());
    status.partitions.into_iter().map(|partition| (partition.table, partition.on_disk.is_empty())).collect()
}

#[test]
fn earlier_versions_are_on_disk_until_they_expire() {
    let mut cluster = ScriptedCluster::start_with(&["a"], "majority", |config| config["versions_kept"] = json!(2));
    let expected = [("t".to_owned(), true), ("t@history".to_owned(), false)];
    cluster.write("a", &[(0, 'a', 1)]);
    cluster.write("a", &[(0, 'a', 2)]);
    assert_eq!(residence(&mut cluster), expected);
    cluster.edit("a", TableEdit::Undo(None)).unwrap();
    assert_eq!(residence(&mut cluster), expected);
    // Each step is short enough to be an outage.
    for hours in [56, 112, 7 * 24 - 1] {
        cluster.set_clocks(&["a"], hours);
        cluster.advance(6);
    }
    cluster.restart("a");
    assert_eq!((cluster.rows("t@2"), residence(&mut cluster)), ("a2".into(), expected.to_vec()));
    cluster.set_clocks(&["a"], 7 * 24);
    cluster.advance(6);
    assert_eq!((cluster.rows("t@3"), residence(&mut cluster)), ("a1".into(), expected[..1].to_vec()));
    assert_eq!(cluster.entry().history.truncation.unwrap().reason, TruncationReason::Age);
}

#[test]
fn a_boot_with_a_wrong_clock_keeps_the_history() {
    for hours in [365 * 24, -365 * 24] {
        let mut cluster = ScriptedCluster::start(&["a"], "majority");
        if hours > 0 {
            cluster.write("a", &[(0, 'a', 1)]);
        }
        cluster.set_clocks(&["a"], hours);
        cluster.restart("a");
        cluster.write("a", &[(0, 'a', 2)]);
        cluster.write("a", &[(0, 'a', 3)]);
        cluster.restart("a");
        cluster.set_clocks(&["a"], 0);
        cluster.restart("a");
        assert_eq!(cluster.entry().history.truncation, None, "{hours} hours");
        cluster.edit("a", TableEdit::Undo(None)).unwrap();
        assert_eq!(cluster.rows("t"), "a2", "{hours} hours");
    }
}

/// Fills the disk for some time, and returns the reason why history was dropped, if any was.
fn fill_disk(cluster: &mut ScriptedCluster, seconds: u64) -> Option<TruncationReason> {
    cluster.set_disk_full("a", true);
    cluster.write_with("a", &[(0, 'a', 9)], |_| {}).unwrap_err();
    cluster.advance(seconds);
    cluster.set_disk_full("a", false);
    cluster.advance(15);
    cluster.entry().history.truncation.map(|truncation| truncation.reason)
}

#[test]
fn full_disks_displace_only_large_history_and_only_after_a_while() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    cluster.has_key = false;
    let replace = |cluster: &mut ScriptedCluster, rows: &[Row]| {
        cluster.write_with("a", rows, |write| write.replace = true).unwrap();
    };
    replace(&mut cluster, &[(0, 'a', u32::MAX)]);
    // Random values cannot be compressed.
    let mut random = Rng::with_seed(0);
    replace(&mut cluster, &Vec::from_iter((0..150_000).map(|_| (0, 'a', random.u32(..)))));
    assert_eq!(fill_disk(&mut cluster, 90), None, "the history has one row");
    replace(&mut cluster, &[(0, 'a', 3)]);
    assert_eq!(fill_disk(&mut cluster, 15), None, "the shortage is brief");
    assert_eq!(fill_disk(&mut cluster, 90), Some(TruncationReason::FullDisk));
    assert_eq!(cluster.rows("t"), "a3");
}

fn edit(cluster: &mut LiveCluster, host: &str, edit: TableEdit, change: u64) -> Result<u32, Failure> {
    cluster.call(host, async move |client| client.edit_table("t", &edit, ChangeId(change)).await)
}

/// Flushes the table, and returns the operations in its history.
fn operations(cluster: &mut LiveCluster, host: &str) -> String {
    let (entries, _) = cluster.call(host, async |client| client.list_histories().await.unwrap());
    Vec::from_iter(entries[0].1.history.changes.iter().map(|change| change.operation())).join(", ")
}

#[test]
fn a_removed_live_table_returns_once_with_its_logged_and_later_rows() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    for second in 0..3 {
        cluster.write("a", &[("t,s=a v=1,w=1", second)]);
        assert_eq!(operations(&mut cluster, "a"), "live");
    }
    cluster.write("a", &[("t,s=a v=2", 0), ("t,s=b v=3", 3)]);
    cluster.write("a", &[("t,s=b v=4", 4)]);
    edit(&mut cluster, "a", TableEdit::Remove, 1).unwrap();
    // The sensors create the table again, with other columns.
    cluster.write("a", &[("t,s=c x=6,v=5", 5)]);
    edit(&mut cluster, "a", TableEdit::Undo(None), 2).unwrap();
    cluster.write("a", &[("t,s=c v=7", 6)]);
    cluster.sim.crash("a");
    cluster.advance(15);
    edit(&mut cluster, "b", TableEdit::Undo(None), 2).unwrap();
    let totals = "SELECT count(*), sum(v)::INT, sum(w)::INT, sum(x)::INT FROM t";
    assert_eq!(cluster.query("b", totals).unwrap(), "7|23|3|6");
    assert_eq!(operations(&mut cluster, "b").replace(char::is_numeric, ""), "live, drop, live, undo , live");
}

/// Returns the time of the node `a`, a second apart from any request.
fn now(cluster: &mut LiveCluster) -> String {
    cluster.advance(1);
    let start_s = START_S + cluster.clock_offsets["a"].load(Ordering::Relaxed);
    let time = format_time(start_s * 1000 + cluster.sim.elapsed().as_millis() as u64);
    cluster.advance(1);
    time
}

/// Returns the number of rows at `time` and the reason why it is stale, or an error message.
fn count_as_of(cluster: &mut LiveCluster, time: &str, require_current: bool) -> String {
    let query = QuerySpec { require_current, ..sql(&format!("SELECT count(t.v) FROM t AS OF TIMESTAMP '{time}'")) };
    match cluster.call("a", async move |client| collect_result(&client, query).await) {
        Ok(result) => match &result.footer.stale {
            Some(reason) => format!("{} stale: {reason}", result.rows[0]),
            None => format!("{} exact", result.rows[0]),
        },
        Err(failure) => failure.message,
    }
}

#[test]
fn as_of_reads_an_earlier_flush_and_names_its_time() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=a v=1", 0)]);
    cluster.flush();
    cluster.clock_offsets["a"].store(900, Ordering::Relaxed);
    cluster.advance(12);
    let before = now(&mut cluster);
    cluster.write("a", &[("t,s=a v=1", 1)]);
    let between = now(&mut cluster);
    cluster.write("a", &[("t,s=a v=1", 2)]);
    // The later rows are first in the tail, and then in a version.
    for _ in 0..2 {
        assert_eq!(count_as_of(&mut cluster, &before, true), "1 exact");
        let text = count_as_of(&mut cluster, &between, false);
        let since = text.strip_prefix("1 stale: table \"t\" is read as it was before ").expect(&text);
        assert!((before.as_str()..between.as_str()).contains(&since), "{text}");
        assert!(count_as_of(&mut cluster, &between, true).contains("needs exact rows"));
        cluster.flush();
    }
}

#[test]
fn as_of_is_exact_or_marked() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    let mut times = vec![now(&mut cluster)];
    for second in 0..2 {
        cluster.write("a", &[("t,s=a v=1", second)]);
        times.push(now(&mut cluster));
    }
    let check = |cluster: &mut LiveCluster, times: &[String], expected: &[&str]| {
        for (time, expected) in times.iter().zip(expected) {
            let text = count_as_of(cluster, time, false);
            assert!(text.contains(expected), "{time}: {text}");
        }
    };
    let expected = ["history begins at", "0 stale", "2 exact", "did not exist", "2 exact", "3 exact"];
    check(&mut cluster, &times, &expected);
    edit(&mut cluster, "a", TableEdit::Remove, 1).unwrap();
    times.push(now(&mut cluster));
    edit(&mut cluster, "a", TableEdit::Undo(None), 2).unwrap();
    times.push(now(&mut cluster));
    cluster.write("a", &[("t,s=a v=1", 2)]);
    times.push(now(&mut cluster));
    check(&mut cluster, &times, &expected);
    check(&mut cluster, &["2999-01-01".into(), "yesterday".into()], &["it is only", "this form of AS OF"]);

    // A recovered log does not tell when its rows arrived.
    cluster.sim.crash("a");
    cluster.sim.bounce("a");
    cluster.advance(12);
    check(&mut cluster, &times[2..], &["2 exact", "did not exist", "2 stale", "2 stale"]);
    let tables = |count: u32| Vec::from_iter((0..count).map(|number| format!("\"t@{number}\""))).join(",");
    for (count, message) in [(64, "has no version 0"), (65, "the limit is 64")] {
        let failure = cluster.query("a", &format!("SELECT 1 FROM {}", tables(count))).unwrap_err();
        assert!(failure.message.contains(message), "{failure}");
    }
}
