//! The air-quality indices that an operator can choose, and their categories. `crates/air-quality` computes the values.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An air-quality index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AirIndex {
    #[default]
    Us,
    Eu,
    Uk,
    India,
    Canada,
}

/// The way in which an index is presented. Public pages receive it as JSON.
#[derive(Debug, Serialize)]
pub struct Scale {
    /// The name in SQL, in options and in JSON.
    pub name: &'static str,
    /// The name for readers.
    pub label: &'static str,
    /// The categories, from the cleanest air.
    pub categories: &'static [Category],
}

/// A range of index values, which ends where the next begins.
#[derive(Debug, Serialize)]
pub struct Category {
    /// The lowest value.
    pub from: i32,
    pub name: &'static str,
    /// The colour as `#RRGGBB`.
    pub color: &'static str,
}

/// From tables 1 and 2 of EPA-454/B-24-002.
static US: Scale = Scale {
    name: "us",
    label: "US AQI",
    categories: &[
        Category { from: 0, name: "Good", color: "#00E400" },
        Category { from: 51, name: "Moderate", color: "#FFFF00" },
        Category { from: 101, name: "Unhealthy for Sensitive Groups", color: "#FF7E00" },
        Category { from: 151, name: "Unhealthy", color: "#FF0000" },
        Category { from: 201, name: "Very Unhealthy", color: "#8F3F97" },
        Category { from: 301, name: "Hazardous", color: "#7E0023" },
    ],
};

/// As on the map of the European Environment Agency.
static EU: Scale = Scale {
    name: "eu",
    label: "European AQI",
    categories: &[
        Category { from: 1, name: "Good", color: "#50F0E6" },
        Category { from: 2, name: "Fair", color: "#50CCAA" },
        Category { from: 3, name: "Moderate", color: "#F0E641" },
        Category { from: 4, name: "Poor", color: "#FF5050" },
        Category { from: 5, name: "Very poor", color: "#960032" },
        Category { from: 6, name: "Extremely poor", color: "#7D2181" },
    ],
};

/// Defra's four bands, with the colours that openair gives them.
static UK: Scale = Scale {
    name: "uk",
    label: "UK DAQI",
    categories: &[
        Category { from: 1, name: "Low", color: "#009900" },
        Category { from: 4, name: "Moderate", color: "#FF9900" },
        Category { from: 7, name: "High", color: "#FF0000" },
        Category { from: 10, name: "Very High", color: "#990099" },
    ],
};

/// The categories of the Central Pollution Control Board. The colours follow OpenAQ's AQI Hub.
static INDIA: Scale = Scale {
    name: "india",
    label: "India AQI",
    categories: &[
        Category { from: 0, name: "Good", color: "#00B050" },
        Category { from: 51, name: "Satisfactory", color: "#92D051" },
        Category { from: 101, name: "Moderate", color: "#FFFF00" },
        Category { from: 201, name: "Poor", color: "#FF6500" },
        Category { from: 301, name: "Very Poor", color: "#FF0000" },
        Category { from: 401, name: "Severe", color: "#C00000" },
    ],
};

/// Environment Canada gives each value a colour. These are the colours of 2, 5, 8 and 10+.
static CANADA: Scale = Scale {
    name: "canada",
    label: "AQHI",
    categories: &[
        Category { from: 1, name: "Low Risk", color: "#0099CC" },
        Category { from: 4, name: "Moderate Risk", color: "#FFCC00" },
        Category { from: 7, name: "High Risk", color: "#FF0000" },
        Category { from: 11, name: "Very High Risk", color: "#660000" },
    ],
};

impl AirIndex {
    pub const ALL: [AirIndex; 5] = [AirIndex::Us, AirIndex::Eu, AirIndex::Uk, AirIndex::India, AirIndex::Canada];

    /// Returns the names and the categories.
    pub fn scale(self) -> &'static Scale {
        match self {
            AirIndex::Us => &US,
            AirIndex::Eu => &EU,
            AirIndex::Uk => &UK,
            AirIndex::India => &INDIA,
            AirIndex::Canada => &CANADA,
        }
    }

    /// Returns the highest value, or `None` if there is no limit.
    pub fn highest(self) -> Option<u32> {
        match self {
            AirIndex::Eu => Some(6),
            AirIndex::Uk => Some(10),
            AirIndex::Us | AirIndex::India | AirIndex::Canada => None,
        }
    }
}

impl FromStr for AirIndex {
    type Err = String;

    fn from_str(name: &str) -> Result<AirIndex, String> {
        let found = AirIndex::ALL.into_iter().find(|index| index.scale().name.eq_ignore_ascii_case(name));
        found.ok_or_else(|| format!("unrecognized index {name:?}; use us, eu, uk, india or canada"))
    }
}

impl Scale {
    /// Returns the number of the category of a value, from 1, or `None` if the value is below the scale.
    pub fn category_number(&self, value: i64) -> Option<i8> {
        let reached = self.categories.iter().filter(|category| value >= i64::from(category.from)).count();
        (reached > 0).then_some(reached as i8)
    }

    /// Returns the category with a number, from 1.
    pub fn category(&self, number: i8) -> Option<&'static Category> {
        self.categories.get(usize::try_from(number).ok()?.checked_sub(1)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_has_the_same_name_in_json_and_in_sql() {
        for index in AirIndex::ALL {
            assert_eq!(serde_json::json!(index), index.scale().name);
            assert_eq!(index.scale().name.parse(), Ok(index));
        }
    }
}
