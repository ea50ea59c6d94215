//! Data sets that are added to a running overlay: asked, changed, exported and removed while queries go on and nodes
//! die, and changed on both sides of a split.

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
use overlay_ingest::{Cache, Dataset, PartitionCopy};
use overlay_transport::services::{AddOutcome, DatasetAddition, DatasetEdit, UploadedPiece};
use serde_json::json;

use crate::membership::succession::{client, until_led_by};
use crate::queries::datasets::of_table;
use crate::support::client::{read, sql};
use crate::support::cluster::{Cluster, Setup, ZONES, ingest, until};
use crate::support::oracle::{Oracle, Question};
use crate::support::rows::assert_same;

const COLUMNS: &[&str] = &["utc", "full_aqs_id", "parameter", "concentration"];

/// A folder of CSV files with its cache, and what is in it.
struct Made {
    root: PathBuf,
    oracle: Oracle,
}

fn made(folder: &Path, name: &str, from: &str, days: u32, seed: u64) -> Made {
    let root = folder.join(name);
    let from = from.parse().expect("a date");
    generate(&root, &GenerateOptions { days, sites: 6, seed, from, ..GenerateOptions::default() }).expect("generated");
    ingest(&root, ZONES);
    let oracle = Oracle::read(&root);
    Made { root, oracle }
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

async fn add(client: &Client, made: &Made, addition: DatasetAddition) -> Result<(AddOutcome, UploadCount), Failure> {
    let cache = Arc::new(Cache::open(made.root.join(".overlay")).expect("a cache"));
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

/// Every row of the table, and no other, however it is asked.
async fn check_rows(client: &Client, table: &str, oracles: &[&Oracle], what: &str) {
    let question = Question { columns: COLUMNS, ..Question::default() };
    let mut expected: Vec<String> = oracles.iter().flat_map(|oracle| oracle.answer(&question)).collect();
    expected.sort();
    let answer = read(client, of_table(table, &question)).await.unwrap_or_else(|failure| panic!("{what}: {failure:?}"));
    assert_same(&answer.rows, &expected, what);
    let count = read(client, sql(&format!("SELECT count(utc) FROM \"{table}\""))).await.expect(what);
    assert_eq!(count.rows, [expected.len().to_string()], "{what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_set_is_added_changed_and_taken_back_while_the_overlay_runs() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let asking = client(&cluster, "ABECDF");
    // Before, within and behind the days of the teams.
    let first = made(cluster.folder(), "first", "20200808", 4, 3);
    let (outcome, sent) = add(&asking, &first, addition("fire", &["smoke"])).await.expect("added");
    assert_eq!((outcome.summary.days_added, outcome.summary.version, outcome.nodes_told), (4, 1, 6));
    assert!(outcome.copies == 2 && sent.partitions.load(Ordering::Relaxed) == 4, "{outcome:?}");
    check_rows(&asking, "fire", &[&first.oracle], "it can be asked at once").await;

    let (outcome, sent) = add(&asking, &first, addition("fire", &["smoke"])).await.expect("nothing to do");
    assert!(outcome.summary.is_unchanged() && sent.bytes.load(Ordering::Relaxed) == 0, "{outcome:?}");
    let more = made(cluster.folder(), "more", "20200920", 8, 4);
    let (outcome, _) = add(&asking, &more, addition("fire", &[])).await.expect("added");
    assert_eq!((outcome.summary.days, outcome.summary.version), (12, 2));
    check_rows(&asking, "fire", &[&first.oracle, &more.oracle], "with more days").await;
    check_rows(&asking, "fire@1", &[&first.oracle], "the version before").await;
    let by_name = async |name| read(&asking, of_table(name, &Question::default())).await.map(|answer| answer.rows).ok();
    assert!(by_name("fire@2").await == by_name("fire").await && by_name("fire@3").await.is_none());
    let both = "SELECT count(*) FROM (SELECT utc FROM fire UNION ALL SELECT utc FROM observations)";
    let all = first.oracle.rows.len() + more.oracle.rows.len() + cluster.oracle.rows.len();
    assert_eq!(read(&asking, sql(both)).await.expect("answered").rows, [all.to_string()]);
    let (outcome, _) = add(&asking, &more, DatasetAddition { replace: true, ..addition("fire", &[]) }).await.unwrap();
    assert_eq!((outcome.summary.days_removed, outcome.summary.days, outcome.summary.version), (4, 8, 3));
    check_rows(&asking, "fire", &[&more.oracle], "only the days of the folder").await;

    let tags = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<String>>();
    edit(&asking, "fire", DatasetEdit::Tag { added: tags("west"), removed: tags("smoke") }).await.expect("tagged");
    assert_eq!(edit(&asking, "fire", DatasetEdit::Rename("smoke".into())).await.expect("renamed"), 6);
    // Each node knows all of it, and has it on its disk.
    for id in ["B", "F"] {
        let known = list(&cluster.client_of(id)).await;
        assert_eq!((known.len(), known[0].0.as_str(), &known[0].1.tags), (1, "smoke", &tags("west")));
    }
    for (name, why) in [("observations", "of the configuration"), ("Fire!", "no name"), ("select@2", "no name")] {
        let refused = add(&asking, &first, addition(name, &[])).await.expect_err("refused");
        assert!(refused.word() == "DATASET" && refused.message.contains(why), "{refused:?}");
    }
    let refused = edit(&asking, "fire", DatasetEdit::Remove).await.expect_err("it is called smoke");
    assert_eq!(refused.word(), "DATASET");

    // All start again.
    for id in cluster.ids() {
        cluster.drain(id.as_str()).await;
    }
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.until_complete().await;
    let asking = client(&cluster, "ABECDF");
    check_rows(&asking, "smoke", &[&more.oracle], "after a restart").await;

    edit(&asking, "smoke", DatasetEdit::Remove).await.expect("removed");
    let gone = read(&asking, sql("SELECT count(*) FROM smoke")).await.err().expect("it is gone");
    assert!(gone.message.contains("smoke"), "{gone:?}");
    assert!(list(&asking).await.is_empty());
}

/// What was acknowledged outlives whoever took it, and any other node.
#[tokio::test(flavor = "multi_thread")]
async fn an_added_data_set_outlives_the_leader_that_took_it() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let asking = client(&cluster, "ABECDF");
    let fire = made(cluster.folder(), "fire", "20200818", 6, 5);
    add(&asking, &fire, addition("fire", &[])).await.expect("added");
    cluster.kill("A");
    check_rows(&asking, "fire", &[&fire.oracle], "the Leader is gone").await;
    until_led_by(&cluster, "B", "BCDEF").await;
    let later = made(cluster.folder(), "later", "20200828", 2, 6);
    add(&asking, &later, addition("fire", &[])).await.expect("the next Leader takes more");
    // The first one hears of it when it is back.
    cluster.start_node(&"A".into()).await;
    until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.until_complete().await;
    let asking = client(&cluster, "ABECDF");
    check_rows(&asking, "fire", &[&fire.oracle, &later.oracle], "the first Leader is back").await;
    cluster.kill("F");
    check_rows(&asking, "fire", &[&fire.oracle, &later.oracle], "a holder is gone").await;
}

/// Two contents take turns under one name. Each answer is one of them, whole.
#[tokio::test(flavor = "multi_thread")]
async fn an_answer_is_wholly_of_one_version() {
    let cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let asking = cluster.client();
    let one = made(cluster.folder(), "one", "20200818", 5, 7);
    let other = made(cluster.folder(), "other", "20200818", 5, 8);
    let counts = [one.oracle.rows.len(), other.oracle.rows.len()];
    assert_ne!(counts[0], counts[1]);
    add(&asking, &one, addition("fire", &[])).await.expect("added");
    let (mut seen, mut asked) = (BTreeSet::new(), 0);
    let questions = async {
        while asked < 300 || seen.len() < 2 {
            let text = if asked % 2 == 0 { "count(utc)" } else { "sum(one) FROM (SELECT 1 AS one, utc" };
            let closing = if asked % 2 == 0 { "" } else { ")" };
            let answer = read(&asking, sql(&format!("SELECT {text} FROM fire{closing}"))).await.expect("an answer");
            let count: usize = answer.rows[0].parse().expect("a number");
            assert!(counts.contains(&count), "{count} rows are of no version; there are {counts:?}");
            seen.insert(count);
            asked += 1;
        }
    };
    let changing = async {
        for made in [&other, &one].into_iter().cycle() {
            let (outcome, _) = add(&cluster.client(), made, DatasetAddition { replace: true, ..addition("fire", &[]) })
                .await
                .expect("added");
            assert_eq!(outcome.summary.days_replaced, 5);
        }
    };
    tokio::select! {
        () = questions => {}
        () = changing => unreachable!("it goes on for ever"),
    }
}

/// Half of it was sent when the client went away.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_sent_is_not_sent_again() {
    let cluster = Cluster::start(Setup::default()).await;
    let asking = cluster.client();
    let fire = made(cluster.folder(), "fire", "20200818", 10, 9);
    let cache = Cache::open(fire.root.join(".overlay")).expect("a cache");
    let entries = &cache.manifest().partitions;
    let datasets = asking.node().datasets().clone();
    let send = async |day: usize, part: usize| {
        let copy = PartitionCopy::of_cache(&cache, &entries[day]).expect("a copy");
        let file = copy.file()[..copy.file().len() / part].to_vec();
        let (partition, head) = (copy.id(), Some(copy.head().text()));
        let piece = UploadedPiece { partition, head, offset: 0, file: file.into(), team: None };
        datasets.upload(piece).await
    };
    for day in 0..9 {
        send(day, 1).await.expect("taken");
    }
    send(9, 2).await.expect("a half of it");
    let (_, sent) = add(&asking, &fire, addition("fire", &[])).await.expect("added");
    let (sent, all) = (sent.bytes.load(Ordering::Relaxed), entries.iter().map(|entry| entry.file_bytes).sum::<u64>());
    println!("of {all} bytes, 95 % of which were there, {sent} were sent again");
    assert!(sent > 0 && sent * 100 <= all * 15, "{sent} of {all}");
    check_rows(&asking, "fire", &[&fire.oracle], "whole").await;

    // Rubbish in its place is refused, and what is there stays.
    let copy = PartitionCopy::of_cache(&cache, &entries[0]).expect("a copy");
    let other = entries[1].id;
    let head = Some(copy.head().text());
    let wrong = UploadedPiece { partition: other, head, offset: 0, file: Default::default(), team: None };
    assert_eq!(datasets.upload(wrong.clone()).await.err().map(|failure| failure.word()), None, "it is there already");
    let unknown = overlay_core::PartitionId { digest: 7, ..other };
    let refused = datasets.upload(UploadedPiece { partition: unknown, ..wrong.clone() }).await.expect_err("refused");
    assert_eq!(refused.word(), "MALFORMED");
    let refused = datasets.upload(UploadedPiece { head: Some(b"{}".to_vec()), partition: unknown, ..wrong }).await;
    assert_eq!(refused.expect_err("refused").word(), "MALFORMED");
    let missing = DatasetAddition { partitions: vec![unknown], ..addition("other", &[]) };
    assert_eq!(datasets.add(&missing).await.expect_err("it was not sent").word(), "NO_COPY");
}

/// Both sides lead themselves, and add days under one name. Nothing is lost, and nobody guesses.
#[tokio::test(flavor = "multi_thread")]
async fn what_both_sides_of_a_split_added_stays_until_somebody_decides() {
    let setup = Setup { adopt_links: false, ..Setup::default() };
    let mut cluster = Cluster::start(setup).await;
    let (west, east) =
        (made(cluster.folder(), "west", "20200812", 3, 10), made(cluster.folder(), "east", "20200825", 3, 11));
    // Without A and B there is no way between C and the others.
    cluster.kill("A");
    until_led_by(&cluster, "B", "BCDEF").await;
    cluster.kill("B");
    until_led_by(&cluster, "C", "C").await;
    until_led_by(&cluster, "E", "DEF").await;
    add(&cluster.client_of("C"), &west, addition("fire", &[])).await.expect("C leads itself");
    add(&cluster.client_of("E"), &east, addition("fire", &[])).await.expect("E leads the others");
    // Both sides also write one day of another dataset, and disagree about some of its rows.
    let (ours, theirs) = (made(cluster.folder(), "ours", "20200812", 1, 14), cluster.folder().join("theirs"));
    let line = |root: &Path| std::fs::read_to_string(root.join("data/20200812/20200812-01.csv")).expect("a file");
    let first = line(&ours.root).lines().next().expect("a row").to_owned();
    let moved = format!("\"1.5\",{}", first.split_once(',').expect("fields").1);
    let other_site = format!("{},\"840\"", first.rsplit_once(',').expect("fields").0);
    std::fs::create_dir_all(theirs.join("data/20200812")).expect("a directory");
    std::fs::write(theirs.join("data/20200812/20200812-01.csv"), format!("{moved}\n{other_site}\n")).expect("written");
    ingest(&theirs, ZONES);
    let theirs = Made { oracle: Oracle::read(&theirs), root: theirs };
    add(&cluster.client_of("C"), &ours, addition("smoke", &[])).await.expect("added");
    let on_pink = DatasetAddition { team: Some("pink".into()), ..addition("smoke", &[]) };
    add(&cluster.client_of("E"), &theirs, on_pink).await.expect("added");
    cluster.start_node(&"B".into()).await;
    cluster.start_node(&"A".into()).await;
    until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.until_complete().await;
    let asking = cluster.client();
    until("A knows both", async || match list(&asking).await.len() {
        4 => Ok(()),
        known => Err(format!("{known} entries")),
    })
    .await;
    let refused = add(&asking, &west, addition("fire", &[])).await.expect_err("somebody has to decide");
    assert_eq!(refused.word(), "DATASET_CONFLICT");
    check_rows(&asking, "fire@C", &[&west.oracle], "one side").await;
    check_rows(&asking, "fire@E", &[&east.oracle], "the other").await;
    let hidden = read(&asking, sql("SELECT count(*) FROM fire")).await.err().expect("which one?");
    assert!(hidden.message.contains("fire@"), "{hidden:?}");
    edit(&asking, "fire", DatasetEdit::Resolve { keep: None, replace: false }).await.expect("the days of both");
    check_rows(&asking, "fire", &[&west.oracle, &east.oracle], "both").await;

    let resolve = |keep: Option<&str>| DatasetEdit::Resolve { keep: keep.map(str::to_owned), replace: false };
    let refused = edit(&asking, "smoke", resolve(None)).await.expect_err("one row differs");
    assert_eq!((refused.word(), refused.dates.as_slice()), ("DATASET_CONFLICT", &["20200812".to_owned()][..]));
    edit(&asking, "smoke", resolve(Some("E"))).await.expect("E decides that row");
    let merged = read(&asking, sql("SELECT count(*), min(latitude) FROM smoke")).await.expect("a result");
    assert_eq!(merged.rows, [format!("{}|1.5", ours.oracle.rows.len() + 1)]);
}

/// The dead member keeps its place for `repair_after_s`, but a write must not count on it.
#[tokio::test(flavor = "multi_thread")]
async fn write_gets_all_its_replicas_while_a_member_is_down() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let fire = made(cluster.folder(), "fire", "20200901", 8, 15);
    cluster.kill("F");
    let (outcome, _) = add(&cluster.client(), &fire, addition("fire", &[])).await.expect("added");
    assert_eq!((outcome.copies, outcome.nodes_told), (2, 5));
}

