//! Tests tables that are imported into a running cluster. They are queried, changed, exported and removed during
//! queries and node failures, and changed on both sides of a split.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_client::Client;
use overlay_client::tables::{UploadCount, new_change_id};
use overlay_cluster::tables::TableEntry;
use overlay_core::api::failure::Failure;
use overlay_ingest::Dataset;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_storage::{PartitionDir, PartitionReplica};
use overlay_transport::services::{TableEdit, TableWrite, UploadFragment, WriteOutcome};
use serde_json::json;

use crate::membership::succession::{client, wait_until_led_by};
use crate::queries::datasets::range_on_table;
use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup, TEST_LAYOUT, ingest, wait_until};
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
    let from = from.parse().expect("the date is valid");
    generate(&root, &GenerateOptions { days, sites: 6, seed, from, ..GenerateOptions::default() })
        .expect("the dataset can be generated");
    ingest(&root, TEST_LAYOUT);
    let oracle = Oracle::read(&root);
    GeneratedDataset { root, oracle }
}

fn table_write(name: &str, tags: &[&str]) -> TableWrite {
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    TableWrite {
        name: name.to_owned(),
        schema: overlay_core::observations::table(),
        partitions: Vec::new(),
        sources: Default::default(),
        tags,
        team: None,
        billed_team: None,
        idempotency_key: None,
        skips_expired_rows: false,
        unstated_columns: Default::default(),
        replace: false,
        change: new_change_id().expect("a change id can be generated"),
    }
}

async fn add(
    client: &Client,
    dataset: &GeneratedDataset,
    table_write: TableWrite,
) -> Result<(WriteOutcome, UploadCount), Failure> {
    let cache = Arc::new(PartitionDir::open(dataset.root.join(".overlay")).expect("the cache can be opened"));
    let partitions = cache.manifest().partitions.iter().map(|entry| entry.id).collect();
    let upload_count = UploadCount::default();
    let table_write = TableWrite { partitions, ..table_write };
    client.write_table(&cache, table_write, &upload_count).await.map(|outcome| (outcome, upload_count))
}

async fn edit(client: &Client, name: &str, edit: TableEdit) -> Result<u32, Failure> {
    client.edit_table(name, &edit, new_change_id()?).await
}

