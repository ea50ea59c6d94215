//! Tests datasets that are added to a running cluster. They are queried, changed, exported and removed during queries
//! and node failures, and changed on both sides of a split.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_client::Client;
use overlay_client::datasets::{UploadCount, new_change_id};
use overlay_cluster::datasets::DatasetEntry;
use overlay_core::api::failure::Failure;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::{Cache, Dataset, PartitionReplica};
use overlay_transport::services::{AddOutcome, DatasetAddition, DatasetEdit, UploadFragment};
use serde_json::json;

use crate::membership::succession::{client, wait_until_led_by};
use crate::queries::datasets::range_on_table;
use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup, ZONES, ingest, wait_until};
use crate::support::oracle::{Oracle, OracleQuery};
use crate::support::rows::assert_same;

const COLUMNS: &[&str] = &["utc", "full_aqs_id", "parameter", "concentration"];

/// A generated directory of CSV files with its cache, and an oracle for its rows.
struct GeneratedDataset {
    root: PathBuf,
    oracle: Oracle,
}

fn generate_dataset(dir: &Path, name: &str, from: &str, days: u32, seed: u64) -> GeneratedDataset {
    let root = dir.join(name);
    let from = from.parse().expect("a date");
    generate(&root, &GenerateOptions { days, sites: 6, seed, from, ..GenerateOptions::default() }).expect("generated");
    ingest(&root, ZONES);
    let oracle = Oracle::read(&root);
    GeneratedDataset { root, oracle }
}

fn addition(name: &str, tags: &[&str]) -> DatasetAddition {
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    DatasetAddition {
        name: name.to_owned(),
        partitions: Vec::new(),
        tags,
        team: None,
        replace: false,
        change: new_change_id().expect("an id"),
    }
}

async fn add(
    client: &Client,
    dataset: &GeneratedDataset,
    addition: DatasetAddition,
) -> Result<(AddOutcome, UploadCount), Failure> {
    let cache = Arc::new(Cache::open(dataset.root.join(".overlay")).expect("a cache"));
    let partitions = cache.manifest().partitions.iter().map(|entry| entry.id).collect();
    let (sent, addition) = (UploadCount::default(), DatasetAddition { partitions, ..addition });
    client.add_dataset(&cache, addition, &sent).await.map(|outcome| (outcome, sent))
}

async fn edit(client: &Client, name: &str, edit: DatasetEdit) -> Result<u32, Failure> {
    client.edit_dataset(name, &edit, new_change_id()?).await
}

async fn list(client: &Client) -> Vec<(String, DatasetEntry)> {
    client.node().datasets().list().await.expect("a list")
}

