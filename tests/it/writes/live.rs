//! Tests the life of a log, step by step: merging of fields, flushing, recovery, loss and network splits.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use overlay_client::Client;
use overlay_cluster::tables::ChangeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::declaration::Declaration;
use overlay_core::table::COLUMNS_MAX;
use overlay_membership::stored_catalog;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::services::TableEdit;
use serde_json::json;

use super::live_cluster::{LiveCluster, START_S, client, post};
use super::merges::merge_problems;
use super::simulation::join;
use crate::membership::simulation::environment;
use crate::support::client::{collect_result, sql};
use overlay_core::{flags, site_edits};

const ROWS: &str = "SELECT s, v FROM t";

fn edit(cluster: &mut LiveCluster, host: &str, edit: TableEdit) -> Result<u32, Failure> {
    let change = ChangeId(cluster.sim.elapsed().as_millis() as u64);
    cluster.call(host, async move |client| client.edit_table("t", &edit, change).await)
}

/// Returns the number of rows in the table's partitions and whether it has a log, without flushing that.
fn stored(cluster: &mut LiveCluster) -> (u64, bool) {
    let (_, entry) = cluster.call("a", async |client| client.list_for_write().await.unwrap().remove(0));
    (entry.current().unwrap().rows(), entry.log.is_some())
}

fn restart(cluster: &mut LiveCluster, host: &str) {
    cluster.sim.crash(host);
    cluster.sim.bounce(host);
}

#[test]
#[ignore = "long"]
fn rows_are_visible_at_once_and_flushed_by_age() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    // Enough writes for two tiers of runs.
    cluster.call("a", async |client| {
        for number in 1..=70 {
            assert_eq!(post("a", &format!("t,s=x v=1i {}", START_S + number)).await.unwrap().0, 204);
            let result = collect_result(&client, sql("SELECT count(*), sum(v) FROM t")).await.unwrap();
            assert_eq!(result.rows, [format!("{number}|{number}")]);
        }
    });
    assert_eq!((stored(&mut cluster), cluster.segments("a").len()), ((0, true), 1));
    cluster.advance(300);
    cluster.call("a", async |_| {
        let lines = Vec::from_iter((71..4096).map(|number| format!("t,s=x v=1i {}", START_S + number)));
        assert_eq!(post("a", &lines.join("\n")).await.unwrap().0, 204);
    });
    cluster.advance(305);
    assert_eq!(stored(&mut cluster), (0, true), "fewer than 4,096 rows wait for an hour");
    cluster.write("a", &[("t,s=y v=1i", 0)]);
    cluster.advance(5);
    assert_eq!((stored(&mut cluster), cluster.segments("a").len()), ((4096, true), 0));
    cluster.advance(600);
    assert_eq!((stored(&mut cluster), fs::read_dir(cluster.wal_dir("a")).unwrap().count()), ((4096, false), 0));
    assert_eq!(cluster.query("a", "SELECT count(*) FROM t").unwrap(), "4096");
}

/// From 100 tables on, concurrent writes wait for a common placement.
#[test]
fn listing_flushes_many_tables_together() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.call("a", async |_| {
        for number in 0..100 {
            assert_eq!(post("a", &format!("t{number},s=x v={number}i {START_S}")).await.unwrap().0, 204);
        }
    });
    let (tables, stale) = cluster.call("a", async |client| client.list_tables().await.unwrap());
    assert_eq!(stale, None);
    assert_eq!(Vec::from_iter(tables.iter().map(|(_, entry)| entry.current().unwrap().rows())), [1; 100]);
    assert_eq!(cluster.query("a", "SELECT v FROM t0 UNION ALL SELECT v FROM t99").unwrap(), "0 99");
}

#[test]
fn request_creates_its_tables_and_their_logs_together() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    let body: String = (0..12).map(|number| format!("t{number},s=x v={number}i {START_S}\n")).collect();
    assert_eq!(cluster.call("a", async move |_| post("a", &body).await), Some((204, String::new())));
    let tables = cluster.call("a", async |client| client.list_for_write().await.unwrap());
    assert_eq!(tables.iter().filter(|(_, entry)| entry.log.is_some()).count(), 12);
    // One change after another would each be planned some round trips later.
    let times = BTreeSet::from_iter(tables.iter().map(|(_, entry)| entry.changed_at));
    assert!(times.len() <= 3, "{times:?}");

    cluster.sim.crash("a");
    cluster.advance(15);
    assert_eq!(cluster.query("b", "SELECT v FROM t0 UNION ALL SELECT v FROM t9").unwrap(), "0 9");
}