/// The first attempt of each write is committed, but its response never reaches the client.
#[tokio::test(flavor = "multi_thread")]
async fn retry_at_the_next_leader_returns_the_original_outcome() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let (asking, fire) = (client(&cluster, "ABECDF"), made(cluster.folder(), "fire", "20200818", 2, 13));
    let (adding, rename) = (addition("fire", &[]), DatasetEdit::Rename("smoke".into()));
    let [renaming, removing] = [(); 2].map(|()| new_change_id().expect("an id"));
    let (first, _) = add(&asking, &fire, adding.clone()).await.expect("added");
    asking.edit_dataset("fire", &rename, renaming).await.expect("renamed");
    asking.edit_dataset("smoke", &DatasetEdit::Remove, removing).await.expect("removed");
    add(&asking, &fire, addition("smoke", &[])).await.expect("created again");
    cluster.kill("A");

    assert_eq!(add(&asking, &fire, adding).await.expect("recognised").0.summary, first.summary);
    asking.edit_dataset("fire", &rename, renaming).await.expect("recognised");
    asking.edit_dataset("smoke", &DatasetEdit::Remove, removing).await.expect("recognised");
    let names: Vec<String> = list(&asking).await.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["smoke"], "no write is applied twice");
}

/// What `export` writes is what the nodes have, and can be read as a cache.
#[tokio::test(flavor = "multi_thread")]
async fn the_files_come_back_byte_for_byte() {
    let cluster = Cluster::start(Setup::default()).await;
    let asking = cluster.client();
    let fire = made(cluster.folder(), "fire", "20200818", 3, 12);
    add(&asking, &fire, addition("fire", &[])).await.expect("added");
    let cache = Cache::open(fire.root.join(".overlay")).expect("a cache");
    for entry in &cache.manifest().partitions {
        let copy = asking.partition(&entry.id).await.expect("a copy");
        assert_eq!(copy.file(), PartitionCopy::of_cache(&cache, entry).expect("a copy").file());
    }
    assert!(Dataset::open(&fire.root).is_ok());
}

