//! Statements that are not let in: each is the asker's to mend, in words, and takes nothing from the node.

use overlay::api::reason::FailureKind;
use overlay::api::request::QuerySpec;
use overlay::engine::message::ScanPath;

use crate::asking::sql;
use crate::cluster::{Cluster, Graph, PATIENCE, Setup};
use crate::scan_paths::Alone;

/// Statements, and a word of the refusal.
pub const REFUSED: &[(&str, &[&str])] = &[
    (
        "only queries are answered",
        &[
            "DROP TABLE observations",
            "DROP VIEW v",
            "DROP SCHEMA public CASCADE",
            "CREATE TABLE t (a INT)",
            "CREATE TABLE t AS SELECT * FROM observations",
            "CREATE VIEW v AS SELECT 1",
            "CREATE SCHEMA s",
            "CREATE DATABASE d",
            "CREATE INDEX i ON observations (utc)",
            "CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '/etc/passwd'",
            "CREATE FUNCTION f() RETURNS INT RETURN 1",
            "INSERT INTO observations SELECT * FROM observations",
            "UPDATE observations SET aqi = 0",
            "DELETE FROM observations",
            "TRUNCATE TABLE observations",
            "ALTER TABLE observations ADD COLUMN a INT",
            "MERGE INTO observations USING observations AS b ON false WHEN MATCHED THEN DELETE",
            "GRANT ALL ON observations TO somebody",
            "REVOKE ALL ON observations FROM somebody",
            "COPY observations TO 'rows.csv'",
            "SET datafusion.execution.batch_size = 1",
            "SET TIME ZONE 'UTC'",
            "SHOW ALL",
            "USE s",
            "BEGIN",
            "COMMIT",
            "ROLLBACK",
            "SAVEPOINT s",
            "PREPARE p AS SELECT 1",
            "EXECUTE p",
            "DEALLOCATE p",
            "CALL p()",
            "EXPLAIN ANALYZE DELETE FROM observations",
            "EXPLAIN DROP TABLE observations",
            "ANALYZE TABLE observations",
            "KILL 1",
        ],
    ),
    (
        "not known here",
        &[
            "SELECT count(*) FROM observations PREWHERE aqi = 1",
            "SELECT count(*) FROM observations TABLESAMPLE BERNOULLI (10)",
            "SELECT count(*) FROM observations SAMPLE 0.1",
            "SELECT count(*) FROM (SELECT aqi FROM observations) TABLESAMPLE SYSTEM (10)",
            "SELECT count(*) FROM observations START WITH aqi = 1 CONNECT BY aqi = PRIOR aqi",
            "SELECT count(*) FROM observations PARTITION (first)",
            "SELECT count(*) FROM observations WITH (NOLOCK)",
            "SELECT count(*) FROM observations WITH ORDINALITY",
            "SELECT aqi, count(*) FROM observations GROUP BY aqi WITH TOTALS",
            "SELECT aqi FROM observations DISTRIBUTE BY aqi",
            "SELECT * FROM observations FOR UPDATE",
            "SELECT count(*) FROM observations FINAL",
            "SELECT * FROM observations SETTINGS max_threads = 1",
            "SELECT * FROM observations FORMAT JSON",
            "SELECT aqi INTO t FROM observations",
            "FROM observations",
            "SELECT abs(aqi) FILTER (WHERE aqi > 1) FROM observations",
            "SELECT upper(DISTINCT unit) FROM observations",
            "SELECT abs(aqi) OVER (ORDER BY utc) FROM observations",
            "WITH a (SELECT 1) FROM a SELECT count(*)",
        ],
    ),
    (
        "there is no window",
        &[
            "SELECT rank() OVER w FROM observations",
            "SELECT rank() OVER (w ORDER BY utc) FROM observations",
            "SELECT 1 FROM (SELECT rank() OVER w FROM observations) WINDOW w AS (ORDER BY utc)",
        ],
    ),
    (
        "may add an order or a frame",
        &[
            "SELECT rank() OVER (w PARTITION BY unit) FROM observations WINDOW w AS (ORDER BY utc)",
            "SELECT rank() OVER (w ORDER BY aqi) FROM observations WINDOW w AS (ORDER BY utc)",
        ],
    ),
    ("%Y-%m-%d", &["SELECT to_char(utc, 'YYYY-MM') FROM observations"]),
    (
        "must be a constant text",
        &[
            "SELECT count(*) FROM observations WHERE site_name ~ agency",
            "SELECT regexp_like(site_name, agency) FROM observations",
        ],
    ),
    ("of a fixed size", &["SELECT CAST(NULL AS INT[10])", "SELECT arrow_cast(NULL, 'FixedSizeBinary(9)')"]),
    (
        "no place in 64 bits",
        &["SELECT 99999999999999999999", "SELECT aqi FROM observations WHERE aqi < 18446744073709551616"],
    ),
    (
        "no table ",
        &[
            "SELECT * FROM '/etc/passwd'",
            "SELECT * FROM 'file:///etc/passwd.csv'",
            "SELECT * FROM 'rows.parquet'",
            "SELECT * FROM nobody",
            "SELECT * FROM information_schema.routines",
        ],
    ),
    (
        "that gives a table",
        &[
            "SELECT * FROM generate_series(1, 10)",
            "SELECT * FROM range(10)",
            "SELECT * FROM read_csv('/etc/passwd')",
            "SELECT * FROM read_parquet('rows.parquet')",
        ],
    ),
    ("not available", &["SELECT repeat('x', 3)", "SELECT rpad('x', 9)", "SELECT labelled(1, 2)"]),
    (
        "OVER gives every row all that is collected",
        &[
            "SELECT string_agg(site_name, ',') OVER (ORDER BY utc) FROM observations",
            "SELECT array_agg(aqi) OVER (PARTITION BY parameter) FROM observations",
            "SELECT array_agg(aqi) OVER (ORDER BY utc ROWS 101 PRECEDING) FROM observations",
        ],
    ),
    ("recursive", &["WITH RECURSIVE a AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM a) SELECT * FROM a"]),
    ("one at a time", &["SELECT 1; SELECT 2", "SELECT 1; DROP TABLE observations"]),
    ("no statement", &["", " ; ", "-- nothing"]),
    (
        "",
        &[
            "SELEC 1",
            "SELECT nobody FROM observations",
            "SELECT CAST('x' AS INT) FROM observations",
            "SELECT aqi +",
            "SELECT 'open",
        ],
    ),
];