/// Asserts that the table has exactly the oracles' rows, by range query and by SQL.
async fn check_rows(client: &Client, table: &str, oracles: &[&Oracle], label: &str) {
    let query = OracleQuery { columns: COLUMNS, ..OracleQuery::default() };
    let mut expected: Vec<String> = oracles.iter().flat_map(|oracle| oracle.expected_rows(&query)).collect();
    expected.sort();
    let result = collect_result(client, range_on_table(table, &query))
        .await
        .unwrap_or_else(|failure| panic!("{label}: {failure:?}"));
    assert_same(&result.rows, &expected, label);
    let count = collect_result(client, sql(&format!("SELECT count(utc) FROM \"{table}\""))).await.expect(label);
    assert_eq!(count.rows, [expected.len().to_string()], "{label}");
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_changes_and_removes_dataset_in_running_cluster() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = client(&cluster, "ABECDF");
    // The added days lie before, within and after the teams' date ranges.
    let first = generate_dataset(cluster.dir(), "first", "20200808", 4, 3);
    let (outcome, sent) = add(&cluster_client, &first, addition("fire", &["smoke"])).await.expect("added");
    assert_eq!((outcome.summary.days_added, outcome.summary.version, outcome.nodes_notified), (4, 1, 6));
    assert!(outcome.replicas == 2 && sent.partitions.load(Ordering::Relaxed) == 4, "{outcome:?}");
    check_rows(&cluster_client, "fire", &[&first.oracle], "immediately after adding").await;

    let (outcome, sent) = add(&cluster_client, &first, addition("fire", &["smoke"])).await.expect("nothing to do");
    assert!(outcome.summary.is_unchanged() && sent.bytes.load(Ordering::Relaxed) == 0, "{outcome:?}");
    let more = generate_dataset(cluster.dir(), "more", "20200920", 8, 4);
    let (outcome, _) = add(&cluster_client, &more, addition("fire", &[])).await.expect("added");
    assert_eq!((outcome.summary.days, outcome.summary.version), (12, 2));
    check_rows(&cluster_client, "fire", &[&first.oracle, &more.oracle], "with more days").await;
    check_rows(&cluster_client, "fire@1", &[&first.oracle], "the version before").await;
    let by_name = async |name| {
        collect_result(&cluster_client, range_on_table(name, &OracleQuery::default()))
            .await
            .map(|result| result.rows)
            .ok()
    };
    assert!(by_name("fire@2").await == by_name("fire").await && by_name("fire@3").await.is_none());
    let both = "SELECT count(*) FROM (SELECT utc FROM fire UNION ALL SELECT utc FROM observations)";
    let all = first.oracle.rows.len() + more.oracle.rows.len() + cluster.oracle.rows.len();
    assert_eq!(collect_result(&cluster_client, sql(both)).await.expect("the query succeeds").rows, [all.to_string()]);
    let (outcome, _) =
        add(&cluster_client, &more, DatasetAddition { replace: true, ..addition("fire", &[]) }).await.unwrap();
    assert_eq!((outcome.summary.days_removed, outcome.summary.days, outcome.summary.version), (4, 8, 3));
    check_rows(&cluster_client, "fire", &[&more.oracle], "only the days of the new directory").await;

    let tags = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<String>>();
    edit(&cluster_client, "fire", DatasetEdit::Tag { added: tags("west"), removed: tags("smoke") })
        .await
        .expect("tagged");
    assert_eq!(edit(&cluster_client, "fire", DatasetEdit::Rename("smoke".into())).await.expect("renamed"), 6);
    // Every node has the full catalog, and has persisted it.
    for id in ["B", "F"] {
        let entries = list(&cluster.client_of(id)).await;
        assert_eq!((entries.len(), entries[0].0.as_str(), &entries[0].1.tags), (1, "smoke", &tags("west")));
    }
    for (name, pattern) in [
        ("observations", "defined in the configuration"),
        ("Fire!", "expected a lower-case letter"),
        ("select@2", "expected a lower-case letter"),
    ] {
        let rejected = add(&cluster_client, &first, addition(name, &[])).await.expect_err("the request is rejected");
        assert!(rejected.reason_code() == "DATASET" && rejected.message.contains(pattern), "{rejected:?}");
    }
    let rejected = edit(&cluster_client, "fire", DatasetEdit::Remove).await.expect_err("the dataset was renamed");
    assert_eq!(rejected.reason_code(), "DATASET");

    // Restart all nodes.
    for id in cluster.ids() {
        cluster.drain(id.as_str()).await;
    }
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    let cluster_client = client(&cluster, "ABECDF");
    check_rows(&cluster_client, "smoke", &[&more.oracle], "after a restart").await;

    edit(&cluster_client, "smoke", DatasetEdit::Remove).await.expect("removed");
    let gone = collect_result(&cluster_client, sql("SELECT count(*) FROM smoke")).await.err().expect("it is gone");
    assert!(gone.message.contains("smoke"), "{gone:?}");
    assert!(list(&cluster_client).await.is_empty());
}

/// An acknowledged write survives the loss of the Leader that accepted it, and of any other node.
#[tokio::test(flavor = "multi_thread")]
async fn added_dataset_survives_loss_of_leader() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = client(&cluster, "ABECDF");
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 6, 5);
    add(&cluster_client, &fire, addition("fire", &[])).await.expect("added");
    cluster.kill("A");
    check_rows(&cluster_client, "fire", &[&fire.oracle], "the Leader is gone").await;
    wait_until_led_by(&cluster, "B", "BCDEF").await;
    let later = generate_dataset(cluster.dir(), "later", "20200828", 2, 6);
    add(&cluster_client, &later, addition("fire", &[])).await.expect("the next Leader accepts writes");
    // The original Leader learns of the write when it returns.
    cluster.start_node(&"A".into()).await;
    wait_until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.wait_until_complete().await;
    let cluster_client = client(&cluster, "ABECDF");
    check_rows(&cluster_client, "fire", &[&fire.oracle, &later.oracle], "the first Leader is back").await;
    cluster.kill("F");
    check_rows(&cluster_client, "fire", &[&fire.oracle, &later.oracle], "a replica node is gone").await;
}

