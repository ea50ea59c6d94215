//! Runs SQL on a full cluster and compares the rows with the oracle. Also checks `EXPLAIN` output.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::api::response::QueryState;

use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::oracle::{Oracle, OracleQuery, Row};
use crate::support::rows::assert_same;

/// Compares the rows of a statement with `expected`, including their order if `ordered` is set.
async fn check_sql(cluster: &Cluster, statement: &str, ordered: bool, expected: impl FnOnce(&Oracle) -> Vec<String>) {
    let result = cluster.query(sql(statement)).await.unwrap_or_else(|error| panic!("{statement}: {error}"));
    let mut expected = expected(&cluster.oracle);
    if ordered {
        assert_eq!(result.ordered_rows, expected, "{statement}");
    } else {
        expected.sort();
        assert_same(&result.rows, &expected, statement);
    }
    assert_eq!(result.footer.state, QueryState::Ready, "{statement}");
}

fn count_row(rows: usize) -> Vec<String> {
    vec![rows.to_string()]
}

fn sort_by_concentration_desc(rows: &mut [&Row]) {
    let tenths = |row: &Row| row.number("concentration").map(|value| (value * 10.0).round() as i64);
    rows.sort_by_key(|row| {
        let key = (row.text("full_aqs_id").to_owned(), row.text("utc").to_owned());
        (tenths(row).is_none(), std::cmp::Reverse(tenths(row)), key)
    });
}

