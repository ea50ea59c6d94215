//! Selects the sites that a report may show, and the unit and the order in which it compares them.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::units::Unit;

use super::rows::{Adjustments, DayRow, HiddenSite, HourGroup, Origin, WAITING};

/// Removes the rows that may not be shown, and returns the status of each site that has none left.
///
/// A day has the status of its first reading, so it may include later private hours. A site that is indoor or private
/// in any part of the month, or now, is therefore removed entirely. Retirement hides the day in which it happens,
/// but not the days before.
pub fn omit_by_status(
    days: &mut Vec<DayRow>,
    hours: &mut Vec<HourGroup>,
    adjustments: &Adjustments,
) -> BTreeMap<String, &'static str> {
    let mut hidden = BTreeMap::new();
    let mut hide = |site_id: &str, status: &str| {
        if !matches!(status, "outdoor" | "retired") {
            hidden.insert(site_id.to_owned(), if status == "indoor" { "indoor" } else { "private" });
        }
    };
    for origin in hours.iter().map(|group| &group.origin).chain(days.iter().map(|row| &row.origin)) {
        hide(&origin.site_id, &origin.site_status);
    }
    for HiddenSite { site_id, reason, .. } in &adjustments.hidden_sites {
        if reason == WAITING {
            hidden.insert(site_id.clone(), "not accepted");
        } else {
            hidden.insert(site_id.clone(), if reason == "indoor" { "indoor" } else { "private" });
        }
    }
    let mut omitted = BTreeMap::new();
    for DayRow { origin, .. } in days.iter() {
        omitted.insert(origin.site_id.clone(), hidden.get(&origin.site_id).copied().unwrap_or("retired"));
    }
    let is_shown = |origin: &Origin| origin.site_status == "outdoor" && !hidden.contains_key(&origin.site_id);
    let mut retired_days = BTreeSet::new();
    for group in hours.iter().filter(|group| group.origin.site_status == "retired") {
        retired_days.insert((group.origin.site_id.clone(), group.first_day));
    }
    days.retain(|row| is_shown(&row.origin) && !retired_days.contains(&(row.origin.site_id.clone(), Some(row.date))));
    hours.retain(|group| is_shown(&group.origin));
    for row in days.iter() {
        omitted.remove(&row.origin.site_id);
    }
    omitted
}

/// Returns the unit of most `days`, which is empty if there are none.
pub fn commonest_unit(days: &[DayRow]) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for row in days {
        *counts.entry(row.origin.unit.as_str()).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(unit, _)| unit.to_owned()).unwrap_or_default()
}

/// Converts the rows whose unit is a multiple of `unit`, such as ppm for ppb.
pub fn scale_to(unit: &str, days: &mut [DayRow], hours: &mut [HourGroup]) {
    let Ok(target) = unit.parse::<Unit>() else { return };
    let day_values = days.iter_mut().map(|DayRow { origin, value, mean, max_hour, .. }| {
        (origin, Vec::from_iter([value, mean, max_hour].into_iter().flatten()))
    });
    let hour_totals =
        hours.iter_mut().map(|group| (&mut group.origin, vec![&mut group.total_below, &mut group.total_above]));
    for (origin, values) in day_values.chain(hour_totals) {
        if origin.unit != unit
            && let Ok(source) = origin.unit.parse::<Unit>()
            && let Some(factor) = source.scale(1.0, target)
        {
            unit.clone_into(&mut origin.unit);
            for value in values {
                *value *= factor;
            }
        }
    }
}

/// Returns the name of each site that has days in `unit`, by its ID. A site that was moved and renamed has all its
/// names, in the order of `days`, because its figures describe all those places.
pub fn site_names(days: &[DayRow], unit: &str) -> BTreeMap<String, String> {
    let mut by_site = BTreeMap::<&str, Vec<&str>>::new();
    for DayRow { origin, .. } in days.iter().filter(|row| row.origin.unit == unit) {
        let names = by_site.entry(origin.site_id.as_str()).or_default();
        if !origin.site_name.is_empty() && !names.contains(&origin.site_name.as_str()) {
            names.push(origin.site_name.as_str());
        }
    }
    by_site.into_iter().map(|(site_id, names)| (site_id.to_owned(), names.join(" / "))).collect()
}

/// Returns a distinct label for each site, given the `names` by ID. It includes the ID if the name is empty or shared.
pub fn site_labels(names: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut uses = BTreeMap::<&str, usize>::new();
    for name in names.values() {
        *uses.entry(name.as_str()).or_default() += 1;
    }
    let mut labels = BTreeMap::new();
    for (id, name) in names {
        let label = match uses.get(name.as_str()) {
            _ if name.is_empty() => id.clone(),
            Some(1) => name.clone(),
            _ => format!("{name} ({id})"),
        };
        labels.insert(id.clone(), label);
    }
    labels
}

/// Orders figures from the highest, with missing ones last.
pub fn descending(a: Option<f64>, b: Option<f64>) -> Ordering {
    b.unwrap_or(f64::MIN).total_cmp(&a.unwrap_or(f64::MIN))
}
