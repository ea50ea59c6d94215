//! Turns the present state of the sites into the list that visitors see, and summarizes it.

use std::collections::BTreeMap;

use overlay_air_quality::monitoring::public_sites::PublicSite;
use overlay_air_rules::area::is_wide;
use overlay_air_rules::names::UNIT_SYMBOLS;
use overlay_air_rules::public_air::{Correction, PublicAir};
use overlay_air_rules::silence::AGENCY_STALE_HOURS;
use overlay_air_rules::warning::AreaWarning;
use overlay_cluster::publications::Publication;
use overlay_core::air_index::AirIndex;
use overlay_frontend::air::public::CachedBody;
use serde::Serialize;
use serde_json::json;

use super::hours::{Hours, Point};

const HOUR_MS: i64 = 3_600_000;
/// The age after which every reading is stale. It also limits the age of the newer hour of a trend.
const FRESH_MS_MAX: i64 = AGENCY_STALE_HOURS as i64 * HOUR_MS;
/// The time between the two hours of a trend. It is an hour longer if the earlier one is missing.
const TREND_SPAN_MS: i64 = 3 * HOUR_MS;
/// The least change of the US AQI that is a trend: a fifth of one of its lower categories.
const TREND_POINTS_MIN: i64 = 10;
/// The least rise of the US AQI since the newest hour that replaces the trend of the hours. Minutes are noisier than those.
const SUDDEN_POINTS_MIN: i32 = 25;
const WORSENING: &str = "worsening";

/// The published sites.
pub(super) struct SiteList {
    pub body: CachedBody,
    /// The sites, ordered by their public ID.
    pub sites: Vec<Site>,
    pub is_complete: bool,
    /// A digest of the IDs, names and positions.
    pub digest: blake3::Hash,
}

/// A site as visitors see it.
#[derive(Default, Serialize)]
pub(super) struct Site {
    /// The ID in the table. It can be an address, or the serial number under which another map shows the position.
    #[serde(skip_serializing)]
    pub site_id: String,
    /// The public ID.
    pub id: String,
    pub name: Option<String>,
    pub latitude: f64,
    pub longitude: f64,
    #[serde(skip_serializing)]
    time_zone: Option<String>,
    #[serde(flatten)]
    air: PublicAir,
}

/// The air of the whole area, from the sites that have an index.
#[derive(Serialize)]
struct Summary {
    /// The median, or the upper of the two in the middle.
    aqi: Option<i32>,
    category: Option<i8>,
    warning: Option<AreaWarning>,
    trend: Option<&'static str>,
    sensors: usize,
    calibrated: usize,
    corrected: usize,
    worst_category: Option<i8>,
    worst_sensors: usize,
    /// Whether the sites are too far apart to share their air.
    is_wide: bool,
    /// Whether most sites may miss smoke, and so may the median.
    may_miss_smoke: bool,
}

impl SiteList {
    /// Hides what the settings of `page` do not publish, and encodes the rest. Without `hours`, there is no trend.
    pub(super) fn new(
        page: &Publication,
        sites: Vec<PublicSite>,
        is_complete: bool,
        hours: Option<&Hours>,
        now_ms: u64,
    ) -> SiteList {
        let air = PublicAir::of_sites(page.index, sites.iter().map(PublicSite::state).collect());
        let mut sites: Vec<Site> =
            sites.into_iter().zip(air).map(|(site, air)| Site::new(page, site, air, now_ms as i64)).collect();
        sites.sort_by(|a, b| a.id.cmp(&b.id));
        let body = CachedBody::json(&json!({
            "title": page.title,
            "text": page.text,
            "map": page.map,
            "generated_at": now_ms,
            "fresh_max_ms": FRESH_MS_MAX,
            "unit_symbols": UNIT_SYMBOLS,
            "grid_m": page.grid_m,
            "index": page.index,
            "scale": page.index.scale(),
            "is_complete": is_complete,
            "time_zone": commonest_time_zone(&sites),
            "summary": summarize(page.index, &sites, hours, now_ms as i64),
            "sites": sites,
        }));
        let places: Vec<_> = sites.iter().map(|site| (&site.id, &site.name, site.latitude, site.longitude)).collect();
        let digest = blake3::hash(json!(places).to_string().as_bytes());
        SiteList { body, sites, is_complete, digest }
    }