/// Each version has a day more. No answer is of one before that which was acknowledged when it was asked.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn the_hosts_cache_never_answers_new_data_with_old() {
    let cluster = crate::queries::host_cache::with_cache().await;
    let cache = overlay::node::runtime::host_cache::open(&crate::support::cluster::parse(&cluster.text))
        .expect("the nodes keep one");
    let (client, spec) = (cluster.client(), sql("SELECT count(utc) FROM fire"));
    let [acknowledged, asked, hits] = [0; 3].map(AtomicUsize::new);
    let add_day = async |day: usize| {
        let more = made(cluster.folder(), &format!("day {day}"), &format!("202008{}", 15 + day), 1, 7);
        add(&client, &more, addition("fire", &[])).await.expect("added");
        acknowledged.fetch_add(more.oracle.rows.len(), Ordering::SeqCst);
    };
    add_day(0).await;
    let ask = async |in_place: bool| loop {
        let at_least = acknowledged.load(Ordering::SeqCst);
        let (rows, is_hit) = match if in_place { client.cached(&cache, &spec, Duration::ZERO).await } else { None } {
            Some(found) => (crate::support::rows::texts(&found.rows[0].to_batch().expect("a row")), true),
            None => read(&client, spec.clone()).await.map(|read| (read.rows, read.footer.is_cached)).expect("answered"),
        };
        assert!(rows[0].parse::<usize>().expect("a count") >= at_least, "{rows:?} after {at_least} were acknowledged");
        hits.fetch_add(is_hit.into(), Ordering::Relaxed);
        asked.fetch_add(1, Ordering::Relaxed);
    };
    let changing = async {
        for day in 1..=10 {
            add_day(day).await;
            until("a thousand more were asked", async || match asked.load(Ordering::Relaxed) {
                count if count >= day * 1_000 => Ok(()),
                count => Err(format!("{count} in all")),
            })
            .await;
        }
    };
    tokio::select! {
        _ = futures::future::join_all([ask(true), ask(true), ask(true), ask(false)]) => {}
        () = changing => {}
    }
    println!("{asked:?} queries, {hits:?} of them hits");
    assert!(hits.into_inner() > 9_000);
}
