//! What SQL means, where DataFusion 55 answers otherwise. Each statement has the right answer, and the one that
//! DataFusion gives by itself: on the day that this one changes, what stands against it in
//! `overlay::engine::planning::sql` can go.

use datafusion::prelude::SessionContext;
use overlay::engine::message::ScanPath;

use super::rows::texts;
use super::scan_paths::Alone;

/// By DataFusion alone.
async fn stock(sql: &str) -> String {
    let answered = match SessionContext::new().sql(sql).await {
        Ok(rows) => rows.collect().await,
        Err(error) => Err(error),
    };
    let Ok(batches) = answered else { return "refused".to_owned() };
    let mut rows: Vec<String> = batches.iter().flat_map(texts).collect();
    rows.sort();
    rows.join(" ")
}

/// Statements with the right answer and that of DataFusion alone; rows are sorted, with blanks between them.
async fn check(statements: &[(&str, &str, &str)]) {
    let alone = Alone::new(3);
    let mut wrong = Vec::new();
    for (sql, right, upstream) in statements {
        let found = match alone.ask(sql, ScanPath::Any).await {
            Ok(rows) => rows.join(" "),
            Err(error) => format!("refused: {error}"),
        };
        let is_right = match right.strip_prefix("refused: ") {
            Some(words) => found.starts_with("refused") && found.contains(words),
            None => found == *right,
        };
        if !is_right {
            wrong.push(format!("{sql}\n  found {found}\n  right {right}"));
        }
        let by_itself = stock(sql).await;
        if by_itself != *upstream {
            wrong.push(format!("{sql}\n  DataFusion alone says now {by_itself}\n  it said {upstream}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn a_part_of_a_second_counts() {
    let hour = "FROM (VALUES (arrow_cast(TIMESTAMP '2020-09-01 01:00:00', 'Timestamp(Second, None)'))) t(a)";
    let half = "TIMESTAMP '2020-09-01 01:00:00.5'";
    let statements = [
        (format!("SELECT count(*) {hour} WHERE a = {half}"), "0", "1"),
        (format!("SELECT count(*) {hour} WHERE a < {half}"), "1", "0"),
        (format!("SELECT count(*) {hour} WHERE a >= {half}"), "0", "1"),
        (format!("SELECT count(*) {hour} WHERE {half} > a"), "1", "0"),
        (format!("SELECT count(*) {hour} WHERE a IN ({half}, TIMESTAMP '2020-09-02')"), "0", "1"),
        (format!("SELECT count(*) {hour} WHERE a BETWEEN {half} AND TIMESTAMP '2020-09-02'"), "0", "1"),
        (format!("SELECT count(*) {hour} WHERE a <= {half}"), "1", "1"),
        (format!("SELECT count(*) {hour} WHERE a <> {half}"), "1", "0"),
    ];
    let statements: Vec<_> = statements.iter().map(|(sql, right, stock)| (sql.as_str(), *right, *stock)).collect();
    check(&statements).await;
}

#[tokio::test]
async fn groups_are_sorted_by_the_place_of_what_is_computed() {
    let sql = "SELECT 9 - k, min(v) FROM (VALUES (1, 2), (3, 4)) t(k, v) GROUP BY k ORDER BY 1 LIMIT 1";
    check(&[(sql, "6|4", "refused")]).await;
}

#[tokio::test]
async fn integers_are_exact_or_an_error() {
    check(&[
        ("SELECT 200::SMALLINT * 200::SMALLINT", "40000", "-25536"),
        ("SELECT sum(a * a) FROM (SELECT column1::SMALLINT AS a FROM (VALUES (200), (300)))", "130000", "-1072"),
        ("SELECT a FROM (SELECT column1::TINYINT AS a FROM (VALUES (100), (2))) WHERE a + a > 150", "100", ""),
        ("SELECT 9223372036854775807 + 1", "refused: integer overflow", "-9223372036854775808"),
        (
            "SELECT sum(a) FROM (VALUES (9223372036854775807), (1)) t(a)",
            "refused: 9223372036854775808",
            "-9223372036854775808",
        ),
        (
            "SELECT sum(a) FROM (VALUES (9223372036854775807), (1), (-2)) t(a)",
            "9223372036854775806",
            "9223372036854775806",
        ),
        (
            "SELECT sum(a) OVER (ORDER BY a) FROM (VALUES (9223372036854775806), (1)) t(a)",
            "1 9223372036854775807",
            "1 9223372036854775807",
        ),
        (
            "SELECT row_number() OVER (ORDER BY a) - rank() OVER (ORDER BY a DESC) < 0 FROM (VALUES (1), (2)) t(a)",
            "false true",
            "false false",
        ),
        ("SELECT -(a - 32767 - 1) FROM (SELECT 0::SMALLINT AS a)", "32768", "32768"),
    ])
    .await;
}

#[tokio::test]
async fn times_and_intervals_are_compared_by_their_length() {
    check(&[
        ("SELECT INTERVAL '48 hours' > INTERVAL '1 day'", "true", "false"),
        (
            "SELECT a - b > INTERVAL '1 day' FROM (VALUES (TIMESTAMP '2020-09-03', TIMESTAMP '2020-09-01')) t(a, b)",
            "true",
            "false",
        ),
        (
            "SELECT max(a) = INTERVAL '30 hours' FROM (VALUES (INTERVAL '1 day'), (INTERVAL '30 hours')) t(a)",
            "true",
            "false",
        ),
        ("SELECT DATE '2020-09-01' + INTERVAL '7 hours' = TIMESTAMP '2020-09-01 07:00:00'", "true", "false"),
        ("SELECT DATE '2020-09-01' - INTERVAL '1 hour' = TIMESTAMP '2020-08-31 23:00:00'", "true", "false"),
        (
            "SELECT count(*) FROM (SELECT utc::date AS day FROM observations LIMIT 20) WHERE day - DATE '2020-08-01' > 2",
            "20",
            "refused",
        ),
        ("SELECT count(*) FROM observations WHERE utc = '2020-08-10T01:00'", "48", "refused"),
        ("SELECT count(*) FROM observations WHERE utc = '8/10/2020'", "refused: write it as 2020-09-10", "refused"),
    ])
    .await;
}

#[tokio::test]
async fn equal_values_are_equal_everywhere() {
    check(&[
        ("SELECT nullif(ceil(a), 0) IS NULL FROM (VALUES (-0.4)) t(a)", "true", "false"),
        ("SELECT ceil(a) IN (0, 1, 2, 3) FROM (VALUES (-0.4)) t(a)", "true", "false"),
        ("SELECT CASE -0.0 WHEN 0.0 THEN 'zero' ELSE 'other' END", "zero", "other"),
        ("SELECT CASE ceil(a) WHEN 0 THEN 'zero' ELSE 'other' END FROM (VALUES (-0.4)) t(a)", "zero", "other"),
        ("SELECT rank() OVER (ORDER BY ceil(a)) FROM (VALUES (-0.4), (0.0)) t(a)", "1 1", "1 2"),
        ("SELECT a FROM (VALUES ('x')) t(a) WHERE a IN ('x', 'y') AND a NOT IN ('z', NULL)", "", "x"),
        ("SELECT a IN ('y', NULL) IS NULL FROM (VALUES ('x')) t(a)", "true", "true"),
    ])
    .await;
}

#[tokio::test]
async fn operators_bind_and_match_as_in_sql() {
    check(&[
        (
            "SELECT a FROM (VALUES (1, 2, true), (2, 2, true), (3, 2, false)) t(a, b, c) WHERE (a > 1) IS DISTINCT \
         FROM (b > 1) AND c",
            "1",
            "1 3",
        ),
        ("SELECT 1 + 2 || '3'", "33", "refused"),
        ("SELECT 'abc' SIMILAR TO 'b'", "false", "true"),
        ("SELECT 'abc' SIMILAR TO 'a%'", "true", "false"),
        ("SELECT 'a.c' NOT SIMILAR TO '(a|b).c'", "false", "false"),
        ("SELECT 'abc' SIMILAR TO '(a|b).c'", "false", "true"),
    ])
    .await;
}

#[tokio::test]
async fn rows_are_joined_limited_and_counted_as_in_sql() {
    check(&[
        (
            "SELECT a, count(*) OVER () AS n FROM (VALUES (1), (2), (3)) t(a) GROUP BY a ORDER BY a LIMIT \
         1",
            "1|3",
            "1|1",
        ),
        ("SELECT k FROM (VALUES (1)) a(k) RIGHT JOIN (VALUES (2)) b(k) USING (k)", "2", "null"),
        (
            "SELECT * FROM (VALUES (1, 5)) a(k, x) FULL JOIN (VALUES (2, 6)) b(k, y) USING (k)",
            "1|5|null \
         2|null|6",
            "1|5|null null|null|6",
        ),
        (
            "SELECT k, count(*) FROM (VALUES (1)) a(k) FULL JOIN (VALUES (2)) b(k) USING (k) GROUP BY k ORDER BY \
         k",
            "1|1 2|1",
            "1|1 null|1",
        ),
        (
            "SELECT a FROM (VALUES (1), (1), (1)) t(a) INTERSECT ALL SELECT a FROM (VALUES (1), (1)) u(a)",
            "1 \
         1",
            "1 1 1",
        ),
        ("SELECT a FROM (VALUES (1), (1), (1)) t(a) EXCEPT ALL SELECT a FROM (VALUES (1)) u(a)", "1 1", ""),
        (
            "SELECT round(percentile_cont(0.98) WITHIN GROUP (ORDER BY a), 9) FROM (VALUES (1.0), (3.0), (5.0), \
         (7.0), (11.0)) t(a)",
            "10.68",
            "10.679996",
        ),
        ("SELECT a, count(*) FROM (VALUES (1)) t(a) GROUP BY a WITH ROLLUP", "refused: WITH behind GROUP BY", "1|1"),
    ])
    .await;
}

#[tokio::test]
async fn what_differs_by_a_cast_has_a_name_of_its_own() {
    check(&[
        ("SELECT count(DISTINCT a), count(DISTINCT a::INT) FROM (VALUES (1.1), (1.2)) t(a)", "2|1", "refused"),
        ("SELECT a::INT, a FROM (VALUES (1.5)) t(a)", "2|1.5", "refused"),
        ("SELECT 2.5::INT, 0.5::BIGINT, -2.5::INT, 2.4::INT", "3|1|-3|2", "2|0|-2|2"),
        ("SELECT -rank() OVER (ORDER BY a) FROM (VALUES (1.5)) t(a)", "-1", "refused"),
        ("SELECT EXISTS (SELECT 1)", "refused: a subquery of this form", "refused"),
    ])
    .await;
}

#[tokio::test]
async fn conditions_and_orders_hold_where_they_stand() {
    let days = "(VALUES (TIMESTAMP '2020-09-01 03:00:00', 1), (TIMESTAMP '2020-09-01 01:00:00', 2), (TIMESTAMP \
     '2020-09-02', 3)) AS d(t, n)";
    let first = format!(
        "SELECT n FROM (SELECT t, n FROM {days} LIMIT 9) AS q WHERE t::date = '2020-09-01' ORDER BY t \
         LIMIT 1"
    );
    check(&[
        (&first, "2", "1"),
        ("SELECT -a AS a FROM (VALUES (1), (2), (3)) AS t(a) GROUP BY a ORDER BY a LIMIT 1", "-3", "-1"),
        ("SELECT max(a) FROM (VALUES (1)) AS t(a) HAVING (SELECT 1) > 2", "", "null"),
        (
            "SELECT m FROM (SELECT 'a' AS source, max(a) AS m FROM (VALUES (1)) AS t(a)) AS q WHERE source = 'b'",
            "",
            "null",
        ),
        (
            "SELECT a FROM (VALUES (1), (2)) AS t(a) WHERE a NOT IN (SELECT b FROM (VALUES (1), (NULL)) AS u(b)) \
         OR a = 7",
            "",
            "2",
        ),
        (
            "SELECT x FROM (SELECT 1 AS x FROM (VALUES (2)) t(a) GROUP BY CUBE (a) EXCEPT SELECT 3) AS q WHERE x = 2",
            "",
            "1",
        ),
        (
            "SELECT count(*) FROM (VALUES (1, 2)) AS t(a, b) JOIN (VALUES (1, 3)) AS u(a, c) USING (a) WHERE a > \
         0",
            "1",
            "refused",
        ),
        (
            "SELECT count(*) FROM (SELECT DISTINCT a, (a = 0) IS TRUE AS x FROM (VALUES (1), (NULL)) AS t(a)) AS q",
            "2",
            "refused",
        ),
        ("SELECT 'a%b' LIKE 'a!%_' ESCAPE '!'", "true", "refused"),
        (
            "SELECT extract(hour FROM a - b) FROM (VALUES (TIMESTAMP '2020-09-03 23:00:00', TIMESTAMP \
         '2020-09-01')) AS t(a, b)",
            "23",
            "71",
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_running_value_is_sorted_by() {
    let running = "SELECT max(a) OVER (ORDER BY t) AS m FROM (VALUES (1, NULL), (2, 5)) AS v(t, a)";
    let sql = format!("SELECT m FROM ({running}) AS q ORDER BY m NULLS LAST LIMIT 1");
    let groups = "SELECT a, count(*) AS c, max(b) AS s FROM (VALUES (1, 2), (2, 1)) AS t(a, b) GROUP BY a";
    let counted = format!("SELECT count(*) OVER (ORDER BY c) AS n, c, s FROM ({groups}) AS g");
    let divided = format!("SELECT row_number() OVER (PARTITION BY n, c, s) FROM ({counted}) AS q");
    check(&[(&sql, "5", "null"), (&divided, "1 1", "refused")]).await;
}

#[tokio::test]
async fn an_outer_join_keeps_the_conditions_of_its_sides_apart() {
    let alone = Alone::new(3);
    // Carbon monoxide has no AQI, so nothing is joined to any of these groups.
    let groups = "SELECT aqi AS k, max(category) AS m FROM observations GROUP BY aqi HAVING count(*) > 1";
    let monoxide = "SELECT aqi AS k, category AS m FROM observations WHERE parameter = 'CO'";
    let sql = format!("SELECT count(*) FROM ({monoxide}) a RIGHT JOIN ({groups}) b ON a.k = b.k WHERE a.m IS NULL");
    let all = alone.ask(&format!("SELECT count(*) FROM ({groups})"), ScanPath::Any).await.expect("answered");
    assert_ne!(all, ["0"]);
    assert_eq!(alone.ask(&sql, ScanPath::Any).await, Ok(all));
}

#[tokio::test]
async fn a_join_claims_no_more_than_its_rows_have() {
    let constant = "SELECT a, k FROM (VALUES (1, 0), (2, 0), (3, 1)) t(a, k) WHERE k = 0 LIMIT 5";
    let one_row = "SELECT max(a) AS m, max(b) AS k FROM (VALUES (1, 2)) t(a, b)";
    let sorted = |values: &str| format!("SELECT a, b FROM (VALUES {values}) t(a, b) ORDER BY b LIMIT 5");
    let (some, same) = (sorted("(1, 1), (1, 2)"), sorted("(1, 1), (1, 1)"));
    check(&[
        (
            &format!(
                "SELECT count(*) OVER (ORDER BY k NULLS FIRST) FROM ({constant}) x FULL JOIN (VALUES (2), (3)) u(b) ON a = b"
            ),
            "1 3 3",
            "3 3 3",
        ),
        (
            &format!("SELECT rank() OVER (ORDER BY y.m DESC) FROM ({one_row}) x JOIN ({one_row}) y ON x.k = y.k"),
            "1",
            "refused",
        ),
        (
            &format!("SELECT rank() OVER (ORDER BY r.b, l.b) FROM ({some}) l JOIN ({same}) r ON l.a = r.a"),
            "1 1 3 3",
            "1 2 3 4",
        ),
        (
            "SELECT count(*) OVER (ORDER BY k NULLS LAST) FROM (SELECT 0 AS k FROM (VALUES (1)) t(a)) q GROUP BY ROLLUP (k)",
            "1 2",
            "2 2",
        ),
    ])
    .await;
}

#[tokio::test]
async fn the_parts_of_a_union_are_sorted_by_their_constants() {
    let parts = "SELECT a, 9 AS b FROM (VALUES (1), (1), (2)) t(a) UNION ALL SELECT a, 5 AS b FROM (VALUES (1)) u(a)";
    let first = format!("SELECT b FROM ({parts}) AS q ORDER BY a, b LIMIT 1");
    check(&[(&first, "5", "9")]).await;
}

#[tokio::test]
async fn columns_of_two_types_are_joined_by_using() {
    let narrow = "(SELECT aqi AS a, aqi AS b FROM observations LIMIT 9999) x";
    let wide = "(SELECT aqi + strpos(parameter, '~') AS a, aqi AS b FROM observations LIMIT 9999) y";
    let sql = format!("SELECT count(*) FROM (SELECT DISTINCT 'CO' FROM {narrow} JOIN {wide} USING (a, b))");
    check(&[(&sql, "1", "refused")]).await;
}

#[tokio::test]
async fn a_subquery_may_name_a_column_that_using_made_of_two() {
    let joined = "SELECT count(*) FROM (VALUES (1), (2)) t(a) JOIN (VALUES (1), (2)) u(a) USING (a)";
    let outer = format!("{joined} WHERE EXISTS (SELECT 1 FROM (VALUES (1)) v(b) WHERE b = a)");
    let own = format!("{joined} WHERE EXISTS (SELECT 1 FROM (VALUES (7)) v(a) WHERE a = 7)");
    check(&[(&outer, "1", "refused"), (&own, "2", "2")]).await;
}

#[tokio::test]
async fn a_date_plus_hours_is_a_time_outside_of_its_subquery_too() {
    let days = "SELECT DATE '2020-09-02' + INTERVAL '5 hours' AS a, DATE '2020-09-01' AS b FROM (VALUES (1)) t(x)";
    let later = format!("SELECT a - b > INTERVAL '1 day' FROM ({days}) q");
    check(&[(&later, "true", "refused")]).await;
}

#[tokio::test]
async fn a_total_has_a_row_whatever_is_found() {
    let ask = |condition: &str| {
        let (rows, other) = ("(VALUES (1), (2)) t(a)", "(VALUES (1)) u(b) WHERE b = a");
        format!("SELECT a FROM {rows} WHERE {}", condition.replace("OTHER", other))
    };
    check(&[
        (&ask("EXISTS (SELECT max(b) FROM OTHER)"), "1 2", "1"),
        (&ask("NOT EXISTS (SELECT max(b) FROM OTHER)"), "", "2"),
        (&ask("0 IN (SELECT count(*) FROM OTHER)"), "2", ""),
        (&ask("0 NOT IN (SELECT count(*) FROM OTHER)"), "1", "1 2"),
        (&ask("EXISTS (SELECT 1 FROM OTHER HAVING count(*) = 0)"), "refused: a subquery of this form", ""),
        (&ask("EXISTS (SELECT 1 FROM OTHER OFFSET 1)"), "refused: a subquery of this form", "1"),
    ])
    .await;
}

#[tokio::test]
async fn a_group_is_told_from_its_cast() {
    let groups =
        "SELECT count(*) FROM (VALUES (1.2), (1.4), (2.0)) t(a) GROUP BY a, a::INT HAVING a::INT = 1 AND a > 1";
    check(&[(groups, "1 1", "refused")]).await;
}

#[tokio::test]
async fn a_constant_may_stand_on_either_side() {
    check(&[
        (
            "SELECT a FROM (VALUES (DATE '2020-08-31'), (DATE '2020-09-01')) t(a) WHERE a >= '2020-08-31' AND '2020-08-31' < a",
            "2020-09-01",
            "2020-08-31 2020-09-01",
        ),
        ("SELECT a FROM (VALUES ('x'), ('y')) t(a) WHERE a = 'x' AND 'x' = a", "x", "x"),
    ])
    .await;
}

#[tokio::test]
async fn a_value_that_is_cast_is_looked_for_in_a_subquery() {
    check(&[(
        "SELECT a FROM (VALUES (1, 1), (2, 2)) t(a, c) WHERE a IN (SELECT b FROM (VALUES (1::SMALLINT)) u(b) WHERE b = c)",
        "1",
        "refused",
    )])
    .await;
}

#[tokio::test]
async fn what_is_right_by_itself_stays_so() {
    let alone = Alone::new(3);
    for (sql, same) in [
        (
            "SELECT count(DISTINCT site_name), sum(n) FROM (SELECT site_name, count(*) AS n FROM observations GROUP BY 1)",
            "SELECT count(DISTINCT site_name), count(*) FROM observations",
        ),
        (
            "SELECT count(*) FROM (SELECT * FROM observations a JOIN observations b USING (utc, parameter, full_aqs_id) \
             JOIN observations c USING (utc, parameter, full_aqs_id))",
            "SELECT count(*) FROM observations",
        ),
        (
            "SELECT count(*) FROM observations WHERE NOT (category IN (SELECT aqi FROM observations WHERE aqi < 4))",
            "SELECT count(*) FROM observations WHERE category > 3",
        ),
        (
            "SELECT count(*) FROM observations a WHERE 7 NOT IN \
             (SELECT category FROM observations b WHERE b.full_aqs_id = a.full_aqs_id AND category IS NOT NULL)",
            "SELECT count(*) FROM observations",
        ),
        ("SELECT count(*) FROM (SELECT array_agg(DISTINCT unit ORDER BY unit) FROM observations)", "SELECT 1"),
        (
            "SELECT count(*) FROM (SELECT min(utc) OVER (PARTITION BY aqi) AS a, min(utc) OVER (PARTITION BY aqi ORDER BY \
             aqi) AS b FROM observations) WHERE a = b",
            "SELECT count(*) FROM observations",
        ),
        (
            "SELECT count(*) FROM (SELECT min(aqi) OVER (PARTITION BY x) AS a, min(aqi) OVER (PARTITION BY x ORDER BY x) AS b \
             FROM (SELECT aqi, count(*) OVER (ORDER BY utc) AS x FROM observations WHERE aqi > 0)) WHERE a = b",
            "SELECT count(*) FROM observations WHERE aqi > 0",
        ),
        (
            "SELECT count(*) FROM (SELECT count(*) OVER (PARTITION BY last ORDER BY gap) FROM (SELECT utc - TIMESTAMP \
             '2020-08-10' AS gap, max(utc) OVER () AS last FROM observations))",
            "SELECT count(*) FROM observations",
        ),
        ("SELECT count(*) FROM (SELECT coalesce(aqi > 50, TRUE) FROM observations UNION SELECT FALSE)", "SELECT 2"),
        (
            "SELECT count(*) FROM (SELECT row_number() OVER (PARTITION BY n, last, aqi) FROM (SELECT aqi, count(*) AS n, \
             max(max(utc)) OVER (ORDER BY count(*)) AS last FROM observations GROUP BY aqi))",
            "SELECT count(*) FROM (SELECT DISTINCT aqi FROM observations)",
        ),
        (
            "SELECT count(*) FROM (SELECT max(CASE WHEN aqi < 0 THEN utc ELSE TIMESTAMP '2020-01-01' END) AS t FROM \
             observations) AS q WHERE NOT EXISTS (SELECT 1 FROM observations AS o WHERE o.utc = t)",
            "SELECT 1",
        ),
        (
            "SELECT count(*) FROM (SELECT DISTINCT CASE WHEN 'CO' IN ('', NULL) AND parameter = 'CO' THEN trim(parameter) ELSE \
             parameter END FROM observations)",
            "SELECT count(DISTINCT parameter) FROM observations",
        ),
        (
            "SELECT count(*) FROM (SELECT -latitude FROM observations UNION SELECT 0.0)",
            "SELECT 1 + count(DISTINCT latitude) FROM observations",
        ),
        (
            "SELECT count(*) FROM observations a WHERE NOT (aqi > 3 OR unit IN (SELECT agency FROM observations b WHERE \
             b.utc = a.utc))",
            "SELECT count(*) FROM observations WHERE aqi <= 3",
        ),
        (
            "SELECT count(*) FROM observations a WHERE utc NOT IN \
             (SELECT b.utc FROM observations b WHERE b.full_aqs_id = a.full_aqs_id AND b.parameter <> a.parameter)",
            "SELECT count(*) FROM observations a WHERE NOT EXISTS (SELECT 1 FROM observations b \
             WHERE b.utc = a.utc AND b.full_aqs_id = a.full_aqs_id AND b.parameter <> a.parameter)",
        ),
    ] {
        let expected = alone.ask(same, ScanPath::Any).await;
        assert!(expected.is_ok(), "{same}: {expected:?}");
        assert_eq!(alone.ask(sql, ScanPath::Any).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn a_subquery_hears_of_a_date_that_became_a_time() {
    let alone = Alone::new(3);
    let next = "SELECT DISTINCT utc::date + INTERVAL '1 day' AS next FROM observations";
    let counts = "SELECT count(*) FROM observations o WHERE o.utc::date = d.next";
    // DataFusion joins no unlike types here; compared as they were, they would be equal nowhere.
    let refused = alone.ask(&format!("SELECT sum(({counts})) FROM ({next}) d"), ScanPath::Any).await;
    assert!(refused.as_ref().is_err_and(|error| error.contains("a subquery of this form")), "{refused:?}");
}

#[tokio::test]
async fn common_conditions_are_plain_comparisons() {
    let alone = Alone::new(3);
    for condition in [
        "aqi = 100",
        "category = 3",
        "utc = TIMESTAMP '2020-08-10 01:00:00'",
        "utc::date = '2020-08-10'",
        "utc >= DATE '2020-08-10' + INTERVAL '7 hours'",
        "concentration = 5",
    ] {
        let sql = format!("EXPLAIN SELECT site_name FROM observations WHERE {condition}");
        let plan = alone.ask(&sql, ScanPath::Any).await.expect("planned").join("\n");
        assert!(plan.contains("path=comparisons"), "{condition}: {plan}");
    }
}

#[tokio::test]
async fn an_offset_keeps_the_order_below_it() {
    let alone = Alone::new(3);
    let rows = "SELECT sum(x) FROM (SELECT concentration AS x FROM observations ORDER BY parameter DESC, x NULLS LAST";
    let with_limit = alone.ask(&format!("{rows} LIMIT 100000 OFFSET 100)"), ScanPath::Any).await.expect("answered");
    assert_eq!(alone.ask(&format!("{rows} OFFSET 100)"), ScanPath::Any).await, Ok(with_limit));
}

#[tokio::test]
async fn texts_of_the_table_go_into_every_function() {
    let alone = Alone::new(3);
    for sql in [
        "SELECT string_agg(DISTINCT unit, ',') FROM observations",
        "SELECT approx_distinct(parameter) FROM observations",
        "SELECT count(*) FROM observations WHERE site_name LIKE left(agency, 2) || '%'",
        "SELECT max(-length(agency)) FROM observations",
        "SELECT max(abs(length(agency))) FROM observations",
        "SELECT max(greatest(octet_length(agency), 3) + coalesce(length(unit), 0)) FROM observations",
        "SELECT max(round(length(agency)) + power(length(unit), 2)) FROM observations WHERE abs(length(agency)) > 1",
    ] {
        let answer = alone.ask(sql, ScanPath::Any).await;
        assert!(answer.as_ref().is_ok_and(|rows| rows.len() == 1), "{sql}: {answer:?}");
    }
}

#[tokio::test]
async fn a_condition_that_fails_on_a_row_is_named() {
    let alone = Alone::new(3);
    for (condition, words) in [
        ("parameter = 2.5", "CAST(parameter AS Float64) = 2.5 fails on a row"),
        ("100 / category > 7 AND sqrt(-1 - abs(concentration)) > 3", ": sqrt(-1 - abs(concentration)) > 3 fails"),
        ("CAST(aqs_id AS BIGINT) > 0 OR site_name::INT = 1", "fails on a row"),
    ] {
        let refused = alone.ask(&format!("SELECT count(*) FROM observations WHERE {condition}"), ScanPath::Any).await;
        assert!(refused.as_ref().is_err_and(|error| error.contains(words)), "{condition}: {refused:?}");
    }
}

#[tokio::test]
async fn a_named_window_is_what_it_was_named_for() {
    let rows = "FROM (VALUES (1, 5), (1, 3), (2, 4)) t(a, b)";
    check(&[
        (
            &format!("SELECT a, rank() OVER (w ORDER BY b) {rows} WINDOW w AS (PARTITION BY a)"),
            "1|1 1|2 2|1",
            "1|1 1|3 2|2",
        ),
        (
            &format!("SELECT b {rows} WINDOW w AS (ORDER BY b DESC) ORDER BY row_number() OVER w LIMIT 1"),
            "5",
            "refused",
        ),
        (&format!("SELECT b {rows} WINDOW w AS (PARTITION BY a) ORDER BY count(*) OVER w, b LIMIT 1"), "4", "refused"),
        (&format!("SELECT sum(b) OVER v {rows} WINDOW w AS (PARTITION BY a), v AS (w ORDER BY b)"), "3 4 8", "12 3 7"),
    ])
    .await;
}

#[tokio::test]
async fn numbers_are_computed_as_they_are_written() {
    check(&[
        ("SELECT 2 * 3 ^ 2", "18.0", "4"),
        ("SELECT 0.1 + 0.2 = 0.3, 0.3 - 0.1 = 0.2, 1.1 * 1.1 = 1.21", "true|true|true", "false|false|false"),
        ("SELECT a::INT FROM (VALUES (1.5), (2.5), (-0.7), (0.5)) t(a)", "-1 0 2 2", "0 0 1 2"),
        ("SELECT a FROM (VALUES (1, 2), (3, 4)) t(a, b) WHERE (a, b) IN ((1, 2), (3, 5))", "1", "1"),
        ("SELECT a FROM (VALUES (1, 2), (3, 4)) t(a, b) WHERE (a, b) NOT IN ((1, 2), (3, 5))", "3", "3"),
    ])
    .await;
}

/// What has left a window is not felt any more.
#[tokio::test]
async fn a_window_that_moves_forgets() {
    let measured = "FROM (VALUES (1, 0.1), (2, 0.2), (3, 0.3), (4, 0.0), (5, 0.0)) t(i, a)";
    let equal = "FROM (VALUES (1, 7.1), (2, 6.5), (3, 6.5), (4, 6.5)) t(i, a)";
    check(&[
        (
            &format!(
                "SELECT count(*) FROM (SELECT sum(a) OVER (ORDER BY i ROWS 1 PRECEDING) AS s {measured}) WHERE s = 0"
            ),
            "1",
            "0",
        ),
        (
            &format!("SELECT i FROM (SELECT i, stddev(a) OVER (ORDER BY i ROWS 2 PRECEDING) AS s {equal}) WHERE s = 0"),
            "4",
            "",
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_condition_guards_the_others() {
    let alone = Alone::new(3);
    for (guarded, same) in [
        ("category > 1 AND 10 / (category - 1) > 3", "category IN (2, 3)"),
        ("10 / (category - 1) > 3 AND category > 1", "category IN (2, 3)"),
        ("category <= 1 OR 10 / (category - 1) > 3", "category <= 3"),
        ("NOT (category <= 1 OR 10 / (category - 1) > 3)", "category > 3"),
    ] {
        let count = async |condition: &str| {
            alone.ask(&format!("SELECT count(*) FROM observations WHERE {condition}"), ScanPath::Any).await
        };
        let (found, right) = (count(guarded).await, count(same).await);
        assert!(found.is_ok() && found == right, "{guarded}: {found:?}, not {right:?}");
    }
}
