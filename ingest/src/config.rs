//! The little that ingest reads of a cluster's configuration file: the teams' days and where the cache is.
//!
//! Everything else in it, and whether it is right, is the business of `overlay config check`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_core::{Date, DateRange};
use overlay_ingest::commented_json::plain_json;
use overlay_ingest::config_file::{PathBase, Project};
use overlay_ingest::report::Team;
use serde::Deserialize;

/// The configuration, as far as ingest needs it.
#[derive(Debug, Default)]
pub struct Config {
    /// Those that own days, sorted by name.
    pub teams: Vec<Team>,
    datasets: Vec<DatasetPaths>,
}

/// The configuration file cannot be read or understood.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the configuration file {} cannot be used", path.display())]
    Json { path: PathBuf, source: serde_json::Error },
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    teams: BTreeMap<String, TeamDates>,
    /// One of these two.
    dataset: Option<DatasetPaths>,
    #[serde(default)]
    datasets: Vec<DatasetPaths>,
}

/// A team without dates owns no days: it is only billed.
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
    /// Reads the named file, or else the nearest one. Returns an empty configuration if there is neither.
    pub fn read(named: Option<&Path>) -> Result<Config, ConfigError> {
        let Some(path) = &named.map(Path::to_owned).or_else(|| Project::find()?.path()) else {
            return Ok(Config::default());
        };
        let text = fs::read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let base = PathBase::of(path, &text);
        let resolve = |paths: DatasetPaths| DatasetPaths {
            root: paths.root.map(|root| base.resolve(&root)),
            cache: paths.cache.map(|cache| base.resolve(&cache)),
            name: paths.name,
        };
        let file: File = serde_json::from_slice(&plain_json(&text))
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

    /// The cache's folder, if the configuration is about this data set.
    pub fn cache_of(&self, dataset: &Path) -> Option<PathBuf> {
        self.about(dataset)?.cache.clone()
    }

    /// The name of the data set, if the configuration is about it: the folder may have another one on each host.
    pub fn name_of(&self, dataset: &Path) -> Option<String> {
        self.about(dataset)?.name.clone()
    }

    fn about(&self, dataset: &Path) -> Option<&DatasetPaths> {
        let dataset = dataset.canonicalize().ok()?;
        let is_meant = |paths: &&DatasetPaths| {
            paths.root.as_ref().and_then(|root| root.canonicalize().ok()).as_ref() == Some(&dataset)
        };
        self.datasets.iter().find(is_meant)
    }
}
