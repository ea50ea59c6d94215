//! Tests the replicas that nodes store in their state directories, which let the cluster survive the permanent loss of
//! a node and of the dataset's files.
//!
//! Once everything is replicated, the tests delete the dataset and its cache, so that the replicas are the only source.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_core::PartitionId;
use overlay_core::api::response::QueryState;
use overlay_rpc::peer_link::PeerLink;
use overlay_storage::PartitionDir;
use overlay_transport::connector::Tcp;
use serde_json::{Value, json};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TEST_LAYOUT, WAIT_TIMEOUT, ingest, wait_until};
use crate::support::oracle::{Oracle, OracleQuery};
use crate::support::rows::assert_same;

/// Starts six nodes with two replicas per partition. Repair begins as soon as a node is marked dead.
async fn start_cluster(limits: Value) -> Cluster {
    let setup = Setup { replicas: json!(2), limits, ..Setup::default() };
    Cluster::start_with_overrides(setup, |config| config["repair_after_s"] = json!(0)).await
}

fn replicas_dir(cluster: &Cluster, id: &str) -> PathBuf {
    cluster.dir().join("state/nodes").join(id).join("copies")
}

/// Returns the partitions that have a replica on a node's disk, and whether each is intact. The node may be writing
/// concurrently.
fn replicas_on_disk(cluster: &Cluster, id: &str) -> BTreeMap<PartitionId, bool> {
    let replicas = fs::read_dir(replicas_dir(cluster, id)).into_iter().flatten().flatten();
    let inspect_replica = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let cache = PartitionDir::open(entry.path()).ok()?;
        Some((id, cache.manifest().partitions.iter().all(|partition| cache.verify(partition).is_ok())))
    };
    replicas.filter_map(inspect_replica).collect()
}