/// Two contents alternate under one name. Each result must be exactly one of them.
#[tokio::test(flavor = "multi_thread")]
async fn result_never_mixes_versions() {
    let cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = cluster.client();
    let first_data = generate_dataset(cluster.dir(), "one", "20200818", 5, 7);
    let second_data = generate_dataset(cluster.dir(), "other", "20200818", 5, 8);
    let counts = [first_data.oracle.rows.len(), second_data.oracle.rows.len()];
    assert_ne!(counts[0], counts[1]);
    add(&cluster_client, &first_data, addition("fire", &[])).await.expect("added");
    let (mut seen, mut completed) = (BTreeSet::new(), 0);
    let queries = async {
        while completed < 300 || seen.len() < 2 {
            let text = if completed % 2 == 0 { "count(utc)" } else { "sum(one) FROM (SELECT 1 AS one, utc" };
            let closing = if completed % 2 == 0 { "" } else { ")" };
            let result = collect_result(&cluster_client, sql(&format!("SELECT {text} FROM fire{closing}")))
                .await
                .expect("the query succeeds");
            let count: usize = result.rows[0].parse().expect("a number");
            assert!(counts.contains(&count), "{count} rows match no version; expected one of {counts:?}");
            seen.insert(count);
            completed += 1;
        }
    };
    let changing = async {
        for dataset in [&second_data, &first_data].into_iter().cycle() {
            let (outcome, _) =
                add(&cluster.client(), dataset, DatasetAddition { replace: true, ..addition("fire", &[]) })
                    .await
                    .expect("added");
            assert_eq!(outcome.summary.days_replaced, 5);
        }
    };
    tokio::select! {
        () = queries => {}
        () = changing => unreachable!("the writer never finishes"),
    }
}

/// Resumes an upload that was interrupted in the middle of a partition.
#[tokio::test(flavor = "multi_thread")]
async fn resumed_upload_skips_data_already_sent() {
    let cluster = Cluster::start(Setup::default()).await;
    let cluster_client = cluster.client();
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 10, 9);
    let cache = Cache::open(fire.root.join(".overlay")).expect("a cache");
    let entries = &cache.manifest().partitions;
    let datasets = cluster_client.node().datasets().clone();
    let send = async |day: usize, part: usize| {
        let copy = PartitionReplica::from_cache(&cache, &entries[day]).expect("a replica");
        let file = copy.file()[..copy.file().len() / part].to_vec();
        let (partition, head) = (copy.id(), Some(copy.header().to_bytes()));
        let fragment = UploadFragment { partition, head, offset: 0, file: file.into(), team: None };
        datasets.upload(fragment).await
    };
    for day in 0..9 {
        send(day, 1).await.expect("the upload is accepted");
    }
    send(9, 2).await.expect("half of the partition is accepted");
    let (_, sent) = add(&cluster_client, &fire, addition("fire", &[])).await.expect("added");
    let (sent, all) = (sent.bytes.load(Ordering::Relaxed), entries.iter().map(|entry| entry.file_bytes).sum::<u64>());
    println!("of {all} bytes, 95% of which were already uploaded, {sent} were sent");
    assert!(sent > 0 && sent * 100 <= all * 15, "{sent} of {all}");
    check_rows(&cluster_client, "fire", &[&fire.oracle], "after the resumed upload").await;

    // A malformed upload is rejected, and existing partitions are unaffected.
    let copy = PartitionReplica::from_cache(&cache, &entries[0]).expect("a replica");
    let second_data = entries[1].id;
    let head = Some(copy.header().to_bytes());
    let wrong = UploadFragment { partition: second_data, head, offset: 0, file: Default::default(), team: None };
    assert_eq!(
        datasets.upload(wrong.clone()).await.err().map(|failure| failure.reason_code()),
        None,
        "the partition already exists"
    );
    let unknown = overlay_core::PartitionId { digest: 7, ..second_data };
    let rejected = datasets
        .upload(UploadFragment { partition: unknown, ..wrong.clone() })
        .await
        .expect_err("the request is rejected");
    assert_eq!(rejected.reason_code(), "MALFORMED");
    let rejected = datasets.upload(UploadFragment { head: Some(b"{}".to_vec()), partition: unknown, ..wrong }).await;
    assert_eq!(rejected.expect_err("the request is rejected").reason_code(), "MALFORMED");
    let missing = DatasetAddition { partitions: vec![unknown], ..addition("other", &[]) };
    assert_eq!(datasets.add(&missing).await.expect_err("it was not sent").reason_code(), "NO_COPY");
}

