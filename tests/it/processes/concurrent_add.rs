//! What it does to those who ask when a season is added meanwhile, and how fast it is added.

use std::time::Instant;

use overlay_core::DateRange;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::Silent;
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Dataset, Layout};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::program::{Place, eventually};

/// `OVERLAY_RATE=40 cargo test --release --test it adding_a_season -- --ignored --nocapture`
#[test]
#[ignore = "it measures, and takes a minute"]
fn adding_a_season_while_others_ask() {
    let place = Place::with_data_and("one_host.json", |config| config["replicas"] = json!(2));
    let (season, megabytes) = {
        let options = GenerateOptions { days: 43, sites: 1000, seed: 5, ..GenerateOptions::default() };
        let folder = place.path("season");
        (folder.clone(), generate(&folder, &options).unwrap().bytes as f64 / 1e6)
    };
    let begun = Instant::now();
    let options =
        RunOptions { cache: place.path("alone"), range: DateRange::ALL, layout: Layout::default(), force: false };
    run(&Dataset::open(&season).unwrap(), &options, &Silent).unwrap();
    let alone = megabytes / begun.elapsed().as_secs_f64();
    let _up = place.up(&[]);
    let rate = std::env::var("OVERLAY_RATE").unwrap_or("40".to_owned());
    let ask = |duration| {
        let rate = ["bench", "--json", "--rate", &rate, "--duration", duration, "--query", "PM2.5 5 35 --limit 20"];
        place.start(&rate)
    };
    let p99 = |text: &str| {
        let report: Value = serde_json::from_str(text).unwrap();
        let figures = &report["figures"]["all"];
        assert_eq!(figures["wrong"], 0);
        (figures["p99_ms"].as_f64().unwrap(), figures["total"].clone())
    };
    let (before, asked) = p99(&ask("15").end().text());
    println!("alone: p99 {before:.1} ms of {asked} queries");
    let asking = ask("600");
    eventually("it asks", || asking.errors().contains(" ok, ").then_some(()));
    let begun = Instant::now();
    place.check(&["dataset", "add", "season", "season"], 0, &[]);
    let took = begun.elapsed().as_secs_f64();
    asking.signal(Signal::INT);
    let (meanwhile, asked) = p99(&asking.end().text());
    println!(
        "while {megabytes:.0} MB of CSV are added: p99 {meanwhile:.1} ms of {asked}, {:.2} times",
        meanwhile / before
    );
    println!("added at {:.0} MB/s; `overlay-ingest` alone reads it at {alone:.0} MB/s", megabytes / took);
}
