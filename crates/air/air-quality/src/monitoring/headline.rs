//! Words the first line of a notification, which is also the subject of an e-mail.
//!
//! It describes all that fires, not what has changed, so that the newest message suffices.

use overlay_air_rules::warning::is_reassuring;
use overlay_cluster::alerts::{AlertRule, Notification, Overview, Template};
use overlay_core::air_index::AirIndex;
use overlay_core::plural::plural;

/// The beginnings of a title that can be the subject of a sentence about the air.
const SUBJECTS: [&str; 5] = ["air in ", "air at ", "air around ", "air quality in ", "air quality at "];

/// Returns the headline, which is not escaped. `may_reassure` says whether PM2.5 supports a reassuring category.
pub(super) fn headline(rule: &AlertRule, notification: &Notification, may_reassure: bool) -> String {
    let Notification { instances, firing, overview, .. } = notification;
    let name = rule.title.as_ref().unwrap_or(&rule.name);
    if *firing == 0 && overview.has_problem {
        return format!("{name}: cannot be evaluated");
    }
    let noun = match rule.template {
        Some(Template::Aqi { index, lowest }) => {
            let mut subject = subject(overview.title.as_deref().or(rule.title.as_deref()));
            if !rule.sites.is_empty() {
                // The air elsewhere in the town may be hazardous.
                subject = format!("{name}: the air");
            }
            if let Some(&(worst, _)) = overview.sites_by_category.last()
                && (may_reassure || !is_reassuring(index, worst))
            {
                return format!("{subject} {}", pollution(index, overview, worst));
            }
            let ended = Vec::from_iter(instances.iter().filter(|it| it.is_row() && it.ended_at.is_some()));
            if *firing == 0 && !ended.is_empty() {
                let is_measured = !overview.is_stale && ended.iter().all(|instance| instance.row.has_fresh_index());
                let place = if rule.sites.is_empty() { "" } else { " at its sites" };
                return format!("{subject}{place} {}", relief(index, lowest, is_measured));
            }
            "high value"
        }
        Some(Template::Silent { .. }) => "silent sensor",
        Some(Template::Stuck { .. }) => "stuck value",
        Some(Template::Health) => "sensor problem",
        None => "matching row",
    };
    if *firing == 0 {
        return format!("{name}: no {noun}s");
    }
    format!("{name}: {}{}", at_least(overview), plural(firing, noun))
}

/// Returns the words before a count that may be too low.
pub(super) fn at_least(overview: &Overview) -> &'static str {
    if overview.is_truncated { "at least " } else { "" }
}

fn subject(title: Option<&str>) -> String {
    let Some(title) = title else { return "The air".to_owned() };
    let lowercase = title.to_lowercase();
    if lowercase == "air quality" || SUBJECTS.iter().any(|start| lowercase.starts_with(start)) {
        return title.to_owned();
    }
    format!("{title}: the air")
}

/// Names the category that most sites reach, if there is one, and counts the sites of the `worst` category.
fn pollution(index: AirIndex, overview: &Overview, worst: i8) -> String {
    let sites_from = |category: i8| -> usize {
        overview.sites_by_category.iter().filter(|(other, _)| *other >= category).map(|(_, sites)| sites).sum()
    };
    let worst_sites = format!("{}{}", at_least(overview), plural(sites_from(worst), "site"));
    let local = predicate(index, worst);
    let Some(measured) = overview.sites_measured else { return format!("{local} at {worst_sites}") };
    // A reassuring category must not be claimed for the sites that it does not describe.
    let widespread = (1..=worst).rfind(|&category| 2 * sites_from(category) > measured);
    match widespread.filter(|&category| !is_reassuring(index, category)) {
        Some(category) if category == worst => local,
        Some(category) => format!("{}, and {local} at {worst_sites}", predicate(index, category)),
        None => format!("{local} at {worst_sites} of {}", measured.max(sites_from(1))),
    }
}

/// Completes "The air" when no index reaches `lowest` any more, which says little if that is high.
fn relief(index: AirIndex, lowest: u32, is_measured: bool) -> String {
    if !is_measured {
        return "may still be polluted".to_owned();
    }
    let below = index.scale().category_number(i64::from(lowest) - 1);
    if below.is_none_or(|category| is_reassuring(index, category)) {
        return "has improved".to_owned();
    }
    format!("is below {} {lowest}, but may still be polluted", index.scale().label)
}

/// Completes "The air" with a category. Some indices name the pollution or the risk instead of the air.
fn predicate(index: AirIndex, category: i8) -> String {
    let name = index.scale().category(category).map_or("polluted", |category| category.name).to_lowercase();
    match index {
        AirIndex::Uk => format!("has {name} pollution"),
        AirIndex::Canada => format!("poses a {name}"),
        AirIndex::Us | AirIndex::Eu | AirIndex::India => format!("is {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_most_sites_measure_is_said_of_the_whole_place() {
        for (index, sites_by_category, sites_measured, expected) in [
            (AirIndex::Us, vec![(4, 4)], Some(7), "is unhealthy"),
            (AirIndex::Us, vec![(4, 1)], Some(2), "is unhealthy at 1 site of 2"),
            (AirIndex::Us, vec![(3, 2), (6, 1)], Some(40), "is hazardous at 1 site of 40"),
            (AirIndex::Us, vec![(3, 1), (4, 5), (6, 2)], Some(9), "is unhealthy, and is hazardous at 2 sites"),
            (AirIndex::Us, vec![(2, 5), (4, 1)], Some(6), "is unhealthy at 1 site of 6"),
            (AirIndex::Us, vec![(4, 3)], None, "is unhealthy at 3 sites"),
            (AirIndex::Uk, vec![(4, 1)], Some(1), "has very high pollution"),
            (AirIndex::Canada, vec![(3, 1)], Some(1), "poses a high risk"),
        ] {
            let worst = sites_by_category.last().unwrap().0;
            let overview = Overview { sites_by_category, sites_measured, ..Overview::default() };
            assert_eq!(pollution(index, &overview, worst), expected);
        }
    }

    #[test]
    fn a_title_is_the_subject_only_if_it_names_the_air() {
        let subjects = [Some("Air in our town"), Some("Air quality"), Some("Air quality map"), None].map(subject);
        assert_eq!(subjects, ["Air in our town", "Air quality", "Air quality map: the air", "The air"]);
    }
}
