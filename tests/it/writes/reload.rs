//! Reingests a dataset while queries run. Every result must come from a single version.
//!
//! In version v, every row of two days has the concentration v, so each row reveals its version.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_storage::Layout;
use serde_json::json;

use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TEST_LAYOUT, TestTopology, ingest, parse_config, wait_until};
use crate::support::csv_text::{CONCENTRATION, cells};
use crate::support::oracle::OracleQuery;

/// Two days of the green team that change together, with an unchanged day between them.
const CHANGED_DAYS: [&str; 2] = ["2020-08-16", "2020-08-18"];
const VERSION_COUNT: u32 = 5;

/// Sets the concentration of every row of the changed days to `version`, without ingesting the files.
fn write_version(root: &Path, version: u32) {
    for day in CHANGED_DAYS {
        for file in fs::read_dir(root.join("data").join(day.replace('-', ""))).expect("the day's directory is readable")
        {
            let path = file.expect("the file is readable").path();
            let text = fs::read_to_string(&path).expect("valid UTF-8");
            let rewrite_line = |line: &str| {
                let mut cells = cells(line);
                cells[CONCENTRATION] = format!("{version}.0");
                let quoted: Vec<String> =
                    cells.iter().map(|cell| format!("\"{}\"", cell.replace('"', "\"\""))).collect();
                quoted.join(",") + "\n"
            };
            fs::write(&path, text.lines().map(rewrite_line).collect::<String>()).expect("the write succeeds");
        }
    }
}

fn write_first_version(root: &Path) {
    write_version(root, 1);
}

/// Queries the changed days to find their version. `rows` is their total row count.
struct VersionProbe {
    rows: usize,
}

impl VersionProbe {
    fn new(cluster: &Cluster) -> VersionProbe {
        VersionProbe {
            rows: cluster.oracle.rows.iter().filter(|row| CHANGED_DAYS.contains(&row.date.as_str())).count(),
        }
    }

    /// Runs one of three queries, asserts that its result has a single version, and returns that version.
    async fn version(&self, client: &Client, variant: u32) -> Result<u32, Failure> {
        let versions = match variant % 3 {
            0 => {
                let days = OracleQuery {
                    dates: Some((CHANGED_DAYS[0], CHANGED_DAYS[1])),
                    columns: &["utc", "concentration"],
                    ..OracleQuery::default()
                };
                let rows = collect_result(client, range(&days)).await?.rows;
                let is_changed = |row: &&String| CHANGED_DAYS.iter().any(|day| row.starts_with(day));
                let changed: Vec<&String> = rows.iter().filter(is_changed).collect();
                assert_eq!(changed.len(), self.rows, "all rows of both days");
                changed.iter().map(|row| row.split_once('|').expect("the row has two columns").1.to_owned()).collect()
            }
            1 => {
                let text = "SELECT min(concentration), max(concentration), count(concentration) FROM observations \
                            WHERE date_trunc('day', utc) IN ('2020-08-16', '2020-08-18')";
                let rows = collect_result(client, sql(text)).await?.rows;
                let cells: Vec<String> = rows[0].split('|').map(str::to_owned).collect();
                assert_eq!(cells[2], self.rows.to_string(), "all rows of both days");
                cells[..2].to_vec()
            }
            _ => {
                // Two leaves over the same days must both read the version to which the query is pinned.
                let text = "SELECT min(a.concentration), max(b.concentration) FROM observations a JOIN observations b \
                            ON a.full_aqs_id = b.full_aqs_id AND a.parameter = b.parameter \
                            WHERE a.utc = '2020-08-16T05:00:00' AND b.utc = '2020-08-18T05:00:00'";
                let rows = collect_result(client, sql(text)).await?.rows;
                rows[0].split('|').map(str::to_owned).collect::<Vec<_>>()
            }
        };
        assert!(versions.windows(2).all(|pair| pair[0] == pair[1]), "the result mixes versions: {:?}", {
            let mut mixed = versions.clone();
            mixed.sort();
            mixed.dedup();
            mixed
        });
        Ok(versions[0].parse().unwrap_or_else(|_| panic!("{:?} is not a version", versions[0])))
    }
}

