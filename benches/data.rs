//! The datasets that the benchmarks read.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use overlay_config::Config;
use overlay_core::{Date, DateRange};
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Dataset, progress};
use overlay_storage::{Layout, PartitionDir};
use serde_json::json;

/// A dataset and its Parquet cache.
pub struct CachedDataset {
    pub name: &'static str,
    pub root: PathBuf,
    pub cache: PathBuf,
    pub dataset: Dataset,
}

impl CachedDataset {
    fn open(name: &'static str, root: PathBuf, cache: PathBuf) -> CachedDataset {
        let dataset = Dataset::open(&root).expect("the directory contains a dataset");
        let options =
            RunOptions { cache: cache.clone(), range: DateRange::ALL, layout: Layout::default(), force: false };
        run(&dataset, &options, &progress::NoProgress).expect("the dataset can be ingested");
        CachedDataset { name, root, cache, dataset }
    }

    /// Returns the day with the most CSV bytes.
    pub fn largest_day(&self) -> Date {
        let dates = self.dataset.dates(DateRange::ALL);
        dates.max_by_key(|date| self.dataset.csv_bytes(*date)).expect("the dataset has at least one day")
    }

    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        let cache = PartitionDir::open(&self.cache).expect("the cache was built by `open`");
        cache.manifest().partitions.iter().map(|entry| entry.rows).sum()
    }

    /// Returns the configuration of one node that stores all data.
    pub fn config(&self, state_dir: &Path) -> Arc<Config> {
        let dates: Vec<Date> = self.dataset.dates(DateRange::ALL).collect();
        let first = dates[0].to_string();
        let last = dates[dates.len() - 1].to_string();
        let leader = json!({ "id": "A", "role": "leader", "team": "all", "host": "127.0.0.1", "port": 0,
            "neighbors": [], "holds_data": true });
        let config = json!({
            "dataset": { "name": self.dataset.name, "root": self.root, "cache": self.cache },
            "teams": { "all": { "from": first, "to": last, "weight": 1 } },
            "strategies": { "forwarding_strategy": "parallel", "async_forwarding": true, "chunking_strategy": "adaptive" },
            "limits": { "data_bytes_max": "16GiB", "result_bytes_max": "4GiB" },
            "state_dir": state_dir,
            "processes": { "A": leader },
        });
        Arc::new(Config::parse(config.to_string(), "the benchmark configuration").expect("the configuration is valid"))
    }
}

/// Returns all datasets of this run, preparing them on first use.
pub fn datasets() -> &'static [CachedDataset] {
    static DATASETS: OnceLock<(tempfile::TempDir, Vec<CachedDataset>)> = OnceLock::new();
    let (_, prepared) = DATASETS.get_or_init(|| {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let small_root = generate_if_missing(directory.path().join("generated"), 4, 300);
        let mut prepared = vec![CachedDataset::open("generated", small_root, directory.path().join("generated-cache"))];
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR"));
        let real_root = workspace.join("datasets/2020-fire");
        if real_root.is_dir() {
            prepared.push(CachedDataset::open("2020-fire", real_root, directory.path().join("real-cache")));
        }
        if std::env::var_os("OVERLAY_BENCH_LARGE").is_some() {
            // 120 days, 13,500 sites, 12 hours per day and several parameters per site: about 30 million rows.
            let large_root = generate_if_missing(workspace.join("target/bench-large/generated"), 120, 13_500);
            prepared.push(CachedDataset::open("large", large_root, workspace.join("target/bench-large/cache")));
        }
        (directory, prepared)
    });
    prepared
}

fn generate_if_missing(root: PathBuf, days: u32, sites: u32) -> PathBuf {
    if !root.is_dir() {
        let options = GenerateOptions { days, sites, seed: 1, ..GenerateOptions::default() };
        generate(&root, &options).expect("the dataset directory is writable");
    }
    root
}