/// Returns the entries other than that of the configured table.
async fn list(client: &Client) -> Vec<(String, TableEntry)> {
    let entries = client.node().tables().list().await.expect("the node lists its tables");
    entries.into_iter().filter(|(_, entry)| entry.origin != overlay_cluster::tables::Origin::Configured).collect()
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
async fn imports_changes_and_removes_table_in_running_cluster() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = client(&cluster, "ABECDF");
    // The added days lie before, within and after the teams' date ranges.
    let first = generate_dataset(cluster.dir(), "first", "20200808", 4, 3);
    let (outcome, sent) =
        add(&cluster_client, &first, table_write("fire", &["smoke"])).await.expect("the table is imported");
    assert_eq!((outcome.summary.days_added, outcome.summary.version), (4, 1));
    assert!((4..=6).contains(&outcome.nodes_notified), "a majority has the change: {outcome:?}");
    assert!(outcome.replicas == 2 && sent.partitions.load(Ordering::Relaxed) == 4, "{outcome:?}");
    check_rows(&cluster_client, "fire", &[&first.oracle], "immediately after adding").await;

    let (outcome, sent) =
        add(&cluster_client, &first, table_write("fire", &["smoke"])).await.expect("repeating the write succeeds");
    assert!(outcome.summary.is_unchanged() && sent.bytes.load(Ordering::Relaxed) == 0, "{outcome:?}");
    let second = generate_dataset(cluster.dir(), "more", "20200920", 8, 4);
    let (outcome, _) = add(&cluster_client, &second, table_write("fire", &[])).await.expect("the table is imported");
    assert_eq!((outcome.summary.days, outcome.summary.version), (12, 2));
    check_rows(&cluster_client, "fire", &[&first.oracle, &second.oracle], "with more days").await;
    check_rows(&cluster_client, "fire@1", &[&first.oracle], "the version before").await;
    let rows_of_table = async |name| {
        collect_result(&cluster_client, range_on_table(name, &OracleQuery::default()))
            .await
            .map(|result| result.rows)
            .ok()
    };
    assert!(rows_of_table("fire@2").await == rows_of_table("fire").await && rows_of_table("fire@3").await.is_none());
    let union_sql = "SELECT count(*) FROM (SELECT utc FROM fire UNION ALL SELECT utc FROM observations)";
    let total_rows = first.oracle.rows.len() + second.oracle.rows.len() + cluster.oracle.rows.len();
    assert_eq!(
        collect_result(&cluster_client, sql(union_sql)).await.expect("the query succeeds").rows,
        [total_rows.to_string()]
    );
    let (outcome, _) =
        add(&cluster_client, &second, TableWrite { replace: true, ..table_write("fire", &[]) }).await.unwrap();
    assert_eq!((outcome.summary.days_removed, outcome.summary.days, outcome.summary.version), (4, 8, 3));
    check_rows(&cluster_client, "fire", &[&second.oracle], "only the days of the new directory").await;

    let tags = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<String>>();
    edit(&cluster_client, "fire", TableEdit::Tag { added: tags("west"), removed: tags("smoke") })
        .await
        .expect("the tags are changed");
    let nodes = edit(&cluster_client, "fire", TableEdit::Rename("smoke".into())).await.expect("the table is renamed");
    assert!((4..=6).contains(&nodes), "{nodes} nodes are not a majority");
    for id in ["B", "F"] {
        wait_until("the nodes outside the majority have the change too", async || {
            let entries = list(&cluster.client_of(id)).await;
            let tables = Vec::from_iter(entries.iter().map(|(name, entry)| (name.as_str(), &entry.tags)));
            if tables == [("smoke", &tags("west"))] { Ok(()) } else { Err(format!("{id} has {tables:?}")) }
        })
        .await;
    }
    for (name, pattern) in [("Fire!", "expected a lower-case letter"), ("select@2", "expected a lower-case letter")] {
        let rejected = add(&cluster_client, &first, table_write(name, &[])).await.expect_err("the request is rejected");
        assert!(
            rejected.reason_code() == "INVALID_TABLE_REQUEST" && rejected.message.contains(pattern),
            "{rejected:?}"
        );
    }
    let rename = TableEdit::Rename("observations".into());
    let rejected = edit(&cluster_client, "smoke", rename).await.expect_err("the name is taken");
    assert!(rejected.message.contains("in the configuration"), "{rejected:?}");
    let rejected = edit(&cluster_client, "fire", TableEdit::Remove).await.expect_err("the table was renamed");
    assert_eq!(rejected.reason_code(), "INVALID_TABLE_REQUEST");

    // Restart all nodes.
    for id in cluster.ids() {
        cluster.drain(id.as_str()).await;
    }
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    let cluster_client = client(&cluster, "ABECDF");
    check_rows(&cluster_client, "smoke", &[&second.oracle], "after a restart").await;

    edit(&cluster_client, "smoke", TableEdit::Remove).await.expect("the table is removed");
    let failure =
        collect_result(&cluster_client, sql("SELECT count(*) FROM smoke")).await.err().expect("the table was removed");
    assert!(failure.message.contains("smoke"), "{failure:?}");
    assert!(list(&cluster_client).await.is_empty());
}

/// An acknowledged write survives the loss of the Leader that accepted it, and of any other node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn imported_table_survives_loss_of_leader() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = client(&cluster, "ABECDF");
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 6, 5);
    add(&cluster_client, &fire, table_write("fire", &[])).await.expect("the table is imported");
    cluster.kill("A");
    check_rows(&cluster_client, "fire", &[&fire.oracle], "the Leader is gone").await;
    wait_until_led_by(&cluster, "B", "BCDEF").await;
    let later = generate_dataset(cluster.dir(), "later", "20200828", 2, 6);
    add(&cluster_client, &later, table_write("fire", &[])).await.expect("the next Leader accepts writes");
    // The original Leader learns of the write when it returns.
    cluster.start_node(&"A".into()).await;
    wait_until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.wait_until_complete().await;
    let cluster_client = client(&cluster, "ABECDF");
    check_rows(&cluster_client, "fire", &[&fire.oracle, &later.oracle], "the first Leader is back").await;
    cluster.kill("F");
    check_rows(&cluster_client, "fire", &[&fire.oracle, &later.oracle], "a replica node is gone").await;
}

