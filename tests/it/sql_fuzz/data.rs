//! The test data. It is small, so that a query takes milliseconds, and rich in edge cases: NULL, zero, the limits of
//! narrow types, and nearly identical strings. [`random_table`] derives tables of other schemas from it.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, DictionaryArray, Float64Array, Int8Array, Int16Array, Int32Array, IntervalMonthDayNanoArray,
    RecordBatch, StringArray, TimestampSecondArray,
};
use arrow::compute::kernels::numeric::add;
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Int32Type, IntervalMonthDayNano, TimeUnit};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use fastrand::Rng;
use overlay_core::{Date, PartitionId};
use overlay_ingest::observations;
use overlay_storage::{Partition, batch_stats};

use super::scope::{ColumnNames, EXTRA_COLUMNS, Kind, OBSERVATION_COLUMNS};
use crate::support::random_table::TableDraft;
use crate::support::random_values::{ValueRange, covered_type, is_string};
use crate::support::stored_table::{StoredTable, format_rows};

const SEED: u64 = 2020;
const ZONE_ROWS: usize = 64;
const PARAMETERS: [&str; 5] = ["CO", "NO2", "OZONE", "PM10", "PM2.5"];
/// Each site's name and agency.
const SITES: [(&str, &str); 6] =
    [("Reno ", "NDEP"), ("S_1", "NDEP"), ("", "CARB"), ("O'Neil", "CARB"), ("Zürich 7", "50%"), ("reno", "CARB")];
const HOURS: [i64; 5] = [0, 1, 9, 17, 23];
/// The UTC hours that also have a row at half past. These rows fall in the repeated hour in Los Angeles, or at midnight
/// on Lord Howe Island or in Kolkata.
const HALF_HOURS: [i64; 4] = [8, 9, 13, 18];

type RowFilter = fn(&mut Rng, &Row) -> bool;

struct Row {
    parameter: &'static str,
    site: usize,
    utc: i64,
    concentration: Option<f64>,
    raw_concentration: Option<f64>,
    aqi: Option<i16>,
    category: Option<i8>,
}

/// Returns four days of about 100 rows around the end of a month, in ingestion order.
pub fn days() -> StoredTable {
    let dates = [(8, 30), (8, 31), (9, 1), (9, 2)];
    partitions(&dates, &HOURS.map(|hour| hour * 60), ZONE_ROWS, |rng, _| rng.u8(..3) > 0)
}

/// Returns eight days of about 50 rows each around the daylight-saving transitions of 2020: two in the United States,
/// one on Lord Howe Island and one in Europe. The PM2.5 series of the first site has a row at every hour and at the
/// [`HALF_HOURS`]; the other series are sparse.
pub fn transition_days() -> StoredTable {
    let dates = [(3, 7), (3, 8), (3, 9), (10, 3), (10, 25), (10, 31), (11, 1), (11, 2)];
    let minutes: Vec<i64> =
        (0..24 * 60).step_by(30).filter(|minute| minute % 60 == 0 || HALF_HOURS.contains(&(minute / 60))).collect();
    let is_kept = |rng: &mut Rng, row: &Row| (row.parameter, row.site) == ("PM2.5", 0) || rng.u8(..32) == 0;
    partitions(&dates, &minutes, ZONE_ROWS / 2, is_kept)
}

