//! What a client asks, and how it wants the answer.

use std::str::FromStr;
use std::time::Duration;

use crate::plural::plural;
use crate::time_zone::TimeZone;
use crate::{DateRange, Team};

/// The name of the chunk encoding that the Rust client and the command line request by default.
pub const DEFAULT_ENCODING: &str = "packed";

/// The most time a query or scan has, whatever is asked: about 32 years. gRPC cannot write times that are much longer,
/// and clocks cannot add them.
pub const TIME_LEFT_MAX: Duration = Duration::from_secs(1_000_000_000);

/// The catalog and the schema of all tables, for those who write names out or look through them.
pub const CATALOG: &str = "overlay";
/// See [`CATALOG`].
pub const SCHEMA: &str = "public";

/// What a client asks.
#[derive(Debug, Clone, PartialEq)]
pub enum Ask {
    Range(RangeFilter),
    Sql(String),
}

/// A box on the map, edges included. One whose west is greater than its east crosses 180 degrees, as in GeoJSON.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BoundingBox {
    pub south: f64,
    pub west: f64,
    pub north: f64,
    pub east: f64,
}

impl FromStr for BoundingBox {
    type Err = String;

    /// Reads `south,west,north,east` in degrees.
    fn from_str(text: &str) -> Result<BoundingBox, String> {
        let numbers: Vec<f64> = text
            .split(',')
            .map(|number| number.trim().parse::<f64>().map_err(|_| format!("{number:?} is not a number")))
            .collect::<Result<_, _>>()?;
        let [south, west, north, east] = numbers[..] else {
            return Err(format!("{}; write south,west,north,east", plural(numbers.len(), "number")));
        };
        if numbers.iter().any(|number| !number.is_finite()) {
            return Err("the numbers must be finite".to_owned());
        }
        if !(-90.0..=90.0).contains(&south) || !(-90.0..=90.0).contains(&north) {
            return Err("south and north are degrees of latitude, -90 to 90; write south,west,north,east".to_owned());
        }
        if !(-180.0..=180.0).contains(&west) || !(-180.0..=180.0).contains(&east) {
            let across = "a box across 180 degrees has its west greater than its east, such as 50,170,55,-170";
            return Err(format!("west and east are degrees of longitude, -180 to 180; {across}"));
        }
        if south > north {
            return Err(format!("south, {south}, must not lie above north, {north}"));
        }
        Ok(BoundingBox { south, west, north, east })
    }
}

/// Conditions that all have to hold; bounds are inclusive, and a missing concentration matches no bound.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RangeFilter {
    /// The table of a data set; `None`: the first.
    pub table: Option<String>,
    /// Compared without regard to letter case.
    pub parameter: Option<String>,
    pub min: Option<f64>,
    pub max: Option<f64>,
    /// Whole days in the session time zone, both included.
    pub dates: Option<DateRange>,
    pub bbox: Option<BoundingBox>,
    /// The whole name, whatever its letter case.
    pub agency: Option<String>,
    /// A part of the site's name, the same.
    pub site_contains: Option<String>,
    /// Hour of the day, 0 to 23, in the session time zone.
    pub hour: Option<u8>,
    /// Least Air Quality Index. What has none matches no bound.
    pub aqi_min: Option<i16>,
    /// The columns wanted, in this order; empty means all.
    pub columns: Vec<String>,
}

/// A query as a client opens it.
#[derive(Debug, Clone, PartialEq)]
pub struct QuerySpec {
    pub ask: Ask,
    /// The session time zone. It decides where days begin, and labels the instants of the result.
    pub time_zone: TimeZone,
    /// The team that is billed.
    pub team: Option<Team>,
    /// A name of the table of encodings.
    pub encoding: &'static str,
    /// Time until the client gives up; `None`: the Leader's `deadline_s`.
    pub time_left: Option<Duration>,
    pub allow_partial: bool,
    pub limit: Option<u64>,
    /// Rows come in an order that depends on them alone, so that the answer is the same each time. It takes longer.
    pub fixed_order: bool,
    /// Losing the stream of chunks ends the query; else it is a pause.
    pub cancel_on_disconnect: bool,
    /// Answer when the totals are known.
    pub wait: bool,
    /// Once it has ended its chunks are counted, so that several readers can each have a part, as often as they want:
    /// losing a stream of a part ends nothing, and the rows stay for their time to live.
    pub in_parts: bool,
    /// The statement is planned but not run. The result has no rows, and a column `$n` for each parameter whose type
    /// can be inferred.
    pub parameters_only: bool,
}

impl QuerySpec {
    /// Everything as a client gets it that asks for nothing special: Arrow, the Leader's deadline, every row or none,
    /// billed to nobody, on after a lost connection.
    pub fn of(ask: Ask) -> QuerySpec {
        QuerySpec {
            ask,
            time_zone: TimeZone::UTC,
            team: None,
            encoding: DEFAULT_ENCODING,
            time_left: None,
            allow_partial: false,
            limit: None,
            fixed_order: false,
            cancel_on_disconnect: false,
            wait: false,
            in_parts: false,
            parameters_only: false,
        }
    }

    /// The same without what was asked, which may be long: what is kept of a query that has ended.
    pub fn without_ask(&self) -> QuerySpec {
        let QuerySpec {
            ask: _,
            time_zone,
            team,
            encoding,
            time_left,
            allow_partial,
            limit,
            fixed_order,
            cancel_on_disconnect,
            wait,
            in_parts,
            parameters_only,
        } = self;
        QuerySpec {
            ask: Ask::Sql(String::new()),
            time_zone: *time_zone,
            team: team.clone(),
            encoding,
            time_left: *time_left,
            allow_partial: *allow_partial,
            limit: *limit,
            fixed_order: *fixed_order,
            cancel_on_disconnect: *cancel_on_disconnect,
            wait: *wait,
            in_parts: *in_parts,
            parameters_only: *parameters_only,
        }
    }
}

/// Returns the default table of a cluster that has no configured dataset: the only table, or else `observations`.
///
/// Earlier versions and the sides of a conflict (`NAME@…`) do not count.
pub fn default_table<'a>(tables: &[&'a str]) -> &'a str {
    let mut current = tables.iter().filter(|name| !name.contains('@'));
    match (current.next(), current.next()) {
        (Some(only), None) => only,
        _ => "observations",
    }
}
