//! Temporary datasets and helpers for the tests.

use std::fs;
use std::path::{Path, PathBuf};

use overlay_core::{Date, DateRange};
use overlay_ingest::Dataset;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{Outcome, RunOptions, run};
use overlay_storage::{Error, Layout, PartitionDir};
use tempfile::TempDir;

/// Uses small zones, so that even a small partition has several.
pub const LAYOUT: Layout = Layout { zone_rows: 64 };

/// A dataset in a temporary directory.
pub struct Tree {
    pub dir: TempDir,
}

impl Tree {
    /// Creates an empty dataset named `set`.
    pub fn empty() -> Tree {
        let tree = Tree { dir: tempfile::tempdir().unwrap() };
        fs::create_dir_all(tree.root().join("data")).unwrap();
        tree
    }

    pub fn generated(days: u32, sites: u32) -> Tree {
        let tree = Tree { dir: tempfile::tempdir().unwrap() };
        let options = GenerateOptions { days, sites, ..GenerateOptions::default() };
        generate(&tree.root(), &options).unwrap();
        tree
    }

    pub fn root(&self) -> PathBuf {
        self.dir.path().join("set")
    }

    pub fn cache(&self) -> PathBuf {
        self.root().join(".overlay")
    }

    /// Writes `data/NAME`, creating its parent directories.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.root().join("data").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        path
    }

    pub fn dataset(&self) -> Dataset {
        Dataset::open(self.root()).unwrap()
    }

    pub fn options(&self) -> RunOptions {
        RunOptions { cache: self.cache(), range: DateRange::ALL, layout: LAYOUT, force: false }
    }

    pub fn try_run(&self, options: &RunOptions) -> Result<Outcome, Error> {
        run(&Dataset::open(self.root())?, options, &NoProgress)
    }

    pub fn run(&self) -> Outcome {
        self.try_run(&self.options()).unwrap()
    }

    /// Returns the sorted file names in the cache directory, except the lock file.
    pub fn cache_files(&self) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(self.cache())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name != "_lock")
            .collect();
        names.sort();
        names
    }

    pub fn rejects(&self) -> Vec<serde_json::Value> {
        match &PartitionDir::open(self.cache()).unwrap().manifest().rejects {
            Some(file) => read_json_lines(&self.cache().join(&file.file)),
            None => Vec::new(),
        }
    }
}

pub fn read_json_lines(path: &Path) -> Vec<serde_json::Value> {
    fs::read_to_string(path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub fn date(text: &str) -> Date {
    text.parse().unwrap()
}

pub fn range(from: &str, to: &str) -> DateRange {
    DateRange { from: date(from), to: date(to) }
}

/// Returns a valid CSV row for `site` at 2020-08-10T01:00.
pub fn row(site: &str) -> String {
    format!(
        "\"41.7\",\"-124.2\",\"2020-08-10T01:00\",\"PM2.5\",\"17.3\",\"UG/M3\",\"18.0\",\"62\",\"2\",\"Site, {site}\",\
         \"Agency \",\"{site}\",\"{site}\"\n"
    )
}
