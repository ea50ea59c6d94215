//! Generates a synthetic dataset in the format of the real one, for tests, demos, benchmarks and machines without the
//! real data.
//!
//! It reproduces the difficult properties of the real data at about the same rates:
//! - six parameters with very different frequencies, and values as skewed as in a fire season;
//! - -999 in each measured column independently, real negative values and outliers;
//! - commas and trailing spaces in strings, and sites called `N/A`;
//! - temporary monitors, missing hours and, by default, only odd hours.
//!
//! `pollutant` generates values, `identity` generates site attributes, and `site` writes a site's hourly rows. This
//! module writes the directory tree.
//!
//! Invariants:
//! - The same options produce the same bytes on every machine, so no floating point is used.
//! - `(full_aqs_id, parameter, utc)` is unique, rows are sorted by longitude, and a site's rows are contiguous.
//! - Memory use is limited to the sites and one file, regardless of the number of days.
//! - The `data` directory exists only when it is complete.

mod identity;
mod pollutant;
mod site;

use std::fs;
use std::path::Path;

use fastrand::Rng;
use overlay_core::Date;
use overlay_core::aqi::{Pollutant, Standard};
use overlay_storage::Error;

use crate::airnow::csv_export::CsvExporter;
use crate::progress::{NoProgress, Progress};
use site::{Hour, Region, Site};

/// The maximum number of days. With [`SITES_MAX`] sites, this is 1.4 billion rows, or twice as many with `every_hour`.
pub const DAYS_MAX: u32 = 10_000;
/// The maximum number of sites.
pub const SITES_MAX: u32 = 20_000;

/// The directory that holds the files until generation is complete.
const STAGING_DIR: &str = ".generating";

/// Options for a synthetic dataset. Each site has about 1.5 rows of 160 bytes per generated hour; 1100 days of 1500
/// sites, with twelve hours each, make 30 million rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerateOptions {
    /// The number of consecutive days, from 1 to [`DAYS_MAX`]. The default overlaps the date ranges of both teams in
    /// the shipped configurations.
    pub days: u32,
    /// The number of sites, from 1 to [`SITES_MAX`].
    pub sites: u32,
    pub seed: u64,
    /// The first day.
    pub from: Date,
    /// Whether to write 24 files per day, as calculations over preceding hours require. Otherwise there are twelve, as
    /// in the 2020 fire season.
    pub every_hour: bool,
}

impl Default for GenerateOptions {
    fn default() -> GenerateOptions {
        let from = Date::new(2020, 8, 10).expect("2020-08-10 is a valid date");
        GenerateOptions { days: 16, sites: 100, seed: 1, from, every_hour: false }
    }
}

/// The size of a generated dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GeneratedSize {
    pub files: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// Writes `dir/data/YYYYMMDD/YYYYMMDD-HH.csv`. Fails with [`Error::NotEmpty`] if `dir` has any entries, so that two
/// datasets are never mixed.
pub fn generate(dir: &Path, options: &GenerateOptions) -> Result<GeneratedSize, Error> {
    generate_with_progress(dir, options, &NoProgress)
}

/// Like [`generate`], but reports progress. The expected total of bytes is an estimate and is a few percent too high.
/// On error, all output is removed.
pub fn generate_with_progress(
    dir: &Path,
    options: &GenerateOptions,
    progress: &dyn Progress,
) -> Result<GeneratedSize, Error> {
    if !(1..=DAYS_MAX).contains(&options.days) || !(1..=SITES_MAX).contains(&options.sites) {
        let reason = format!("days must be 1 to {DAYS_MAX}, sites 1 to {SITES_MAX}");
        return Err(Error::Generate { days: options.days, sites: options.sites, reason });
    }
    let exporter = CsvExporter::staged_in(dir, STAGING_DIR)?;
    let written =
        write_days(&exporter.staging, options, progress).and_then(|generated| exporter.commit().map(|()| generated));
    progress.finish();
    written
}

fn write_days(data_dir: &Path, options: &GenerateOptions, progress: &dyn Progress) -> Result<GeneratedSize, Error> {
    let random = &mut Rng::with_seed(options.seed);
    let hours_of_day: Vec<u32> = (0..24).filter(|hour| options.every_hour || hour % 2 == 1).collect();
    let hours = options.days * hours_of_day.len() as u32;
    let mut sites: Vec<Site> = (0..options.sites).map(|number| Site::new(number, hours, random)).collect();
    sites.sort_by_key(|site| site.longitude);
    let mut regions = [Region::default(); Region::COUNT];
    let bytes_expected = sites.iter().map(|site| site.bytes_per_hour() * site.active_hours()).sum();
    progress.start(hours.into(), bytes_expected);

    let mut generated = GeneratedSize { files: 0, rows: 0, bytes: 0 };
    let mut text = Vec::new();
    let mut date = options.from;
    let mut hour_index = 0;
    for _ in 0..options.days {
        let day_dir = data_dir.join(date.compact());
        fs::create_dir_all(&day_dir).map_err(Error::io("create the directory", &day_dir))?;
        let (year, month, day_of_month) = date.ymd();
        let standard = Standard::in_effect_on(date, Pollutant::Pm25).unwrap_or(Standard::Revision2012);
        for &hour in &hours_of_day {
            let utc = format!("{year:04}-{month:02}-{day_of_month:02}T{hour:02}:00");
            regions.iter_mut().for_each(|region| region.advance_hour(random));
            text.clear();
            let mut rows = 0;
            for site in &mut sites {
                let hour = Hour { index: hour_index, hour_of_day: hour, utc: &utc, standard };
                rows += site.write_hour(hour, &regions, random, &mut text);
            }
            hour_index += 1;
            let path = day_dir.join(format!("{}-{hour:02}.csv", date.compact()));
            fs::write(&path, &text).map_err(Error::io("write", &path))?;
            generated.files += 1;
            generated.rows += rows;
            generated.bytes += text.len() as u64;
            progress.file_done(text.len() as u64, rows);
        }
        date = date.next();
    }
    Ok(generated)
}
