//! Holds the checked hourly values of a published table, from which the histories, the trend and the CSV are made.
//!
//! The values include sites that have since become private. Callers ask only for the sites of the present list.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use arrow::array::RecordBatch;
use overlay_air_quality::monitoring::public_hours::{self, PublicHour};
use overlay_air_rules::public_air::Correction;
use overlay_cluster::publications::Publication;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_frontend::air::public::CachedBody;
use serde::Serialize;
use serde_json::json;

/// The latitude and the longitude of the centre of a cell.
pub(super) type Cell = (f64, f64);

/// The rows of [`overlay_air_quality::monitoring::public_hours`].
#[derive(Default)]
pub(super) struct Hours {
    /// The sites by their ID in the table.
    sites: BTreeMap<String, SiteHours>,
    /// Stands for every site without a usable hour.
    empty: SiteHours,
    pub rows: usize,
    pub is_complete: bool,
    /// The Unix time in milliseconds at which the statement finished.
    pub generated_at: u64,
}

#[derive(Default)]
pub(super) struct SiteHours {
    pub series: Vec<Series>,
    /// The cells in which the site has stood, with the start of the last hour in each.
    cells: Vec<(Cell, i64)>,
    /// The history as JSON, once a visitor has asked for it.
    pub body: OnceLock<CachedBody>,
}

pub(super) struct Series {
    pub parameter: String,
    pub unit: String,
    pub points: Vec<Point>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    /// The start of the hour, in Unix milliseconds.
    pub time: i64,
    pub value: f64,
    /// The 90% interval of `value`. Single precision saves memory.
    pub interval: Option<(f32, f32)>,
    /// The value on the page's index.
    pub aqi: Option<i32>,
    /// The value on the US AQI. Trends use it on every page, because other indices have as few as six steps.
    pub us_aqi: Option<i32>,
    pub correction: Correction,
    pub is_reference: bool,
}

/// A series as visitors receive it.
#[derive(Serialize)]
struct History<'a> {
    parameter: &'a str,
    unit: &'a str,
    points: Vec<(i64, f64, Option<i32>)>,
}

impl Hours {
    /// Adds rows, in any order. [`Self::sort`] must follow the last.
    pub(super) fn add(&mut self, rows: &RecordBatch, page: &Publication) -> Result<(), Failure> {
        let visit = |hour: PublicHour<'_>| {
            let PublicHour { time, value, aqi, us_aqi, correction, is_reference, .. } = hour;
            let interval = hour.interval.map(|(low, high)| (low as f32, high as f32));
            let point = Point { time, value, interval, aqi, us_aqi, correction, is_reference };
            let site = self.sites.entry(hour.site_id.to_owned()).or_default();
            site.add(hour.parameter, hour.unit, point);
            if let Some((north, east)) = hour.position {
                site.add_cell(page.coarsen(north, east), hour.time);
            }
        };
        public_hours::read(rows, visit).map_err(|error| Failure::new(Reason::Encoding, error.to_string()))?;
        self.rows += rows.num_rows();
        Ok(())
    }

    /// Orders the series of each site, and their points.
    pub(super) fn sort(&mut self) {
        for site in self.sites.values_mut() {
            site.series.sort_by(|a, b| (&a.parameter, &a.unit).cmp(&(&b.parameter, &b.unit)));
            for series in &mut site.series {
                series.points.sort_by_key(|point| point.time);
                series.points.shrink_to_fit();
            }
        }
    }

    pub(super) fn site_count(&self) -> usize {
        self.sites.len()
    }

    /// Returns the hours of the site that has `id` in the table.
    pub(super) fn of(&self, id: &str) -> &SiteHours {
        self.sites.get(id).unwrap_or(&self.empty)
    }

    /// Encodes the history of the site that has `id` in the table.
    pub(super) fn history(&self, id: &str) -> CachedBody {
        let mut series = Vec::new();
        for Series { parameter, unit, points } in &self.of(id).series {
            let points: Vec<_> = points.iter().map(|point| (point.time, point.value, point.aqi)).collect();
            series.push(History { parameter, unit, points });
        }
        CachedBody::json(&json!({ "is_complete": self.is_complete, "series": series }))
    }
}

impl SiteHours {
    /// Returns the start of the last hour in which the site stood in another cell than `cell`.
    pub(super) fn last_time_outside(&self, cell: Cell) -> Option<i64> {
        self.cells.iter().filter(|(other, _)| *other != cell).map(|(_, time)| *time).max()
    }

    fn add(&mut self, parameter: &str, unit: &str, point: Point) {
        match self.series.iter_mut().find(|series| series.parameter == parameter && series.unit == unit) {
            Some(series) => series.points.push(point),
            None => {
                self.series.push(Series { parameter: parameter.to_owned(), unit: unit.to_owned(), points: vec![point] })
            }
        }
    }

    fn add_cell(&mut self, cell: Cell, time: i64) {
        match self.cells.iter_mut().find(|(other, _)| *other == cell) {
            Some((_, last)) => *last = time.max(*last),
            None => self.cells.push((cell, time)),
        }
    }
}
