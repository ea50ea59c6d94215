//! Reads the parts of a cluster's configuration file that ingest needs: the teams' date ranges, and each dataset's name
//! and cache directory.
//!
//! All other settings are ignored. `overlay cluster config check` validates the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_config_file::{PathBase, Project, to_plain_json};
use overlay_core::{Date, DateRange};
use overlay_ingest::report::Team;
use serde::Deserialize;

/// The subset of the configuration that ingest uses.
#[derive(Debug, Default)]
pub struct Config {
    /// The teams that have a date range, sorted by name.
    pub teams: Vec<Team>,
    datasets: Vec<DatasetPaths>,
}

/// The configuration file cannot be read or parsed.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the configuration file {} is invalid", path.display())]
    Json { path: PathBuf, source: serde_json::Error },
}

#[derive(Deserialize)]
struct RawConfigFile {
    #[serde(default)]
    teams: BTreeMap<String, TeamDates>,
    /// A configuration has either `dataset` or `datasets`.
    dataset: Option<DatasetPaths>,
    #[serde(default)]
    datasets: Vec<DatasetPaths>,
}

/// A team without dates stores no partitions and is only an account to which queries are charged.
#[derive(Deserialize)]
struct TeamDates {
    from: Option<Date>,
    to: Option<Date>,
}

#[derive(Debug, Deserialize)]
struct DatasetPaths {
    name: Option<String>,
    root: Option<PathBuf>,
    cache: Option<PathBuf>,
}

impl Config {
    /// Reads the file at `explicit_path`, or else the nearest configuration file. Returns an empty configuration if
    /// there is neither.
    pub fn read(explicit_path: Option<&Path>) -> Result<Config, ConfigError> {
        let Some(path) = &explicit_path.map(Path::to_owned).or_else(|| Project::find()?.path()) else {
            return Ok(Config::default());
        };
        let text = fs::read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let base = PathBase::for_file(path, &text);
        let resolve = |paths: DatasetPaths| DatasetPaths {
            root: paths.root.map(|root| base.resolve(&root)),
            cache: paths.cache.map(|cache| base.resolve(&cache)),
            name: paths.name,
        };
        let file: RawConfigFile = serde_json::from_slice(&to_plain_json(&text))
            .map_err(|source| ConfigError::Json { path: path.to_owned(), source })?;
        let team = |(name, dates): (String, TeamDates)| {
            let (from, to) = dates.from.zip(dates.to)?;
            Some(Team { name, range: DateRange { from, to } })
        };
        Ok(Config {
            teams: file.teams.into_iter().filter_map(team).collect(),
            datasets: file.dataset.into_iter().chain(file.datasets).map(resolve).collect(),
        })
    }

    /// Returns the configured cache directory of the dataset at this path, if any.
    pub fn cache_dir(&self, dataset: &Path) -> Option<PathBuf> {
        self.find_dataset(dataset)?.cache.clone()
    }

    /// Returns the configured name of the dataset at this path, if any. The directory name may differ between hosts.
    pub fn dataset_name(&self, dataset: &Path) -> Option<String> {
        self.find_dataset(dataset)?.name.clone()
    }

    fn find_dataset(&self, dataset: &Path) -> Option<&DatasetPaths> {
        let dataset = dataset.canonicalize().ok()?;
        let has_same_root = |paths: &&DatasetPaths| {
            paths.root.as_ref().and_then(|root| root.canonicalize().ok()).as_ref() == Some(&dataset)
        };
        self.datasets.iter().find(has_same_root)
    }
}