#[tokio::test]
async fn sql_results_match_oracle() {
    let cluster = Cluster::start(Setup::default()).await;
    let pm25_rows = |oracle: &Oracle| -> Vec<Row> {
        oracle.rows.iter().filter(|row| row.text("parameter") == "PM2.5").cloned().collect()
    };
    check_sql(&cluster, "SELECT count(*) FROM observations", false, |oracle| count_row(oracle.rows.len())).await;
    check_sql(&cluster, "SELECT 1", false, |_| count_row(1)).await;
    check_sql(&cluster, "SELECT count(*) FROM observations WHERE parameter = 'RADON'", false, |_| count_row(0)).await;
    let statement = "SELECT parameter, count(*), count(concentration), sum(aqi), min(concentration), max(concentration) \
                FROM observations GROUP BY parameter";
    check_sql(&cluster, statement, false, |oracle| {
        let groups = oracle.group_by("parameter", |rows| {
            let values = |column: &str| rows.iter().filter_map(|row| row.number(column)).collect::<Vec<f64>>();
            let aqi = values("aqi");
            let values = values("concentration");
            let sum = if aqi.is_empty() { "null".to_owned() } else { aqi.iter().sum::<f64>().to_string() };
            let min = values.iter().copied().reduce(f64::min);
            let max = values.iter().copied().reduce(f64::max);
            format!("{}|{}|{sum}|{}|{}", rows.len(), values.len(), min.unwrap(), max.unwrap())
        });
        groups.into_iter().map(|(parameter, aggregates)| format!("{parameter}|{aggregates}")).collect()
    })
    .await;
    check_sql(&cluster, "SELECT DISTINCT agency FROM observations", false, |oracle| {
        oracle.group_by("agency", |_| ()).into_keys().collect()
    })
    .await;
    let statement = "SELECT count(*) FROM observations a JOIN observations b ON a.full_aqs_id = b.full_aqs_id \
                AND a.utc = b.utc WHERE a.parameter = 'OZONE' AND b.parameter = 'PM2.5'";
    check_sql(&cluster, statement, false, |oracle| {
        let keys_of = |parameter: &str| -> BTreeSet<(String, String)> {
            let rows = oracle.rows.iter().filter(|row| row.text("parameter") == parameter);
            rows.map(|row| (row.text("full_aqs_id").to_owned(), row.text("utc").to_owned())).collect()
        };
        count_row(keys_of("OZONE").intersection(&keys_of("PM2.5")).count())
    })
    .await;
    let statement = "SELECT full_aqs_id, utc, concentration FROM observations WHERE parameter = 'PM2.5' \
                ORDER BY concentration DESC NULLS LAST, full_aqs_id, utc LIMIT 7";
    check_sql(&cluster, statement, true, |oracle| {
        let rows = pm25_rows(oracle);
        let mut rows: Vec<&Row> = rows.iter().collect();
        sort_by_concentration_desc(&mut rows);
        rows.iter().take(7).map(|row| row.canonical(&["full_aqs_id", "utc", "concentration"])).collect()
    })
    .await;
    let statement = "SELECT parameter, full_aqs_id, utc FROM (SELECT *, row_number() OVER (PARTITION BY parameter \
                ORDER BY concentration DESC NULLS LAST, full_aqs_id, utc) AS place FROM observations) WHERE place <= 2";
    check_sql(&cluster, statement, false, |oracle| {
        let groups = oracle.group_by("parameter", |rows| {
            let mut rows = rows.to_vec();
            sort_by_concentration_desc(&mut rows);
            rows.iter().take(2).map(|row| row.canonical(&["parameter", "full_aqs_id", "utc"])).collect::<Vec<_>>()
        });
        groups.into_values().flatten().collect()
    })
    .await;
    let statement = "SELECT full_aqs_id, utc FROM observations WHERE parameter = 'PM2.5' \
                AND concentration = (SELECT max(concentration) FROM observations WHERE parameter = 'PM2.5')";
    check_sql(&cluster, statement, false, |oracle| {
        let rows = pm25_rows(oracle);
        let max = rows.iter().filter_map(|row| row.number("concentration")).reduce(f64::max);
        let top = rows.iter().filter(|row| row.number("concentration") == max);
        top.map(|row| row.canonical(&["full_aqs_id", "utc"])).collect()
    })
    .await;
    let statement = "SELECT count(*) FROM observations WHERE full_aqs_id IN \
                (SELECT full_aqs_id FROM observations WHERE parameter = 'CO') AND parameter <> 'CO'";
    check_sql(&cluster, statement, false, |oracle| {
        let with_co = oracle.group_by("full_aqs_id", |rows| rows.iter().any(|row| row.text("parameter") == "CO"));
        let non_co_rows = oracle.rows.iter().filter(|row| row.text("parameter") != "CO");
        count_row(non_co_rows.filter(|row| with_co[row.text("full_aqs_id")]).count())
    })
    .await;
    let statement = "WITH days AS (SELECT date_trunc('day', utc) AS day, concentration FROM observations) \
                SELECT day, count(*) FROM days WHERE concentration < 0 GROUP BY day HAVING count(*) > 1 ORDER BY day";
    check_sql(&cluster, statement, true, |oracle| {
        let mut days = BTreeMap::<String, usize>::new();
        for row in oracle.rows.iter().filter(|row| row.number("concentration").is_some_and(|value| value < 0.0)) {
            *days.entry(format!("{}T00:00", &row.text("utc")[..10])).or_default() += 1;
        }
        days.into_iter().filter(|(_, rows)| *rows > 1).map(|(day, rows)| format!("{day}|{rows}")).collect()
    })
    .await;
    // Limits in subqueries, with an offset, and of zero rows.
    let statement = "SELECT count(*) FROM (SELECT utc FROM observations LIMIT 70)";
    check_sql(&cluster, statement, false, |_| count_row(70)).await;
    let statement = "SELECT count(*) FROM (SELECT 1 FROM observations LIMIT 9 OFFSET 5)";
    check_sql(&cluster, statement, false, |_| count_row(9)).await;
    check_sql(&cluster, "SELECT utc FROM observations LIMIT 0", false, |_| Vec::new()).await;
    check_sql(&cluster, "SELECT * FROM observations WHERE parameter = 'CO'", false, |oracle| {
        oracle.expected_rows(&OracleQuery { parameter: Some("CO"), ..OracleQuery::default() })
    })
    .await;
    let statement =
        "SELECT parameter FROM observations WHERE parameter = 'CO' UNION ALL SELECT agency FROM observations";
    check_sql(&cluster, statement, false, |oracle| {
        let co_rows = oracle.rows.iter().filter(|row| row.text("parameter") == "CO").map(|_| "CO".to_owned());
        co_rows.chain(oracle.rows.iter().map(|row| row.text("agency").to_owned())).collect()
    })
    .await;
}

#[tokio::test]
async fn explain_shows_scan_and_pushdown() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    for (statement, fragments) in [
        ("SELECT site_name FROM observations WHERE parameter = 'CO' LIMIT 3", &["parameter@3 = CO", "limit=3"][..]),
        ("SELECT aqi FROM observations WHERE concentration >= 5", &["columns=[aqi]", "concentration@4 >= 5"]),
        ("SELECT aqi FROM observations WHERE utc >= '2020-08-25'", &["partitions=2 of 12"]),
        ("SELECT count(*) FROM observations", &["partitions=12 of 12", "columns=[]"]),
    ] {
        let result = cluster
            .query(sql(&format!("EXPLAIN {statement}")))
            .await
            .unwrap_or_else(|error| panic!("{statement}: {error}"));
        let plan = result.ordered_rows.join("\n");
        let scan = plan.lines().find(|line| line.contains("OverlayScanExec")).unwrap_or_else(|| panic!("{plan}"));
        for fragment in fragments {
            assert!(scan.contains(fragment), "{statement}: no {fragment:?} in {scan}");
        }
        assert!(!plan.contains("FilterExec"), "{statement}: the filter is evaluated in the scan: {plan}");
    }
}
