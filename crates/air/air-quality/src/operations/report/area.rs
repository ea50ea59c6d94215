//! Decides which sites form the area of a report, whether one median can describe them, and where a map
//! may show them.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::area::distance_km;
use overlay_cluster::publications::Publication;
use serde::Deserialize;

use super::request::Request;
use super::rows::DayRow;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::view;

/// The distance from its present position beyond which a site has moved. It is the default grid of a public page.
const MOVED_KM: f64 = 0.5;

/// Degrees north and east.
pub type Position = (f64, f64);

/// The positions that a public page would show, by the ID of the site.
pub type Cells = BTreeMap<String, Position>;

/// Returns the cells for the map of a report. `visits` are the positions that its sites had in its period.
///
/// Like the public page, a map has only the present position of a public outdoor site. A site that has moved is omitted,
/// because its figures describe another place.
pub async fn cells(cluster: &dyn Cluster, request: &Request, visits: &[(String, Position)]) -> Result<Cells> {
    #[derive(Deserialize)]
    struct Row {
        site_id: String,
        latitude: f64,
        longitude: f64,
    }
    let Some(pages) = request.pages.clone() else { return Ok(Cells::new()) };
    let page = Publication::current_or_default(pages, &request.table);
    let sql = format!(
        "SELECT site_id, latitude, longitude FROM {}(skip_lost => true)
        WHERE site_status = 'outdoor' AND (listing = 'listed' OR (NOT has_list AND listing <> 'withdrawn'))
            AND abs(latitude) <= 90 AND abs(longitude) <= 180",
        view(&request.table, "site_states")
    );
    let rows: Vec<Row> = cluster.rows(sql).await?;
    let mut present = Cells::from_iter(rows.into_iter().map(|row| (row.site_id, (row.latitude, row.longitude))));
    for (site_id, then) in visits {
        if present.get(site_id).is_some_and(|now| distance_km(*now, *then) > MOVED_KM) {
            present.remove(site_id);
        }
    }
    Ok(present.into_iter().map(|(site_id, (north, east))| (site_id, page.coarsen(north, east))).collect())
}

/// Keeps the sites that are within a radius on every day that has a position.
///
/// A site is kept or removed as a whole, because a day on which it moved has readings from both places.
pub fn keep_within(days: &mut Vec<DayRow>, radius_km: f64) {
    let mut inside = BTreeSet::new();
    let mut outside = BTreeSet::new();
    for row in days.iter() {
        let Some(km) = row.distance_km else { continue };
        let sites = if km <= radius_km { &mut inside } else { &mut outside };
        sites.insert(row.origin.site_id.clone());
    }
    days.retain(|row| inside.contains(&row.origin.site_id) && !outside.contains(&row.origin.site_id));
}

/// Returns whether the sites that have a complete day and a position are too far apart to share their air.
pub fn is_wide(days: &[DayRow]) -> bool {
    let mut positions = BTreeMap::new();
    for row in days.iter().filter(|row| row.is_complete) {
        if let Some(position) = row.latitude.zip(row.longitude) {
            positions.insert(row.origin.site_id.as_str(), position);
        }
    }
    overlay_air_rules::area::is_wide(&Vec::from_iter(positions.into_values()))
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;
    use crate::operations::report::rows::Origin;

    fn day(site_id: &str, position: Option<(f64, f64)>, distance_km: Option<f64>) -> DayRow {
        let origin = Origin { site_id: site_id.to_owned(), ..Origin::default() };
        let (latitude, longitude) = position.unzip();
        let statistic = String::new();
        DayRow {
            origin,
            date: Date::NONE,
            is_complete: true,
            value: Some(1.0),
            mean: None,
            max_hour: None,
            statistic,
            latitude,
            longitude,
            distance_km,
        }
    }

    #[test]
    fn keeps_a_site_that_is_never_known_to_be_outside() {
        let rows = [("edge", Some(5.0)), ("edge", None), ("moved", Some(1.0)), ("moved", Some(6.0)), ("lost", None)];
        let mut days = Vec::from(rows.map(|(site_id, km)| day(site_id, None, km)));
        keep_within(&mut days, 5.0);
        assert_eq!(days.iter().map(|row| row.origin.site_id.as_str()).collect::<Vec<_>>(), ["edge", "edge"]);
    }

    #[test]
    fn only_sites_with_a_position_and_a_complete_day_widen_the_area() {
        let mut days =
            vec![day("a", Some((60.0, 0.0)), None), day("lost", None, None), day("b", Some((0.0, 9.0)), None)];
        assert!(is_wide(&days));
        days[2].is_complete = false;
        assert!(!is_wide(&days));
    }
}