/// Waits until the replicas on each given node's disk match the partitions that it has loaded.
async fn wait_until_replicated(cluster: &Cluster, ids: &str) {
    wait_until("every replica is on disk", async || {
        for id in ids.chars().map(|id| id.to_string()) {
            let loaded: BTreeSet<PartitionId> = cluster.node(&id).store().ids().into_iter().collect();
            let on_disk: BTreeSet<PartitionId> = replicas_on_disk(cluster, &id).into_keys().collect();
            if loaded != on_disk || loaded.is_empty() {
                return Err(format!("{id} has loaded {loaded:?} but has replicas of {on_disk:?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// Waits until every partition has two replicas on live nodes.
async fn wait_until_repaired(cluster: &Cluster, dead: &[&str]) {
    wait_until("every partition has two replicas again", async || {
        let status = cluster.status("A").await;
        let is_repaired = status.partitions.iter().all(|partition| {
            partition.replica_nodes.len() == 2
                && partition.target_nodes.len() == 2
                && partition
                    .target_nodes
                    .iter()
                    .all(|node| !dead.contains(&node.as_str()) && partition.replica_nodes.contains(node))
        });
        if is_repaired && !status.partitions.is_empty() { Ok(()) } else { Err(format!("{:#?}", status.partitions)) }
    })
    .await;
}

fn remove_dataset(cluster: &Cluster) {
    fs::remove_dir_all(cluster.dataset_dir()).expect("the dataset and its cache are removed");
}

async fn check_complete(cluster: &Cluster, label: &str) {
    let result = cluster.query(range(&OracleQuery::default())).await.unwrap_or_else(|error| panic!("{label}: {error}"));
    assert_same(&result.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), label);
    assert_eq!(result.footer.state, QueryState::Ready, "{label}");
    let count = cluster.query(sql("SELECT count(*) FROM observations")).await.expect(label);
    assert_eq!(count.rows, [cluster.oracle.rows.len().to_string()], "{label}");
}

/// Flips one bit in each replica file. Returns the number of files.
fn corrupt_replicas(dir: &Path) -> usize {
    let files: Vec<PathBuf> = fs::read_dir(dir)
        .expect("the replica directory")
        .flat_map(|replica| {
            fs::read_dir(replica.expect("the replica is readable").path()).expect("the replica directory is readable")
        })
        .map(|file| file.expect("the file is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "parquet"))
        .collect();
    for (index, path) in files.iter().enumerate() {
        let mut bytes = fs::read(path).expect("the file is readable");
        let offset = bytes.len() * (index + 1) / (files.len() + 1);
        bytes[offset] ^= 1 << (index % 8);
        fs::write(path, bytes).expect("the write succeeds");
    }
    files.len()
}

#[tokio::test]
async fn repairs_partitions_of_permanently_lost_node() {
    let mut cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    // Kill the nodes one after the other. The first loss is repaired before the second.
    for (dead, survivors) in [(&["F"][..], "BCDE"), (&["F", "C"][..], "BDE")] {
        cluster.kill(dead[dead.len() - 1]);
        check_complete(&cluster, "right after the kill").await;
        if dead == ["F"] {
            wait_until_repaired(&cluster, dead).await;
            wait_until_replicated(&cluster, survivors).await;
            check_complete(&cluster, "after repair").await;
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn cluster_restarts_from_replicas_without_dataset() {
    let mut cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    cluster.ids().iter().for_each(|id| cluster.kill(id.as_str()));
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    check_complete(&cluster, "after a start without files").await;
    assert_eq!(cluster.status("F").await.data_source, "replicas");
}

#[tokio::test]
#[ignore = "long"]
async fn corrupt_replicas_are_detected_and_repaired_at_start() {
    let mut cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    cluster.kill("D");
    let corrupted_count = corrupt_replicas(&replicas_dir(&cluster, "D"));
    assert!(corrupted_count > 0, "there are replicas");
    cluster.start_node(&"D".into()).await;
    cluster.wait_until_complete().await;
    wait_until_replicated(&cluster, "BCDEF").await;
    check_complete(&cluster, "after the corruption").await;
    let on_disk = replicas_on_disk(&cluster, "D");
    assert!(on_disk.values().all(|is_intact| *is_intact), "{on_disk:?}");
}

/// D restarts without the dataset's files, and the dataset is then reingested. D's outdated partition list must not
/// conflict with the new lists of the other nodes.
#[tokio::test]
#[ignore = "long"]
async fn node_without_dataset_adopts_reingested_partitions() {
    let mut cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    let mut config = cluster.config_json.clone();
    config["dataset"]["root"] = cluster.dir().join("nothing").to_str().expect("a valid name").into();
    cluster.kill("D");
    cluster.configure(config);
    cluster.start_node(&"D".into()).await;
    wait_until_repaired(&cluster, &[]).await;
    for day in ["20200815", "20200824"] {
        let hours = fs::read_dir(cluster.dataset_dir().join("data").join(day))
            .expect("the day's directory is readable")
            .flatten();
        fs::remove_file(hours.map(|hour| hour.path()).max().expect("the day has at least one file"))
            .expect("the file can be removed");
    }
    ingest(&cluster.dataset_dir(), TEST_LAYOUT);
    let expected = Oracle::read(&cluster.dataset_dir()).expected_rows(&OracleQuery::default());
    assert!(expected.len() < cluster.oracle.rows.len());
    wait_until("all nodes switch to the reingested data", async || {
        let result = cluster.query(range(&OracleQuery::default())).await.map_err(|failure| format!("{failure:?}"))?;
        if result.rows == expected { Ok(()) } else { Err(format!("{} rows of {}", result.rows.len(), expected.len())) }
    })
    .await;
    wait_until_repaired(&cluster, &[]).await;
    wait_until_replicated(&cluster, "BCDEF").await;
}

/// With no memory for rows, every scan reads the replica files. Corruption that no scan reads is found later, when all
/// replicas are verified.
#[tokio::test]
async fn replica_corrupted_in_use_returns_no_wrong_rows_and_is_repaired() {
    let cluster = start_cluster(json!({ "threads": 1, "data_bytes_max": "1KiB" })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    check_complete(&cluster, "from replicas only").await;
    let corrupted_count = corrupt_replicas(&replicas_dir(&cluster, "D"));
    wait_until("the corruption is detected and repaired", async || {
        check_complete(&cluster, "while replicas are corrupt").await;
        let intact = replicas_on_disk(&cluster, "D").values().filter(|is_intact| **is_intact).count();
        if intact > 0 { Ok(()) } else { Err(format!("none of {corrupted_count} replicas is intact")) }
    })
    .await;
}

fn link_to(cluster: &Cluster, id: &str) -> PeerLink {
    let address = cluster.node(id).address().to_owned();
    PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key())
}

#[tokio::test]
async fn two_hundred_flipped_bits_are_found_and_repaired_on_request() {
    let cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    let link = link_to(&cluster, "C");
    let loaded = link.list_replicas(WAIT_TIMEOUT).await.expect("the node lists its replicas");
    assert_eq!(loaded, cluster.node("C").store().ids());
    let mut rng = fastrand::Rng::with_seed(1);
    for id in loaded.iter().cycle().take(200) {
        assert!(
            !link.replicate(id, WAIT_TIMEOUT).await.expect("the node verifies the replica"),
            "an intact replica is kept"
        );
        let dir = replicas_dir(&cluster, "C").join(id.to_string());
        let path = dir.join(&PartitionDir::open(&dir).expect("the replica is readable").manifest().partitions[0].file);
        let intact = fs::read(&path).expect("the replica file is readable");
        let mut corrupted = intact.clone();
        let bit = rng.usize(..intact.len() * 8);
        corrupted[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, corrupted).expect("the write succeeds");
        // The node may already be repairing the replica on its own.
        wait_until("the replica is repaired", async || {
            link.replicate(id, WAIT_TIMEOUT).await.map(drop).map_err(|failure| failure.message)
        })
        .await;
        assert!(fs::read(&path).expect("the replica file is readable") == intact, "bit {bit} of {id}");
    }
    check_complete(&cluster, "afterwards").await;
}

#[tokio::test]
async fn replicas_stay_in_team_and_last_one_is_not_lost_silently() {
    let mut cluster = start_cluster(json!({ "threads": 1 })).await;
    wait_until_replicated(&cluster, "BCDEF").await;
    remove_dataset(&cluster);
    let link = link_to(&cluster, "B");
    let green_partition = cluster.node("B").store().ids()[0];
    let pink_partition = cluster.node("D").store().ids()[0];
    let rejected =
        link.replicate(&pink_partition, WAIT_TIMEOUT).await.expect_err("the partition belongs to another team");
    assert!(rejected.message.contains("does not belong to team green"), "{rejected}");
    assert!(!link.delete_replica(&pink_partition, WAIT_TIMEOUT).await.expect("B has no such replica"));
    assert!(link.delete_replica(&green_partition, WAIT_TIMEOUT).await.expect("C has another replica"));
    cluster.kill("C");
    wait_until("C is no longer ready", async || {
        if cluster.member("C").await.state == "ready" { Err("ready".into()) } else { Ok(()) }
    })
    .await;
    let rejected =
        link.delete_replica(&green_partition, WAIT_TIMEOUT).await.expect_err("the last replica cannot be deleted");
    assert!(
        rejected.message.contains("may be the last") && replicas_on_disk(&cluster, "B")[&green_partition],
        "{rejected}"
    );
    corrupt_replicas(&replicas_dir(&cluster, "B"));
    link.replicate(&green_partition, WAIT_TIMEOUT).await.expect_err("no intact replica exists");
    wait_until("the status shows the quarantined replica", async || {
        let partitions = cluster.status("A").await.partitions;
        if partitions[0].quarantined == ["B".into()] { Ok(()) } else { Err(format!("{partitions:#?}")) }
    })
    .await;
}