/// A writer keeps replacing a table with one of two sets of rows. Each result must match exactly one of the sets.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn result_never_mixes_versions() {
    let cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = cluster.client();
    let first_data = generate_dataset(cluster.dir(), "one", "20200818", 5, 7);
    let second_data = generate_dataset(cluster.dir(), "other", "20200818", 5, 8);
    let counts = [first_data.oracle.rows.len(), second_data.oracle.rows.len()];
    assert_ne!(counts[0], counts[1]);
    add(&cluster_client, &first_data, table_write("fire", &[])).await.expect("the table is imported");
    let mut counts_seen = BTreeSet::new();
    let mut completed = 0;
    let queries = async {
        while completed < 300 || counts_seen.len() < 2 {
            let text = if completed % 2 == 0 { "count(utc)" } else { "sum(one) FROM (SELECT 1 AS one, utc" };
            let closing = if completed % 2 == 0 { "" } else { ")" };
            let result = collect_result(&cluster_client, sql(&format!("SELECT {text} FROM fire{closing}")))
                .await
                .expect("the query succeeds");
            let count: usize = result.rows[0].parse().expect("the count is a number");
            assert!(counts.contains(&count), "{count} rows match no version; expected one of {counts:?}");
            counts_seen.insert(count);
            completed += 1;
        }
    };
    let writer = async {
        for dataset in [&second_data, &first_data].into_iter().cycle() {
            let (outcome, _) =
                add(&cluster.client(), dataset, TableWrite { replace: true, ..table_write("fire", &[]) })
                    .await
                    .expect("the table is imported");
            assert_eq!(outcome.summary.days_replaced, 5);
        }
    };
    tokio::select! {
        () = queries => {}
        () = writer => unreachable!("the writer never finishes"),
    }
}

/// Resumes an upload that was interrupted in the middle of a partition.
#[tokio::test(flavor = "multi_thread")]
async fn resumed_upload_skips_data_already_sent() {
    let cluster = Cluster::start(Setup::default()).await;
    let cluster_client = cluster.client();
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 10, 9);
    let cache = PartitionDir::open(fire.root.join(".overlay")).expect("the cache can be opened");
    let entries = &cache.manifest().partitions;
    let tables = cluster_client.node().tables().clone();
    let send = async |day: usize, divisor: usize| {
        let replica = PartitionReplica::from_dir(&cache, &entries[day]).expect("the replica is readable");
        let file = replica.file()[..replica.file().len() / divisor].to_vec();
        let partition = replica.id();
        let manifest = Some(replica.header().to_bytes());
        let fragment = UploadFragment { partition, manifest, offset: 0, data: file.into(), team: None };
        tables.upload(fragment).await
    };
    for day in 0..9 {
        send(day, 1).await.expect("the upload is accepted");
    }
    send(9, 2).await.expect("half of the partition is accepted");
    let (_, sent) = add(&cluster_client, &fire, table_write("fire", &[])).await.expect("the table is imported");
    let sent_bytes = sent.bytes.load(Ordering::Relaxed);
    let total_bytes = entries.iter().map(|entry| entry.file_bytes).sum::<u64>();
    println!("of {total_bytes} bytes, 95% of which were already uploaded, {sent_bytes} were sent");
    assert!(sent_bytes > 0 && sent_bytes * 100 <= total_bytes * 15, "{sent_bytes} of {total_bytes}");
    check_rows(&cluster_client, "fire", &[&fire.oracle], "after the resumed upload").await;

    // A malformed upload is rejected, and existing partitions are unaffected.
    let replica = PartitionReplica::from_dir(&cache, &entries[0]).expect("the replica is readable");
    let existing_id = entries[1].id;
    let manifest = Some(replica.header().to_bytes());
    let mismatched =
        UploadFragment { partition: existing_id, manifest, offset: 0, data: Default::default(), team: None };
    assert_eq!(
        tables.upload(mismatched.clone()).await.err().map(|failure| failure.reason_code()),
        None,
        "the partition already exists"
    );
    let unknown_id = overlay_core::PartitionId { digest: 7, ..existing_id };
    let rejected = tables
        .upload(UploadFragment { partition: unknown_id, ..mismatched.clone() })
        .await
        .expect_err("the request is rejected");
    assert_eq!(rejected.reason_code(), "MALFORMED");
    let rejected =
        tables.upload(UploadFragment { manifest: Some(b"{}".to_vec()), partition: unknown_id, ..mismatched }).await;
    assert_eq!(rejected.expect_err("the request is rejected").reason_code(), "MALFORMED");
    let missing = TableWrite { partitions: vec![unknown_id], ..table_write("other", &[]) };
    assert_eq!(
        tables.write(&missing).await.expect_err("the partition was never uploaded").reason_code(),
        "REPLICA_UNAVAILABLE"
    );
}