#[test]
fn fields_merge_within_a_request_in_the_tail_and_in_partitions() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x a=1,b=1", 0), ("t,s=x b=2,c=2", 0)]);
    cluster.write("a", &[("t,s=x c=3,d=3", 0), ("t,s=x a=9", 1)]);
    restart(&mut cluster, "a");
    cluster.advance(1);
    // A further tag makes another series.
    cluster.write("a", &[("t,s=x d=4", 0), ("t,s=x,k=y a=5", 0), ("t a=6", 0)]);
    let expected = "null|null|6|null|null|null x|null|1|2|3|4 x|null|9|null|null|null x|y|5|null|null|null";
    assert_eq!(cluster.query("a", "SELECT s, k, a, b, c, d FROM t").unwrap(), expected);
    assert_eq!(cluster.query("a", "SELECT k, count(*) FROM t GROUP BY k").unwrap(), "null|3 y|1");
}

#[test]
fn integers_and_fractions_mix_in_any_order() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x a=7i,b=7.33,c=7i,d=7i", 0), ("t,s=y a=7.33,b=7i,c=8,d=8", 0)]);
    // The earlier rows are still in the log.
    cluster.write("a", &[("t,s=z a=1i,b=1i,c=0.5,d=9", 0)]);
    restart(&mut cluster, "a");
    cluster.advance(3);
    let expected = "x|7|7.33|7|7 y|7.33|7|8|8 z|1|1|0.5|9";
    assert_eq!(cluster.query("a", "SELECT s, a, b, c, d FROM t").unwrap(), expected);
}

#[test]
fn column_that_cannot_be_widened_rejects_only_the_lines_that_need_it() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=9007199254740993i,w=1i", 0)]);
    for time in [1, 2] {
        let (status, body) = cluster.post("a", &[("t,s=y v=0.5", time), ("t,s=z v=2,w=0.5", time)]);
        assert!(status == 400 && body.contains("rejected 1 line") && body.contains("line 1: the value"), "{body}");
    }
    let (status, body) = cluster.post("a", &[("t,s=y w=9007199254740993i", 3)]);
    assert!(status == 400 && body.contains("cannot be stored exactly"), "{body}");
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|9007199254740993 z|2 z|2");
}

#[test]
fn line_whose_column_cannot_be_widened_changes_no_other_column() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=9007199254740993i,w=1i", 0)]);
    let (status, body) = cluster.post("a", &[("t,s=y v=0.5,w=0.5,refused=1", 1), ("t,s=z added=2i", 1)]);
    assert!(status == 400 && body.contains("rejected 1 line"), "{body}");
    assert_eq!(cluster.query("a", "SELECT arrow_typeof(w), added FROM t WHERE s = 'z'").unwrap(), "Int64|2");
    assert!(cluster.query("a", "SELECT refused FROM t").is_err());
}

#[test]
fn tag_and_field_may_share_a_name() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.write("a", &[("t,s=x,v=a v=2i", 0), ("t,s=x,v=b s=3i", 0)]);
    let select = r#"SELECT s, "v::tag", v, "s::field" FROM t"#;
    assert_eq!(cluster.query("a", select).unwrap(), "x|a|2|null x|b|null|3 x|null|1|null");
}

#[test]
fn backlog_of_a_silent_sensor_enters_the_log() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 100), ("t,s=y v=2i", 0)]);
    restart(&mut cluster, "a");
    cluster.advance(3);
    cluster.write("a", &[("t,s=y v=3i", 50), ("t,s=y v=4i", 10)]);
    cluster.write("a", &[("t,s=y v=5i", 20)]);
    assert_eq!(stored(&mut cluster), (2, true));
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2 y|3 y|4 y|5");
}

#[test]
fn segment_with_rows_of_many_months_is_flushed() {
    for (months, expected) in [(255, (0, true)), (256, (256, true))] {
        let mut cluster = LiveCluster::start(&["a"], 0);
        let lines: Vec<_> = (0..months).map(|month| ("t v=1", month * 31 * 86_400)).collect();
        cluster.write("a", &lines);
        cluster.advance(10);
        assert_eq!(stored(&mut cluster), expected);
    }
}

