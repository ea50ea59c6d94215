//! Tests that damage on a single node affects only the times that it covers.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use overlay_cluster::tables::ChangeId;
use overlay_core::api::reason::Reason;
use overlay_transport::services::TableEdit;

use super::live_cluster::LiveCluster;

const DAY_S: i64 = 86_400;
const ALL: &str = "SELECT v FROM t";
/// The clock of the cluster starts on 2020-09-01.
const RECENT: &str = "SELECT v FROM t WHERE time > TIMESTAMPTZ '2020-08-31 00:00:00Z'";

fn flip_bit(path: &Path, bytes_from_end: usize) {
    let mut bytes = fs::read(path).unwrap();
    let position = bytes.len() - bytes_from_end;
    bytes[position] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn restart(cluster: &mut LiveCluster) {
    cluster.sim.crash("a");
    cluster.sim.bounce("a");
    cluster.advance(10);
}

fn sorted_entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

/// Starts a node with the values 1 and 2 in a partition of August, whose file is damaged, and 3 in September.
fn with_damaged_partition() -> LiveCluster {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", -20 * DAY_S), ("t,s=x v=2i", -10 * DAY_S), ("t,s=x v=3i", 0)]);
    cluster.flush();
    cluster.advance(5);
    let files = sorted_entries(&sorted_entries(&cluster.wal_dir("a").with_file_name("copies"))[0]);
    flip_bit(files.iter().find(|path| path.extension().is_some_and(|end| end == "parquet")).unwrap(), 100);
    cluster
}

fn assert_incomplete(cluster: &mut LiveCluster, statement: &str) {
    assert_eq!(cluster.query("a", statement).unwrap_err().reason, Some(Reason::MissingPartitions), "{statement}");
}

#[test]
fn damaged_last_record_is_a_gap_of_its_times_although_the_synced_length_is_old() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    let segment = cluster.segments("a").remove(0);
    let synced = fs::read(segment.with_file_name("_synced")).unwrap();
    cluster.write("a", &[("t,s=x v=2i", -10 * DAY_S)]);
    fs::write(segment.with_file_name("_synced"), synced).unwrap();
    flip_bit(&segment, 20);
    for _ in 0..2 {
        restart(&mut cluster);
        assert_eq!(cluster.query("a", RECENT).unwrap(), "1");
        for statement in [ALL, "SELECT count(*) FROM t", "SELECT min(time) FROM t"] {
            assert_incomplete(&mut cluster, statement);
        }
    }
}

#[test]
fn damage_beside_the_segments_loses_nothing() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    let segment = cluster.segments("a").remove(0);
    flip_bit(&segment.with_file_name("_synced"), 1);
    let description = segment.with_file_name("_log.json");
    let mut json: serde_json::Value = serde_json::from_slice(&fs::read(&description).unwrap()).unwrap();
    json[1]["id"] = 1.into();
    fs::write(description, json.to_string()).unwrap();
    restart(&mut cluster);
    assert_eq!(cluster.query("a", ALL).unwrap(), "1");
}

#[test]
fn damaged_partition_is_rewritten_from_memory() {
    let mut cluster = with_damaged_partition();
    // Flushing this row reads the file.
    cluster.write("a", &[("t,s=x v=4i", -15 * DAY_S)]);
    cluster.call("a", async |client| drop(client.list_tables().await));
    cluster.advance(15);
    restart(&mut cluster);
    assert_eq!(cluster.query("a", ALL).unwrap(), "1 2 3 4");
}

#[test]
fn times_of_a_lost_partition_take_new_rows_and_stay_incomplete_until_they_expire() {
    let mut cluster = with_damaged_partition();
    restart(&mut cluster);
    cluster.write("a", &[("t,s=x v=4i", -15 * DAY_S), ("t,s=x v=5i", 1)]);
    restart(&mut cluster);
    assert_eq!(cluster.query("a", RECENT).unwrap(), "3 5");
    assert_incomplete(&mut cluster, ALL);

    let edit = TableEdit::Retain(Some("5d".parse().unwrap()));
    cluster.call("a", async move |client| client.edit_table("t", &edit, ChangeId(1)).await.unwrap());
    assert_eq!(cluster.query("a", ALL).unwrap(), "3 5");
}

#[test]
fn loss_without_labels_ends_at_the_horizon_whatever_the_boot_clock() {
    for (is_flushed, first_complete_day) in [(false, "2020-09-15"), (true, "2020-09-05")] {
        let mut cluster = LiveCluster::start(&["a"], 0);
        cluster.write("a", &[("t,s=x v=1i", 10 * DAY_S)]);
        if is_flushed {
            cluster.flush();
        }
        cluster.write("a", &[("t,s=y v=2i", 0)]);
        for segment in cluster.segments("a") {
            fs::write(segment, b"").unwrap();
        }
        cluster.clock_offsets["a"].store(40 * 365 * 86_400, Ordering::Relaxed);
        restart(&mut cluster);
        let after = |day: &str| format!("SELECT count(*) FROM t WHERE time > TIMESTAMPTZ '{day} 00:00:00Z'");
        assert_eq!(cluster.query("a", &after(first_complete_day)).unwrap(), u8::from(is_flushed).to_string());
        assert_incomplete(&mut cluster, &after(if is_flushed { "2020-08-31" } else { "2020-09-10" }));
    }
}