/// Generates a table with a random schema. It has a column of a random type for each one that generators name.
///
/// Statements rely on the time and the series to identify a row, so these come from `observations`. All other values
/// are random.
pub fn random_table(observations: &StoredTable, seed: u64) -> (StoredTable, ColumnNames) {
    const KEYS: [&str; 3] = ["parameter", "full_aqs_id", "aqs_id"];
    let mut rng = Rng::with_seed(seed);
    let rows = concat_batches(observations.schema.arrow(), &observations.original_rows).unwrap();
    let retyped = |rng: &mut Rng, name, kind| cast(&rows[name], &random_type(rng, kind)).unwrap();
    let mut time = retyped(&mut rng, "utc", Kind::Time);
    if !matches!(time.data_type(), DataType::Timestamp(TimeUnit::Second, _)) {
        let fraction = |_| IntervalMonthDayNano::new(0, 0, if rng.u8(..4) == 0 { 500_000_000 } else { 0 });
        time = add(&time, &IntervalMonthDayNanoArray::from_iter_values((0..time.len()).map(fraction))).unwrap();
    }
    let keys = KEYS.map(|name| retyped(&mut rng, name, Kind::Text));
    let labels = format_rows(&rows.project(&KEYS.map(|name| rows.schema().index_of(name).unwrap())).unwrap());
    let distinct_labels = Vec::from_iter(BTreeSet::from_iter(&labels));
    let series = labels.iter().map(|label| distinct_labels.binary_search(&label).unwrap()).collect();

    let mut draft = TableDraft::new(rng, series, time, keys.into());
    let mut names = [&["utc"][..], &KEYS].concat();
    for (name, kind) in OBSERVATION_COLUMNS.into_iter().chain(EXTRA_COLUMNS) {
        if !names.contains(&name) {
            let data_type = random_type(&mut draft.rng, kind);
            draft.push_random(&data_type, ValueRange::Moderate);
            names.push(name);
        }
    }
    let has_time = draft.rng.u8(..4) > 0;
    let has_unique_key = draft.rng.bool();
    let table = draft.finish(has_time, has_unique_key);
    let actual_names = table.positions.iter().map(|position| table.schema.columns[*position].name.clone());
    (StoredTable::new(&table, seed), ColumnNames(Rc::new(names.into_iter().zip(actual_names).collect())))
}

fn random_type(rng: &mut Rng, kind: Kind) -> DataType {
    covered_type(rng, |data_type| kind_of(data_type) == kind)
}

fn kind_of(data_type: &DataType) -> Kind {
    match data_type {
        DataType::Boolean => Kind::Boolean,
        DataType::Date32 => Kind::Date,
        DataType::Timestamp(..) => Kind::Time,
        text if is_string(text) => Kind::Text,
        integer if integer.is_integer() => Kind::Integer,
        _ => Kind::ExactFloat,
    }
}

/// Returns the column list of an oracle's `CREATE TABLE`. Numbers are wide, as they are in Overlay's expressions.
pub fn sql_columns(table: &StoredTable) -> String {
    let columns = table.schema.columns.iter().map(|column| {
        let sql_type = match kind_of(&column.data_type) {
            _ if matches!(column.data_type, DataType::Timestamp(_, Some(_))) => "TIMESTAMPTZ",
            Kind::Time => "TIMESTAMP",
            Kind::Date => "DATE",
            Kind::Boolean => "BOOLEAN",
            Kind::Text => "TEXT",
            Kind::Integer => "BIGINT",
            _ => "DOUBLE PRECISION",
        };
        format!("{} {sql_type}", column.name)
    });
    columns.collect::<Vec<_>>().join(", ")
}

/// Generates a partition for each `(month, day)` in `dates`, all in 2020. Rows are at the given minutes of the day.
fn partitions(dates: &[(u8, u8)], minutes: &[i64], zone_rows: usize, is_kept: RowFilter) -> StoredTable {
    let mut rng = Rng::with_seed(SEED);
    let partition = |(&(month, day), digest)| {
        let id = PartitionId { date: Date::new(2020, month, day).expect("the date is valid"), digest };
        let batch = batch(&rows(&mut rng, id.date, minutes, is_kept));
        let schema = overlay_core::observations::table();
        Partition { id, zone_rows, csv_bytes: 0, stats: batch_stats(&schema, &batch), schema, batch }
    };
    StoredTable::in_memory(dates.iter().zip(0..).map(partition).collect())
}

fn rows(rng: &mut Rng, date: Date, minutes: &[i64], is_kept: RowFilter) -> Vec<Row> {
    let mut rows = Vec::new();
    for parameter in PARAMETERS {
        for site in 0..SITES.len() {
            for minute in minutes {
                let value = concentration(rng);
                let row = Row {
                    parameter,
                    site,
                    utc: date.unix_seconds() + minute * 60,
                    concentration: value,
                    raw_concentration: if rng.u8(..4) == 0 { value } else { concentration(rng) },
                    aqi: [None, Some(0), Some(-1), Some(50), Some(100), Some(300), Some(i16::MAX)]
                        .get(rng.usize(..12))
                        .copied()
                        .unwrap_or_else(|| Some(rng.i16(0..500))),
                    category: [None, Some(0), Some(1), Some(2), Some(3), Some(i8::MAX), Some(i8::MIN)][rng.usize(..7)],
                };
                if is_kept(rng, &row) {
                    rows.push(row);
                }
            }
        }
    }
    rows
}

