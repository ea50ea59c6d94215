//! Measures the speed of adding a large dataset, and its effect on the latency of concurrent queries.

use std::time::Instant;

use overlay_core::DateRange;
use overlay_ingest::Dataset;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::Layout;
use serde_json::{Value, json};

use crate::support::program::{Signal, TestSandbox, eventually};

/// `OVERLAY_RATE=40 cargo test --release --test it adding_a_season -- --ignored --nocapture`
#[test]
#[ignore = "a benchmark that takes a minute"]
fn adding_a_season_under_query_load() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| config["replicas"] = json!(2));
    let (season_dir, megabytes) = {
        let options = GenerateOptions { days: 43, sites: 1000, seed: 5, ..GenerateOptions::default() };
        let dir = sandbox.path("season");
        (dir.clone(), generate(&dir, &options).unwrap().bytes as f64 / 1e6)
    };
    let start = Instant::now();
    let options =
        RunOptions { cache: sandbox.path("alone"), range: DateRange::ALL, layout: Layout::default(), force: false };
    run(&Dataset::open(&season_dir).unwrap(), &options, &NoProgress).unwrap();
    let ingest_rate = megabytes / start.elapsed().as_secs_f64();
    let _up = sandbox.up(&[]);
    let rate = std::env::var("OVERLAY_RATE").unwrap_or("40".to_owned());
    let start_load = |duration| {
        let arguments =
            ["bench", "--json", "--rate", &rate, "--duration", duration, "--query", "PM2.5 5 35 --limit 20"];
        sandbox.start(&arguments)
    };
    let parse_p99 = |text: &str| {
        let report: Value = serde_json::from_str(text).unwrap();
        let metrics = &report["figures"]["all"];
        assert_eq!(metrics["wrong"], 0);
        (metrics["p99_ms"].as_f64().unwrap(), metrics["total"].clone())
    };
    let (baseline_p99, total) = parse_p99(&start_load("15").wait().stdout_text());
    println!("alone: p99 {baseline_p99:.1} ms of {total} queries");
    let load = start_load("600");
    eventually("the load is running", || load.stderr_text().contains(" ok, ").then_some(()));
    let start = Instant::now();
    sandbox.run_expecting(&["import", "--table", "season", "season"], 0, &[]);
    let elapsed = start.elapsed().as_secs_f64();
    load.signal(Signal::Interrupt);
    let (loaded_p99, total) = parse_p99(&load.wait().stdout_text());
    println!(
        "while {megabytes:.0} MB of CSV are added: p99 {loaded_p99:.1} ms of {total}, {:.2} times",
        loaded_p99 / baseline_p99
    );
    println!("added at {:.0} MB/s; `overlay-ingest` alone reads it at {ingest_rate:.0} MB/s", megabytes / elapsed);
}
