//! The part of a report that says with which wind pollution arrives.

use maud::{Html, html};
use overlay_air_rules::wind::{CELL_HOURS_MIN, Finding, HOURS_MIN, Rose, SECTOR_HOURS_MIN, Scale};
use overlay_output::html::chart::{Axis, Chart, Mark, Series};

use super::labels::unit_label;
use crate::operations::report::wind::{NoRose, SiteRose, Wind};

const COMPASS: [&str; 16] = [
    "north",
    "north-northeast",
    "northeast",
    "east-northeast",
    "east",
    "east-southeast",
    "southeast",
    "south-southeast",
    "south",
    "south-southwest",
    "southwest",
    "west-southwest",
    "west",
    "west-northwest",
    "northwest",
    "north-northwest",
];

/// The percentage of the period below which the answer states how much it covers.
const COVERAGE_PERCENT_MIN: i64 = 75;

/// The note that explains the plots of a page.
pub const METHOD: &str = "A wedge of a rose points to where the wind came from, and its length is the share of the hours. \
    In a polar plot, speed grows outwards, so a dark centre suggests sources nearby. Neither identifies a source.";

/// Tells the operator why there is no rose, if there is none.
pub fn obstacle(wind: &Wind) -> Option<String> {
    let reason = match wind.found.as_ref().err()? {
        NoRose::NoWind => "no site has hourly wind speeds; --wind takes them from a neighbour".to_owned(),
        NoRose::NeighbourWithoutWind => "the site chosen for the wind has no hourly wind speeds".to_owned(),
        NoRose::HiddenNeighbour => "the site chosen for the wind is not a public outdoor site".to_owned(),
        NoRose::TooFewHours => format!("each site that was tried has fewer than {HOURS_MIN} hours of wind"),
    };
    Some(format!("there is no pollution rose: {reason}"))
}

/// Returns the rose, the polar plot and what they show, or nothing if there is no rose.
pub fn section(wind: &Wind) -> Html {
    let Ok(found) = &wind.found else { return Html::default() };
    let unit = unit_label(&found.unit);
    html! {
        div class="pair" {
            (rose_figure(&found.rose, &wind.parameter, unit))
            (polar_figure(found, &wind.parameter, unit))
        }
        p { (answer(found)) }
    }
}

fn answer(found: &SiteRose) -> String {
    let SiteRose { rose, site, .. } = found;
    let unit = unit_label(&found.unit);
    let mut text = match rose.finding {
        Finding::Sparse => format!("At {site}, too few wind directions were frequent enough to compare."),
        Finding::NoDirection => format!("At {site}, no wind direction stands out."),
        // A direction with a higher mean may have been too rare to judge.
        Finding::Highest { sector, mean, others } => format!(
            "At {site}, wind from the {} stands out: {} {unit}, against {} otherwise.",
            compass_point(sector, rose.sectors.len()),
            number(found, mean),
            number(found, others)
        ),
    };
    if let Some(mean) = rose.calms.mean(SECTOR_HOURS_MIN) {
        text += &format!(" Calm hours: {}.", number(found, mean));
    }
    if let Some(neighbour) = &found.neighbour {
        text += &format!(" The wind was measured at {neighbour}.");
    }
    let percent = 100 * rose.hours as i64 / found.possible_hours.max(1);
    if percent < COVERAGE_PERCENT_MIN {
        text += &format!(" Only {percent}% of the year's hours have both a concentration and wind.");
    }
    text
}

fn rose_figure(rose: &Rose, parameter: &str, unit: &str) -> Html {
    let mut series = Vec::new();
    for class in 0..rose.classes.count {
        let shares = rose.sectors.iter().map(|sector| Some(share(rose, sector.classes[class])));
        series.push(Series::by_category(&interval(rose.classes, class), Mark::Bars, shares));
    }
    let chart = Chart {
        title: format!("Pollution rose of {parameter}"),
        x_axis: Axis::Rose,
        x_label: "wind direction".to_owned(),
        y_label: unit.to_owned(),
        series,
        limits: Vec::new(),
    };
    chart.figure(&format!("{:.1}% calm.", share(rose, rose.calms.hours)))
}

fn polar_figure(found: &SiteRose, parameter: &str, mean_unit: &str) -> Html {
    let rose = &found.rose;
    let is_known = found.speed_unit == "M/S";
    let unit = if is_known { "m/s" } else { unit_label(&found.speed_unit) };
    let mut series = Vec::new();
    for (ring, cells) in rose.cells.iter().enumerate() {
        let means = cells.iter().map(|cell| cell.mean(CELL_HOURS_MIN));
        series.push(Series::by_category(&format!("{} {unit}", interval(rose.rings, ring)), Mark::Bars, means));
    }
    let chart = Chart {
        title: format!("Polar plot of {parameter}"),
        x_axis: Axis::Polar { step: rose.rings.step, unit: if is_known { "m/s" } else { "" } },
        x_label: "wind direction and speed".to_owned(),
        y_label: format!("Mean ({mean_unit})"),
        series,
        limits: Vec::new(),
    };
    chart.figure(&format!("Mean speed {:.1} {unit}.", rose.mean_speed))
}

fn compass_point(index: usize, count: usize) -> &'static str {
    COMPASS[(index * COMPASS.len() + count / 2) / count]
}

fn interval(scale: Scale, index: usize) -> String {
    // Single precision prints 3 × 0.1 as 0.3.
    let low = (index as f64 * scale.step) as f32;
    let high = ((index + 1) as f64 * scale.step) as f32;
    match index {
        0 => format!("up to {high}"),
        _ if index + 1 == scale.count => format!("over {low}"),
        _ => format!("{low}–{high}"),
    }
}

fn share(rose: &Rose, hours: usize) -> f64 {
    100.0 * hours as f64 / rose.hours as f64
}

fn number(found: &SiteRose, value: f64) -> String {
    let decimals: usize = if found.rose.classes.step < 1.0 { 3 } else { 1 };
    format!("{value:.decimals$}")
}
