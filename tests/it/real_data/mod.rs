//! Tests on the real dataset, which is ingested once, queried in every cluster layout and compared with known results.
//!
//! These tests are ignored by default. If the dataset or the oracle is missing, they fail instead of being skipped.
//! They run one at a time, because six processes with a million rows saturate the machine.

mod combinations;
mod faults;
mod load;
mod results;
mod traffic;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use overlay_core::DateRange;
use overlay_ingest::Dataset;
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::{Layout, Manifest};
use serde_json::{Value, json};

use crate::support::csv_text::{self, CONCENTRATION, HEADER, PARAMETER, assert_same, concentration, parse_result};
use crate::support::program::{TestSandbox, project_dir};

/// The reference query (PM2.5 from 5 to 35) and its row count.
pub const REFERENCE_QUERY: [&str; 4] = ["query", "PM2.5", "5", "35"];
pub const REFERENCE_ROW_COUNT: usize = 225_521;

/// The ingested dataset, and a lock that gives one test exclusive use of the machine.
pub struct RealData {
    _guard: MutexGuard<'static, ()>,
    pub manifest: &'static Manifest,
}

/// Waits for exclusive use of the machine. The first call ingests the dataset.
pub fn lock_real_data() -> RealData {
    static EXCLUSIVE: Mutex<()> = Mutex::new(());
    static MANIFEST: OnceLock<Manifest> = OnceLock::new();
    // Ignore poisoning: a failed test has still stopped its processes.
    let guard = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
    let manifest = MANIFEST.get_or_init(|| {
        let dataset =
            Dataset::open(real_dataset_dir()).unwrap_or_else(|error| panic!("cannot open the real dataset: {error}"));
        let options = RunOptions { cache: cache_dir(), range: DateRange::ALL, layout: Layout::default(), force: false };
        run(&dataset, &options, &NoProgress).unwrap().manifest
    });
    RealData { _guard: guard, manifest }
}

impl RealData {
    /// Creates a sandbox with a shipped configuration, ephemeral ports and the real dataset.
    pub fn sandbox(&self, config_name: &str) -> TestSandbox {
        self.sandbox_with_config(config_name, |_| ())
    }

    /// Like [`RealData::sandbox`], but applies `change` to the configuration.
    pub fn sandbox_with_config(&self, config_name: &str, change: impl FnOnce(&mut Value)) -> TestSandbox {
        TestSandbox::with_config(config_name, |config| {
            config["dataset"]["root"] = json!(real_dataset_dir());
            config["dataset"]["cache"] = json!(cache_dir());
            change(config);
        })
    }
}

pub fn real_dataset_dir() -> PathBuf {
    project_dir().join("datasets/2020-fire")
}

fn cache_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("2020-fire-cache")
}

/// Returns the path of an oracle file, below `OVERLAY_SHARED` or else `../shared`.
pub fn oracle_path(name: &str) -> PathBuf {
    let shared = std::env::var_os("OVERLAY_SHARED").map_or_else(|| project_dir().join("../shared"), PathBuf::from);
    let path = shared.join("oracle").join(name);
    assert!(
        path.exists(),
        "oracle file {} does not exist; set OVERLAY_SHARED to the directory that contains `oracle`",
        path.display()
    );
    path
}

/// Returns the rows of the reference query, computed from the CSV files.
pub fn reference_rows() -> &'static [String] {
    static ROWS: OnceLock<Vec<String>> = OnceLock::new();
    ROWS.get_or_init(|| {
        let rows = csv_text::select(&real_dataset_dir(), matches_reference_query);
        assert_eq!(rows.len(), REFERENCE_ROW_COUNT, "the CSV oracle has an unexpected row count");
        rows
    })
}

/// Asserts that CSV text has exactly the rows of the reference query.
#[track_caller]
pub fn assert_reference_result(text: &str, label: &str) {
    // The tests check dozens of results. One with the same lines as a correct one need not be parsed.
    static CORRECT_LINES: OnceLock<Vec<String>> = OnceLock::new();
    let mut lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.first(), Some(&HEADER), "{label}");
    lines.sort_unstable();
    if CORRECT_LINES.get().is_none_or(|correct| *correct != lines) {
        assert_same(&parse_result(text), reference_rows(), label);
        CORRECT_LINES.get_or_init(|| lines.into_iter().map(str::to_owned).collect());
    }
}

/// Returns whether a row matches the reference query.
pub fn matches_reference_query(row: &[String]) -> bool {
    // Check the parameter first, to avoid parsing numbers for most rows.
    row[PARAMETER] == "PM2.5"
        && !row[CONCENTRATION].is_empty()
        && concentration(row).is_some_and(|value| (5.0..=35.0).contains(&value))
}