#[test]
fn compaction_keeps_the_rows_of_an_open_log() {
    const MONTH_S: i64 = 31 * 86_400;
    const SUMS: &str = "SELECT s, count(*), sum(v) FROM t GROUP BY s";
    let mut cluster = LiveCluster::start(&["a"], 0);
    let history: Vec<_> = (1..=70).map(|month| ("t,s=x v=1i", -month * MONTH_S)).collect();
    cluster.write("a", &history);
    cluster.flush();
    // The second row belongs to a year that is compacted while the row is in the log.
    cluster.write("a", &[("t,s=x v=1i", 0), ("t,s=y v=1i", -30 * MONTH_S)]);
    cluster.write("a", &[("t,s=y v=1i", -29 * MONTH_S)]);
    cluster.advance(120);
    let (_, entry) = cluster.call("a", async |client| client.list_for_write().await.unwrap().remove(0));
    assert!(entry.log.is_some() && entry.current().unwrap().rows() < 73, "the log has been flushed");
    assert!(entry.current_partitions().len() < 20, "{} partitions", entry.current_partitions().len());
    assert_eq!(cluster.query("a", SUMS).unwrap(), "x|71|71 y|2|2");

    restart(&mut cluster, "a");
    cluster.advance(3);
    cluster.write("a", &[("t,s=x v=5i", -30 * MONTH_S), ("t,s=y v=5i", -29 * MONTH_S)]);
    assert_eq!(cluster.query("a", SUMS).unwrap(), "x|71|75 y|2|6");
}

#[test]
fn rename_keeps_the_logged_rows_and_remove_drops_them() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("b", &[("t,s=x v=1i", 0)]);
    edit(&mut cluster, "a", TableEdit::Rename("u".into())).unwrap();
    cluster.write("b", &[("t,s=x v=2i", 0), ("u,s=y v=3i", 0)]);
    edit(&mut cluster, "a", TableEdit::Remove).unwrap();
    cluster.write("b", &[("t,s=z v=4i", 0)]);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "z|4");
    assert_eq!(cluster.query("a", "SELECT s, v FROM u").unwrap(), "x|1 y|3");
}

#[test]
fn expired_points_are_rejected() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", -10 * 86_400), ("t,s=x v=2i", 0)]);
    edit(&mut cluster, "a", TableEdit::Retain("2d".parse().ok())).unwrap();
    let (status, body) = cluster.post("a", &[("t,s=x v=3i", 1), ("t,s=x v=4i", -9 * 86_400)]);
    assert!(status == 400 && body.contains("line 2") && body.contains("retention"), "{status} {body}");
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|2 x|3");
}

#[test]
fn log_of_five_members_survives_two_failures() {
    let mut cluster = LiveCluster::start(&["a", "b", "c", "d", "e"], 0);
    cluster.write("c", &[("t,s=x v=1i", 0)]);
    cluster.sim.crash("a");
    cluster.sim.crash("b");
    cluster.advance(15);
    cluster.write("d", &[("t,s=y v=2i", 0)]);
    assert_eq!(cluster.query("c", ROWS).unwrap(), "x|1 y|2");
}

#[test]
#[ignore = "long"]
fn unreachable_log_is_reported_until_a_copy_returns() {
    let mut cluster = LiveCluster::start(&["a", "b", "c", "d", "e", "f", "g"], 0);
    cluster.write("d", &[("t,s=x v=1i", 0), ("t,s=y v=1i", 0), ("t,s=z v=1i", 0)]);
    for host in ["a", "b", "c"] {
        cluster.sim.crash(host);
    }
    cluster.advance(15);
    let failure = cluster.query("d", "SELECT count(*) FROM t").unwrap_err();
    assert_eq!(failure.reason, Some(Reason::MissingPartitions), "{failure}");
    let partial = QuerySpec { allow_partial: true, ..sql(ROWS) };
    let gaps = cluster.call("d", async |client| collect_result(&client, partial).await.unwrap().footer.coverage.gaps);
    assert!(gaps[0].date == "latest" && gaps[0].message.contains("on A or B or C"), "{gaps:?}");
    assert!(cluster.call("d", async |client| client.list_tables().await.unwrap().1).is_some());
    cluster.write("d", &[("t,s=y v=3i,w=3i", 0), ("t,s=z w=4i", 0)]);

    cluster.sim.bounce("b");
    cluster.advance(15);
    // The rows of the gap supply missing values, and revert no later write.
    assert_eq!(cluster.query("d", "SELECT s, v, w FROM t").unwrap(), "x|1|null y|3|3 z|1|4");
}

/// Replaces the bytes of the only segment on a host by the result of `damage`, or deletes it if there is none.
fn damage_segment(cluster: &LiveCluster, host: &str, damage: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) {
    let segment = cluster.segments(host).remove(0);
    match damage(fs::read(&segment).unwrap()) {
        Some(bytes) => fs::write(segment, bytes).unwrap(),
        None => fs::remove_file(segment).unwrap(),
    }
}

