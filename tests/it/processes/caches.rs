//! Nodes with a cache and CSV files, with either alone, and with neither: same partitions, same rows, and it is said.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use overlay_core::DateRange;
use overlay_ingest::progress::Silent;
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Cache, Dataset, LAYOUT_VERSION, Layout};
use serde_json::{Value, json};

use crate::support::csv_text;
use crate::support::program::{NAME, Place, eventually};

/// A generated data set with a cache in zones of the usual size: those that a node parses itself.
fn place() -> Place {
    let place = Place::with_data("one_host.json");
    let options =
        RunOptions { cache: place.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: true };
    fs::remove_dir_all(place.path("cache")).unwrap();
    run(&Dataset::open(place.data_set()).unwrap().named(NAME), &options, &Silent).unwrap();
    place
}

/// The same cluster as seen from a host with other folders.
fn write_config(place: &Place, file: &str, root: &str, cache: &str) {
    let mut config: Value = serde_json::from_slice(&fs::read(place.path("overlay.json")).unwrap()).unwrap();
    config["dataset"]["root"] = json!(root);
    config["dataset"]["cache"] = json!(cache);
    fs::write(place.path(file), config.to_string()).unwrap();
}

#[test]
fn hosts_with_and_without_a_cache_answer_as_one() {
    let place = place();
    let expected = csv_text::select(&place.data_set(), |_| true);
    let cache = Cache::open(place.path("cache")).unwrap();
    let named: BTreeSet<String> = cache.manifest().partitions.iter().map(|entry| entry.id.to_string()).collect();
    write_config(&place, "csv.json", "data-set", "no-cache");
    write_config(&place, "cache.json", "no-data-set", "cache");
    let csv = "no cache in no-cache: the CSV files are parsed";
    let alone = "no CSV files in no-data-set: the cache cache is served as it is";
    let hosts = [
        ("A", "csv.json", "", ""),
        ("B", "overlay.json", "cache", ""),
        ("C", "csv.json", "CSV", csv),
        ("D", "csv.json", "CSV", csv),
        ("E", "cache.json", "cache without CSV", alone),
        ("F", "overlay.json", "cache", ""),
    ];
    let nodes = hosts.map(|(id, config, _, _)| place.start(&["node", "--id", id, "--config", config]));
    place.check_ready();

    let answer = csv_text::answer(&place.check(&["query"], 0, &[]));
    csv_text::assert_same(&answer, &expected, "a mixed cluster");
    let status: Value = serde_json::from_str(&place.check(&["status", "--format", "json"], 0, &[])).unwrap();
    let partitions = status["partitions"].as_array().unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    assert_eq!(partitions.iter().map(|one| text(&one["partition"])).collect::<BTreeSet<_>>(), named);
    let counted: u64 = partitions.iter().map(|one| one["rows"].as_u64().expect("held, so counted")).sum();
    assert_eq!(counted, expected.len() as u64);
    let holders: BTreeSet<String> =
        partitions.iter().flat_map(|one| one["holders"].as_array().unwrap()).map(text).collect();
    assert_eq!(holders.into_iter().collect::<Vec<_>>(), ["B", "C", "D", "E", "F"], "all kinds take part");

    let figures: Vec<Value> =
        serde_json::from_str(&place.check(&["metrics", "--all", "--format", "json"], 0, &[])).unwrap();
    let sources: BTreeMap<String, String> =
        figures.iter().map(|one| (text(&one["process_id"]), text(&one["data_source"]))).collect();
    for ((id, _, source, remark), node) in hosts.iter().zip(nodes) {
        assert_eq!(sources[*id], *source, "{id}");
        let log = place.check(&["logs", id, "--lines", "200"], 0, &[]);
        assert_eq!(log.contains("no cache in") || log.contains("no CSV files in"), !remark.is_empty(), "{id}: {log}");
        assert!(log.contains(remark), "{id}: {log}");
        node.terminate().check(0, &[remark]);
    }
}

#[test]
fn a_cache_alone_is_enough_and_nothing_at_all_is_refused() {
    let place = place();
    let expected = csv_text::select(&place.data_set(), |_| true);
    fs::rename(place.data_set(), place.path("away")).unwrap();
    let up = place.up(&[]);
    csv_text::assert_same(&csv_text::answer(&place.check(&["query"], 0, &[])), &expected, "six nodes");
    up.terminate().check(0, &[]);
    let local = place.check(&["query", "--local"], 0, &["no CSV files in data-set: the cache cache is served"]);
    csv_text::assert_same(&csv_text::answer(&local), &expected, "--local");
    fs::rename(place.path("cache"), place.path("away-too")).unwrap();
    // With its folder a node would go on from its copies.
    fs::remove_dir_all(place.path("state")).unwrap();
    place.check(&["node", "--id", "F"], 1, &["the data set folder data-set does not exist", "hint: "]);
}

