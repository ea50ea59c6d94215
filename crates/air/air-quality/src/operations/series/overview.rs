//! Finds all sites of a parameter and the steps that have readings, and the limits within which a client should read them.

use std::collections::BTreeMap;

use futures::future::{try_join_all, try_join3};
use overlay_air_rules::DAY_S;
use overlay_air_rules::silence::{UNRATED_DAY_STALE_S, UNRATED_HOUR_STALE_S, UNRATED_READING_STALE_S};
use overlay_air_rules::site_status::SiteStatus;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::scan::{Scan, unix_ms};
use super::selection::{Period, Selection, Step, latest_steps};
use crate::operations::error::Result;

/// The maximum number of sites of an overview.
pub const SITES_MAX: usize = 10_000;
/// The frames of one request. A larger result would interrupt playback.
const BLOCK_STEPS_MAX: usize = 24;
const BLOCK_READINGS_MAX: usize = 30_000;
/// A view reserves about a quarter of this for each row of a site. A page runs several at once, beside those of alerts.
const LIMIT_BYTES_PER_ROW: f64 = 2048.0;
/// That of a reading every two minutes. A site's average can be far lower, because of an outage or a wrong clock.
const ROWS_PER_DAY_MIN: f64 = 720.0;
const HALF_HOUR_MS: f64 = 1_800_000.0;

/// The sites and the steps.
#[derive(Serialize)]
pub struct Overview {
    /// Those with a position come first.
    sites: Vec<Site>,
    /// `time_ms`, latest first, and the `weight`, `value` and `aqi` of the raw readings in the table that has most. They
    /// are only a rough guide.
    steps: Value,
    /// The number of frames to request at once.
    block_steps: usize,
    /// The age at which a site is silent, unless `TABLE_current` decides that.
    silence_ms: i64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Site {
    /// The ID, or else `LATITUDE,LONGITUDE`.
    key: String,
    name: String,
    /// Empty for an outdoor site.
    status: String,
    latitude: Option<f64>,
    longitude: Option<f64>,
    /// The range of the raw readings.
    low: f64,
    high: f64,
    #[serde(skip_serializing)]
    row_count: f64,
    first_ms: f64,
    /// The time of the last reading, even a flagged one, unless all are in the future.
    last_ms: Option<f64>,
    /// The most days to request at once, unless all fit.
    days_max: Option<f64>,
}

/// Loads the overview. `memory_bytes_max` is the limit of the node's queries.
pub async fn load(selection: &Selection<'_>, memory_bytes_max: u64) -> Result<Overview> {
    let stored = try_join_all(selection.scans.iter().map(|scan| stored_sites(selection, scan)));
    let (stored, mut described, steps) = try_join3(stored, descriptions(selection), steps(selection)).await?;

    let mut by_key: BTreeMap<String, Site> = BTreeMap::new();
    for mut site in stored.into_iter().flatten() {
        if let Some(other) = by_key.remove(&site.key) {
            site = other.merge(site);
        }
        by_key.insert(site.key.clone(), site);
    }
    let mut sites = Vec::from_iter(by_key.into_values().take(SITES_MAX));
    for site in &mut sites {
        site.describe(described.remove(&site.key).unwrap_or_default());
        if selection.network.is_some() {
            let span_ms = site.last_ms.unwrap_or(site.first_ms) - site.first_ms;
            site.days_max = days_max(site.row_count, span_ms, memory_bytes_max);
        }
    }
    sites.sort_by_key(|site| site.latitude.is_none());

    let block_steps = match selection.step {
        Step::Day if !selection.shows_stored_means() => 4,
        Step::Month if !selection.shows_stored_means() => 1,
        _ => BLOCK_STEPS_MAX,
    };
    // Hourly means are stamped with their start, which is at half past in some countries.
    let hourly = sites.iter().filter(|site| site.last_ms.is_some_and(|last_ms| last_ms % HALF_HOUR_MS == 0.0));
    let silence_s = if selection.parameter.is_daily {
        UNRATED_DAY_STALE_S
    } else if 2 * hourly.count() > sites.len() {
        UNRATED_HOUR_STALE_S
    } else {
        UNRATED_READING_STALE_S
    };
    let block_steps = block_steps.min(BLOCK_READINGS_MAX.div_ceil(sites.len().max(1)));
    Ok(Overview { sites, steps, block_steps, silence_ms: 1000 * silence_s })
}

/// Returns the most days that the views should read at once of a site with `rows` in `span_ms`, unless all fit.
pub fn days_max(rows: f64, span_ms: f64, memory_bytes_max: u64) -> Option<f64> {
    let rows_max = memory_bytes_max as f64 / LIMIT_BYTES_PER_ROW;
    let days = (span_ms / 1000.0 / DAY_S as f64).max(1.0);
    (rows > rows_max).then(|| (rows_max / ROWS_PER_DAY_MIN.max(rows / days)).floor().max(1.0))
}

impl Site {
    /// Combines two positions or tables of one site. It is where it was last.
    fn merge(self, other: Site) -> Site {
        Site {
            low: self.low.min(other.low),
            high: self.high.max(other.high),
            row_count: self.row_count + other.row_count,
            first_ms: self.first_ms.min(other.first_ms),
            ..if other.last_ms > self.last_ms { other } else { self }
        }
    }

