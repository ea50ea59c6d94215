//! Copies of partitions that nodes keep in their own folders: with them a node can be lost for good, and the data set's
//! files too.
//!
//! Once everything is copied, the data set and its cache are removed, so that nothing else is left to load from.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay::rpc::peer_link::PeerLink;
use overlay_core::PartitionId;
use overlay_core::api::response::QueryState;
use overlay_ingest::Cache;
use overlay_transport::connector::Tcp;
use serde_json::{Value, json};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, PATIENCE, Setup, ZONES, ingest, until};
use crate::support::oracle::{Oracle, Question};
use crate::support::rows::assert_same;

/// Six nodes with two replicas of everything, whose copies are made again as soon as a node is taken for dead.
async fn started(limits: Value) -> Cluster {
    let setup = Setup { replicas: json!(2), limits, ..Setup::default() };
    Cluster::start_changed(setup, |text| text["repair_after_s"] = json!(0)).await
}

fn copies(cluster: &Cluster, id: &str) -> PathBuf {
    cluster.folder().join("state/nodes").join(id).join("copies")
}

/// The partitions of which there is a copy, each with whether it is whole. Read beside the node that writes them.
fn copied(cluster: &Cluster, id: &str) -> BTreeMap<PartitionId, bool> {
    let copies = fs::read_dir(copies(cluster, id)).into_iter().flatten().flatten();
    let copy = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let cache = Cache::open(entry.path()).ok()?;
        Some((id, cache.manifest().partitions.iter().all(|partition| cache.verify(partition).is_ok())))
    };
    copies.filter_map(copy).collect()
}

