//! Tests joins on fields that the scan computes, against DataFusion's hash joins.

use super::rewrites::{JOINED_BY_LEADER, PUSHED_DOWN, analyze, network};
use super::stages::check_against_reference;

/// Tables with dense integers, sparse integers, strings and dates as keys. Each lacks some keys, and has a NULL.
const DIMENSIONS: [(&str, &str); 4] = [
    ("(VALUES (0, 'low'), (1, 'low'), (2, NULL), (4, 'high'), (NULL, 'none')) levels (l, band)", "l = level"),
    ("(VALUES (7, 1.5), (8, NULL), (-5000000000, 2), (NULL, 3)) requests (r, gain)", "r = request"),
    ("(VALUES ('code 1', 1), ('code 2', 1), ('code 77', 2), (NULL, 3)) codes (c, class)", "c = status"),
    ("(VALUES (DATE '2024-03-08', 5), (DATE '2024-03-10', 7), (NULL, 0)) days (d, weekday)", "d = seen::date"),
];

#[tokio::test]
async fn joins_on_fields_are_computed_by_the_scan() {
    let node = network(21, 100);
    let mut left_joins = String::new();
    let mut statements = Vec::new();
    for (table, condition) in DIMENSIONS {
        left_joins += &format!(" LEFT JOIN {table} ON {condition}");
        for test in ["EXISTS", "NOT EXISTS"] {
            let filter = format!("{test} (SELECT 1 FROM {table} WHERE {condition})");
            statements.push(format!("SELECT region, ok, sum(pm) FROM observations WHERE {filter} GROUP BY 1, 2"));
        }
    }
    let results = "band, weekday, count(*), sum(pm * gain)";
    statements.push(format!("SELECT {results}, sum(class) FROM observations {left_joins} GROUP BY 1, 2"));
    let mut tables = ["observations", DIMENSIONS[0].0, DIMENSIONS[1].0, DIMENSIONS[3].0];
    let conditions = [0, 1, 3].map(|index| DIMENSIONS[index].1).join(" AND ");
    for _ in 0..tables.len() {
        statements.push(format!("SELECT {results} FROM {} WHERE {conditions} GROUP BY 1, 2", tables.join(", ")));
        tables.rotate_left(1);
    }
    for sql in statements {
        let plan = analyze(&node, &sql).await;
        assert!(plan.contains(PUSHED_DOWN), "{sql}\n{plan}");
        assert!(check_against_reference(&node, &sql, 2).await > 0, "{sql}");
    }

    let sql = "SELECT n, sum(pm) FROM observations JOIN (VALUES (1, 1), (1, 2)) v (l, n) ON l = level GROUP BY 1";
    assert!(analyze(&node, sql).await.contains(JOINED_BY_LEADER));
    assert_eq!(check_against_reference(&node, sql, 1).await, 2);
}

#[tokio::test]
async fn join_on_a_field_with_too_many_rows_continues_on_the_leader() {
    let node = network(22, 1100);
    for (rows, outcome) in [(262_144, PUSHED_DOWN), (262_145, JOINED_BY_LEADER)] {
        let keys = "SELECT 512 * a + b AS k FROM generate_series(0, 512) x (a), generate_series(0, 511) y (b)";
        // The condition only lowers the estimate.
        let side = format!("(SELECT k FROM ({keys} LIMIT {rows}) z WHERE k % 2 < 2) side");
        let plan = analyze(&node, &format!("SELECT sum(pm) FROM observations JOIN {side} ON k = id")).await;
        assert!(plan.contains(outcome), "{rows}\n{plan}");
    }
}
