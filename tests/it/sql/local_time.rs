//! Tests that filters on local days prune partitions and return the same rows as the reference scan path.

use overlay_engine::message::ScanPath;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};

use crate::engine::scan_paths::SingleNodeFixture;

/// Returns a node with every hour of five days, the third of which is the daylight-saving transition `transition`.
fn node_around_transition(transition: &str) -> SingleNodeFixture {
    let directory = tempfile::tempdir().unwrap();
    let transition = transition.parse::<overlay_core::Date>().unwrap();
    let from = overlay_core::Date::from_unix_seconds(transition.unix_seconds() - 2 * 86_400).unwrap();
    let root = directory.path().join("data");
    generate(&root, &GenerateOptions { from, days: 5, sites: 1, every_hour: true, ..GenerateOptions::default() })
        .unwrap();
    SingleNodeFixture::from_directory(&root)
}

#[tokio::test]
async fn local_day_reads_two_partitions() {
    for (day, hours) in [("2020-03-08", "23"), ("2020-11-01", "25")] {
        let mut node = node_around_transition(&day.replace('-', ""));
        node.time_zone = "America/Los_Angeles".parse().unwrap();
        for filter in [
            format!("utc::date = '{day}'"),
            format!("date_trunc('day', utc) = DATE '{day}'"),
            format!("date(utc) IN ('{day}', '1999-01-01', '2000-01-01', '2001-01-01')"),
            format!("(utc AT TIME ZONE 'America/Vancouver')::date BETWEEN '{day}' AND '{day}'"),
            format!("date_trunc('day', utc AT TIME ZONE 'US/Pacific') = '{day}'"),
            format!("utc::timestamp >= DATE '{day}' AND utc < DATE '{day}' + 1"),
        ] {
            let sql = format!("SELECT count(DISTINCT utc) FROM observations WHERE {filter}");
            assert_eq!(node.query(&sql, ScanPath::Any).await.unwrap(), [hours], "{sql}");
            let plan = node.query(&format!("EXPLAIN {sql}"), ScanPath::Any).await.unwrap().join("\n");
            assert!(plan.contains("partitions=2 of 5"), "{plan}");
        }
    }
}

/// The engine rewrites filters on local time to ranges of `utc`, while the reference path evaluates them as written.
/// Havana is included because its daylight-saving transitions skip and repeat midnight.
#[tokio::test]
#[ignore = "long"]
async fn ranges_select_the_same_rows_as_the_filter() {
    for day in ["2020-03-08", "2020-11-01"] {
        let mut node = node_around_transition(&day.replace('-', ""));
        for time_zone in ["America/Los_Angeles", "America/Havana"] {
            node.time_zone = time_zone.parse().unwrap();
            let values = ["utc", "utc::timestamp", "utc::date", "date_trunc('day', utc)", "date_trunc('month', utc)"];
            let times = ["00:00", "00:00:00.5", "01:00", "01:30", "02:00", "02:30"];
            for (value, time) in values.iter().flat_map(|value| times.map(|time| (value, time))) {
                for op in ["=", ">", ">="] {
                    let sql = format!("SELECT count(*) FROM observations WHERE {value} {op} TIMESTAMP '{day} {time}'");
                    let expected = node.query(&sql, ScanPath::Reference).await.unwrap();
                    assert_eq!(node.query(&sql, ScanPath::Any).await.unwrap(), expected, "{time_zone}: {sql}");
                }
            }
        }
    }
}