/// Waits until each of these nodes has copies of what it holds, and of nothing else.
async fn until_copied(cluster: &Cluster, ids: &str) {
    until("every copy is where it should be", async || {
        for id in ids.chars().map(|id| id.to_string()) {
            let held: BTreeSet<PartitionId> = cluster.node(&id).store().ids().into_iter().collect();
            let copied: BTreeSet<PartitionId> = copied(cluster, &id).into_keys().collect();
            if held != copied || held.is_empty() {
                return Err(format!("{id} holds {held:?} and has copies of {copied:?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// Waits until everything is held twice by those that live.
async fn until_healed(cluster: &Cluster, gone: &[&str]) {
    until("everything is held twice again", async || {
        let status = cluster.status("A").await;
        let is_whole = status.partitions.iter().all(|partition| {
            partition.holders.len() == 2
                && partition.placed.len() == 2
                && partition
                    .placed
                    .iter()
                    .all(|node| !gone.contains(&node.as_str()) && partition.holders.contains(node))
        });
        if is_whole && !status.partitions.is_empty() { Ok(()) } else { Err(format!("{:#?}", status.partitions)) }
    })
    .await;
}

fn remove_data_set(cluster: &Cluster) {
    fs::remove_dir_all(cluster.data_set()).expect("the data set goes, and its cache with it");
}

async fn check_whole(cluster: &Cluster, what: &str) {
    let answer = cluster.ask(range(&Question::default())).await.unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_same(&answer.rows, &cluster.oracle.answer(&Question::default()), what);
    assert_eq!(answer.footer.state, QueryState::Ready, "{what}");
    let count = cluster.ask(sql("SELECT count(*) FROM observations")).await.expect(what);
    assert_eq!(count.rows, [cluster.oracle.rows.len().to_string()], "{what}");
}

/// Changes a bit of each copy's file.
fn damage(copies: &Path) -> usize {
    let files: Vec<PathBuf> = fs::read_dir(copies)
        .expect("copies")
        .flat_map(|copy| fs::read_dir(copy.expect("a copy").path()).expect("its files"))
        .map(|file| file.expect("a file").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "parquet"))
        .collect();
    for (index, path) in files.iter().enumerate() {
        let mut bytes = fs::read(path).expect("a file");
        let place = bytes.len() * (index + 1) / (files.len() + 1);
        bytes[place] ^= 1 << (index % 8);
        fs::write(path, bytes).expect("written");
    }
    files.len()
}

#[tokio::test]
async fn what_a_node_held_that_is_gone_for_good_is_copied_from_the_others() {
    let mut cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    // One after the other, each with the rows that the one before it left; the last one of pink has all of it.
    for (gone, left) in [(&["F"][..], "BCDE"), (&["F", "C"][..], "BDE")] {
        cluster.kill(gone[gone.len() - 1]);
        check_whole(&cluster, "the moment after").await;
        if gone == ["F"] {
            until_healed(&cluster, gone).await;
            until_copied(&cluster, left).await;
            check_whole(&cluster, "healed").await;
        }
    }
}

#[tokio::test]
async fn without_the_data_set_everything_starts_again_from_copies() {
    let mut cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    cluster.ids().iter().for_each(|id| cluster.kill(id.as_str()));
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.until_complete().await;
    check_whole(&cluster, "after a start without files").await;
    assert_eq!(cluster.status("F").await.data_source, "copies");
}

#[tokio::test]
async fn damaged_copies_are_found_and_made_again_from_others() {
    let mut cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    cluster.kill("D");
    let damaged = damage(&copies(&cluster, "D"));
    assert!(damaged > 0, "there are copies");
    cluster.start_node(&"D".into()).await;
    cluster.until_complete().await;
    until_copied(&cluster, "BCDEF").await;
    check_whole(&cluster, "after the damage").await;
    let copied = copied(&cluster, "D");
    assert!(copied.values().all(|is_whole| *is_whole), "{copied:?}");
}

/// What it said of its days is no word against a newer one of those who have the files.
#[tokio::test]
async fn a_node_without_the_data_set_takes_days_over_that_are_ingested_again() {
    let mut cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    let mut text = cluster.text.clone();
    text["dataset"]["root"] = cluster.folder().join("nothing").to_str().expect("a name").into();
    cluster.kill("D");
    cluster.configure(text);
    cluster.start_node(&"D".into()).await;
    until_healed(&cluster, &[]).await;
    for day in ["20200815", "20200824"] {
        let hours = fs::read_dir(cluster.data_set().join("data").join(day)).expect("a day").flatten();
        fs::remove_file(hours.map(|hour| hour.path()).max().expect("an hour")).expect("removed");
    }
    ingest(&cluster.data_set(), ZONES);
    let expected = Oracle::read(&cluster.data_set()).answer(&Question::default());
    assert!(expected.len() < cluster.oracle.rows.len());
    until("all go over to what was ingested again", async || {
        let answer = cluster.ask(range(&Question::default())).await.map_err(|failure| format!("{failure:?}"))?;
        if answer.rows == expected { Ok(()) } else { Err(format!("{} rows of {}", answer.rows.len(), expected.len())) }
    })
    .await;
    until_healed(&cluster, &[]).await;
    until_copied(&cluster, "BCDEF").await;
}

/// With no memory for rows each scan reads them from the copies. What no scan reads is found later, when all are read
/// again.
#[tokio::test]
async fn a_copy_that_is_damaged_while_it_is_read_gives_no_wrong_row_and_is_made_again() {
    let cluster = started(json!({ "threads": 1, "data_bytes_max": "1KiB" })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    check_whole(&cluster, "from copies alone").await;
    let damaged = damage(&copies(&cluster, "D"));
    until("the damage is found and mended", async || {
        check_whole(&cluster, "while copies are damaged").await;
        let whole = copied(&cluster, "D").values().filter(|is_whole| **is_whole).count();
        if whole > 0 { Ok(()) } else { Err(format!("none of {damaged} is whole")) }
    })
    .await;
}

fn link_to(cluster: &Cluster, id: &str) -> PeerLink {
    let address = cluster.node(id).address().to_owned();
    PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key())
}

#[tokio::test]
async fn two_hundred_flipped_bits_are_found_and_repaired_on_request() {
    let cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    let link = link_to(&cluster, "C");
    let held = link.list_copies(PATIENCE).await.expect("listed");
    assert_eq!(held, cluster.node("C").store().ids());
    let mut random = fastrand::Rng::with_seed(1);
    for id in held.iter().cycle().take(200) {
        assert!(!link.replicate(id, PATIENCE).await.expect("checked"), "a whole one stays");
        let folder = copies(&cluster, "C").join(id.to_string());
        let path = folder.join(&Cache::open(&folder).expect("a copy").manifest().partitions[0].file);
        let whole = fs::read(&path).expect("its file");
        let (mut damaged, bit) = (whole.clone(), random.usize(..whole.len() * 8));
        damaged[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, damaged).expect("written");
        // The node may be making it by itself at this moment.
        until("it is made again", async || link.replicate(id, PATIENCE).await.map(drop).map_err(|why| why.message))
            .await;
        assert!(fs::read(&path).expect("its file") == whole, "bit {bit} of {id}");
    }
    check_whole(&cluster, "afterwards").await;
}

#[tokio::test]
async fn copies_stay_in_their_team_and_the_last_one_is_neither_deleted_nor_damaged_in_silence() {
    let mut cluster = started(json!({ "threads": 1 })).await;
    until_copied(&cluster, "BCDEF").await;
    remove_data_set(&cluster);
    let (link, own, pinks) =
        (link_to(&cluster, "B"), cluster.node("B").store().ids()[0], cluster.node("D").store().ids()[0]);
    let refused = link.replicate(&pinks, PATIENCE).await.expect_err("of another team");
    assert!(refused.message.contains("no partition of team green"), "{refused}");
    assert!(!link.delete_copy(&pinks, PATIENCE).await.expect("there is none"));
    assert!(link.delete_copy(&own, PATIENCE).await.expect("C has one"));
    cluster.kill("C");
    until("C is away", async || if cluster.member("C").await.state == "ready" { Err("ready".into()) } else { Ok(()) })
        .await;
    let refused = link.delete_copy(&own, PATIENCE).await.expect_err("the last");
    assert!(refused.message.contains("may be the last") && copied(&cluster, "B")[&own], "{refused}");
    damage(&copies(&cluster, "B"));
    link.replicate(&own, PATIENCE).await.expect_err("nobody has it");
    until("it is shown", async || {
        let partitions = cluster.status("A").await.partitions;
        if partitions[0].quarantined == ["B".into()] { Ok(()) } else { Err(format!("{partitions:#?}")) }
    })
    .await;
}