#[test]
fn a_team_whose_days_were_not_ingested_parses_them() {
    let place = place();
    fs::remove_dir_all(place.path("cache")).unwrap();
    let range = DateRange { from: "20200821".parse().unwrap(), to: "20200924".parse().unwrap() };
    let options = RunOptions { cache: place.path("cache"), range, layout: Layout::default(), force: false };
    run(&Dataset::open(place.data_set()).unwrap().named(NAME), &options, &Silent).unwrap();
    let up = place.up(&[]);
    let expected = csv_text::select(&place.data_set(), |_| true);
    csv_text::assert_same(&csv_text::answer(&place.check(&["query"], 0, &[])), &expected, "pink alone has a cache");
    for (id, parses) in [("B", true), ("F", false)] {
        let log = place.check(&["logs", id], 0, &[]);
        assert_eq!(log.contains("the CSV files are parsed"), parses, "{id}: {log}");
    }
    up.terminate().check(0, &[]);
}

#[test]
fn a_damaged_day_is_missing_by_name_until_it_is_ingested_again() {
    let place = place();
    let cache = Cache::open(place.path("cache")).unwrap();
    let days: Vec<_> = cache.manifest().partitions.iter().take(3).collect();
    let paths: Vec<_> = days.iter().map(|entry| place.path("cache").join(&entry.file)).collect();
    let mut bytes = fs::read(&paths[0]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&paths[0], bytes).unwrap();
    fs::write(&paths[1], "short").unwrap();
    fs::remove_file(&paths[2]).unwrap();
    place.check(&["up", "--detach"], 0, &[]);

    place.check(&["query"], 1, &["3 partitions are missing", "is there, but does not hold it: 2020"]);
    let dates: Vec<String> = days.iter().map(|entry| entry.id.date.to_string()).collect();
    let words: Vec<&str> = dates.iter().map(String::as_str).collect();
    let rest = csv_text::answer(&place.check(&["query", "--allow-partial"], 3, &words));
    let is_damaged = |row: &[String]| dates.contains(&row[csv_text::UTC][..10].replace('-', ""));
    csv_text::assert_same(&rest, &csv_text::select(&place.data_set(), |row| !is_damaged(row)), "the other days");

    let options =
        RunOptions { cache: place.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: true };
    run(&Dataset::open(place.data_set()).unwrap().named(NAME), &options, &Silent).unwrap();
    let all = eventually("the days are held again", || {
        let ended = place.run(&["query"]);
        (ended.code == Some(0)).then(|| csv_text::answer(&ended.text()))
    });
    csv_text::assert_same(&all, &csv_text::select(&place.data_set(), |_| true), "all days");
}

#[test]
fn a_cache_of_an_older_version_is_refused_with_the_command_that_mends_it() {
    let place = place();
    let path = place.path("cache/_manifest.json");
    let current = format!("\"layout_version\": {LAYOUT_VERSION}");
    let older = fs::read_to_string(&path).unwrap().replace(&current, "\"layout_version\": 2");
    fs::write(&path, older).unwrap();
    let words = ["made for layout version 2", "hint: run overlay-ingest data-set --config overlay.json"];
    for arguments in [&["node", "--id", "C"][..], &["up"], &["query", "--local"]] {
        let ended = place.run(arguments);
        ended.check(1, &words);
        assert!(!ended.stderr.contains("--force"), "{ended}");
    }
    let doctor = place.run(&["doctor"]).text();
    assert!(doctor.contains("overlay-ingest data-set --config overlay.json\n"), "{doctor}");
}

#[test]
fn a_damaged_manifest_costs_time_and_no_rows() {
    let place = place();
    let path = place.path("cache/_manifest.json");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, &text[..text.len() / 2]).unwrap();
    let answer =
        csv_text::answer(&place.check(&["query", "--local"], 0, &["cannot be used: the CSV files are parsed"]));
    csv_text::assert_same(&answer, &csv_text::select(&place.data_set(), |_| true), "from the CSV files");
    let doctor = place.run(&["doctor"]).text();
    assert!(doctor.contains("_manifest.json cannot be used"), "{doctor}");
    assert!(doctor.contains("overlay-ingest data-set --config overlay.json --force"), "{doctor}");
}

#[test]
fn a_cache_of_another_data_set_is_refused() {
    let place = place();
    fs::remove_dir_all(place.path("cache")).unwrap();
    let options =
        RunOptions { cache: place.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: false };
    run(&Dataset::open(place.data_set()).unwrap().named("other"), &options, &Silent).unwrap();
    let words =
        ["was made for data set \"other\"; this run is for data set \"2020-fire\"", "--config overlay.json --force"];
    place.check(&["node", "--id", "C"], 1, &words);
}