/// During a network split, each side has its own Leader and adds partitions to the same table. Nothing is lost, and
/// the later side wins in a row that differs.
#[tokio::test(flavor = "multi_thread")]
async fn writes_on_both_sides_of_a_split_are_merged() {
    let setup = Setup { adopt_links: false, ..Setup::default() };
    let mut cluster = Cluster::start_with_overrides(setup, |config| config["write_mode"] = "available".into()).await;
    let west = generate_dataset(cluster.dir(), "west", "20200812", 3, 10);
    let east = generate_dataset(cluster.dir(), "east", "20200825", 3, 11);
    // Without A and B there is no route between C and the others.
    cluster.kill("A");
    wait_until_led_by(&cluster, "B", "BCDEF").await;
    cluster.kill("B");
    wait_until_led_by(&cluster, "C", "C").await;
    wait_until_led_by(&cluster, "E", "DEF").await;
    add(&cluster.client_of("C"), &west, table_write("fire", &[]))
        .await
        .expect("C accepts the write as Leader of its side");
    add(&cluster.client_of("E"), &east, table_write("fire", &[]))
        .await
        .expect("E accepts the write as Leader of its side");
    // Both sides also write one day of another table, and disagree about some of its rows.
    let ours = generate_dataset(cluster.dir(), "ours", "20200812", 1, 14);
    let theirs = cluster.dir().join("theirs");
    let read_csv = |root: &Path| {
        std::fs::read_to_string(root.join("data/20200812/20200812-01.csv")).expect("the file is readable")
    };
    let first_row = read_csv(&ours.root).lines().next().expect("there is at least one row").to_owned();
    let changed_row = format!("\"1.5\",{}", first_row.split_once(',').expect("the row has several fields").1);
    let other_site = format!("{},\"840\"", first_row.rsplit_once(',').expect("the row has several fields").0);
    std::fs::create_dir_all(theirs.join("data/20200812")).expect("the directory can be created");
    std::fs::write(theirs.join("data/20200812/20200812-01.csv"), format!("{changed_row}\n{other_site}\n"))
        .expect("the write succeeds");
    ingest(&theirs, TEST_LAYOUT);
    let theirs = GeneratedDataset { oracle: Oracle::read(&theirs), root: theirs };
    add(&cluster.client_of("C"), &ours, table_write("smoke", &[])).await.expect("the table is imported");
    let on_pink = TableWrite { team: Some("pink".into()), ..table_write("smoke", &[]) };
    add(&cluster.client_of("E"), &theirs, on_pink).await.expect("the table is imported");
    cluster.start_node(&"B".into()).await;
    cluster.start_node(&"A".into()).await;
    wait_until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.wait_until_complete().await;
    let cluster_client = cluster.client();
    check_rows(&cluster_client, "fire", &[&west.oracle, &east.oracle], "both").await;
    let merged = collect_result(&cluster_client, sql("SELECT count(*), min(latitude) FROM smoke"))
        .await
        .expect("the query succeeds");
    assert_eq!(merged.rows, [format!("{}|1.5", ours.oracle.rows.len() + 1)]);
}

/// A dead node stays in the placement for `repair_after_s`, but a write must store its replicas on live nodes.
#[tokio::test(flavor = "multi_thread")]
async fn write_gets_all_its_replicas_while_a_member_is_down() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let fire = generate_dataset(cluster.dir(), "fire", "20200901", 8, 15);
    cluster.kill("F");
    let (outcome, _) = add(&cluster.client(), &fire, table_write("fire", &[])).await.expect("the table is imported");
    assert!(outcome.replicas == 2 && (4..=5).contains(&outcome.nodes_notified), "{outcome:?}");
}

