//! Draws the sites of a report around each other, as a picture that needs no script.
//!
//! It has no coordinates and no background, so it shows less of a position than a public page does.

use std::collections::BTreeSet;

use maud::{Html, html};
use overlay_air_rules::area::distance_km;

use crate::operations::report::{Cells, Position};

/// The size of the picture, in which a label's letters are 12 high and about [`LETTER`] wide.
const WIDTH: f64 = 440.0;
const HEIGHT: f64 = 350.0;
const MARGIN: f64 = 30.0;
const RADIUS: f64 = 7.0;
const LINE: f64 = 14.0;
const LETTER: f64 = 7.2;
/// The sites that get a label, and the letters of a name in it. The table of sites has the rest.
const LABELS_MAX: usize = 12;
const NAME_LETTERS_MAX: usize = 16;

/// A site on a map.
pub(super) struct Place<'a> {
    pub id: &'a str,
    pub label: &'a str,
    /// The figure as a number and as text, if the site can be compared with the others.
    pub figure: Option<(f64, String)>,
}

/// Returns a map of the `places`, which are ordered from the highest, unless they are not in at least two `cells`.
pub(super) fn figure(title: &str, description: &str, places: &[Place<'_>], cells: &Cells) -> Html {
    let mut taken = BTreeSet::new();
    let mut located = Vec::new();
    for place in places {
        // The highest site of a cell stands for it.
        if let Some(&cell) = cells.get(place.id)
            && taken.insert((cell.0.to_bits(), cell.1.to_bits()))
        {
            located.push((place, cell));
        }
    }
    if located.len() < 2 {
        return Html::default();
    }
    let (points, per_km) = project(&Vec::from_iter(located.iter().map(|(_, cell)| *cell)));
    let values = located.iter().filter_map(|(place, _)| Some(place.figure.as_ref()?.0));
    let lowest = values.clone().fold(f64::MAX, f64::min);
    let range = values.fold(f64::MIN, f64::max) - lowest;
    let shade = |value: f64| if range > 0.0 { 0.15 + 0.85 * (value - lowest) / range } else { 0.5 };
    let scale_km = round_down(WIDTH / 4.0 / per_km);
    html! {
        figure {
            figcaption { (title) }
            svg class="map" viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) role="img" aria-label=(format!("Map: {title}")) {
                @for ((place, _), (x, y)) in located.iter().zip(&points).rev() {
                    @let opacity = place.figure.as_ref().map_or(0.0, |(value, _)| shade(*value));
                    circle cx=(x) cy=(y) r=(RADIUS) fill-opacity=(format!("{opacity:.2}")) {}
                }
                @for (text, anchor, x, y) in labels(&located, &points) {
                    text x=(x.round()) y=(y + 4.0) text-anchor=(anchor) { (text) }
                }
                path d=(format!("M10 {}v4h{:.0}v-4", HEIGHT - 14.0, scale_km * per_km)) {}
                text x=((16.0 + scale_km * per_km).round()) y=(HEIGHT - 8.0) { (format!("{scale_km} km")) }
            }
            p { (description) }
        }
    }
}

/// Returns the points of the picture, with north at the top, and the length of a kilometre in it.
fn project(cells: &[Position]) -> (Vec<(f64, f64)>, f64) {
    let origin = cells[0];
    let mut east = Vec::new();
    let mut south = Vec::new();
    for cell in cells {
        let degrees_east = (cell.1 - origin.1 + 180.0).rem_euclid(360.0) - 180.0;
        east.push(distance_km(origin, (origin.0, cell.1)).copysign(degrees_east));
        south.push(distance_km(origin, (cell.0, origin.1)).copysign(origin.0 - cell.0));
    }
    let [(west, width), (north, height)] = [&east, &south].map(|kilometres| {
        let least = kilometres.iter().copied().fold(f64::MAX, f64::min);
        (least, kilometres.iter().copied().fold(f64::MIN, f64::max) - least)
    });
    let per_km = ((WIDTH - 2.0 * MARGIN) / width).min((HEIGHT - 2.0 * MARGIN) / height);
    let xs = east.iter().map(|km| (WIDTH / 2.0 + (km - west - width / 2.0) * per_km).round());
    let ys = south.iter().map(|km| ((HEIGHT - 10.0) / 2.0 + (km - north - height / 2.0) * per_km).round());
    (xs.zip(ys).collect(), per_km)
}

