//! Reads the result of [`super::public_sites()`].

use arrow::array::RecordBatch;
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::error::ArrowError;
use overlay_air_rules::public_air::{Pollutant, SiteState};
use serde::Deserialize;

use crate::functions::records;

/// A site that may be published, with its real ID and its exact position.
#[derive(Deserialize)]
pub struct PublicSite {
    pub site_id: String,
    pub site_name: Option<String>,
    pub latitude: f64,
    pub longitude: f64,
    pub time_zone: Option<String>,
    /// The start of the last reading of any parameter, in Unix milliseconds.
    pub last_seen_ms: i64,
    /// Whether it has had a reading of PM2.5 in the last week.
    pub measures_pm25: bool,
    #[serde(skip)]
    pub pollutants: Vec<Pollutant>,
}

impl PublicSite {
    /// Returns the input of the rules.
    pub fn state(&self) -> SiteState {
        SiteState {
            position: (self.latitude, self.longitude),
            last_seen_ms: self.last_seen_ms,
            measures_pm25: self.measures_pm25,
            pollutants: self.pollutants.clone(),
        }
    }
}

/// Appends the sites in the next `rows` of the result. The first rows may continue the last of `sites`.
///
/// # Errors
/// Fails if a column is missing, or has another type.
pub fn read(rows: &RecordBatch, sites: &mut Vec<PublicSite>) -> Result<(), ArrowError> {
    let has_pollutant = is_not_null(rows.column(rows.schema_ref().index_of("parameter")?))?;
    let mut pollutants = records::read::<Pollutant>(&filter_record_batch(rows, &has_pollutant)?)?.into_iter();
    for (row, site) in records::read::<PublicSite>(rows)?.into_iter().enumerate() {
        let mut site = sites.pop_if(|last| last.site_id == site.site_id).unwrap_or(site);
        if has_pollutant.value(row) {
            site.pollutants.extend(pollutants.next());
        }
        sites.push(site);
    }
    Ok(())
}
