//! Tests the air-quality SQL functions (AQI, NowCast, `hours`) and the statements that describe tables.

use std::collections::BTreeMap;

use overlay_engine::message::ScanPath;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};

use crate::engine::scan_paths::SingleNodeFixture;
use crate::support::csv_text::{self, FULL_AQS_ID, PARAMETER, UTC};

/// Runs each statement and compares its sorted rows, joined by spaces, with the expected string. If that string is
/// `rejected: TEXT`, the statement must instead fail with an error that contains TEXT.
async fn check_statements(statements: &[(&str, &str)]) {
    let node = SingleNodeFixture::new(4);
    let mut mismatches = Vec::new();
    for (sql, expected) in statements {
        let actual = match node.query(sql, ScanPath::Any).await {
            Ok(rows) => rows.join(" "),
            Err(error) => format!("rejected: {error}"),
        };
        let is_correct = match expected.strip_prefix("rejected: ") {
            Some(pattern) => actual.starts_with("rejected: ") && actual.contains(pattern),
            None => actual == *expected,
        };
        if !is_correct {
            mismatches.push(format!("{sql}\n  found    {actual}\n  expected {expected}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// The breakpoint tables have their own test vectors in `overlay_core::aqi`.
#[tokio::test]
async fn aqi_follows_selected_standard() {
    let aqi_at = |time: &str| format!("SELECT aqi('PM2.5', 12.1, TIMESTAMP '{time}')");
    let times = ["2024-05-05 23:59:59", "2024-05-06 00:00:00", "2013-03-17 23:00:00"].map(aqi_at);
    check_statements(&[
        ("SELECT aqi('PM2.5', 9.1, '2012'), aqi('pm2.5', 9.1, '2024')", "38|51"),
        (&times[0], "51"),
        (&times[1], "57"),
        (&times[2], "rejected: 2013-03-18 for other pollutants"),
        ("SELECT aqi('OZONE', 60, TIMESTAMP '2015-12-27')", "rejected: 2015-12-28 for ozone"),
        ("SELECT aqi('TEMP', 20, '2012'), aqi(NULL, 20, '2012'), aqi('CO', NULL, '2012')", "null|null|null"),
        ("SELECT aqi('O3', 20, '2012')", "rejected: parameter \"O3\"; valid parameters are PM2.5, PM10, OZONE"),
        ("SELECT aqi('PM2.5', 20, '2020')", "rejected: AQI standard \"2020\"; use '2012', '2024', or a time"),
        ("SELECT aqi('PM2.5', 20)", "rejected: use aqi(parameter, concentration, '2012' | '2024' | utc)"),
        ("SELECT aqi('PM2.5', '20', '2012')", "rejected: use aqi(parameter, concentration, "),
        // The index is not capped.
        ("SELECT aqi('PM2.5', 5643.8, '2012'), aqi('PM2.5', -0.1, '2012')", "3897|null"),
        ("SELECT aqi_category(50), aqi_category(51), aqi_category(-1)", "1|2|null"),
        ("SELECT aqi_category_name(7190), aqi_color(100)", "Hazardous|#FFFF00"),
        ("SELECT aqi_category(100.4), aqi_category(100.5), aqi_category_name(avg(aqi)) FROM observations WHERE aqi < 9",
         "2|3|Good"),
        // A category is a small number, so treating it as an AQI value would always give "Good".
        ("SELECT aqi_color(category) FROM observations", "rejected: use aqi_color(aqi) with an index value"),
        ("SELECT count(*) FROM observations WHERE aqi_category(aqi) <> category", "0"),
        ("SELECT is_mobile('840MMA000123'), is_mobile('840060010001'), is_mobile(NULL)", "true|false|null"),
        ("SELECT count(*) > 0 FROM observations WHERE is_mobile(full_aqs_id) AND full_aqs_id NOT LIKE '%MM%'", "false"),
    ])
    .await;
}

/// Each case lists hourly values, newest first (`-` for a missing row), and their NowCast. The expected values are
/// either published examples of the method or were computed with exact fractions.
#[tokio::test]
async fn nowcast_matches_reference_values() {
    let node = SingleNodeFixture::new(4);
    for (parameter, hours, expected) in [
        ("PM2.5", "13 16 10 21 74 64 53 82 90 75 80 50", "17.4"),
        ("PM2.5", "10 10 10 10 10 10 10 10 10 10 10 10 900", "10.0"),
        ("PM2.5", "34.9 35.1 35 35 35 35 35 35 35 35 35 35", "34.9"),
        ("PM2.5", "20 - 10 10 10 10 10 10 10 10 10 10", "16.6"),
        ("PM2.5", "20 NULL 10 10 10 10 10 10 10 10 10 10", "16.6"),
        ("PM2.5", "NULL 20 10 10 10 10 10 10 10 10 10 10", "15.0"),
        ("PM2.5", "20 - - 9 9 9 9 9 9 9 9 9", "null"),
        ("PM2.5", "20 10", "16.6"),
        ("PM2.5", "20", "null"),
        ("PM2.5", "5 -1 5 5 5 5 5 5 5 5 5 5", "3.4"),
        ("PM2.5", "-2 -2 -2", "0.0"),
        ("PM10", "0.1 -5 -5", "0.0"),
        ("PM10", "13 16 10 21 74 64 53 82 90 75 80 50", "17.0"),
    ] {
        let row = |(hours_ago, value): (usize, &str)| {
            let time = 1_600_000_000 / 3600 * 3600 - 3600 * hours_ago as i64;
            (value != "-").then(|| format!("({time}, {value})"))
        };
        let rows: Vec<String> = hours.split(' ').enumerate().filter_map(row).collect();
        let sql = format!(
            "SELECT mean FROM (SELECT utc, nowcast(value) OVER (PARTITION BY parameter ORDER BY utc) AS mean
               FROM (SELECT to_timestamp_seconds(column1) AS utc, CAST(column2 AS DOUBLE) AS value, '{parameter}' AS parameter
                 FROM (VALUES {})))
             ORDER BY utc DESC LIMIT 1",
            rows.join(", ")
        );
        let actual = node.query(&sql, ScanPath::Any).await;
        assert_eq!(actual, Ok(vec![expected.to_owned()]), "{parameter} {hours}");
    }
    check_statements(&[
        (
            "SELECT nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc) FROM observations
             WHERE parameter IN ('PM2.5', 'OZONE')",
            "rejected: read the ozone NowCast from column",
        ),
        (
            "SELECT nowcast(raw_concentration) OVER (ORDER BY utc) FROM observations WHERE parameter = 'PM2.5'",
            "rejected: use OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)",
        ),
        (
            "SELECT nowcast(raw_concentration) OVER (PARTITION BY parameter ORDER BY utc) FROM observations
             WHERE parameter = 'PM2.5'",
            "rejected: at most one row per hour",
        ),
        ("SELECT nowcast(1)", "rejected: nowcast requires an OVER clause"),
        ("SELECT rank() OVER (ORDER BY utc) AS place, count(*) FROM observations GROUP BY 1", "rejected: in a subquery"),
    ])
    .await;
}

/// Compares every hour of every site with the formula computed row by row.
#[tokio::test]
async fn nowcast_matches_formula_on_generated_dataset() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("set");
    let options = GenerateOptions { days: 3, sites: 40, every_hour: true, ..GenerateOptions::default() };
    generate(&root, &options).unwrap();
    let mut hours: BTreeMap<(String, String), Option<f64>> = BTreeMap::new();
    for row in csv_text::select(&root, |row| row[PARAMETER] == "PM2.5") {
        let cells: Vec<&str> = row.split('\u{1f}').collect();
        hours.insert((cells[FULL_AQS_ID].to_owned(), cells[UTC][..13].to_owned()), cells[6].parse().ok());
    }
    let expected: Vec<(String, Option<f64>)> = hours
        .keys()
        .map(|(site, hour)| {
            let day: i32 = hour[8..10].parse().unwrap();
            let hour_of_day: i32 = hour[11..].parse().unwrap();
            let value_at = |hours_ago: i32| {
                let absolute_hour = day * 24 + hour_of_day - hours_ago;
                let hour_key = format!("{}{:02}T{:02}", &hour[..8], absolute_hour / 24, absolute_hour % 24);
                *hours.get(&(site.clone(), hour_key))?
            };
            (format!("{site}|{hour}:00:00Z"), reference_nowcast((0..12).map(value_at).collect()))
        })
        .collect();
    assert!(expected.iter().filter(|(_, mean)| mean.is_some()).count() > 1000, "{}", expected.len());

    let node = SingleNodeFixture::from_directory(&root);
    let sql =
        "SELECT full_aqs_id, utc, nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)
               FROM observations WHERE parameter = 'PM2.5'";
    let actual = node.query(sql, ScanPath::Any).await.unwrap();
    assert_eq!(actual.len(), expected.len());
    for (actual, (key, mean)) in actual.iter().zip(&expected) {
        let (actual_key, actual) = actual.rsplit_once('|').unwrap();
        assert_eq!(actual_key, key);
        match (actual.parse::<f64>().ok(), mean) {
            // The result is truncated to tenths, and rounding error can put a value on either side of a boundary.
            (Some(actual), Some(mean)) => {
                assert!(actual <= mean + 1e-6 && mean - actual < 0.1 + 1e-6, "{key}: {actual} {mean}")
            }
            (actual, mean) => assert_eq!(actual, *mean, "{key}"),
        }
    }
}

/// Computes the NowCast by the published formula, without truncation.
fn reference_nowcast(hours: Vec<Option<f64>>) -> Option<f64> {
    if hours[..3].iter().flatten().count() < 2 {
        return None;
    }
    let present_values = || hours.iter().flatten().copied();
    let min = present_values().fold(f64::MAX, f64::min);
    let max = present_values().fold(f64::MIN, f64::max);
    let weight = if max > 0.0 { (min / max).max(0.5) } else { 1.0 };
    let weighted =
        hours.iter().enumerate().filter_map(|(hours_ago, hour)| Some((weight.powi(hours_ago as i32), (*hour)?)));
    let (sum, weights) =
        weighted.fold((0.0, 0.0), |(sum, weights), (weight, hour)| (sum + weight * hour, weights + weight));
    Some((sum / weights).max(0.0))
}

#[tokio::test]
async fn hours_function_returns_table() {
    check_statements(&[
        (
            "SELECT count(*), min(utc), max(utc) FROM hours('2020-08-10', '2020-08-11')",
            "25|2020-08-10T00:00:00Z|2020-08-11T00:00:00Z",
        ),
        // The generated data has only odd hours.
        (
            "SELECT count(*) FROM hours('2020-08-10', '2020-08-10T23:00') AS h
             LEFT JOIN (SELECT DISTINCT utc FROM observations) AS o ON o.utc = h.utc WHERE o.utc IS NULL",
            "12",
        ),
        (
            "SELECT min(utc), max(utc) FROM hours(TIMESTAMP '2020-08-10 01:30:00', TIMESTAMP '2020-08-10 03:29:00')",
            "2020-08-10T02:00:00Z|2020-08-10T03:00:00Z",
        ),
        ("SELECT count(*) FROM hours('2020-08-10T01:10', '2020-08-10T01:50')", "0"),
        ("SELECT * FROM hours('2020-08-10', '2020-08-10', 1)", "rejected: use hours('2020-08-10', "),
        ("SELECT count(*) FROM hours('2020-08-10', '2031-12-31')", "99841"),
        ("SELECT * FROM hours('2020-08-10', '2032-12-31')", "rejected: limit of 100000 rows"),
        ("SELECT * FROM hours('2020-08-11', '2020-08-10')", "rejected: start time must not be after end time"),
        ("SELECT count(hours.utc) FROM HOURS('2020-08-10', '2020-08-10T03:00')", "4"),
        ("SELECT hours('2020-08-10', '2020-08-11')", "rejected: hours is a table function; use it as FROM hours(…)"),
        ("SELECT * FROM hours('soon', '2020-08-10')", "rejected: invalid input syntax for date or timestamp"),
        ("SELECT * FROM hours('2020-08-10')", "rejected: use hours('2020-08-10', "),
        ("SELECT * FROM range(1, 3)", "rejected: "),
    ])
    .await;
}

#[tokio::test]
async fn tables_describe_themselves() {
    let columns = "SELECT count(*), min(ordinal_position), max(ordinal_position) FROM information_schema.columns \
        WHERE table_name = 'observations'";
    check_statements(&[
        ("SHOW TABLES LIKE '%daily'", "observations_daily"),
        ("SHOW TABLES LIKE 'obs%ns'", "observations"),
        ("SHOW TABLES LIKE 'x%'", ""),
("SHOW VIEWS LIKE '%daily'", "observations_daily"),
        ("SELECT upper(table_name) AS table_name FROM information_schema.tables GROUP BY table_name ORDER BY 1 LIMIT 1", "OBSERVATIONS"),
        (
            "SELECT table_schema, table_name, table_type FROM information_schema.tables WHERE table_type <> 'VIEW'",
            "public|observations|BASE TABLE",
        ),
        (columns, "13|1|13"),
        ("SELECT DISTINCT data_type FROM information_schema.columns WHERE column_name = 'utc'", "TIMESTAMP WITH TIME ZONE"),
        ("DESCRIBE nothing", "rejected: table \"nothing\" does not exist"),
        ("SHOW COLUMNS FROM nothing", "rejected: table \"nothing\" does not exist"),
        ("DESCRIBE nowhere.observations", "rejected: table \"nowhere.observations\" does not exist"),
        ("SHOW ALL", "rejected: "),
    ])
    .await;
    let node = SingleNodeFixture::new(4);
    let description = node.query("DESCRIBE observations", ScanPath::Any).await.unwrap();
    assert_eq!(description.len(), 13);
    assert!(description.iter().any(|row| row.starts_with("full_aqs_id|VARCHAR|NO|unique site ID")), "{description:?}");
    // Repeating the statement may use a cached plan.
    for statement in [
        "DESCRIBE observations",
        "DESC observations",
        "SHOW COLUMNS FROM observations",
        "describe public.observations;",
    ] {
        assert_eq!(node.query(statement, ScanPath::Any).await.as_ref(), Ok(&description), "{statement}");
    }
}