fn flipped(mut bytes: Vec<u8>, position: usize) -> Option<Vec<u8>> {
    *bytes.get_mut(position)? ^= 1;
    Some(bytes)
}

#[test]
fn damaged_copy_is_replaced_by_an_intact_one() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    damage_segment(&cluster, "a", |bytes| flipped(bytes, 100));
    restart(&mut cluster, "a");
    cluster.advance(15);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2");
}

#[test]
fn damage_to_the_only_copy_is_reported_and_writes_continue() {
    type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;
    let cases: [(Damage, &str); 5] = [
        (|bytes| flipped(bytes, 100), "y|2 z|3"),
        (|bytes| flipped(bytes.clone(), bytes.len() - 1), "x|1 z|3"),
        (|bytes| Some(bytes[..bytes.len() / 2].to_vec()), "x|1 z|3"),
        (|_| Some(Vec::new()), "z|3"),
        (|_| None, "z|3"),
    ];
    for (damage, expected) in cases {
        let mut cluster = LiveCluster::start(&["a"], 0);
        cluster.write("a", &[("t,s=x v=1i", 0)]);
        cluster.write("a", &[("t,s=y v=2i", 0)]);
        damage_segment(&cluster, "a", damage);
        restart(&mut cluster, "a");
        cluster.advance(5);
        cluster.write("a", &[("t,s=z v=3i", 0)]);
        let failure = cluster.query("a", ROWS).unwrap_err();
        assert!(failure.message.contains("damaged") && failure.message.contains("--abandon-log"), "{failure}");
        let failure = cluster.call("a", async |client| client.execute(sql("DELETE FROM t")).await.unwrap_err());
        assert_eq!(failure.reason, Some(Reason::MissingPartitions), "{failure}");
        assert_eq!(reported_gaps(&mut cluster), (1, 1));

        edit(&mut cluster, "a", TableEdit::AbandonLog { keep: None }).unwrap();
        assert_eq!(cluster.query("a", ROWS).unwrap(), expected);
        assert_eq!(reported_gaps(&mut cluster), (0, 0));
    }
}

#[test]
#[ignore = "long"]
fn earlier_log_waits_for_a_later_one_and_survives_its_abandonment() {
    for (does_return, is_damaged, expected) in
        [(true, false, "x|2 y|1"), (false, false, "x|1 y|1"), (false, true, "y|1")]
    {
        let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
        // The only copy of the first log is on A, and that of the second on C.
        cluster.write("a", &[("t,s=x v=1i", 0)]);
        cluster.write("a", &[("t,s=y v=1i", 0)]);
        cluster.sim.crash("a");
        if is_damaged {
            damage_segment(&cluster, "a", |bytes| flipped(bytes, 100));
        }
        damage_segment(&cluster, "b", |_| None);
        restart(&mut cluster, "b");
        cluster.advance(15);
        cluster.write("b", &[("t,s=x v=2i", 0)]);
        cluster.sim.crash("c");
        damage_segment(&cluster, "b", |_| None);
        restart(&mut cluster, "b");
        cluster.sim.bounce("a");
        cluster.advance(20);
        assert_eq!(reported_gaps(&mut cluster).1, 2);
        let failure = cluster.call("a", async |client| client.execute(sql("DELETE FROM t")).await.unwrap_err());
        assert!(failure.message.contains("on B or C"), "{failure}");

        if does_return {
            cluster.sim.bounce("c");
        } else {
            edit(&mut cluster, "a", TableEdit::AbandonLog { keep: None }).unwrap();
        }
        cluster.advance(15);
        if is_damaged {
            assert_eq!(reported_gaps(&mut cluster).1, 1);
            edit(&mut cluster, "a", TableEdit::AbandonLog { keep: None }).unwrap();
        }
        assert_eq!(cluster.query("a", ROWS).unwrap(), expected);
    }
}

#[test]
#[ignore = "long"]
fn node_with_a_copy_of_a_missing_log_leaves_only_after_its_abandonment() {
    let mut cluster = LiveCluster::start_with(&["a"], 0, |json| json["replicas"] = 2.into());
    let config = Arc::clone(&cluster.config);
    cluster.sim.host("n", move || {
        let config = Arc::clone(&config);
        async move {
            let mut node = join(&client(&config, &["a"])(), &config, None, environment(1)).await?;
            Ok(node.run().await.map(drop)?)
        }
    });
    cluster.advance(10);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    for host in ["a", "n"] {
        damage_segment(&cluster, host, |bytes| flipped(bytes, 100));
    }
    restart(&mut cluster, "a");
    cluster.advance(15);
    let failure = cluster.call("a", remove_joined_node).unwrap_err();
    assert!(failure.message.contains("N has a copy of a log that table \"t\" lacks"), "{failure}");

    edit(&mut cluster, "a", TableEdit::AbandonLog { keep: None }).unwrap();
    cluster.call("a", remove_joined_node).unwrap();
    assert_eq!(cluster.query("a", ROWS).unwrap(), "y|2");
}