/// Each side has its own Leader and adds partitions to the same dataset. Nothing is lost, and the conflict is not
/// resolved automatically.
#[tokio::test(flavor = "multi_thread")]
async fn conflicting_writes_across_split_are_kept_until_resolved() {
    let setup = Setup { adopt_links: false, ..Setup::default() };
    let mut cluster = Cluster::start(setup).await;
    let (west, east) = (
        generate_dataset(cluster.dir(), "west", "20200812", 3, 10),
        generate_dataset(cluster.dir(), "east", "20200825", 3, 11),
    );
    // Without A and B there is no route between C and the others.
    cluster.kill("A");
    wait_until_led_by(&cluster, "B", "BCDEF").await;
    cluster.kill("B");
    wait_until_led_by(&cluster, "C", "C").await;
    wait_until_led_by(&cluster, "E", "DEF").await;
    add(&cluster.client_of("C"), &west, addition("fire", &[])).await.expect("C leads itself");
    add(&cluster.client_of("E"), &east, addition("fire", &[])).await.expect("E leads the others");
    // Both sides also write one day of another dataset, and disagree about some of its rows.
    let (ours, theirs) = (generate_dataset(cluster.dir(), "ours", "20200812", 1, 14), cluster.dir().join("theirs"));
    let line = |root: &Path| std::fs::read_to_string(root.join("data/20200812/20200812-01.csv")).expect("a file");
    let first = line(&ours.root).lines().next().expect("a row").to_owned();
    let moved = format!("\"1.5\",{}", first.split_once(',').expect("fields").1);
    let other_site = format!("{},\"840\"", first.rsplit_once(',').expect("fields").0);
    std::fs::create_dir_all(theirs.join("data/20200812")).expect("a directory");
    std::fs::write(theirs.join("data/20200812/20200812-01.csv"), format!("{moved}\n{other_site}\n"))
        .expect("the write succeeds");
    ingest(&theirs, ZONES);
    let theirs = GeneratedDataset { oracle: Oracle::read(&theirs), root: theirs };
    add(&cluster.client_of("C"), &ours, addition("smoke", &[])).await.expect("added");
    let on_pink = DatasetAddition { team: Some("pink".into()), ..addition("smoke", &[]) };
    add(&cluster.client_of("E"), &theirs, on_pink).await.expect("added");
    cluster.start_node(&"B".into()).await;
    cluster.start_node(&"A".into()).await;
    wait_until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.wait_until_complete().await;
    let cluster_client = cluster.client();
    wait_until("A has both sides' entries", async || match list(&cluster_client).await.len() {
        4 => Ok(()),
        entries => Err(format!("{entries} entries")),
    })
    .await;
    let rejected = add(&cluster_client, &west, addition("fire", &[])).await.expect_err("the conflict is unresolved");
    assert_eq!(rejected.reason_code(), "DATASET_CONFLICT");
    check_rows(&cluster_client, "fire@C", &[&west.oracle], "one side").await;
    check_rows(&cluster_client, "fire@E", &[&east.oracle], "the other").await;
    let hidden =
        collect_result(&cluster_client, sql("SELECT count(*) FROM fire")).await.err().expect("the name is ambiguous");
    assert!(hidden.message.contains("fire@"), "{hidden:?}");
    edit(&cluster_client, "fire", DatasetEdit::Resolve { keep: None, replace: false })
        .await
        .expect("both sides are merged");
    check_rows(&cluster_client, "fire", &[&west.oracle, &east.oracle], "both").await;

    let resolve = |keep: Option<&str>| DatasetEdit::Resolve { keep: keep.map(str::to_owned), replace: false };
    let rejected = edit(&cluster_client, "smoke", resolve(None)).await.expect_err("one row differs");
    assert_eq!((rejected.reason_code(), rejected.dates.as_slice()), ("DATASET_CONFLICT", &["20200812".to_owned()][..]));
    edit(&cluster_client, "smoke", resolve(Some("E"))).await.expect("E decides that row");
    let merged =
        collect_result(&cluster_client, sql("SELECT count(*), min(latitude) FROM smoke")).await.expect("a result");
    assert_eq!(merged.rows, [format!("{}|1.5", ours.oracle.rows.len() + 1)]);
}

/// The dead member stays in the placement for `repair_after_s`, but a write must not count on it.
#[tokio::test(flavor = "multi_thread")]
async fn write_gets_all_its_replicas_while_a_member_is_down() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let fire = generate_dataset(cluster.dir(), "fire", "20200901", 8, 15);
    cluster.kill("F");
    let (outcome, _) = add(&cluster.client(), &fire, addition("fire", &[])).await.expect("added");
    assert_eq!((outcome.replicas, outcome.nodes_notified), (2, 5));
}