    /// Returns the site with a public ID.
    pub(super) fn find(&self, id: &str) -> Option<&Site> {
        self.sites.get(self.sites.binary_search_by(|site| site.id.as_str().cmp(id)).ok()?)
    }
}

impl Site {
    fn new(page: &Publication, site: PublicSite, mut air: PublicAir, now_ms: i64) -> Site {
        let hash = blake3::Hasher::new().update(page.salt.as_bytes()).update(site.site_id.as_bytes()).finalize();
        let mut name = page.site_names.get(&site.site_id).cloned();
        if name.is_none() && page.shows_names {
            name = Some(site.site_name.unwrap_or_else(|| site.site_id.clone()));
        }
        let (latitude, longitude) = page.coarsen(site.latitude, site.longitude);
        // A sensor's clock can be ahead.
        air.last_seen = air.last_seen.min(now_ms);
        Site {
            site_id: site.site_id,
            id: hash.to_hex()[..12].to_owned(),
            name,
            latitude,
            longitude,
            time_zone: site.time_zone,
            air,
        }
    }
}

fn commonest_time_zone(sites: &[Site]) -> Option<&str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in sites.iter().filter_map(|site| site.time_zone.as_deref()) {
        *counts.entry(zone).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(zone, _)| zone)
}

fn summarize(index: AirIndex, sites: &[Site], hours: Option<&Hours>, now_ms: i64) -> Summary {
    let mut rated: Vec<&Site> = sites.iter().filter(|site| site.air.aqi.is_some()).collect();
    rated.sort_by_key(|site| site.air.aqi);
    let median = rated.get(rated.len() / 2);
    let worst_category = rated.last().and_then(|site| site.air.category);
    let changes: Vec<i64> = rated.iter().filter_map(|site| change_of(site, hours?, now_ms)).collect();
    let category = median.and_then(|site| site.air.category);
    let levels = Vec::from_iter(sites.iter().map(|site| (site.air.aqi, site.air.warning)));
    let mut trend = trend(changes, rated.len());
    if sites.iter().any(|site| site.air.warning.is_some()) && trend != Some(WORSENING) {
        trend = None;
    }
    Summary {
        aqi: median.and_then(|site| site.air.aqi),
        category,
        warning: AreaWarning::of(index, &levels, category),
        trend,
        sensors: rated.len(),
        calibrated: rated.iter().filter(|site| site.air.correction == Correction::Calibration).count(),
        corrected: rated.iter().filter(|site| site.air.correction == Correction::Epa).count(),
        worst_category,
        worst_sensors: rated.iter().filter(|site| site.air.category == worst_category).count(),
        may_miss_smoke: 2 * rated.iter().filter(|site| site.air.may_miss_smoke).count() > rated.len(),
        is_wide: is_wide(&Vec::from_iter(rated.iter().map(|site| (site.latitude, site.longitude)))),
    }
}

/// Returns the change of the US AQI at a site. The hours lack the present one, so a sudden rise since takes precedence.
fn change_of(site: &Site, hours: &Hours, now_ms: i64) -> Option<i64> {
    if site.air.lacks_pm25() {
        return None;
    }
    let points = points_of(site, hours)?;
    if let Some((latest, newest)) = site.air.latest_us_aqi.zip(points.last()?.us_aqi)
        && latest - newest >= SUDDEN_POINTS_MIN
    {
        return Some(i64::from(latest - newest));
    }
    change(points, now_ms)
}

/// Returns the hours of the pollutant that determines the index of a site.
fn points_of<'a>(site: &Site, hours: &'a Hours) -> Option<&'a [Point]> {
    let parameter = site.air.parameter.as_deref()?;
    let unit = site.air.unit.as_deref().unwrap_or_default();
    let series = hours.of(&site.site_id).series.iter().find(|it| it.parameter == parameter && it.unit == unit)?;
    Some(series.points.as_slice())
}

