//! Tests how the planner uses leaf statistics: it never computes a result from them, does not repartition small inputs,
//! and builds a hash join from the smaller side.

use overlay_engine::message::ScanPath;

use crate::engine::scan_paths::SingleNodeFixture;

async fn plan_of(node: &SingleNodeFixture, sql: &str) -> String {
    node.query(&format!("EXPLAIN {sql}"), ScanPath::Any).await.expect("EXPLAIN succeeds").join("\n")
}

#[tokio::test]
async fn aggregates_scan_even_if_statistics_would_suffice() {
    let node = SingleNodeFixture::new(5);
    for sql in [
        "SELECT count(*), 1 FROM observations",
        "SELECT count(*), max(utc) FROM observations",
        "SELECT min(latitude), max(latitude), min(aqi), max(concentration) FROM observations",
        "SELECT count(aqi) FROM observations",
    ] {
        let plan = plan_of(&node, sql).await;
        assert!(plan.contains("OverlayScanExec"), "{sql}: {plan}");
        let (rows, reports) = node.query_with_reports(sql, ScanPath::Any).await.expect("the query succeeds");
        assert_eq!(rows.len(), 1, "{sql}");
        assert_eq!(
            reports.iter().map(|leaf| leaf.outcomes.len()).collect::<Vec<_>>(),
            [3],
            "partitions covered: {sql}"
        );
    }
}

#[tokio::test]
async fn subquery_is_sorted_only_if_its_order_is_observed() {
    let node = SingleNodeFixture::new(5);
    for (query, is_sorted) in [
        ("SELECT aqi + 1 FROM x", true),
        ("SELECT sum(aqi) FROM x", false),
        ("SELECT DISTINCT aqi FROM x", false),
        ("SELECT max(n) FROM (SELECT count(*) OVER () AS n FROM x) y", false),
    ] {
        let plan = plan_of(&node, &format!("WITH x AS (SELECT aqi FROM observations ORDER BY utc) {query}")).await;
        assert_eq!(plan.contains("Sort:"), is_sorted, "{query}: {plan}");
    }
}

#[tokio::test]
async fn small_inputs_are_not_repartitioned() {
    let node = SingleNodeFixture::new(6);
    for sql in [
        "SELECT parameter, count(*), avg(aqi) FROM observations GROUP BY parameter ORDER BY parameter",
        "SELECT utc, lag(aqi) OVER (PARTITION BY full_aqs_id ORDER BY utc) FROM observations",
        "SELECT count(*) FROM observations a JOIN observations b ON a.utc = b.utc AND a.aqi = b.category",
    ] {
        let plan = plan_of(&node, sql).await;
        assert!(!plan.contains("RepartitionExec"), "{sql}: {plan}");
    }
}

#[tokio::test]
async fn smaller_join_input_is_build_side() {
    let node = SingleNodeFixture::new(7);
    let selective_filter = "f.parameter = 'CO' AND f.utc < '2020-08-10T06:00:00'";
    for (from, condition) in [
        ("observations f JOIN observations m", selective_filter.to_owned()),
        ("observations m JOIN observations f", selective_filter.to_owned()),
        ("observations m JOIN observations f", format!("{selective_filter} AND m.aqi > 3")),
        ("observations f JOIN observations m", "f.site_name = 'nobody'".to_owned()),
        ("observations m JOIN observations f", "f.site_name = 'nobody'".to_owned()),
    ] {
        // A join on the site would be merged by series instead.
        let sql = format!("SELECT count(*) FROM {from} ON f.agency = m.agency AND f.utc = m.utc WHERE {condition}");
        let plan = plan_of(&node, &sql).await;
        let join = plan.split_once("HashJoinExec").unwrap_or_else(|| panic!("{sql}: {plan}")).1;
        // A hash join's first input is its build side.
        let mut leaves = join.lines().filter(|line| line.contains("OverlayScanExec"));
        let build = leaves.next().unwrap_or_default();
        let probe = leaves.next().unwrap_or_default();
        assert!(build.contains("parameter@") || build.contains("nobody"), "{sql}: {plan}");
        assert!(!probe.contains("parameter@") && !probe.contains("nobody"), "{sql}: {plan}");
    }
}