/// The first attempt of each write is committed, but its response never reaches the client.
#[tokio::test(flavor = "multi_thread")]
async fn retry_at_the_next_leader_returns_the_original_outcome() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let (cluster_client, fire) =
        (client(&cluster, "ABECDF"), generate_dataset(cluster.dir(), "fire", "20200818", 2, 13));
    let (adding, rename) = (addition("fire", &[]), DatasetEdit::Rename("smoke".into()));
    let [renaming, removing] = [(); 2].map(|()| new_change_id().expect("an id"));
    let (first, _) = add(&cluster_client, &fire, adding.clone()).await.expect("added");
    cluster_client.edit_dataset("fire", &rename, renaming).await.expect("renamed");
    cluster_client.edit_dataset("smoke", &DatasetEdit::Remove, removing).await.expect("removed");
    add(&cluster_client, &fire, addition("smoke", &[])).await.expect("created again");
    cluster.kill("A");

    assert_eq!(add(&cluster_client, &fire, adding).await.expect("recognised").0.summary, first.summary);
    cluster_client.edit_dataset("fire", &rename, renaming).await.expect("recognised");
    cluster_client.edit_dataset("smoke", &DatasetEdit::Remove, removing).await.expect("recognised");
    let names: Vec<String> = list(&cluster_client).await.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["smoke"], "no write is applied twice");
}

/// The files that `export` fetches are identical to the uploaded ones, and can be read as a cache.
#[tokio::test(flavor = "multi_thread")]
async fn exported_files_are_byte_identical() {
    let cluster = Cluster::start(Setup::default()).await;
    let cluster_client = cluster.client();
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 3, 12);
    add(&cluster_client, &fire, addition("fire", &[])).await.expect("added");
    let cache = Cache::open(fire.root.join(".overlay")).expect("a cache");
    for entry in &cache.manifest().partitions {
        let copy = cluster_client.partition(&entry.id).await.expect("a replica");
        assert_eq!(copy.file(), PartitionReplica::from_cache(&cache, entry).expect("a replica").file());
    }
    assert!(Dataset::open(&fire.root).is_ok());
}

/// Each version adds a day. No result may be older than the version that was acknowledged when its query started.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn host_cache_never_returns_stale_version() {
    let cluster = crate::queries::host_cache::start_with_host_cache().await;
    let cache = overlay::node::runtime::host_cache::open(&crate::support::cluster::parse_config(&cluster.config_json))
        .expect("the host cache is enabled");
    let (client, spec) = (cluster.client(), sql("SELECT count(utc) FROM fire"));
    let [acknowledged, completed, hits] = [0; 3].map(AtomicUsize::new);
    let add_day = async |day: usize| {
        let more = generate_dataset(cluster.dir(), &format!("day {day}"), &format!("202008{}", 15 + day), 1, 7);
        add(&client, &more, addition("fire", &[])).await.expect("added");
        acknowledged.fetch_add(more.oracle.rows.len(), Ordering::SeqCst);
    };
    add_day(0).await;
    let query_loop = async |from_shared_memory: bool| loop {
        let at_least = acknowledged.load(Ordering::SeqCst);
        let (rows, is_hit) =
            match if from_shared_memory { client.cached(&cache, &spec, Duration::ZERO).await } else { None } {
                Some(found) => (crate::support::rows::row_strings(&found.rows[0].to_batch().expect("a row")), true),
                None => collect_result(&client, spec.clone())
                    .await
                    .map(|read| (read.rows, read.footer.is_cached))
                    .expect("the query succeeds"),
            };
        assert!(rows[0].parse::<usize>().expect("a count") >= at_least, "{rows:?} after {at_least} were acknowledged");
        hits.fetch_add(is_hit.into(), Ordering::Relaxed);
        completed.fetch_add(1, Ordering::Relaxed);
    };
    let changing = async {
        for day in 1..=10 {
            add_day(day).await;
            wait_until("another thousand queries have run", async || match completed.load(Ordering::Relaxed) {
                count if count >= day * 1_000 => Ok(()),
                count => Err(format!("{count} in all")),
            })
            .await;
        }
    };
    tokio::select! {
        _ = futures::future::join_all([query_loop(true), query_loop(true), query_loop(true), query_loop(false)]) => {}
        () = changing => {}
    }
    println!("{completed:?} queries, {hits:?} of them hits");
    assert!(hits.into_inner() > 9_000);
}
