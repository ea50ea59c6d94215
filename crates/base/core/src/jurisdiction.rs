//! The authorities whose rules a network can follow. `crates/air/air-rules` has the rules themselves.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::air_index::AirIndex;

/// The authority that defines a network's index, day, rounding, completeness and limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Jurisdiction {
    #[default]
    Us,
    /// The European Union, with the limits that are in force in each year.
    Eu,
    /// The European Union, with the limits of 2030 in any year.
    #[serde(rename = "eu-2030")]
    Eu2030,
    Uk,
    Canada,
    India,
    /// The guidelines of the World Health Organization.
    Who,
}

impl Jurisdiction {
    pub const ALL: [Jurisdiction; 7] = [
        Jurisdiction::Us,
        Jurisdiction::Eu,
        Jurisdiction::Eu2030,
        Jurisdiction::Uk,
        Jurisdiction::Canada,
        Jurisdiction::India,
        Jurisdiction::Who,
    ];

    /// Returns the name in SQL, in options and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Jurisdiction::Us => "us",
            Jurisdiction::Eu => "eu",
            Jurisdiction::Eu2030 => "eu-2030",
            Jurisdiction::Uk => "uk",
            Jurisdiction::Canada => "canada",
            Jurisdiction::India => "india",
            Jurisdiction::Who => "who",
        }
    }

    /// Returns the name for readers, without an article.
    pub fn label(self) -> &'static str {
        match self {
            Jurisdiction::Us => "United States",
            Jurisdiction::Eu => "European Union",
            Jurisdiction::Eu2030 => "European Union from 2030",
            Jurisdiction::Uk => "United Kingdom",
            Jurisdiction::Canada => "Canada",
            Jurisdiction::India => "India",
            Jurisdiction::Who => "World Health Organization",
        }
    }

    /// Returns the index. WHO defines none, and gets the European one, whose lowest bands end at WHO's guidelines.
    pub fn index(self) -> AirIndex {
        match self {
            Jurisdiction::Us => AirIndex::Us,
            Jurisdiction::Eu | Jurisdiction::Eu2030 | Jurisdiction::Who => AirIndex::Eu,
            Jurisdiction::Uk => AirIndex::Uk,
            Jurisdiction::Canada => AirIndex::Canada,
            Jurisdiction::India => AirIndex::India,
        }
    }
}

impl fmt::Display for Jurisdiction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Jurisdiction {
    type Err = String;

    fn from_str(name: &str) -> Result<Jurisdiction, String> {
        let found = Jurisdiction::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(name));
        found
            .ok_or_else(|| format!("unrecognized jurisdiction {name:?}; use us, eu, eu-2030, uk, canada, india or who"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jurisdiction_has_the_same_name_in_json_and_in_sql() {
        for jurisdiction in Jurisdiction::ALL {
            assert_eq!(serde_json::json!(jurisdiction), jurisdiction.name());
            assert_eq!(jurisdiction.name().parse(), Ok(jurisdiction));
        }
    }
}