#[tokio::test]
async fn what_is_not_let_in_is_said_in_words_and_takes_nothing() {
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, ..Setup::default() }).await;
    let (mut count, mut unlike) = (0, Vec::new());
    for (word, statements) in REFUSED {
        for statement in *statements {
            count += 1;
            match cluster.ask(QuerySpec { time_left: Some(PATIENCE), ..sql(statement) }).await {
                Err(failure)
                    if failure.kind == FailureKind::InvalidArgument
                        && failure.message.contains(word)
                        && !failure.message.to_lowercase().contains("internal") => {}
                Err(failure) => unlike.push(format!("{statement}: {} {failure}", failure.kind.name())),
                Ok(answer) => unlike.push(format!("{statement}: {} rows", answer.rows.len())),
            }
        }
    }
    assert!(unlike.is_empty(), "of {count}\n{}", unlike.join("\n"));
    assert!(count >= 60, "{count}");
    let metrics = cluster.metrics().await;
    assert_eq!((metrics.active_requests, metrics.results, metrics.turns_given), (0, 0, 0));
    assert_eq!(cluster.ask(sql("SELECT 1")).await.expect("the node is well").rows, ["1"]);
}

#[tokio::test]
async fn a_name_that_there_is_not_is_marked_with_the_one_that_was_meant() {
    let alone = Alone::new(1);
    for (statement, word, words) in [
        ("SELECT parametr FROM observations", "parametr", "no column parametr; did you mean parameter?"),
        ("SELECT aqi FROM obsevations", "obsevations", "no table obsevations; did you mean observations?"),
        (
            "SELECT date_trnc('day', utc) FROM observations",
            "date_trnc",
            "no function date_trnc; did you mean date_trunc?",
        ),
        ("SELECT distance(1, 2, 3, 4)", "distance", "no function distance; did you mean distance_km?"),
        ("SELECT medain(aqi) FROM observations", "medain", "no function medain; did you mean median?"),
        ("SELECT xyzzy(1)", "xyzzy", "no function xyzzy"),
        ("SELECT * FROM hour(1, 2)", "hour", "no function hour that gives a table; did you mean hours?"),
    ] {
        let mark = " ".repeat(statement.find(word).expect("it is there")) + &"^".repeat(word.len());
        assert_eq!(alone.ask(statement, ScanPath::Any).await, Err(format!("{words}\n  {statement}\n  {mark}")));
    }
}
