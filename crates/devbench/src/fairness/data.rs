//! The generated dataset of the fairness benchmark, and the queries that run on it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay::cli::support::request::MixQuery;
use overlay::cli::{CliError, Exit};
use overlay_core::DateRange;
use overlay_core::api::request::{QueryKind, RangeFilter};
use overlay_core::time_zone::TimeZone;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Dataset, Layout};

use super::measures::{GROUPING, SCAN, SMALL};
use crate::run_directory::RunDirectory;

/// The first date of the dataset. Together with [`DAYS`], it matches the shipped configurations.
const FIRST_DAY: &str = "20200810";
const DAYS: u32 = 46;

/// A dataset and its Parquet cache, in a temporary directory that is removed on drop.
pub struct GeneratedData {
    run_dir: RunDirectory,
    pub rows: u64,
}

impl GeneratedData {
    /// Generates the CSV files and builds the cache.
    pub fn create(sites: u32, seed: u64) -> Result<GeneratedData, CliError> {
        let to_cli_error =
            |error: &dyn std::error::Error| CliError::with_cause(Exit::FAILED, "cannot generate the dataset", error);
        let from = FIRST_DAY.parse().map_err(|_| CliError::new(Exit::FAILED, "FIRST_DAY is not a valid date"))?;
        let options = GenerateOptions { days: DAYS, sites, seed, from, ..GenerateOptions::default() };
        let mut data = GeneratedData { run_dir: RunDirectory::create(false)?, rows: 0 };
        data.rows = generate(&data.root(), &options).map_err(|error| to_cli_error(&error))?.rows;
        let dataset = Dataset::open(data.root()).map_err(|error| to_cli_error(&error))?;
        let options =
            RunOptions { cache: data.cache(), range: DateRange::ALL, layout: Layout::default(), force: false };
        run(&dataset, &options, &NoProgress).map_err(|error| to_cli_error(&error))?;
        Ok(data)
    }

    /// Returns the run's temporary directory.
    pub fn directory(&self) -> &Path {
        self.run_dir.path()
    }

    /// Returns the directory of the CSV files. Its name is also the dataset's name.
    pub fn root(&self) -> PathBuf {
        self.run_dir.path().join("generated")
    }

    /// Returns the directory of the Parquet files.
    pub fn cache(&self) -> PathBuf {
        self.run_dir.cache()
    }
}

/// Returns a query for all rows of one parameter.
pub fn scan(parameter: &str) -> MixQuery {
    let filter = RangeFilter { parameter: Some(parameter.to_owned()), ..RangeFilter::default() };
    mix_query(SCAN, QueryKind::Range(filter))
}

/// Returns a query for all rows.
pub fn full_scan() -> MixQuery {
    mix_query("giant", QueryKind::Range(RangeFilter::default()))
}

/// Returns a query for the mean per site. No pre-aggregate covers it, so it scans every row.
pub fn grouping() -> MixQuery {
    let sql = "SELECT full_aqs_id, count(*), avg(concentration) FROM observations GROUP BY full_aqs_id";
    mix_query(GROUPING, QueryKind::Sql(sql.to_owned()))
}

/// Returns cross joins of all rows, which are too expensive to finish within any deadline.
pub fn costly_queries() -> [MixQuery; 2] {
    let cross_join = |name, condition| {
        let sql = format!("SELECT count(*) FROM observations AS a CROSS JOIN observations AS b WHERE {condition}");
        mix_query(name, QueryKind::Sql(sql))
    };
    [
        cross_join("pairs_of_numbers", "a.concentration + b.concentration < a.latitude * b.longitude"),
        cross_join("pairs_of_texts", "a.site_name || b.agency = b.site_name || a.agency"),
    ]
}

/// Returns a query for one site, parameter and hour, which matches at most one row.
pub fn point(site: &str, parameter: &str, utc: &str) -> MixQuery {
    let [site, parameter, utc] = [site, parameter, utc].map(|text| text.replace('\'', "''"));
    let sql = format!(
        "SELECT * FROM observations WHERE full_aqs_id = '{site}' AND parameter = '{parameter}' AND utc = '{utc}'"
    );
    mix_query(SMALL, QueryKind::Sql(sql))
}

fn mix_query(name: &str, query: QueryKind) -> MixQuery {
    MixQuery {
        name: Arc::from(name),
        kind: query,
        time_zone: TimeZone::UTC,
        limit: None,
        allow_partial: false,
        expected_rows: None,
    }
}
