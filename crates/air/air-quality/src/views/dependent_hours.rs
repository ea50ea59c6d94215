//! Computes the rows of `NAME_hourly` that depend on other readings: a direction on the speed, and a counter on its last total.

use arrow::datatypes::Schema;
use datafusion::common::Result;
use overlay_air_rules::checks::{Period, Window};
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use super::averaging::{Hour, reduced_hours};
use super::checked_days::{Name, name_columns};
use super::instruments::{Grid, HOUR_BYTES, check_series};
use super::site_readings::SiteReader;

/// Reduces the rows of each site to the unchecked hours of each series.
#[derive(Debug)]
pub struct DependentHours(SiteReader);

impl DependentHours {
    pub fn new(mut reader: SiteReader) -> DependentHours {
        // Only flags apply to a reference, as they do to this view.
        reader.tables.iter_mut().for_each(|table| table.is_reference = true);
        DependentHours(SiteReader { unit: None, ..reader })
    }
}

impl Reducer for DependentHours {
    fn reduce(&self, inputs: &[Arguments], _: &Schema) -> Result<Reduced> {
        let mut time_zone = self.0.time_zones(inputs)?;
        let mut hours = Vec::new();
        let mut names = Vec::new();
        for series in self.0.sites(inputs).iter().flatten() {
            if series.labels.daily.is_some() || !self.0.parameters.contains(series.labels.parameter) {
                continue;
            }
            let checked = check_series(std::slice::from_ref(series), Grid::Clock, i64::MIN, &mut time_zone)?;
            for hour in checked.into_iter().flat_map(|(_, periods)| periods) {
                let Period { window: Window { row, utc, local, .. }, readings, flagged, raw, .. } = hour;
                hours.push(Hour {
                    row: row as usize,
                    utc,
                    local,
                    readings,
                    flagged,
                    value: raw,
                    is_calm: false,
                    is_hidden: false,
                });
                names.push(Name::of(series));
            }
        }
        let mut reduced = reduced_hours(&hours);
        reduced.columns.extend(name_columns(&names));
        Ok(reduced)
    }

    fn extra_bytes(&self, inputs: &[Arguments]) -> usize {
        self.0.estimate_hours(inputs) * HOUR_BYTES
    }
}