/// The first attempt of each write is committed, but its response never reaches the client.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn retry_at_the_next_leader_returns_the_original_outcome() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let cluster_client = client(&cluster, "ABECDF");
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 2, 13);
    let original_write = table_write("fire", &[]);
    let rename = TableEdit::Rename("smoke".into());
    let [rename_id, remove_id] = [(); 2].map(|()| new_change_id().expect("a change id can be generated"));
    let (first, _) = add(&cluster_client, &fire, original_write.clone()).await.expect("the table is imported");
    cluster_client.edit_table("fire", &rename, rename_id).await.expect("the table is renamed");
    cluster_client.edit_table("smoke", &TableEdit::Remove, remove_id).await.expect("the table is removed");
    add(&cluster_client, &fire, table_write("smoke", &[])).await.expect("the table is created again");
    cluster.kill("A");

    assert_eq!(
        add(&cluster_client, &fire, original_write).await.expect("the next Leader recognizes the retry").0.summary,
        first.summary
    );
    cluster_client.edit_table("fire", &rename, rename_id).await.expect("the next Leader recognizes the retry");
    cluster_client
        .edit_table("smoke", &TableEdit::Remove, remove_id)
        .await
        .expect("the next Leader recognizes the retry");
    let names: Vec<String> = list(&cluster_client).await.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["smoke"], "no write is applied twice");
}

/// The files that `export` fetches are identical to the uploaded ones, and can be read as a cache.
#[tokio::test(flavor = "multi_thread")]
async fn exported_files_are_byte_identical() {
    let cluster = Cluster::start(Setup::default()).await;
    let cluster_client = cluster.client();
    let fire = generate_dataset(cluster.dir(), "fire", "20200818", 3, 12);
    add(&cluster_client, &fire, table_write("fire", &[])).await.expect("the table is imported");
    let cache = PartitionDir::open(fire.root.join(".overlay")).expect("the cache can be opened");
    for entry in &cache.manifest().partitions {
        let replica = cluster_client.download_partition(&entry.id).await.expect("the replica is readable");
        assert_eq!(replica.file(), PartitionReplica::from_dir(&cache, entry).expect("the replica is readable").file());
    }
    assert!(Dataset::open(&fire.root).is_ok());
}

/// Each version adds a day. No result may be older than the version that was acknowledged when its query started.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
async fn host_cache_never_returns_stale_version() {
    let cluster = crate::queries::host_cache::start_with_host_cache().await;
    let cache = overlay_node::query::host_cache::open(&crate::support::cluster::parse_config(&cluster.config_json))
        .expect("the host cache is enabled");
    let client = cluster.client();
    let spec = sql("SELECT count(utc) FROM fire");
    let [acknowledged, completed, hits] = [0; 3].map(AtomicUsize::new);
    let add_day = async |day: usize| {
        let day_data = generate_dataset(cluster.dir(), &format!("day {day}"), &format!("202008{}", 15 + day), 1, 7);
        add(&client, &day_data, table_write("fire", &[])).await.expect("the table is imported");
        acknowledged.fetch_add(day_data.oracle.rows.len(), Ordering::SeqCst);
    };
    add_day(0).await;
    let query_loop = async |from_shared_memory: bool| loop {
        let rows_min = acknowledged.load(Ordering::SeqCst);
        let (rows, is_hit) =
            match if from_shared_memory { client.cached_result(&cache, &spec, Duration::ZERO).await } else { None } {
                Some(cached) => (
                    crate::support::rows::row_strings(&cached.rows[0].to_batch().expect("there is at least one row")),
                    true,
                ),
                None => collect_result(&client, spec.clone())
                    .await
                    .map(|result| (result.rows, result.footer.is_cached))
                    .expect("the query succeeds"),
            };
        assert!(
            rows[0].parse::<usize>().expect("the count is a number") >= rows_min,
            "{rows:?} after {rows_min} were acknowledged"
        );
        hits.fetch_add(is_hit.into(), Ordering::Relaxed);
        completed.fetch_add(1, Ordering::Relaxed);
    };
    let writer = async {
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
        () = writer => {}
    }
    println!("{completed:?} queries, {hits:?} of them hits");
    assert!(hits.into_inner() > 9_000);
}
