//! Gives each reading the name, position, time zone and status that its site had at its time, by the rule that
//! `site_tables` states. A site is looked up once for each run of readings that it describes in the same way.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Float64Builder, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Float64Type, Int32Type, TimeUnit, TimestampMicrosecondType, TimestampSecondType};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{Case, Expr, ScalarUDF, cast, ident, lit, try_cast};
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::table::dictionary_type;
use overlay_engine::series::LookupTarget;
use overlay_planner::tables::query_tables::QueryTable;
use overlay_planner::tables::series_view::Lookup;

use super::layout::{Layout, LayoutError, Properties, SiteTimeZone, default_time_zone};
use super::lookups::{loaded, local_function, text};
use super::site_tables::{OUTDOOR, STATUSES, SiteTable};
use crate::functions::call;
use crate::functions::scalar::{Strings, WALL_CLOCK_TYPE, finite, instant_type, values_or_nan};
use crate::functions::time_zones;

/// The properties of a site, as expressions over a row of a table or as the functions that look them up.
#[derive(Clone)]
pub struct SiteColumns<T = Expr> {
    pub name: T,
    pub latitude: T,
    pub longitude: T,
    pub time_zone: T,
    pub status: T,
}

impl SiteColumns<ScalarUDF> {
    /// Returns the lookups of the `tables` that describe sites, their content, and the functions that use it. A function
    /// takes a site's ID, a time and the reading's own value. A NULL time stands for the last row of the site.
    pub fn lookups(tables: &[(&QueryTable, SiteTable)]) -> (Vec<Lookup>, Arc<Sites>, SiteColumns<ScalarUDF>) {
        let mut lookups = Vec::new();
        let mut sites = Sites::default();
        for (table, described) in tables {
            let rows = Arc::new(SiteRows { are_edits: described.edited.is_some(), rows: OnceLock::new() });
            sites.tables.push(Arc::clone(&rows));
            lookups.push(Lookup { table: Arc::clone(&table.table), columns: row_columns(described), target: rows });
        }
        let sites = Arc::new(sites);
        (lookups, Arc::clone(&sites), functions(&sites))
    }

    /// Returns the properties that a site had at `time`, or else the reading's `own`.
    pub fn at(&self, site_id: &Expr, time: &Expr, own: SiteColumns) -> SiteColumns {
        let look_up = |function: &ScalarUDF, own| function.call(vec![site_id.clone(), time.clone(), own]);
        SiteColumns {
            name: look_up(&self.name, own.name),
            latitude: look_up(&self.latitude, own.latitude),
            longitude: look_up(&self.longitude, own.longitude),
            time_zone: look_up(&self.time_zone, own.time_zone),
            status: look_up(&self.status, own.status),
        }
    }
}

/// Returns the columns that describe the site of a reading without any other table.
///
/// # Errors
/// Fails if the declared time zone is unknown.
pub fn own_columns(layout: &Layout<'_>) -> Result<SiteColumns, LayoutError> {
    let properties = &layout.properties;
    let name = match &properties.name {
        Some(name) if layout.is_normalized => ident(name),
        name => cast(text_column(name), dictionary_type()),
    };
    let [latitude, longitude] = match &properties.position {
        Some((north, east)) if layout.is_normalized => [ident(north), ident(east)],
        _ => coordinates(properties),
    };
    let time_zone = match (layout.time_zone, &properties.position) {
        (SiteTimeZone::Column(name), _) => ident(name),
        (SiteTimeZone::AtPosition, _) => {
            cast(call("time_zone_at", vec![latitude.clone(), longitude.clone()]), dictionary_type())
        }
        (SiteTimeZone::Declared(declaration), Some((north, east))) => {
            time_zone_or(default_time_zone(declaration)?).call(vec![stored_degrees(north), stored_degrees(east)])
        }
        (SiteTimeZone::Declared(declaration), None) => text(Some(&default_time_zone(declaration)?)),
    };
    let status = match properties.status {
        Some(_) => {
            let function = local_function("own_status", vec![DataType::Utf8], dictionary_type(), own_status);
            function.call(vec![text_column(&properties.status)])
        }
        None => text(Some(OUTDOOR)),
    };
    Ok(SiteColumns { name, latitude, longitude, time_zone, status })
}