/// Returns the change of the US AQI in the [`TREND_SPAN_MS`] before the newest of `points`, if that is recent.
///
/// Returns `None` if the newest hour has turned the other way, so that returning smoke is not called an improvement.
fn change(points: &[Point], now_ms: i64) -> Option<i64> {
    let newest = points.last()?;
    let earlier = points.iter().rfind(|point| point.time <= newest.time - TREND_SPAN_MS)?;
    if now_ms - newest.time > FRESH_MS_MAX || newest.time - earlier.time > TREND_SPAN_MS + HOUR_MS {
        return None;
    }
    let previous = points.iter().rfind(|point| point.time < newest.time)?;
    let overall = i64::from(newest.us_aqi?) - i64::from(earlier.us_aqi?);
    let latest = i64::from(newest.us_aqi?) - i64::from(previous.us_aqi?);
    let has_turned = latest.abs() >= TREND_POINTS_MIN && latest.signum() != overall.signum();
    if has_turned { None } else { Some(overall) }
}

/// Names the median of `changes`, if at least half of the `rated` sites have one.
///
/// Each site is compared with itself, so a sensor that starts or stops causes no trend.
fn trend(mut changes: Vec<i64>, rated: usize) -> Option<&'static str> {
    if changes.is_empty() || 2 * changes.len() < rated {
        return None;
    }
    changes.sort_unstable();
    let median = changes[changes.len() / 2];
    Some(if median >= TREND_POINTS_MIN {
        WORSENING
    } else if median <= -TREND_POINTS_MIN {
        "improving"
    } else {
        "steady"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_upper_median_of_the_rated_sites() {
        let site = |aqi, category, correction| Site {
            air: PublicAir { aqi: Some(aqi), category: Some(category), correction, ..PublicAir::default() },
            ..Site::default()
        };
        let sites = [
            site(160, 4, Correction::Epa),
            site(20, 1, Correction::Calibration),
            Site::default(),
            site(155, 4, Correction::None),
            site(60, 2, Correction::Calibration),
        ];
        let expected = json!({
            "aqi": 155, "category": 4, "trend": null, "sensors": 4, "calibrated": 2, "corrected": 1,
            "worst_category": 4, "worst_sensors": 2, "is_wide": false, "warning": null, "may_miss_smoke": false,
        });
        assert_eq!(json!(summarize(AirIndex::Us, &sites, None, 0)), expected);
        let unrated = summarize(AirIndex::Us, &[Site::default()], None, 0);
        assert_eq!((unrated.aqi, unrated.sensors, unrated.worst_category, unrated.worst_sensors), (None, 0, None, 0));
    }

    #[test]
    fn a_change_needs_a_recent_hour_and_one_three_or_four_hours_before_it_and_no_turn() {
        let change_at_noon = |hours: &[(i64, i32)]| {
            let points: Vec<Point> = hours
                .iter()
                .map(|&(hour, aqi)| Point { time: hour * HOUR_MS, us_aqi: Some(aqi), ..Point::default() })
                .collect();
            change(&points, 12 * HOUR_MS)
        };
        assert_eq!(change_at_noon(&[(7, 1), (8, 50), (9, 1), (11, 80)]), Some(30));
        assert_eq!(change_at_noon(&[(4, 50), (6, 21), (8, 30)]), Some(-20));
        assert_eq!(change_at_noon(&[(8, 180), (9, 50), (10, 50), (11, 150)]), None);
        assert_eq!(change_at_noon(&[(6, 50), (11, 80)]), None);
        assert_eq!(change_at_noon(&[(4, 50), (7, 80)]), None);
        assert_eq!(change_at_noon(&[]), None);
    }

    #[test]
    fn a_trend_is_the_median_change_of_at_least_half_of_the_sites() {
        assert_eq!(trend(vec![-300, 10, 12], 6), Some("worsening"));
        assert_eq!(trend(vec![-10, 300, -11], 3), Some("improving"));
        assert_eq!(trend(vec![9, 300, -9], 3), Some("steady"));
        assert_eq!(trend(vec![50, 50, 50], 7), None);
        assert_eq!(trend(Vec::new(), 0), None);
    }
}