async fn remove_joined_node(client: Client) -> Result<(), Failure> {
    let id = "N".into();
    client.call_leader(|node| node.members().leave(&id)).await.map(drop)
}

#[test]
fn version_with_a_gap_stays_incomplete_when_it_is_read_or_restored() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    damage_segment(&cluster, "a", |bytes| flipped(bytes, 100));
    restart(&mut cluster, "a");
    cluster.advance(5);
    let (_, entry) = cluster.call("a", async |client| client.list_tables().await.unwrap().0.remove(0));
    let earlier = format!("SELECT s, v FROM \"t@{}\"", entry.current().unwrap().number);
    edit(&mut cluster, "a", TableEdit::Remove).unwrap();
    let failure = cluster.query("a", &earlier).unwrap_err();
    assert_eq!(failure.reason, Some(Reason::MissingPartitions), "{failure}");
    let partial = QuerySpec { allow_partial: true, ..sql(&earlier) };
    let result = cluster.call("a", async |client| collect_result(&client, partial).await.unwrap());
    assert_eq!(result.rows, ["y|2"]);
    assert!(result.footer.coverage.gaps[0].message.contains("may lack rows"));

    cluster.advance(1);
    edit(&mut cluster, "a", TableEdit::Undo(None)).unwrap();
    assert_eq!(cluster.query("a", ROWS).unwrap_err().reason, Some(Reason::MissingPartitions));
    cluster.advance(1);
    edit(&mut cluster, "a", TableEdit::AbandonLog { keep: None }).unwrap();
    assert_eq!(cluster.query("a", ROWS).unwrap(), "y|2");
}

/// Counts the missing partitions in the metrics, from which health is derived, and the gaps in the status.
fn reported_gaps(cluster: &mut LiveCluster) -> (u64, usize) {
    cluster.call("a", async |client| {
        let metrics = client.metrics(Duration::from_secs(5)).await.unwrap();
        let status = client.status(Duration::from_secs(5)).await.unwrap();
        let missing = metrics.tables.iter().map(|table| table.partitions_missing).sum();
        (missing, status.partitions.iter().filter(|partition| partition.is_log_gap()).count())
    })
}

#[test]
#[ignore = "long"]
fn longer_copy_is_added_when_its_node_returns() {
    // A copy that is replaced by an earlier one as a whole looks intact.
    for is_detectable in [true, false] {
        let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
        cluster.write("a", &[("t,s=x v=1i", 0)]);
        let segment = cluster.segments("b").remove(0);
        let synced = segment.with_file_name("_synced");
        let earlier = [&segment, &synced].map(|path| fs::read(path).unwrap());
        cluster.write("a", &[("t,s=y v=2i", 0)]);
        cluster.write("a", &[("t,s=z v=3i", 0)]);
        cluster.sim.crash("a");
        fs::write(&segment, &earlier[0]).unwrap();
        if !is_detectable {
            fs::write(&synced, &earlier[1]).unwrap();
        }
        cluster.advance(15);
        assert_eq!(cluster.query("b", ROWS).is_err(), is_detectable);
        cluster.write("b", &[("t,s=y v=4i", 0)]);
        if !is_detectable {
            let update = sql("UPDATE t SET v = 5 WHERE s = 'x'");
            cluster.call("b", async |client| client.execute(update).await.map(drop).unwrap());
        }

        cluster.sim.bounce("a");
        cluster.advance(15);
        let expected = if is_detectable { "x|1 y|4 z|3" } else { "x|5 y|4 z|3" };
        assert_eq!(cluster.query("a", ROWS).unwrap(), expected);
        assert!(!segment.exists() && cluster.segments("a").is_empty());
    }
}