/// Returns a multiple of 1/16, so that sums are exact in any order. As after ingestion, there is no negative zero.
fn concentration(rng: &mut Rng) -> Option<f64> {
    let common_values = [None, Some(0.0), Some(-0.25), Some(1.5), Some(2.0), Some(35.5)];
    common_values.get(rng.usize(..9)).copied().unwrap_or_else(|| Some(f64::from(rng.i16(-80..800)) / 16.0))
}

fn batch(rows: &[Row]) -> RecordBatch {
    let site = |row: &Row| row.site;
    let coordinate = |start: f64, step: f64| -> ArrayRef {
        Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| start + step * site(row) as f64)))
    };
    let id_column =
        |prefix: &str| -> Vec<String> { rows.iter().map(|row| format!("{prefix}{:04}", row.site)).collect() };
    let string_column =
        |extract: fn(&Row) -> &'static str| -> Vec<String> { rows.iter().map(|row| extract(row).to_owned()).collect() };
    let columns: Vec<ArrayRef> = vec![
        coordinate(30.5, 1.0),
        coordinate(-100.25, -1.0),
        Arc::new(TimestampSecondArray::from_iter_values(rows.iter().map(|row| row.utc)).with_timezone("UTC")),
        dictionary(&string_column(|row| row.parameter)),
        Arc::new(Float64Array::from_iter(rows.iter().map(|row| row.concentration))),
        dictionary(&string_column(|row| if row.parameter.starts_with("PM") { "UG/M3" } else { "PPB" })),
        Arc::new(Float64Array::from_iter(rows.iter().map(|row| row.raw_concentration))),
        Arc::new(Int16Array::from_iter(rows.iter().map(|row| row.aqi))),
        Arc::new(Int8Array::from_iter(rows.iter().map(|row| row.category))),
        dictionary(&string_column(|row| SITES[row.site].0)),
        dictionary(&string_column(|row| SITES[row.site].1)),
        dictionary(&id_column("06000")),
        dictionary(&id_column("84006000")),
    ];
    RecordBatch::try_new(observations(), columns).expect("the columns match the table schema")
}

/// Dictionary-encodes strings as ingestion does: the sorted distinct values, and a key for each row.
fn dictionary(rows: &[String]) -> ArrayRef {
    let distinct: BTreeSet<&str> = rows.iter().map(String::as_str).collect();
    let distinct: Vec<&str> = distinct.into_iter().collect();
    let key = |text: &String| distinct.binary_search(&text.as_str()).expect("every value is in the dictionary") as i32;
    let keys = Int32Array::from_iter_values(rows.iter().map(key));
    let array = DictionaryArray::<Int32Type>::try_new(keys, Arc::new(StringArray::from_iter_values(&distinct)));
    Arc::new(array.expect("every key is a valid index"))
}

/// Returns all rows as CSV with a header. NULL is `\N`, and every other value is quoted.
pub fn to_csv(table: &StoredTable) -> String {
    let options = FormatOptions::default().with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f"));
    let names: Vec<String> = table.schema.arrow().fields().iter().map(|field| field.name().clone()).collect();
    let mut csv = names.join(",") + "\n";
    for batch in &table.original_rows {
        let columns: Vec<&ArrayRef> = batch.columns().iter().collect();
        let formatters: Vec<ArrayFormatter> = columns
            .iter()
            .map(|column| ArrayFormatter::try_new(column, &options).expect("the column type is printable"))
            .collect();
        for row in 0..batch.num_rows() {
            for (index, (column, formatter)) in columns.iter().zip(&formatters).enumerate() {
                let text = formatter.value(row).to_string().replace('"', "\"\"");
                let separator = if index + 1 == columns.len() { '\n' } else { ',' };
                let write_result = match column.is_null(row) {
                    true => write!(csv, "\\N{separator}"),
                    false => write!(csv, "\"{text}\"{separator}"),
                };
                write_result.expect("writing to a string cannot fail");
            }
        }
    }
    csv
}
