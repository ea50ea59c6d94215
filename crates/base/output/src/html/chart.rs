//! The description of a chart, which `web/src/report/main.ts` draws.

use maud::{Html, html};
use serde::Serialize;

/// A chart whose lines and bars share one Y axis.
#[derive(Debug, Serialize)]
pub struct Chart {
    pub title: String,
    pub x_axis: Axis,
    pub x_label: String,
    pub y_label: String,
    pub series: Vec<Series>,
    /// Horizontal lines, as their label and their value.
    pub limits: Vec<(String, f64)>,
}

/// The meaning of X.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Axis {
    /// An index into these labels.
    Categories(Vec<String>),
    Number,
    /// Seconds since 1970.
    Time,
    /// The same, for values of whole months.
    Months,
    /// An index into equal sectors, clockwise from north. The series are percentages, which are stacked outwards.
    Rose,
    /// The same sectors. Each series is a ring of one `step` of wind speed, and Y is shown as a colour.
    Polar {
        step: f64,
        unit: &'static str,
    },
}

/// One entry of the legend.
#[derive(Debug, Serialize)]
pub struct Series {
    name: String,
    mark: Mark,
    /// X and Y. A line is interrupted where there is no Y.
    points: Vec<(f64, Option<f64>)>,
}

/// The shape of a series, which tells it from the others without colour.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mark {
    Bars,
    Points,
    Solid,
    Bold,
    Dashed,
    Dotted,
}

impl Series {
    /// Creates a series. Y is rounded to four decimals, which keeps the page small.
    pub fn new(name: &str, mark: Mark, points: impl Iterator<Item = (f64, Option<f64>)>) -> Series {
        let points = points.map(|(x, y)| (x, y.map(|y| (y * 1e4).round() / 1e4))).collect();
        Series { name: name.to_owned(), mark, points }
    }

    /// Creates a series with one value for each of the [`Axis::Categories`], or for each sector.
    pub fn by_category(name: &str, mark: Mark, values: impl Iterator<Item = Option<f64>>) -> Series {
        Series::new(name, mark, values.enumerate().map(|(index, value)| (index as f64, value)))
    }
}

impl Chart {
    /// Returns a figure whose `description` stands for the chart if scripts do not run.
    pub fn figure(&self, description: &str) -> Html {
        // In an attribute the data are escaped like any text, so they cannot end an element.
        let json = serde_json::to_string(self).expect("a chart has no map, so it is valid JSON");
        html! {
            figure {
                figcaption { (self.title) }
                div data-chart=(json) {}
                p { (description) }
            }
        }
    }
}