#[test]
fn unacknowledged_record_does_not_restore_a_deleted_row() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    let segment = cluster.segments("b").remove(0);
    let earlier = [segment.with_file_name("_synced"), segment].map(|path| (fs::read(&path).unwrap(), path));
    // The Leader stops when only its own copy has this record, and the client repeats it.
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    cluster.sim.crash("a");
    earlier.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    cluster.advance(15);
    cluster.write("b", &[("t,s=y v=2i", 0)]);
    cluster.call("b", async |client| client.execute(sql("DELETE FROM t WHERE s = 'y'")).await.map(drop).unwrap());

    cluster.sim.bounce("a");
    cluster.advance(15);
    assert_eq!((cluster.query("a", ROWS).unwrap().as_str(), cluster.segments("a").len()), ("x|1", 0));
}

#[test]
fn logged_rows_stay_readable_on_a_full_disk() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.set_disk_full("a", true);
    assert_eq!(cluster.post("a", &[("t,s=y v=2i", 0)]).0, 503);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1");
    cluster.set_disk_full("a", false);
    cluster.advance(10);
    cluster.write("a", &[("t,s=z v=3i", 0)]);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 z|3");
}

#[test]
fn minority_and_too_few_replicas_reject_writes() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    assert_eq!(cluster.post("a", &[("t,s=y v=2i", 0)]).0, 503);
    cluster.write("c", &[("t,s=z v=3i", 0)]);
    assert_eq!(cluster.query("b", ROWS).unwrap(), "x|1 z|3");

    let mut cluster = LiveCluster::start_with(&["a", "b"], 0, |config| config["replicas_min"] = json!(2));
    cluster.sim.crash("b");
    cluster.advance(15);
    let (status, body) = cluster.post("a", &[("t,s=x v=1i", 0)]);
    assert!(status == 503 && body.contains("replicas_min"), "{status} {body}");
}

#[test]
fn logs_of_both_sides_merge_with_different_columns_and_values() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    cluster.write("a", &[("t,s=a,room=r v=0i,kind=1i", 0), ("t,s=y v=2i,own=5i", 0)]);
    cluster.write("b", &[("t,s=b v=0i,rh=4.5,kind=\"k\"", 0), ("t,s=y v=3i", 0)]);
    cluster.set_isolated("a", false);
    cluster.advance(15);
    cluster.write("a", &[("t,s=z v=0i", 0)]);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "a|0 b|0 x|1 y|3 z|0");
    let columns = "SELECT s, room, own, rh, kind, \"kind::2\" FROM t WHERE s IN ('a', 'b', 'y')";
    let expected = "a|r|null|null|null|1 b|null|null|4.5|k|null y|null|5|null|null|null";
    assert_eq!(cluster.query("a", columns).unwrap(), expected);
    cluster.write("b", &[("t,s=c kind=2i", 0), ("t,s=d kind=\"l\"", 0)]);
    assert_eq!(cluster.query("a", "SELECT kind, \"kind::2\" FROM t WHERE v IS NULL").unwrap(), "l|null null|2");
}

#[test]
fn statement_on_logged_rows_survives_the_writes_of_the_other_side() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0), ("t,s=y v=2i", 0)]);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    for statement in ["DELETE FROM t WHERE s = 'x'", "UPDATE t SET v = 3"] {
        cluster.call("a", async move |client| client.execute(sql(statement)).await.map(drop).unwrap());
    }
    cluster.write("b", &[("t,s=z v=4i", 0)]);
    cluster.set_isolated("a", false);
    cluster.advance(15);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "y|3 z|4");
}

#[test]
fn different_table_of_the_same_name_is_set_aside_and_readings_go_on() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.call("b", async |client| client.execute(sql("CREATE TABLE t AS SELECT 7 AS n")).await.map(drop).unwrap());
    cluster.set_isolated("a", false);
    cluster.advance(15);
    cluster.write("b", &[("t,s=y v=2i", 0)]);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2");
    assert_eq!(cluster.query("a", "SELECT n FROM t_conflict").unwrap(), "7");
    assert_eq!(cluster.call("a", merge_problems), ["t_conflict"]);
    cluster.call("a", async |client| client.execute(sql("DROP TABLE t_conflict")).await.map(drop).unwrap());
    cluster.advance(2);
    assert!(cluster.call("a", merge_problems).is_empty());
}