fn own_status(args: &[ArrayRef]) -> Result<ArrayRef> {
    let keys =
        args[0].as_string::<i32>().iter().map(|text| text.and_then(SiteStatus::from_stored).unwrap_or_default() as i32);
    let values = Arc::new(StringArray::from(STATUSES.to_vec()));
    Ok(Arc::new(DictionaryArray::try_new(Int32Array::from_iter_values(keys), values)?))
}

/// Returns the columns that [`SiteRows`] loads.
fn row_columns(table: &SiteTable) -> Vec<Expr> {
    let [latitude, longitude] = coordinates(&table.properties);
    let start = match &table.start {
        Some(start) if start.data_type == DataType::Date32 => {
            let time_zone = time_zone_or(table.time_zone.clone()).call(vec![latitude.clone(), longitude.clone()]);
            call("from_standard_time", vec![cast(ident(&start.name), WALL_CLOCK_TYPE), time_zone])
        }
        Some(start) => cast(ident(&start.name), instant_type()),
        None => lit(ScalarValue::TimestampSecond(None, Some("UTC".into()))),
    };
    let edited = match &table.edited {
        Some(edited) => cast(ident(edited), DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))),
        None => lit(ScalarValue::TimestampMicrosecond(None, Some("UTC".into()))),
    };
    let id = cast(ident(&table.id), DataType::Utf8);
    let name = text_column(&table.properties.name);
    let status = text_column(&table.properties.status);
    vec![id, name, status, latitude, longitude, start, edited]
}

/// Returns the latitude and the longitude as [`Properties::sql`] does.
fn coordinates(properties: &Properties) -> [Expr; 2] {
    let Some((latitude, longitude)) = &properties.position else {
        return [lit(ScalarValue::Float64(None)), lit(ScalarValue::Float64(None))];
    };
    let [north, east] = [stored_degrees(latitude), stored_degrees(longitude)];
    let is_set = north.clone().not_eq(lit(0.0)).or(east.clone().not_eq(lit(0.0)));
    let within = |degrees: Expr, max: f64| {
        let is_valid = is_set.clone().and(degrees.clone().gt_eq(lit(-max))).and(degrees.clone().lt_eq(lit(max)));
        Expr::Case(Case::new(None, vec![(Box::new(is_valid), Box::new(degrees))], None))
    };
    [within(north, 90.0), within(east, 180.0)]
}

fn stored_degrees(column: &str) -> Expr {
    try_cast(ident(column), DataType::Float64)
}

/// Returns the function from coordinates to their time zone, or to `default` if they have none.
///
/// It ignores the positions that [`coordinates`] removes. It gets every reading, and testing each run of equal positions
/// is much faster than evaluating those expressions for each row.
fn time_zone_or(default: String) -> ScalarUDF {
    let kernel = move |args: &[ArrayRef]| -> Result<ArrayRef> {
        let latitudes = values_or_nan(args[0].as_primitive());
        let longitudes = values_or_nan(args[1].as_primitive());
        let mut names = Vec::<&str>::new();
        let mut keys = Vec::with_capacity(latitudes.len());
        while keys.len() < latitudes.len() {
            let first = keys.len();
            let north = latitudes[first];
            let east = longitudes[first];
            let mut name = default.as_str();
            if north.abs() <= 90.0 && east.abs() <= 180.0 && (north != 0.0 || east != 0.0) {
                name = time_zones::at([north, east]).map_err(DataFusionError::Execution)?.unwrap_or(name);
            }
            if names.last() != Some(&name) {
                names.push(name);
            }
            let positions = latitudes[first..].iter().zip(&longitudes[first..]);
            let run = positions.take_while(|(y, x)| y.to_bits() == north.to_bits() && x.to_bits() == east.to_bits());
            keys.resize(first + run.count(), names.len() as i32 - 1);
        }
        Ok(Arc::new(DictionaryArray::try_new(Int32Array::from(keys), Arc::new(StringArray::from(names)))?))
    };
    local_function("site_time_zone", vec![DataType::Float64; 2], dictionary_type(), kernel)
}

fn text_column(name: &Option<String>) -> Expr {
    cast(name.as_ref().map_or(lit(ScalarValue::Utf8(None)), ident), DataType::Utf8)
}

