//! The settings of a table's public page, and the coarsening of positions.

use std::collections::BTreeMap;

use overlay_core::air_index::AirIndex;
use serde::{Deserialize, Serialize};

/// The team to which the queries of public pages are billed. It need not be configured.
pub const PUBLIC_TEAM: &str = "public";

/// The length of one degree of a great circle on the mean sphere of the IUGG, whose radius is 6,371,008.8 m.
const DEGREE_M: f64 = 111_195.08;

/// A table that visitors may see without a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    pub table: String,
    pub title: String,
    /// The operator's plain text, with blank lines between its paragraphs.
    #[serde(default)]
    pub text: Option<String>,
    /// The background of the map, if it is not the node's.
    #[serde(default)]
    pub map: Option<StreetMap>,
    /// The side of the cells to whose centres the sites are moved, in metres. 0 shows exact positions.
    pub grid_m: u32,
    /// Whether visitors see the names of the sites, or their IDs if they have none.
    pub shows_names: bool,
    /// The names that visitors see regardless of `shows_names`, by the ID of the site.
    #[serde(default)]
    pub site_names: BTreeMap<String, String>,
    /// The index by which the sites are rated. The Leader sets it; see [`Publication::following`].
    #[serde(default)]
    pub index: AirIndex,
    /// The origins whose pages may embed this one, or `*`.
    pub embedders: Vec<String>,
    /// The secret from which the public IDs of the sites are derived. The Leader chooses it, and omits it from responses.
    pub salt: String,
    /// Whether the sites come from the public list. The Leader sets it, and first makes that list for a page from before
    /// release 0.4.0.
    #[serde(default)]
    pub has_list: bool,
}

/// Map tiles that the visitors' browsers request from another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreetMap {
    /// The URL of a tile, with `{z}`, `{x}` and `{y}`.
    pub tile_url: String,
    /// The credit that the map shows, as plain text.
    pub attribution: String,
}

impl Publication {
    /// Returns the settings that `table` has among the `published`, or else the defaults.
    pub fn current_or_default(published: Vec<Publication>, table: &str) -> Publication {
        published.into_iter().find(|page| page.table == table).unwrap_or_else(|| Publication {
            table: table.to_owned(),
            title: "Air quality".to_owned(),
            text: None,
            map: None,
            grid_m: 500,
            shows_names: false,
            site_names: BTreeMap::new(),
            index: AirIndex::Us,
            embedders: Vec::new(),
            salt: String::new(),
            has_list: true,
        })
    }

    /// Returns the centre of the cell that contains a position, in degrees north and east.
    ///
    /// The grid is fixed, because the mean of repeated random offsets would reveal the position.
    pub fn coarsen(&self, north: f64, east: f64) -> (f64, f64) {
        if self.grid_m == 0 {
            return (north, east);
        }
        // A whole number of cells spans each range, so that the last cell is not smaller than the others.
        let centre = |degrees: f64, range: f64, degree_m: f64| {
            let cells = (range * degree_m / f64::from(self.grid_m)).floor().max(1.0);
            let cell = ((degrees / range + 0.5) * cells).floor().clamp(0.0, cells - 1.0);
            ((cell + 0.5) / cells - 0.5) * range
        };
        let north = centre(north, 180.0, DEGREE_M);
        let east = centre(east, 360.0, DEGREE_M * north.to_radians().cos());
        let round = |degrees: f64| (degrees * 1e6).round() / 1e6;
        (round(north), round(east))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn cells_have_the_stated_size_at_every_latitude() {
        let publication = Publication::current_or_default(Vec::new(), "air");
        for (north, east) in [(0.0, 0.0), (48.78, 9.18), (-77.85, 166.67), (64.0, -180.0)] {
            let east_degree_m = DEGREE_M * f64::cos(f64::to_radians(north));
            let mut centres = BTreeSet::new();
            // These positions span 5 km.
            for step in 0..500 {
                let east = east + f64::from(step) * 10.0 / east_degree_m;
                let centre = publication.coarsen(north, east);
                assert!((centre.0 - north).abs() * DEGREE_M < 251.0, "{north} {east}");
                assert!((centre.1 - east).abs() * east_degree_m < 251.0, "{north} {east}");
                centres.insert(format!("{centre:?}"));
            }
            assert!((10..=11).contains(&centres.len()), "{north}: {centres:?}");
        }
        assert_eq!(Publication { grid_m: 0, ..publication }.coarsen(1.234_567_89, 2.0), (1.234_567_89, 2.0));
    }
}
