//! Queries and their options.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::table_scope::TableScope;
use super::write::{WriteRequest, write_verb};
use crate::plural::plural;
use crate::time_zone::TimeZone;
use crate::{DateRange, Team};

/// The maximum statement length in bytes. An order of magnitude above hand-written queries.
pub const SQL_BYTES_MAX: usize = 64 * 1024;

/// The name of the chunk encoding that the Rust client and the command line request by default.
pub const DEFAULT_ENCODING: &str = "packed";

/// The upper bound on the timeout of a query or scan, about 32 years. Much longer durations cannot be encoded by gRPC
/// and overflow clock arithmetic.
pub const TIME_LEFT_MAX: Duration = Duration::from_secs(1_000_000_000);

/// The SQL catalog that contains all tables, used in qualified names and metadata listings.
pub const CATALOG: &str = "overlay";
/// The SQL schema that contains all tables.
pub const SCHEMA: &str = "public";

/// The content of a query: a range filter or an SQL statement.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one per query")]
pub enum QueryKind {
    Range(RangeFilter),
    Sql(String),
}

impl QueryKind {
    /// Returns the statement if it is one that writes.
    pub fn as_write(&self) -> Option<&str> {
        match self {
            QueryKind::Sql(sql) => write_verb(sql).map(|_| sql.as_str()),
            QueryKind::Range(_) => None,
        }
    }
}

/// A geographic bounding box in degrees, including its edges. If `west` is greater than `east`, the box crosses the
/// antimeridian, as in GeoJSON.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BoundingBox {
    pub south: f64,
    pub west: f64,
    pub north: f64,
    pub east: f64,
}

impl FromStr for BoundingBox {
    type Err = String;

    /// Parses `south,west,north,east`, in degrees.
    fn from_str(text: &str) -> Result<BoundingBox, String> {
        let numbers: Vec<f64> = text
            .split(',')
            .map(|number| number.trim().parse::<f64>().map_err(|_| format!("{number:?} is not a number")))
            .collect::<Result<_, _>>()?;
        let [south, west, north, east] = numbers[..] else {
            return Err(format!("found {}; expected south,west,north,east", plural(numbers.len(), "number")));
        };
        if numbers.iter().any(|number| !number.is_finite()) {
            return Err("coordinates must be finite numbers; expected south,west,north,east".to_owned());
        }
        if !(-90.0..=90.0).contains(&south) || !(-90.0..=90.0).contains(&north) {
            return Err("south and north must be latitudes from -90 to 90; expected south,west,north,east".to_owned());
        }
        if !(-180.0..=180.0).contains(&west) || !(-180.0..=180.0).contains(&east) {
            let hint = "to cross the 180th meridian, make west greater than east, as in 50,170,55,-170";
            return Err(format!("west and east must be longitudes from -180 to 180; {hint}"));
        }
        if south > north {
            return Err(format!("south ({south}) must not be greater than north ({north})"));
        }
        Ok(BoundingBox { south, west, north, east })
    }
}

/// The points within a great-circle distance of a centre, including the edge.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Circle {
    pub latitude: f64,
    pub longitude: f64,
    pub radius_km: f64,
}

impl Circle {
    /// Creates a circle from degrees and kilometres, or returns a message if one of them is out of range.
    pub fn new(latitude: f64, longitude: f64, radius_km: f64) -> Result<Circle, String> {
        if !(-90.0..=90.0).contains(&latitude) || !(-180.0..=180.0).contains(&longitude) {
            return Err(format!(
                "{latitude},{longitude} is not a latitude from -90 to 90, followed by a longitude from -180 to 180"
            ));
        }
        if !(0.0..f64::INFINITY).contains(&radius_km) {
            return Err(format!("the distance must be finite and not negative, but is {radius_km} km"));
        }
        Ok(Circle { latitude, longitude, radius_km })
    }

    /// Parses a centre such as `37.77,-122.42` and a radius such as `25km`, `500m` or `10mi`.
    pub fn parse(centre: &str, radius: &str) -> Result<Circle, String> {
        let number = |text: &str| text.trim().parse::<f64>().ok();
        let position = centre.split_once(',').and_then(|(latitude, longitude)| number(latitude).zip(number(longitude)));
        let (latitude, longitude) =
            position.ok_or_else(|| format!("{centre:?} is not a position; expected LAT,LON, such as 37.77,-122.42"))?;
        let mut units = [("km", 1.0), ("m", 0.001), ("mi", 1.609_344)].into_iter();
        let radius_km = units.find_map(|(unit, km)| Some(number(radius.strip_suffix(unit)?)? * km));
        let radius_km =
            radius_km.ok_or_else(|| format!("{radius:?} is not a distance with a unit, such as 25km, 500m or 10mi"))?;
        Circle::new(latitude, longitude, radius_km)
    }
}

/// The filters of a range query. A row must satisfy all of them. Bounds are inclusive, and a null concentration matches
/// no bound.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RangeFilter {
    /// The table to query, or `None` for the first table.
    pub table: Option<String>,
    /// The pollutant, compared case-insensitively.
    pub parameter: Option<String>,
    /// The minimum concentration.
    pub min: Option<f64>,
    /// The maximum concentration.
    pub max: Option<f64>,
    /// An inclusive range of days in the session time zone.
    pub dates: Option<DateRange>,
    pub bbox: Option<BoundingBox>,
    pub near: Option<Circle>,
    /// The full name of the agency, compared case-insensitively.
    pub agency: Option<String>,
    /// A substring of the site name, compared case-insensitively.
    pub site_contains: Option<String>,
    /// Hour of the day, 0 to 23, in the session time zone.
    pub hour: Option<u8>,
    /// The minimum Air Quality Index. Rows without an index do not match.
    pub aqi_min: Option<i16>,
    /// The columns to return, in order. Empty selects all columns.
    pub columns: Vec<String>,
}

