//! The air-quality indices that an operator can choose, and their categories. `crates/air/air-quality` computes the values.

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
    /// The agency whose health messages [`Category::advice`] paraphrases.
    pub advice_source: &'static str,
    /// The address of the agency's own wording.
    pub advice_url: &'static str,
    /// The value above which all are reported alike, as in "10+".
    pub shown_max: Option<u32>,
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
    /// The health advice for sensitive groups and for everyone, in one or two sentences.
    pub advice: &'static str,
}

/// From tables 1 and 2 of EPA-454/B-24-002.
static US: Scale = Scale {
    name: "us",
    label: "US AQI",
    advice_source: "US Environmental Protection Agency",
    advice_url: "https://www.airnow.gov/aqi/aqi-basics/",
    shown_max: None,
    categories: &[
        Category { from: 0, name: "Good", color: "#00E400", advice: "It is a good time to be active outdoors." },
        Category {
            from: 51,
            name: "Moderate",
            color: "#FFFF00",
            advice: "The air is acceptable for most people. If you are unusually sensitive to pollution, consider shorter and lighter activity outdoors.",
        },
        Category {
            from: 101,
            name: "Unhealthy for Sensitive Groups",
            color: "#FF7E00",
            advice: "Children, older adults and people with heart or lung disease should keep outdoor activity shorter and lighter. Others are less likely to be affected.",
        },
        Category {
            from: 151,
            name: "Unhealthy",
            color: "#FF0000",
            advice: "Children, older adults and people with heart or lung disease should avoid long or intense activity outdoors. Everyone else should reduce it.",
        },
        Category {
            from: 201,
            name: "Very Unhealthy",
            color: "#8F3F97",
            advice: "Children, older adults and people with heart or lung disease should avoid all physical activity outdoors. Everyone else should avoid long or intense activity.",
        },
        Category {
            from: 301,
            name: "Hazardous",
            color: "#7E0023",
            advice: "Everyone should avoid all physical activity outdoors. Children, older adults and people with heart or lung disease should stay indoors and keep activity light.",
        },
    ],
};

/// As on the map of the European Environment Agency.
static EU: Scale = Scale {
    name: "eu",
    label: "European AQI",
    advice_source: "European Environment Agency",
    advice_url: "https://airindex.eea.europa.eu/AQI/index.html",
    shown_max: None,
    categories: &[
        Category { from: 1, name: "Good", color: "#50F0E6", advice: "Everyone can be active outdoors as usual." },
        Category { from: 2, name: "Fair", color: "#50CCAA", advice: "Everyone can be active outdoors as usual." },
        Category {
            from: 3,
            name: "Moderate",
            color: "#F0E641",
            advice: "Most people can be active outdoors as usual. People with heart or lung conditions who have symptoms should consider less intense activity outdoors.",
        },
        Category {
            from: 4,
            name: "Poor",
            color: "#FF5050",
            advice: "People with heart or lung conditions should consider less physical activity, especially outdoors. Others should consider less intense activity outdoors if they have sore eyes, a cough or a sore throat.",
        },
        Category {
            from: 5,
            name: "Very poor",
            color: "#960032",
            advice: "People with heart or lung conditions should reduce physical activity, especially outdoors. Others should consider less intense activity outdoors if they have sore eyes, a cough or a sore throat.",
        },
        Category {
            from: 6,
            name: "Extremely poor",
            color: "#7D2181",
            advice: "People with heart or lung conditions should avoid physical activity outdoors. Everyone else should reduce it.",
        },
    ],
};

/// Defra's four bands, with the colours that openair gives them.
static UK: Scale = Scale {
    name: "uk",
    label: "UK DAQI",
    advice_source: "Department for Environment, Food and Rural Affairs",
    advice_url: "https://uk-air.defra.gov.uk/air-pollution/daqi",
    shown_max: None,
    categories: &[
        Category { from: 1, name: "Low", color: "#009900", advice: "Everyone can be active outdoors as usual." },
        Category {
            from: 4,
            name: "Moderate",
            color: "#FF9900",
            advice: "Most people can be active outdoors as usual. People with heart or lung problems who have symptoms should consider less strenuous activity, especially outdoors.",
        },
        Category {
            from: 7,
            name: "High",
            color: "#FF0000",
            advice: "Older people and people with heart or lung problems should reduce strenuous activity, especially outdoors. Anyone with sore eyes, a cough or a sore throat should consider doing less.",
        },
        Category {
            from: 10,
            name: "Very High",
            color: "#990099",
            advice: "Older people and people with heart or lung problems should avoid strenuous activity. Everyone else should reduce exertion outdoors, especially with a cough or a sore throat.",
        },
    ],
};