    /// Gives precedence to what the views say of the site.
    fn describe(&mut self, described: Site) {
        let position = described.position().or(self.position());
        (self.latitude, self.longitude) = position.unzip();
        let name = [described.name.trim(), self.name.trim()].into_iter().find(|name| !name.is_empty());
        self.name = name.map_or_else(|| self.key.replace(',', ", "), str::to_owned);
        if described.status != SiteStatus::Outdoor.name() {
            self.status = described.status;
        }
    }

    fn position(&self) -> Option<(f64, f64)> {
        self.latitude.zip(self.longitude).filter(|(north, east)| north.abs() <= 90.0 && east.abs() <= 180.0)
    }
}

/// Returns the totals of each site and position.
async fn stored_sites(selection: &Selection<'_>, scan: &Scan) -> Result<Vec<Site>> {
    let load = |sql: &str| selection.cluster.rows::<Site>(format!("{sql} ORDER BY 1 LIMIT {SITES_MAX}"));
    if let Some(history) = &scan.history {
        return load(&history.sites).await;
    }
    let Scan { rows, time, value, .. } = scan;
    let [key, mut groups] = scan.site();
    let mut place = String::new();
    if let Some([name, north, east]) = &scan.place {
        place = format!("min({name})::text AS name, {north} AS latitude, {east} AS longitude,");
        if scan.site_id.is_some() {
            groups += ", 3, 4";
        }
    }
    let totals = |filter: &str| {
        format!(
            "SELECT {key} AS key, {place} min({value}) AS low, max({value}) AS high, count(*) AS row_count,
                {} AS first_ms, {} AS last_ms {rows} GROUP BY {groups}",
            unix_ms(&format!("min({time})")),
            unix_ms(&format!("max({time}) {filter}"))
        )
    };
    // A result that does not depend on the clock can be cached.
    let sites = load(&totals("")).await?;
    let future_ms = Some(selection.future_ms());
    if sites.iter().all(|site| site.last_ms < future_ms) {
        return Ok(sites);
    }
    let past = Period { from_ms: None, to_ms: future_ms }.on(time, "");
    load(&totals(&format!("FILTER (WHERE true {past})"))).await
}

/// Returns the name, position and status that the views give each site now.
async fn descriptions(selection: &Selection<'_>) -> Result<BTreeMap<String, Site>> {
    let Some(network) = &selection.network else { return Ok(BTreeMap::new()) };
    // The states read all rows. The scans of a normalized table have the names and positions already.
    let view = match network.only_member() {
        Some(member) if member.layout.is_normalized => network.view("site_details"),
        _ => network.view("site_states") + "(skip_lost => true)",
    };
    let sql =
        format!("SELECT site_id AS key, site_name AS name, latitude, longitude, site_status AS status FROM {view}");
    let sites: Vec<Site> = selection.cluster.rows(sql).await?;
    Ok(sites.into_iter().map(|site| (site.key.clone(), site)).collect())
}

async fn steps(selection: &Selection<'_>) -> Result<Value> {
    let step = selection.step;
    let sql = selection.merged("time_ms", "weight DESC,", |scan| match &scan.history {
        // Summaries have no minutes.
        Some(history) if step != Step::Minute => format!(
            "SELECT {} AS time_ms, {}, sum(weight) AS weight FROM ({}) AS hours GROUP BY 1",
            step.of("start"),
            selection.reading(scan, |_| "sum(mean * weight) / sum(weight)".to_owned()),
            history.hours
        ),
        _ => format!(
            "SELECT {} AS time_ms, {}, count(*)::float8 AS weight {} GROUP BY 1",
            step.of(&scan.time),
            selection.mean_reading(scan),
            scan.rows
        ),
    });
    selection.select(latest_steps(&sql)).await
}