/// Lists the filters under the names of the HTTP parameters, as in `range parameter=PM2.5 min=5`.
impl fmt::Display for RangeFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn item(f: &mut fmt::Formatter<'_>, name: &str, value: Option<impl fmt::Display>) -> fmt::Result {
            value.map_or(Ok(()), |value| write!(f, " {name}={value}"))
        }
        f.write_str("range")?;
        item(f, "table", self.table.as_ref())?;
        item(f, "parameter", self.parameter.as_ref())?;
        item(f, "min", self.min)?;
        item(f, "max", self.max)?;
        item(f, "from", self.dates.map(|dates| dates.from))?;
        item(f, "to", self.dates.map(|dates| dates.to))?;
        item(f, "bbox", self.bbox.map(|area| format!("{},{},{},{}", area.south, area.west, area.north, area.east)))?;
        item(f, "near", self.near.map(|circle| format!("{},{}", circle.latitude, circle.longitude)))?;
        item(f, "within", self.near.map(|circle| format!("{}km", circle.radius_km)))?;
        self.agency.iter().try_for_each(|name| write!(f, " agency={name}"))?;
        item(f, "site_contains", self.site_contains.as_ref())?;
        item(f, "hour", self.hour)?;
        item(f, "aqi_min", self.aqi_min)?;
        item(f, "columns", (!self.columns.is_empty()).then(|| self.columns.join(",")))
    }
}

/// A query and its options, as submitted by a client.
#[derive(Debug, Clone, PartialEq)]
pub struct QuerySpec {
    pub kind: QueryKind,
    /// The session time zone. It determines day boundaries and the time zone of timestamps in the result.
    pub time_zone: TimeZone,
    /// The team to which the query is charged.
    pub team: Option<Team>,
    /// The tables that exist for this query. If they are restricted, there are no system tables.
    pub tables: TableScope,
    /// The name of the chunk encoding.
    pub encoding: &'static str,
    /// The time remaining until the client's deadline, or `None` to use the Leader's `deadline_s`.
    pub time_left: Option<Duration>,
    /// Whether to return an incomplete result instead of failing if partitions are missing.
    pub allow_partial: bool,
    /// Whether to fail with `NO_MAJORITY` instead of returning a result that is possibly stale.
    pub require_current: bool,
    /// The maximum number of rows to return.
    pub limit: Option<u64>,
    /// Whether to sort the rows by their values, so that every run returns an identical result. Sorting takes extra
    /// time.
    pub fixed_order: bool,
    /// Whether losing the chunk stream cancels the query. Otherwise the client can resume the stream.
    pub cancel_on_disconnect: bool,
    /// Whether to delay the response until the row and chunk totals are known.
    pub wait_for_totals: bool,
    /// Whether the finished result can be read in parts, repeatedly and by several readers. Losing the stream of one
    /// part does not cancel the query, and the rows are retained for their time to live.
    pub is_read_in_parts: bool,
    /// Whether to plan the statement without running it. The result then has no rows, and has a column `$n` for each
    /// parameter whose type can be inferred.
    pub parameters_only: bool,
    pub dialect: Dialect,
    /// If set, the result lists tickets for reading directly from the replica nodes, each for about this many stored rows.
    pub ticket_rows: Option<u64>,
    /// Permits the statement to write. `limit` and `allow_partial` never apply to the rows that it writes.
    pub write: Option<WriteRequest>,
}

/// The conventions that a SQL query follows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Overlay,
    /// Columns get the names that PostgreSQL would give them, and `pg_catalog` can be read.
    Postgres,
}

impl QuerySpec {
    /// Creates a query with default options: UTC, the default encoding, the Leader's deadline, no partial results, no
    /// team, and no cancellation on disconnect.
    pub fn new(kind: QueryKind) -> QuerySpec {
        QuerySpec {
            kind,
            time_zone: TimeZone::UTC,
            team: None,
            tables: TableScope::default(),
            encoding: DEFAULT_ENCODING,
            time_left: None,
            allow_partial: false,
            require_current: false,
            limit: None,
            fixed_order: false,
            cancel_on_disconnect: false,
            wait_for_totals: false,
            is_read_in_parts: false,
            parameters_only: false,
            dialect: Dialect::Overlay,
            ticket_rows: None,
            write: None,
        }
    }

    /// Returns a copy without the statement or filter, which may be large. This copy is retained after a query ends.
    pub fn options_only(&self) -> QuerySpec {
        let kind = QueryKind::Sql(String::new());
        QuerySpec { kind, team: self.team.clone(), tables: self.tables.clone(), write: None, ..*self }
    }
}

/// Returns the default table of a cluster that has no configured table. If there is exactly one table, it is the
/// default; otherwise the default is `observations`.
///
/// Tables named `NAME@…`, which are earlier versions or the sides of a conflict, are not counted.
pub fn default_table<'a>(tables: &[&'a str]) -> &'a str {
    let mut current_tables = tables.iter().filter(|name| !name.contains('@'));
    match (current_tables.next(), current_tables.next()) {
        (Some(table), None) => table,
        _ => "observations",
    }
}