#[test]
fn keys_of_sensors_are_united_unless_they_contradict_each_other() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    for (host, key) in [("a", "r"), ("b", "s")] {
        for (table, columns) in [("t", "r TEXT, s TEXT".to_owned()), ("united", format!("{key} TEXT"))] {
            let statement =
                format!("CREATE TABLE {table} (time TIMESTAMPTZ, {columns}, v BIGINT, PRIMARY KEY ({key}, time))");
            cluster.call(host, async move |client| client.execute(sql(&statement)).await.map(drop).unwrap());
            cluster.write(host, &[(&format!("{table},{key}={host} v=1i"), 0)]);
        }
    }
    cluster.set_isolated("a", false);
    cluster.advance(15);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "b|1");
    assert_eq!(cluster.query("a", "SELECT r, v FROM t_conflict").unwrap(), "a|1");
    cluster.write("a", &[("united,r=a v=2i", 1), ("united,s=b v=2i", 1)]);
    assert_eq!(cluster.query("a", "SELECT r, s, v FROM united").unwrap(), "a|null|1 a|null|2 null|b|1 null|b|2");
}

fn is_withdrawn(cluster: &LiveCluster, network: &str, site: &str) -> bool {
    let catalog = stored_catalog(&cluster.config, &"A".into()).unwrap();
    catalog.public_list(network).is_some_and(|list| list.is_withdrawn(site))
}

#[test]
fn overruled_removal_or_renaming_keeps_the_flags_and_the_private_sites() {
    for removal in [TableEdit::Remove, TableEdit::Rename("new".into())] {
        let mut cluster = LiveCluster::start(&["a", "b"], 0);
        cluster.write("a", &[("t,s=x v=1i", 0)]);
        cluster.call("a", async |client| {
            client.edit_table("t_flags", &TableEdit::Create(flags::table()), ChangeId(901)).await.unwrap();
            client.edit_table("t_site_edits", &TableEdit::Create(site_edits::table()), ChangeId(902)).await.unwrap();
            client.execute(sql("INSERT INTO t_flags (site_id, reason) VALUES ('x', 'broken')")).await.unwrap();
        });
        cluster.set_isolated("a", true);
        cluster.advance(15);
        let is_renamed = removal != TableEdit::Remove;
        edit(&mut cluster, "a", removal).unwrap();
        cluster.write("b", &[("t,s=y v=2i", 0)]);
        let statement = "INSERT INTO t_site_edits (site_id, site_status) VALUES ('x', 'private')";
        cluster.call("b", async move |client| client.execute(sql(statement)).await.map(drop).unwrap());
        cluster.set_isolated("a", false);
        cluster.advance(15);
        assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2");
        assert_eq!(cluster.query("a", "SELECT reason FROM t_flags").unwrap(), "broken");
        if is_renamed {
            assert!(is_withdrawn(&cluster, "new", "x"));
        }
    }
}

#[test]
fn overruled_removal_of_a_column_is_a_problem() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.write("a", &[("t,s=x v=1i,w=1i", 0)]);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    cluster.call("a", async |client| client.execute(sql("ALTER TABLE t DROP w")).await.map(drop).unwrap());
    cluster.write("b", &[("t,s=y v=2i,w=2i", 0)]);
    cluster.set_isolated("a", false);
    cluster.advance(15);
    assert_eq!(cluster.query("a", "SELECT s, w FROM t").unwrap(), "x|null y|2");
    let problems = cluster.call("a", async |client| client.problems(std::time::Duration::from_secs(1)).await.unwrap());
    assert!(problems.iter().any(|problem| problem.message.contains("the column w was overruled")), "{problems:?}");
}

#[test]
fn table_that_leaves_its_network_keeps_the_sites_that_the_other_side_makes_private() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0), ("u,s=y v=1i", 0)]);
    cluster.call("a", async |client| {
        let declaration = serde_json::json!({ "site": { "column": "s" }, "is_end_stamped": false,
            "values": [{ "column": "v", "parameter": { "constant": "PM2.5" }, "unit": { "constant": "UG/M3" } }] });
        let edit = TableEdit::Declare(Some(Box::new(Declaration::from_json(&declaration.to_string()).unwrap())));
        client.edit_table("t", &edit, ChangeId(901)).await.unwrap();
        client.edit_table("u", &edit, ChangeId(902)).await.unwrap();
        client.edit_table("t_site_edits", &TableEdit::Create(site_edits::table()), ChangeId(903)).await.unwrap();
        client.manage_objects(&ObjectRequest::AddToNetwork { network: "t".into(), table: "u".into() }).await.unwrap();
    });
    cluster.set_isolated("a", true);
    cluster.advance(15);
    let removal = ObjectRequest::RemoveFromNetwork { network: "t".into(), table: "u".into() };
    cluster.call("a", async move |client| client.manage_objects(&removal).await.map(drop).unwrap());
    let statement = "INSERT INTO t_site_edits (site_id, site_status) VALUES ('y', 'private')";
    cluster.call("b", async move |client| client.execute(sql(statement)).await.map(drop).unwrap());
    cluster.set_isolated("a", false);
    cluster.advance(15);
    assert!(is_withdrawn(&cluster, "u", "y"));
}