/// The categories of the Central Pollution Control Board. The colours follow OpenAQ's AQI Hub.
static INDIA: Scale = Scale {
    name: "india",
    label: "India AQI",
    advice_source: "Central Pollution Control Board",
    advice_url: "https://airquality.cpcb.gov.in/AQI_India/",
    shown_max: None,
    categories: &[
        Category { from: 0, name: "Good", color: "#00B050", advice: "The air has little effect on health." },
        Category {
            from: 51,
            name: "Satisfactory",
            color: "#92D051",
            advice: "Sensitive people may have slight difficulty in breathing.",
        },
        Category {
            from: 101,
            name: "Moderate",
            color: "#FFFF00",
            advice: "Children, older adults and people with asthma, lung or heart disease may have difficulty in breathing.",
        },
        Category {
            from: 201,
            name: "Poor",
            color: "#FF6500",
            advice: "Most people may have difficulty in breathing after long exposure, and people with heart disease may feel discomfort sooner.",
        },
        Category {
            from: 301,
            name: "Very Poor",
            color: "#FF0000",
            advice: "Long exposure may cause respiratory illness. People with lung or heart disease are affected most.",
        },
        Category {
            from: 401,
            name: "Severe",
            color: "#C00000",
            advice: "The air affects even healthy people, also during light activity. It seriously affects people with lung or heart disease.",
        },
    ],
};

/// Environment Canada gives each value a colour. These are the colours of 2, 5, 8 and 10+.
static CANADA: Scale = Scale {
    name: "canada",
    label: "AQHI",
    advice_source: "Environment and Climate Change Canada",
    advice_url: "https://www.canada.ca/en/environment-climate-change/services/air-quality-health-index/understanding-messages.html",
    shown_max: Some(10),
    categories: &[
        Category { from: 1, name: "Low Risk", color: "#0099CC", advice: "Everyone can be active outdoors as usual." },
        Category {
            from: 4,
            name: "Moderate Risk",
            color: "#FFCC00",
            advice: "People with heart or breathing problems who have symptoms should consider reducing or postponing strenuous activity outdoors. Others need no change unless they have a cough or a sore throat.",
        },
        Category {
            from: 7,
            name: "High Risk",
            color: "#FF0000",
            advice: "Children, older adults and people with heart or breathing problems should reduce or postpone strenuous activity outdoors. Others should consider it if they have a cough or a sore throat.",
        },
        Category {
            from: 11,
            name: "Very High Risk",
            color: "#660000",
            advice: "Children, older adults and people with heart or breathing problems should avoid strenuous activity outdoors. Everyone else should reduce or postpone it, especially with a cough or a sore throat.",
        },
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
            AirIndex::India => Some(500),
            AirIndex::Us | AirIndex::Canada => None,
        }
    }

    /// Formats a value as its agency reports it.
    pub fn display(self, value: i64) -> String {
        match self.scale().shown_max {
            Some(shown_max) if value > i64::from(shown_max) => format!("{shown_max}+"),
            _ => value.to_string(),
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
    fn canada_reports_no_number_above_ten() {
        assert_eq!([10, 11].map(|value| AirIndex::Canada.display(value)), ["10", "10+"]);
        assert_eq!(AirIndex::Us.display(751), "751");
    }

    #[test]
    fn an_index_has_the_same_name_in_json_and_in_sql() {
        for index in AirIndex::ALL {
            assert_eq!(serde_json::json!(index), index.scale().name);
            assert_eq!(index.scale().name.parse(), Ok(index));
        }
    }
}