/// Returns the texts that fit beside their points, each with its `text-anchor` and the position of that.
fn labels(located: &[(&Place<'_>, Position)], points: &[(f64, f64)]) -> Vec<(String, &'static str, f64, f64)> {
    // The left end, the right end and the middle height of all that is drawn.
    let mut spans = Vec::from_iter(points.iter().map(|(x, y)| (x - RADIUS, x + RADIUS, *y)));
    let mut labels = Vec::new();
    for ((place, _), &(x, y)) in located.iter().zip(points) {
        if labels.len() == LABELS_MAX {
            break;
        }
        let mut text = String::from_iter(place.label.chars().take(NAME_LETTERS_MAX));
        if text != place.label {
            text.push('…');
        }
        if let Some((_, figure)) = &place.figure {
            text += &format!(" {figure}");
        }
        let width = (LETTER * text.chars().count() as f64).min(WIDTH);
        let gap = RADIUS + 3.0;
        let centre = x.clamp(width / 2.0, WIDTH - width / 2.0);
        let above = ("middle", centre, centre - width / 2.0, y - LINE);
        let below = ("middle", centre, centre - width / 2.0, y + LINE);
        let spots = [("start", x + gap, x + gap, y), ("end", x - gap, x - gap - width, y), above, below];
        let free = spots.into_iter().find(|&(_, _, left, middle)| {
            let is_covered =
                |&(from, to, at): &(f64, f64, f64)| left < to && from < left + width && (at - middle).abs() < LINE;
            left >= 0.0 && left + width <= WIDTH && !spans.iter().any(is_covered)
        });
        // The highest site is named even in a crowd.
        let spot = if labels.is_empty() { free.or(Some(above)) } else { free };
        if let Some((anchor, anchor_x, left, middle)) = spot {
            spans.push((left, left + width, middle));
            labels.push((text, anchor, anchor_x, middle));
        }
    }
    labels
}

/// Returns the greatest number up to `value` that is 1, 2 or 5 times a power of ten.
fn round_down(value: f64) -> f64 {
    let exponent = value.log10().floor();
    let digit = [5, 2].into_iter().find(|digit| f64::from(*digit) * 10_f64.powf(exponent) <= value).unwrap_or(1);
    // Parsing gives the nearest number, which prints without stray digits.
    format!("{digit}e{exponent}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn north_is_up_and_a_kilometre_has_one_length_across_the_date_line() {
        let (points, per_km) = project(&[(60.0, 179.9), (60.0, -179.9), (60.1, 179.9)]);
        assert_eq!(points, [(75.0, 315.0), (365.0, 315.0), (75.0, 25.0)]);
        assert!((290.0 / per_km - 11.12).abs() < 0.01, "{per_km}");
        assert_eq!([0.39, 7.0, 19.0].map(round_down), [0.2, 5.0, 10.0]);
    }

    #[test]
    fn labels_a_limited_number_of_sites() {
        let ids = Vec::from_iter((0..2 * LABELS_MAX as u8).map(|index| index.to_string()));
        let cells = (0_u8..).zip(&ids).map(|(index, id)| (id.clone(), (f64::from(index / 6), f64::from(index % 6))));
        let places = Vec::from_iter(ids.iter().map(|id| Place { id, label: "x", figure: None }));
        let picture = figure("", "", &places, &cells.collect()).into_string();
        assert_eq!([picture.matches("<circle").count(), picture.matches(">x<").count()], [2 * LABELS_MAX, LABELS_MAX]);
    }
}