/// B stores a record, but A never learns of that. B then recovers it, and acknowledges its repetition without a change.
#[test]
fn repetition_of_a_recovered_row_survives_the_merge() {
    let mut cluster = LiveCluster::start(&["a", "b"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    let segment = cluster.segments("a").remove(0);
    let before = fs::read(&segment).unwrap();
    cluster.sim.client("sensor", async {
        assert_eq!(post("b", &format!("t,s=y v=2i {START_S}")).await, Some((204, String::new())));
        Ok(())
    });
    while fs::read(&segment).unwrap() == before {
        assert!(!cluster.sim.step().unwrap(), "the write ended before A had logged it");
    }
    cluster.sim.partition_oneway("b", "a");
    cluster.advance(1);
    cluster.set_isolated("a", true);
    cluster.advance(15);
    cluster.write("a", &[("t,s=z v=3i", 0)]);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 z|3");
    cluster.set_isolated("a", false);
    cluster.advance(15);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2 z|3");
}

#[test]
fn flush_of_an_idle_side_does_not_conflict_with_a_statement() {
    for (writer, idle, statement, expected) in [
        ("a", "b", "DELETE FROM t WHERE s = 'y'", Some("x|1")),
        ("b", "a", "UPDATE t SET v = 3 WHERE s = 'y'", Some("x|1 y|3")),
        ("a", "b", "DROP TABLE t", None),
    ] {
        let mut cluster = LiveCluster::start(&["a", "b"], 0);
        cluster.write("a", &[("t,s=x v=1i", 0), ("t,s=y v=2i", 0)]);
        cluster.set_isolated(idle, true);
        cluster.advance(15);
        cluster.call(writer, async move |client| client.execute(sql(statement)).await.map(drop).unwrap());
        // A rejected row is no write either.
        assert_eq!(cluster.post(idle, &[("t,s=x v=true", 1)]).0, 400);
        cluster.set_isolated(idle, false);
        cluster.advance(15);
        assert_eq!(cluster.query("a", ROWS).ok().as_deref(), expected, "{statement}");
        cluster.write("a", &[("t,s=z v=4i", 0)]);
    }
}

#[test]
fn logged_rows_on_one_side_beat_a_removal_on_the_other() {
    let mut cluster = LiveCluster::start_with(&["a", "b", "c"], 0, |config| config["write_mode"] = json!("available"));
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.set_isolated("c", true);
    cluster.advance(15);
    edit(&mut cluster, "c", TableEdit::Remove).unwrap();
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    cluster.set_isolated("c", false);
    cluster.advance(15);
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 y|2");
}

#[test]
fn columns_are_added_up_to_the_limit_and_types_are_kept() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    let fields: Vec<String> = (3..COLUMNS_MAX).map(|number| format!("f{number}=1")).collect();
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.write("a", &[(&format!("t,s=x {}", fields.join(",")), 1)]);
    let (status, body) =
        cluster.post("a", &[("t,s=x extra=1", 2), ("t,s=x v=true", 3), ("t s=1", 4), ("t,s=x v=2i", 5)]);
    assert_eq!(status, 400);
    for reason in ["line 1: cannot add", "is already a field of type BIGINT", "line 3: cannot add"] {
        assert!(body.contains(reason), "{body}");
    }
    assert_eq!(cluster.query("a", ROWS).unwrap(), "x|1 x|2 x|null");
}

#[test]
fn rejected_lines_neither_create_a_table_nor_change_its_columns() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    assert_eq!(cluster.post("a", &[("t,s=x v=1i,v=true", 0)]).0, 400);
    assert!(cluster.query("a", ROWS).is_err());
    cluster.write("a", &[("t,s=x v=1i,open=true", 0)]);
    assert_eq!(cluster.post("a", &[("t,s=x,new_tag=y v=1.5,open=1", 1)]).0, 400);
    let (_, body) = cluster.post("a", &[("t,s=x refused=1,open=1", 2), ("t,s=x v=2i,accepted=3i", 3)]);
    assert!(body.contains("line 1: field type conflict") && !body.contains("line 2"), "{body}");
    assert_eq!(cluster.query("a", "SELECT v, accepted FROM t ORDER BY 1").unwrap(), "1|null 2|3");
    for column in ["new_tag", "refused"] {
        assert!(cluster.query("a", &format!("SELECT {column} FROM t")).is_err(), "{column}");
    }
}