fn functions(sites: &Arc<Sites>) -> SiteColumns<ScalarUDF> {
    let text = |name: &str, property: TextProperty| {
        let sites = Arc::clone(sites);
        let arguments = vec![dictionary_type(), instant_type(), dictionary_type()];
        local_function(name, arguments, dictionary_type(), move |args| sites.texts(args, property))
    };
    let degrees = |name: &str, axis: usize| {
        let sites = Arc::clone(sites);
        let arguments = vec![dictionary_type(), instant_type(), DataType::Float64];
        local_function(name, arguments, DataType::Float64, move |args| sites.degrees(args, axis))
    };
    SiteColumns {
        name: text("name_of_site", Row::name),
        latitude: degrees("latitude_of_site", 0),
        longitude: degrees("longitude_of_site", 1),
        time_zone: text("time_zone_of_site", Row::time_zone),
        status: text("status_of_site", Row::status),
    }
}

/// A row of a table of sites or of edits. The fields are in the order by which the rows of a site are sorted.
#[derive(Debug, Clone, Default, PartialEq, PartialOrd)]
struct Row {
    /// Unix seconds, or `i64::MIN` for no limit.
    start_s: i64,
    is_edit: bool,
    edited_us: Option<i64>,
    status: Option<SiteStatus>,
    /// The latitude and the longitude, both in range.
    position: Option<[f64; 2]>,
    name: Option<Arc<str>>,
}

type TextProperty = fn(&Row) -> Option<&str>;

impl Row {
    fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    fn time_zone(&self) -> Option<&str> {
        time_zones::at(self.position?).ok().flatten()
    }

    fn status(&self) -> Option<&str> {
        self.status.map(SiteStatus::name)
    }
}

/// The rows of one table, by site.
#[derive(Debug)]
struct SiteRows {
    are_edits: bool,
    rows: OnceLock<HashMap<String, Vec<Row>>>,
}

impl LookupTarget for SiteRows {
    fn load(&self, batch: &RecordBatch) -> Result<()> {
        let [ids, names, statuses] = [0, 1, 2].map(|column| batch.column(column).as_string::<i32>());
        let [north, east] = [3, 4].map(|column| batch.column(column).as_primitive::<Float64Type>());
        let starts = batch.column(5).as_primitive::<TimestampSecondType>();
        let edited = batch.column(6).as_primitive::<TimestampMicrosecondType>();
        self.rows.get_or_init(|| {
            let mut by_site = HashMap::<String, Vec<Row>>::new();
            for (row, ((id, name), status)) in ids.iter().zip(names).zip(statuses).enumerate() {
                let Some(id) = id else { continue };
                by_site.entry(id.to_owned()).or_default().push(Row {
                    start_s: if starts.is_valid(row) { starts.value(row) } else { i64::MIN },
                    is_edit: self.are_edits,
                    edited_us: edited.is_valid(row).then(|| edited.value(row)),
                    status: status.and_then(SiteStatus::from_stored),
                    position: finite(north, row).zip(finite(east, row)).map(<[f64; 2]>::from),
                    name: name.filter(|name| !name.is_empty()).map(Arc::from),
                });
            }
            if !self.are_edits {
                by_site.values_mut().for_each(|rows| cover_earlier_readings(rows));
            }
            by_site
        });
        Ok(())
    }
}

fn cover_earlier_readings(rows: &mut [Row]) {
    let first_s = rows.iter().map(|row| row.start_s).min();
    for row in rows.iter_mut().filter(|row| Some(row.start_s) == first_s) {
        row.start_s = i64::MIN;
    }
}

/// The history of each site.
#[derive(Debug, Default)]
pub struct Sites {
    tables: Vec<Arc<SiteRows>>,
    /// The sorted rows of all tables, each completed from the earlier ones.
    histories: OnceLock<HashMap<String, Vec<Row>>>,
}

/// Consecutive readings, and the row that describes them.
type Run<'a> = (Range<usize>, Option<&'a Row>);

impl Sites {
    /// Returns the sites and the Unix times at which their properties change. Fails if the lookups have not been loaded.
    pub fn changes(&self) -> Result<Vec<(&str, i64)>> {
        Ok(self.rows()?.map(|(site, row)| (site, row.start_s)).collect())
    }

