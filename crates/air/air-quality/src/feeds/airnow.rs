//! Reads AirNow's public hourly files.
//!
//! HourlyData supplies the readings, because it has all parameters and is revised for longer. HourlyAQObs supplies the
//! coordinates and full names of the sites, and the readings only of an hour without HourlyData. AirNow withdraws a
//! reading by omitting it from a revised file, so a stored reading that the file lacks becomes invalid.
//!
//! Hours are counted from 1970, in UTC.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch, StringArray, UInt64Array};
use arrow::compute::{concat_batches, take};
use arrow::datatypes::TimestampSecondType;
use arrow::error::ArrowError;
use overlay_core::{Date, readings};

use super::rows;

/// The value of the column `source`.
const SOURCE: &str = "airnow";
/// The files of an hour, with their presets.
pub const FILES: [(&str, &str); 2] = [("HourlyData", "airnow-hourlydata"), ("HourlyAQObs", "airnow-hourlyaqobs")];

/// Selects the valid stored readings of an hour, as they would be if AirNow had withdrawn them.
pub fn withdrawal_query(table: &str, hour: i64) -> String {
    let columns = readings::columns().iter().map(|column| match column.name.as_str() {
        "value" => "NULL::float8 AS value",
        "valid" => "false AS valid",
        "flag" => "'withdrawn' AS flag",
        name => name,
    });
    let columns = columns.collect::<Vec<_>>().join(", ");
    let start = hour_name(hour);
    let covered = format!("utc BETWEEN '{start}:00:00Z' AND '{start}:59:59Z'");
    format!("SELECT {columns} FROM \"{table}\" WHERE source = '{SOURCE}' AND valid AND {covered}")
}

/// Returns whether any reading starts in `hour`.
pub fn has_hour(rows: &RecordBatch, hour: i64) -> bool {
    rows["utc"].as_primitive::<TimestampSecondType>().values().iter().any(|utc| utc.div_euclid(3600) == hour)
}

/// Describes the defect of HourlyData, if it would withdraw `stored` readings only by being missing or truncated.
pub fn revision_problem(stored: &RecordBatch, files: &[Option<RecordBatch>; 2]) -> Option<&'static str> {
    fn parameters(rows: &RecordBatch) -> BTreeSet<Option<&str>> {
        rows["parameter"].as_string::<i32>().iter().collect()
    }
    match files {
        [Some(revised), _] if revised.num_rows() * 2 < stored.num_rows() => {
            Some("has less than half of its earlier readings")
        }
        [None, Some(others)] if parameters(stored).is_subset(&parameters(others)) => None,
        [None, _] => Some("is no longer available"),
        [Some(_), _] => None,
    }
}

/// Returns the rows to write. The readings follow `withdrawn`, so they replace its rows of the same key.
pub fn merge(
    withdrawn: RecordBatch,
    [hourly_data, observations]: [Option<RecordBatch>; 2],
) -> Result<RecordBatch, ArrowError> {
    let schema = withdrawn.schema();
    let observations = observations.unwrap_or_else(|| withdrawn.slice(0, 0));
    let readings = match hourly_data {
        Some(readings) => readings,
        None => rows::valid(&observations)?,
    };
    let count = withdrawn.num_rows() + readings.num_rows();
    let all = concat_batches(&schema, [&withdrawn, &readings, &observations])?;
    let ids = all["site_id"].as_string::<i32>();
    let latitudes = &all["latitude"];
    let located: HashMap<_, _> =
        (0..ids.len()).filter(|row| latitudes.is_valid(*row)).map(|row| (ids.value(row), row)).collect();
    let sites: UInt64Array = (0..count).map(|row| *located.get(ids.value(row)).unwrap_or(&row) as u64).collect();
    let columns = schema.fields().iter().zip(all.columns()).map(|(field, column)| match field.name().as_str() {
        "source" => Ok(Arc::new(StringArray::new_repeated(SOURCE, count)) as _),
        "site_name" | "latitude" | "longitude" | "time_zone" => take(column, &sites, None),
        _ => Ok(column.slice(0, count)),
    });
    RecordBatch::try_new(all.schema(), columns.collect::<Result<_, _>>()?)
}

/// Returns the path of one of [`FILES`].
pub fn path_of(hour: i64, file: usize) -> String {
    let (name, _) = FILES[file];
    let (year, ..) = date_of(hour).ymd();
    let day = date_of(hour).compact();
    format!("{year}/{day}/{name}_{day}{:02}.dat", hour.rem_euclid(24))
}

fn date_of(hour: i64) -> Date {
    Date::from_unix_seconds(hour * 3600).unwrap_or(Date::NONE)
}

/// Formats an hour as `YYYY-MM-DDTHH`.
pub fn hour_name(hour: i64) -> String {
    let (year, month, day) = date_of(hour).ymd();
    format!("{year:04}-{month:02}-{day:02}T{:02}", hour.rem_euclid(24))
}