async fn wait_for_version(cluster: &Cluster, probe: &VersionProbe, version: u32) {
    let client = cluster.client();
    wait_until("queries return the new version", async || match probe.version(&client, 0).await {
        Ok(current) if current == version => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

async fn check_results_have_one_version(topology: TestTopology) {
    let cluster = Cluster::start(Setup { topology, edit_dataset: write_first_version, ..Setup::default() }).await;
    let probe = Arc::new(VersionProbe::new(&cluster));
    let done = Arc::new(AtomicBool::new(false));
    let newest_version = Arc::new(AtomicU32::new(1));
    let readers: Vec<_> = (0..3)
        .map(|reader| {
            let client = cluster.client();
            let probe = Arc::clone(&probe);
            let done = Arc::clone(&done);
            let newest = Arc::clone(&newest_version);
            tokio::spawn(async move {
                let mut versions = vec![];
                let mut iteration = reader;
                while !done.load(Ordering::Acquire) {
                    match probe.version(&client, iteration).await {
                        Ok(version) => versions.push(version),
                        // The query gave up waiting for the nodes to agree on the new version.
                        Err(failure) if failure.reason_code() == "CONFLICT" => println!("{failure}"),
                        Err(failure) => panic!("{failure:?}"),
                    }
                    assert!(
                        versions.last().is_none_or(|last| *last <= newest.load(Ordering::Acquire)),
                        "the version has not been written yet"
                    );
                    iteration += 1;
                }
                versions
            })
        })
        .collect();
    for version in 2..=VERSION_COUNT {
        newest_version.store(version, Ordering::Release);
        let root = cluster.dataset_dir();
        tokio::task::spawn_blocking(move || {
            write_version(&root, version);
            ingest(&root, TEST_LAYOUT);
        })
        .await
        .expect("the ingest task does not panic");
        wait_for_version(&cluster, &probe, version).await;
    }
    done.store(true, Ordering::Release);
    for reader in readers {
        let versions = reader.await.expect("no result mixed versions");
        assert!(versions.is_sorted(), "the version decreased: {versions:?}");
        assert!(versions.len() as u32 > VERSION_COUNT, "too few queries ran: {versions:?}");
    }
    // The other days are unchanged.
    let unchanged_days = OracleQuery { dates: Some(("2020-08-19", "2020-09-24")), ..OracleQuery::default() };
    let result = cluster.query(range(&unchanged_days)).await.expect("the query succeeds");
    crate::support::rows::assert_same(&result.rows, &cluster.oracle.expected_rows(&unchanged_days), "unchanged days");
    cluster.wait_until_complete().await;
    // Replaced partitions are released after a delay.
    wait_until("no node stores a replaced partition", async || {
        let stored: Vec<usize> = cluster.ids().iter().map(|id| cluster.stored_dates(id.as_str()).len()).collect();
        if stored.iter().sum::<usize>() == 12 { Ok(()) } else { Err(format!("{stored:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn results_have_one_version_while_team_reloads() {
    check_results_have_one_version(TestTopology::SixNodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn results_have_one_version_while_single_node_reloads() {
    check_results_have_one_version(TestTopology::Embedded).await;
}

#[tokio::test]
async fn node_without_cache_ignores_changed_files_until_cache_is_committed() {
    let mut cluster = Cluster::prepare(&Setup {
        topology: TestTopology::Pair,
        edit_dataset: write_first_version,
        ..Setup::default()
    });
    fs::remove_dir_all(cluster.dataset_dir().join(".overlay")).expect("the cache exists");
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    let probe = VersionProbe::new(&cluster);
    let client = cluster.client();
    write_version(&cluster.dataset_dir(), 2);
    assert_eq!(probe.version(&client, 0).await.expect("the query succeeds"), 1, "editing a CSV file commits nothing");
    let note = cluster.node("B").data_warning().map(str::to_owned);
    assert!(note.as_ref().is_some_and(|note| note.ends_with("parsing the CSV files")), "{note:?}");
    ingest(&cluster.dataset_dir(), Layout::default());
    wait_for_version(&cluster, &probe, 2).await;
}

#[tokio::test]
#[ignore = "long"]
async fn node_with_different_files_is_reported_as_conflict() {
    let setup = Setup { topology: TestTopology::FiveNodes, edit_dataset: write_first_version, ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    fs::remove_dir_all(cluster.dataset_dir().join(".overlay")).expect("the cache exists");
    ingest(&cluster.dataset_dir(), Layout::default());
    for id in cluster.ids() {
        let mut config = cluster.config_json.clone();
        if id.as_str() == "E" {
            // Simulate a separate host on which `overlay-ingest` was never run.
            config["dataset"]["cache"] = json!(cluster.dir().join("none"));
        }
        cluster.start_node_with_config(&id, parse_config(&config)).await.expect("the node starts");
    }
    cluster.wait_until_complete().await;
    let probe = VersionProbe::new(&cluster);
    let client = cluster.client();
    assert_eq!(probe.version(&client, 0).await.expect("partition ids are the same with and without a cache"), 1);

    write_version(&cluster.dataset_dir(), 2);
    ingest(&cluster.dataset_dir(), Layout::default());
    wait_until("the conflict is reported", async || match probe.version(&client, 0).await {
        Err(failure) if failure.reason_code() == "CONFLICT" => {
            assert_eq!(failure.kind, FailureKind::FailedPrecondition);
            assert!(failure.message.contains("E has ") && failure.message.contains("run overlay-ingest"), "{failure}");
            Ok(())
        }
        other => Err(format!("{other:?}")),
    })
    .await;
    // A partial result is impossible too, because the correct version is unknown.
    let days = OracleQuery { dates: Some((CHANGED_DAYS[0], CHANGED_DAYS[1])), ..OracleQuery::default() };
    let partial = cluster.query(QuerySpec { allow_partial: true, ..range(&days) }).await;
    assert_eq!(partial.err().map(|failure| failure.reason_code()), Some("CONFLICT"));
    let unchanged_days = OracleQuery { dates: Some(("2020-08-19", "2020-09-24")), ..OracleQuery::default() };
    let result = cluster.query(range(&unchanged_days)).await.expect("the other days have no conflict");
    crate::support::rows::assert_same(&result.rows, &cluster.oracle.expected_rows(&unchanged_days), "unchanged days");

    cluster.kill("E");
    cluster.start_node(&"E".into()).await;
    wait_for_version(&cluster, &probe, 2).await;
}

#[tokio::test]
async fn day_whose_csv_files_changed_after_start_is_missing() {
    let mut cluster = Cluster::prepare(&Setup {
        topology: TestTopology::Pair,
        edit_dataset: write_first_version,
        ..Setup::default()
    });
    fs::remove_dir_all(cluster.dataset_dir().join(".overlay")).expect("the cache exists");
    // B lists the files now, but loads partitions only after A has placed them.
    cluster.start_node(&"B".into()).await;
    write_version(&cluster.dataset_dir(), 2);
    cluster.start_node(&"A".into()).await;
    wait_until("B has loaded the unchanged days", async || {
        let stored = (cluster.stored_dates("B").len(), cluster.status("B").await.state);
        if stored == (10, "ready".to_owned()) { Ok(()) } else { Err(format!("{stored:?}")) }
    })
    .await;
    let failure = cluster
        .query(range(&OracleQuery::default()))
        .await
        .map(|result| result.rows.len())
        .expect_err("partitions are missing");
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::Unavailable, "MISSING_PARTITIONS"), "{failure:?}");
    assert_eq!(failure.dates, CHANGED_DAYS);
    let partial = QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) };
    let result = cluster.query(partial).await.expect("the other days are available");
    let changed_rows = VersionProbe::new(&cluster).rows;
    assert_eq!((result.rows.len(), result.footer.coverage.gaps.len()), (cluster.oracle.rows.len() - changed_rows, 2));
    assert_eq!(cluster.stored_dates("B").len(), 10, "B does not retry the changed days");
}