    /// Returns the sites and each time zone that they have had. Fails if the lookups have not been loaded.
    pub fn time_zones(&self) -> Result<Vec<(&str, &str)>> {
        Ok(self.rows()?.filter_map(|(site, row)| Some((site, row.time_zone()?))).collect())
    }

    fn rows(&self) -> Result<impl Iterator<Item = (&str, &Row)>> {
        Ok(self.histories()?.iter().flat_map(|(site, rows)| rows.iter().map(move |row| (site.as_str(), row))))
    }

    fn histories(&self) -> Result<&HashMap<String, Vec<Row>>> {
        let tables = self.tables.iter().map(|table| loaded(&table.rows)).collect::<Result<Vec<_>>>()?;
        Ok(self.histories.get_or_init(|| {
            let mut histories = HashMap::<String, Vec<Row>>::new();
            for (id, rows) in tables.into_iter().flatten() {
                histories.entry(id.clone()).or_default().extend_from_slice(rows);
            }
            histories.values_mut().for_each(|rows| sort_and_complete(rows));
            histories
        }))
    }

    /// Divides the readings, whose sites and times are the first two of `args`, into runs.
    fn runs(&self, args: &[ArrayRef]) -> Result<Vec<Run<'_>>> {
        let histories = self.histories()?;
        let mut ids = Strings::<Arc<str>>::new(&args[0], |id| Ok(id.into()))?;
        let times = args[1].as_primitive::<TimestampSecondType>();
        let time_s = |row: usize| if times.is_valid(row) { times.value(row) } else { i64::MAX };
        let mut runs = Vec::new();
        let mut first = 0;
        while first < times.len() {
            let history = ids.get(first)?.and_then(|id| histories.get(&*id)).map_or(&[][..], Vec::as_slice);
            let started = history.partition_point(|row| row.start_s <= time_s(first));
            let in_force = history[..started].last();
            let from_s = in_force.map_or(i64::MIN, |row| row.start_s);
            let until_s = history.get(started).map_or(i64::MAX, |next| next.start_s - 1);
            let key = ids.key(first);
            let is_other = |row: &usize| ids.key(*row) != key || !(from_s..=until_s).contains(&time_s(*row));
            let end = (first + 1..times.len()).find(is_other).unwrap_or(times.len());
            runs.push((first..end, in_force));
            first = end;
        }
        Ok(runs)
    }

    /// Returns a property of the site of each reading, or else the reading's own, which is the last of `args`.
    fn texts(&self, args: &[ArrayRef], property: TextProperty) -> Result<ArrayRef> {
        let own = args[2].as_dictionary::<Int32Type>();
        let mut values = Vec::from_iter(own.values().as_string::<i32>());
        let mut key_of = HashMap::new();
        let mut keys = Int32Array::builder(own.len());
        for (readings, row) in self.runs(args)? {
            let Some(text) = row.and_then(property) else {
                keys.append_array(&own.keys().slice(readings.start, readings.len()));
                continue;
            };
            let key = *key_of.entry(text).or_insert_with(|| {
                values.push(Some(text));
                values.len() as i32 - 1
            });
            keys.append_value_n(key, readings.len());
        }
        Ok(Arc::new(DictionaryArray::try_new(keys.finish(), Arc::new(StringArray::from(values)))?))
    }

    /// Returns the latitude if `axis` is 0 and the longitude if it is 1, as [`Sites::texts`] returns other properties.
    fn degrees(&self, args: &[ArrayRef], axis: usize) -> Result<ArrayRef> {
        let own = args[2].as_primitive::<Float64Type>();
        let mut degrees = Float64Builder::with_capacity(own.len());
        for (readings, row) in self.runs(args)? {
            match row.and_then(|row| row.position) {
                Some(position) => degrees.append_value_n(position[axis], readings.len()),
                None => degrees.append_array(&own.slice(readings.start, readings.len())),
            }
        }
        Ok(Arc::new(degrees.finish()))
    }
}

/// Sorts the rows of a site, and gives each the properties that it lacks from the row before it.
fn sort_and_complete(rows: &mut [Row]) {
    // Positions are finite, so the order is total.
    rows.sort_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    let mut previous = Row::default();
    for row in rows {
        row.status = row.status.or(previous.status);
        row.position = row.position.or(previous.position);
        row.name = row.name.take().or(previous.name);
        previous = row.clone();
    }
}
