//! Parts of a plan that holders carry out: their groups are those that DataFusion makes of all rows, and so are the
//! first rows of an order; over any number of nodes they are the same to the last bit.

use arrow::array::{Array, AsArray};
use fastrand::Rng;
use overlay_engine::message::ScanPath;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use serde_json::json;

use crate::engine::scan_paths::{Alone, Ingested};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Graph, Setup};

const KEYS: [&str; 13] = [
    "parameter",
    "full_aqs_id",
    "site_name",
    "agency",
    "latitude",
    "aqi",
    "concentration",
    "date_trunc('hour', utc)",
    "extract(hour FROM utc)",
    "utc::date",
    "concentration > 12.5",
    "aqi % 3",
    "CASE WHEN unit = 'PPB' THEN 1 WHEN aqi > 40 THEN 2 END",
];

const TOTALS: [&str; 28] = [
    "count(*)",
    "count(concentration)",
    "count(site_name)",
    "count(*) FILTER (WHERE aqi > 30)",
    "sum(concentration)",
    "avg(concentration)",
    "min(concentration)",
    "max(concentration)",
    "avg(latitude)",
    "max(longitude)",
    "sum(aqi)",
    "avg(aqi)",
    "min(aqi)",
    "max(utc)",
    "min(concentration * aqi)",
    "sum(CASE WHEN concentration > 20 THEN 1 ELSE 0 END)",
    "avg(concentration) FILTER (WHERE parameter = 'OZONE')",
    "max(aqi) FILTER (WHERE false)",
    "min(aqi::double)",
    "max(category::double)",
    "sum(latitude * 1e-20)",
    "avg(concentration * 1e-9)",
    "count(DISTINCT full_aqs_id)",
    "count(DISTINCT agency)",
    "count(DISTINCT extract(hour FROM utc))",
    "count(DISTINCT aqi)",
    "min(site_name)",
    "max(agency)",
];

const CONDITIONS: [&str; 14] = [
    "lower(parameter) = 'pm2.5' AND aqi > 9",
    "true",
    "parameter = 'OZONE'",
    "parameter = 'OZONE' AND concentration > 20",
    "concentration BETWEEN 3 AND 17.5",
    "concentration IS NULL",
    "concentration IS NOT NULL AND category IS NOT NULL",
    "full_aqs_id LIKE '%3%' AND nullif(parameter, 'CO') <> 'NO2'",
    "aqi <> 7 AND site_name > 'H' AND 100 / (aqi - 7) > 2",
    "length(unit) = 3 AND aqi < 44",
    "utc >= TIMESTAMP '2020-08-16 07:00:00'",
    "aqi IN (3, 5, 8, 13, 21, 34, 55) OR latitude > 40",
    "parameter = 'XENON'",
    "false",
];

fn some(random: &mut Rng, from: &[&'static str], at_most: usize) -> Vec<&'static str> {
    let count = random.usize(0..=at_most);
    random.choose_multiple(from.iter().copied(), count)
}

/// A statement with one row a group, and of how many columns the keys are.
fn grouped(random: &mut Rng) -> (String, usize) {
    let keys = some(random, &KEYS, 3);
    let mut totals = some(random, &TOTALS, 4);
    if keys.is_empty() && totals.is_empty() {
        totals.push("avg(concentration)");
    }
    let columns = [keys.as_slice(), totals.as_slice()].concat().join(", ");
    let condition = CONDITIONS[random.usize(..CONDITIONS.len())];
    let places: Vec<String> = (1..=keys.len()).map(|place| place.to_string()).collect();
    let groups = if keys.is_empty() { String::new() } else { format!(" GROUP BY {}", places.join(", ")) };
    (format!("SELECT {columns} FROM observations WHERE {condition}{groups}"), keys.len())
}

/// Whether it asks which values a group has.
fn asks_about_values(sql: &str) -> bool {
    ["DISTINCT", "min(site_name)", "max(agency)"].iter().any(|total| sql.contains(total))
}

/// Whether two rows are the same, but for the last digits of what was added up.
fn is_same(row: &str, other: &str, keys: usize) -> bool {
    let (row, other): (Vec<&str>, Vec<&str>) = (row.split('|').collect(), other.split('|').collect());
    let is_close = |(place, (cell, expected)): (usize, (&&str, &&str))| {
        let numbers = cell.parse::<f64>().ok().zip(expected.parse::<f64>().ok()).filter(|_| place >= keys);
        cell == expected || numbers.is_some_and(|(a, b)| (a - b).abs() <= 1e-9 * a.abs().max(b.abs()))
    };
    row.len() == other.len() && row.iter().zip(&other).enumerate().all(is_close)
}

async fn explained(alone: &Alone, sql: &str) -> String {
    alone.ask(&format!("EXPLAIN {sql}"), ScanPath::Any).await.expect("planned").join("\n")
}

#[tokio::test]
async fn groups_of_holders_are_those_of_all_rows() {
    let ingested = Ingested::new(21);
    let nodes = [Alone::new(21), Alone::new(22), ingested.alone(1)];
    let mut random = Rng::with_seed(21);
    // Of those whose values are asked about, and of the others: how many there are, and how many of them at holders.
    let (mut of_values, mut others, mut groups) = ((0, 0), (0, 0), 0);
    for _ in 0..280 {
        let (sql, keys) = grouped(&mut random);
        let alone = random.choice(&nodes).expect("not empty");
        let kind = if asks_about_values(&sql) { &mut of_values } else { &mut others };
        let is_at_holders = explained(alone, &sql).await.contains("stage=partial aggregate");
        *kind = (kind.0 + 1, kind.1 + usize::from(is_at_holders));
        let expected = alone.ask(&sql, ScanPath::Reference).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let answer = alone.ask(&sql, ScanPath::Any).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let differs = answer.iter().zip(&expected).find(|(row, other)| !is_same(row, other, keys));
        assert!(answer.len() == expected.len() && differs.is_none(), "{sql}: {differs:?}");
        groups += answer.len();
    }
    assert!(others.1 * 5 > others.0 * 4 && of_values.1 > 10, "{others:?}, {of_values:?} at their holders");
    assert!(groups > 15_000, "{groups} groups");
}

/// A value is counted once, however many others the group has beside it.
#[tokio::test]
async fn several_values_are_counted_at_their_holders() {
    let alone = Alone::new(27);
    let totals = "count(DISTINCT full_aqs_id), count(DISTINCT agency), count(DISTINCT unit), min(site_name), count(*)";
    let of_rows = "count(DISTINCT agency), count(DISTINCT utc), count(DISTINCT category), count(*), min(aqi), avg(aqi)";
    let keys = ["parameter, ", "agency, parameter, ", "utc::date, ", "utc, ", ""];
    for (keys, totals) in keys.into_iter().flat_map(|keys| [(keys, totals), (keys, of_rows)]) {
        let groups = keys.trim_end_matches(", ");
        let by = if groups.is_empty() { String::new() } else { format!("GROUP BY {groups}") };
        let sql = format!("SELECT {keys}{totals} FROM observations {by}");
        assert!(explained(&alone, &sql).await.contains("stage=partial aggregate"), "{sql}");
        let expected = alone.ask(&sql, ScanPath::Reference).await;
        assert!(expected.as_ref().is_ok_and(|rows| !rows.is_empty()), "{expected:?}");
        assert_eq!(alone.ask(&sql, ScanPath::Any).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn the_first_rows_of_zones_hold_those_of_all() {
    const COLUMNS: [&str; 8] =
        ["concentration", "aqi", "utc", "site_name", "parameter", "latitude", "category", "full_aqs_id"];
    let ingested = Ingested::new(23);
    let nodes = [Alone::new(23), ingested.alone(1)];
    let mut random = Rng::with_seed(23);
    for _ in 0..120 {
        let count = random.usize(1..=3);
        let columns = random.choose_multiple(COLUMNS, count);
        let order: Vec<String> = columns
            .iter()
            .map(|column| {
                let direction = random.choice(["ASC", "DESC"]).expect("two");
                format!("{column} {direction} NULLS {}", random.choice(["FIRST", "LAST"]).expect("two"))
            })
            .collect();
        let (condition, limit) = (CONDITIONS[random.usize(..CONDITIONS.len())], random.usize(1..90));
        let sql = format!(
            "SELECT {} FROM observations WHERE {condition} ORDER BY {} LIMIT {limit}",
            columns.join(", "),
            order.join(", ")
        );
        let alone = random.choice(&nodes).expect("not empty");
        assert!(condition == "false" || explained(alone, &sql).await.contains("stage=top"), "{sql}");
        // Which of the rows that are equal in the order come is open, but nothing else of them is asked for.
        let expected = alone.ask(&sql, ScanPath::Reference).await;
        assert_eq!(alone.ask(&sql, ScanPath::Any).await, expected, "{sql}");
    }
}

/// What is more, or longer, than a holder takes is answered all the same.
#[tokio::test]
async fn what_holders_refuse_is_computed_over_rows() {
    let alone = Alone::new(26);
    let counts: Vec<String> = (0..70).map(|aqi| format!("count(*) FILTER (WHERE aqi > {aqi})")).collect();
    let terms: Vec<String> = (0..60).map(|term| format!("- latitude * {term}.5 + longitude")).collect();
    for columns in [counts.join(", "), format!("max(concentration {})", terms.join(" "))] {
        let sql = format!("SELECT {columns} FROM observations");
        assert!(!explained(&alone, &sql).await.contains("stage="), "{sql}");
        let expected = alone.ask(&sql, ScanPath::Reference).await;
        assert!(expected.is_ok(), "{expected:?}");
        assert_eq!(alone.ask(&sql, ScanPath::Any).await, expected, "{sql}");
    }
}

/// The error of a row is that of the query, and a value that no wanted row has is none.
#[tokio::test]
async fn an_expression_fails_only_on_rows_that_are_wanted() {
    let alone = Alone::new(24);
    let sql = "SELECT parameter, sum(100 / (aqi - 7)) FROM observations WHERE aqi > 7 GROUP BY parameter";
    let expected = alone.ask(sql, ScanPath::Reference).await;
    assert!(expected.as_ref().is_ok_and(|rows| !rows.is_empty()), "{expected:?}");
    assert_eq!(alone.ask(sql, ScanPath::Any).await, expected);
    assert!(explained(&alone, sql).await.contains("stage=partial aggregate"));
    let refused = alone.ask(&sql.replace("aqi > 7", "aqi > 6"), ScanPath::Any).await;
    assert!(refused.as_ref().is_err_and(|why| why.contains("zero")), "{refused:?}");
}

#[tokio::test]
async fn any_number_of_nodes_gives_the_same_bits() {
    let replicas = json!(2);
    let alone = Cluster::start(Setup { graph: Graph::Embedded, ..Setup::default() }).await;
    let many = Cluster::start(Setup { replicas, ..Setup::default() }).await;
    let mut random = Rng::with_seed(25);
    // Values this small are none that anybody measures: they are added up as floats. So are all beside what may be asked of
    // rows.
    let is_measured = |text: &String| !text.contains("1e-") && !asks_about_values(text);
    let measured = std::iter::repeat_with(|| grouped(&mut random).0).filter(is_measured);
    for text in measured.take(40) {
        let [one, six] = [&alone, &many].map(|cluster| cluster.ask(sql(&text)));
        let (one, six) = (one.await.expect("answered"), six.await.expect("answered"));
        assert_eq!(six.rows, one.rows, "{text}");
        assert!(six.footer.coverage.is_complete());
    }

    // What crosses the links goes by the groups, which each holder sends once.
    for (key, groups) in [("parameter", 6), ("full_aqs_id", 20)] {
        let text = format!("SELECT {key}, avg(concentration) FROM observations GROUP BY {key}");
        let answer = many.ask(sql(&text)).await.expect("answered");
        assert!(answer.rows.len() >= groups, "{text}: {} groups", answer.rows.len());
        let bytes = answer.footer.work.iter().map(|work| work.bytes_sent).max().expect("holders");
        let bound = 32 * answer.rows.len() as u64 + 400;
        assert!(bytes > 0 && bytes <= bound, "{text}: a holder sent {bytes} bytes, {bound} at the most");
    }
}

#[tokio::test]
async fn totals_by_parameter_need_one_scan_in_all() {
    let cluster = Cluster::start(Setup::default()).await;
    let ask = async |totals: &str, condition: &str| {
        let text = format!("SELECT parameter, {totals} FROM observations WHERE {condition} GROUP BY 1 ORDER BY 1");
        let answer = cluster.ask(sql(&text)).await.expect("answered");
        (answer.footer.work.iter().any(|work| work.rows_scanned > 0), answer.rows)
    };
    // What some rows come to is not kept for all.
    ask("avg(concentration), sum(aqi)", "aqi > 30").await;
    for (totals, is_new) in [
        ("avg(concentration), sum(aqi)", true),
        ("avg(aqi)", true),
        ("avg(raw_concentration), min(aqi), count(*)", true),
        ("max(aqi), count(aqi)", true),
        ("max(aqi + 1)", true),
        ("count(*), max(aqi), sum(concentration), avg(aqi), sum(aqi), count(aqi), min(aqi)", false),
    ] {
        // No bounds know that this is true of every row.
        let (was_scanned, expected) = ask(totals, "length(unit) < 99").await;
        assert!(was_scanned && expected.len() >= 6);
        assert_eq!(ask(totals, "true").await, (is_new, expected), "{totals}");
    }
}

#[tokio::test]
async fn totals_that_were_kept_die_with_their_holder() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let text = "SELECT parameter, count(*), max(aqi) FROM observations GROUP BY 1";
    cluster.ask(sql(text)).await.expect("answered");
    let again = cluster.ask(sql(text)).await.expect("answered");
    assert!(again.footer.work.iter().all(|work| work.rows_scanned == 0), "they are kept");
    let days = cluster.held("F");
    cluster.kill("F");
    assert_eq!(cluster.ask(sql(text)).await.err().expect("days are missing").dates, days);
}

#[tokio::test]
async fn an_analysis_says_what_each_node_did() {
    let cluster = Cluster::start(Setup::default()).await;
    let text = "SELECT parameter, avg(concentration) FROM observations GROUP BY parameter ORDER BY 1";
    let planned = cluster.ask(sql(&format!("EXPLAIN {text}"))).await.expect("explained").rows.join("\n");
    let analysed = cluster.ask(sql(&format!("EXPLAIN ANALYZE {text}"))).await.expect("analysed").rows.join("\n");
    for node in ["B", "C", "D", "E", "F"] {
        assert!(planned.contains(&format!("{node}: ")), "{planned}");
        assert!(analysed.contains(&format!("{node}: ")), "{analysed}");
    }
    assert!(analysed.contains("bytes sent") && analysed.contains("elapsed_compute"), "{analysed}");
    // Operators stand below each other as in the plan.
    let operators = |text: &str| {
        let lines = text.lines().filter(|line| line.contains("Exec"));
        lines.map(|line| line.split([':', ',']).next().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    let (planned, analysed) = (operators(&planned), operators(&analysed));
    assert_eq!(planned[1..], analysed[1..], "{analysed:?}");
}

#[tokio::test]
async fn explain_says_why_rows_travel() {
    let alone = Alone::new(1);
    for (columns, keys, why) in [
        ("parameter, stddev(aqi)", "1", "holders do not compute stddev"),
        ("upper(agency), max(aqi)", "1", "holders do not group by upper"),
        ("parameter, max(aqi)", "ROLLUP (parameter)", "holders group in one way only"),
    ] {
        let plan = explained(&alone, &format!("SELECT {columns} FROM observations GROUP BY {keys}")).await;
        assert!(plan.contains(&format!("sends rows because {why}")), "{plan}");
    }
    for (sql, why) in [
        ("SELECT max(a.aqi) FROM observations a JOIN observations b USING (utc)", "joins are computed at the Leader"),
        ("SELECT rank() OVER (ORDER BY aqi) FROM observations", "windows are computed at the Leader"),
        ("SELECT max(aqi) FROM observations WHERE random() < 2", "holders cannot evaluate all of the condition"),
        ("SELECT max(aqi) FROM (SELECT aqi FROM observations LIMIT 5)", "the aggregate does not stand directly above"),
        ("SELECT aqi FROM observations ORDER BY aqi LIMIT 4097", "holders find only the first 4,096 rows"),
    ] {
        let plan = explained(&alone, sql).await;
        assert!(plan.contains(&format!("sends rows because {why}")) && plan.contains("exchange=tree"), "{plan}");
    }
}

#[tokio::test]
async fn very_many_groups_travel_as_rows_and_keep_their_digits() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path().join("generated");
    generate(&root, &GenerateOptions { days: 4, sites: 400, seed: 28, ..GenerateOptions::default() }).expect("written");
    let alone = Alone::of(&root);
    let by = |time: &str, condition: &str| {
        format!(
            "SELECT full_aqs_id, {time}, sum(concentration), max(aqi) FROM observations WHERE {condition} GROUP BY 1, 2"
        )
    };
    let plan = explained(&alone, &by("utc", "true")).await;
    assert!(plan.contains("sends rows because there could be nearly as many groups as rows"), "{plan}");
    for coarser in ["date_trunc('day', utc)", "extract(hour FROM utc)"] {
        assert!(explained(&alone, &by(coarser, "true")).await.contains("stage=partial aggregate"), "{coarser}");
    }
    // Of the same rows a fifth are expected here, whose states are few enough.
    let at_holders = by("utc", "length(unit) < 99");
    assert!(explained(&alone, &at_holders).await.contains("stage=partial aggregate"));
    let answer = alone.ask(&by("utc", "true"), ScanPath::Any).await.expect("answered");
    assert!(answer.len() > 10_000 && answer == alone.ask(&at_holders, ScanPath::Any).await.expect("answered"));
}

#[tokio::test]
async fn texts_as_views_change_no_row_no_order_and_no_type() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path().join("generated");
    // More rows than a batch has.
    generate(&root, &GenerateOptions { days: 2, sites: 300, seed: 29, ..GenerateOptions::default() }).expect("written");
    let alone = Alone::of(&root);
    let before = "lag(aqi) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)";
    let pairs = "observations p LEFT JOIN observations o ON o.full_aqs_id = p.full_aqs_id AND o.utc = p.utc AND o.parameter = 'CO'";
    for sql in [
        format!("SELECT site_name, {before} FROM observations ORDER BY utc DESC, full_aqs_id, parameter"),
        format!("SELECT upper(site_name), {before} FROM observations ORDER BY utc, full_aqs_id, parameter"),
        format!("SELECT o.agency, count(*), max(o.aqi) FROM {pairs} GROUP BY 1 ORDER BY 1 LIMIT 7"),
        format!("SELECT lower(p.unit) AS u, min(o.aqi) FROM {pairs} GROUP BY p.unit ORDER BY 1"),
        format!("SELECT rank() OVER (PARTITION BY aqs_id ORDER BY aqi), {before} FROM observations ORDER BY 1, 2"),
        "SELECT agency, median(aqi) FROM observations GROUP BY 1 ORDER BY 1".to_owned(),
    ] {
        assert!(explained(&alone, &sql).await.contains("AS Utf8View) as"), "{sql}");
        let answer = async |path| {
            let (batches, _) = alone.batches(&sql, path).await.expect("answered");
            (batches[0].schema(), arrow::util::pretty::pretty_format_batches(&batches).expect("printable").to_string())
        };
        assert!(answer(ScanPath::Any).await == answer(ScanPath::Reference).await, "{sql}");
    }
}

#[tokio::test]
async fn a_parameter_in_any_letter_case_is_found_by_comparisons() {
    let (alone, cluster) = (Alone::new(30), Cluster::start(Setup::default()).await);
    let with = |condition: &str| format!("SELECT utc, aqi FROM observations WHERE {condition} ORDER BY 1, 2");
    for (condition, plainly, is_compared) in [
        ("upper(parameter) = 'PM2.5'", "parameter = 'PM2.5'", true),
        ("lower(parameter) = 'ozone' AND aqi > 9", "parameter = 'OZONE' AND aqi > 9", true),
        ("lower(parameter) = 'OZONE'", "false", false),
        ("lower(unit) = 'ppb'", "unit = 'PPB'", false),
    ] {
        let plan = explained(&alone, &with(condition)).await;
        assert_eq!(plan.contains("path=comparisons"), is_compared, "{plan}");
        let rows = async |condition| cluster.ask(sql(&with(condition))).await.expect("answered").rows;
        assert_eq!(rows(condition).await, rows(plainly).await, "{condition}");
    }
}

/// Also where it goes through all of the planner: the Leader has nothing to compute then, and unpacks nothing.
#[tokio::test]
async fn a_statement_that_only_filters_is_nothing_but_its_leaf() {
    let alone = Alone::new(33);
    let is_passed_on = async |sql| alone.plan(sql, ScanPath::Any).await.expect("planned").1.passes_rows_on();
    assert!(is_passed_on("SELECT * FROM observations WHERE upper(parameter) = 'CO' AND site_name LIKE 'A%'").await);
    assert!(!is_passed_on("SELECT aqi + 1 FROM observations WHERE site_name LIKE 'A%'").await);
}

#[tokio::test]
async fn rows_that_share_a_long_text_still_share_it_behind_a_window() {
    let sql = "SELECT long, lag(aqi) OVER (PARTITION BY site_name ORDER BY utc) FROM observations \
               CROSS JOIN (SELECT string_agg(site_name, ',')::varchar AS long FROM observations)";
    let alone = Alone::new(34);
    assert!(explained(&alone, sql).await.contains("HashWindowExec"));
    let (batches, _) = alone.batches(sql, ScanPath::Any).await.expect("answered");
    let texts = batches[0].column(0).as_string_view();
    assert!(texts.len() > 100 && texts.get_buffer_memory_size() < texts.len() / 8 * texts.value(0).len());
}

#[tokio::test]
async fn windows_by_hashing_are_those_by_sorting() {
    let alone = Alone::new(31);
    let rows = "(SELECT o.* EXCLUDE (site_name), c.site_name FROM observations o LEFT JOIN observations c \
                ON c.full_aqs_id = o.full_aqs_id AND c.utc = o.utc AND c.parameter = 'CO')";
    let one_by_one = "utc DESC, latitude, longitude, concentration, aqi";
    for (function, order) in [
        ("lag(aqi)", one_by_one),
        ("lead(aqi, 3, -1)", one_by_one),
        ("lag(aqi, 2) IGNORE NULLS", one_by_one),
        ("lead(utc, 100000)", one_by_one),
        ("row_number()", one_by_one),
        ("rank()", "concentration DESC NULLS LAST"),
        ("dense_rank()", "category NULLS FIRST, utc"),
    ] {
        for (keys, condition) in [("full_aqs_id", "true"), ("site_name, parameter", "true"), ("aqs_id", "aqi % 2 = 2")]
        {
            let sql = format!(
                "SELECT {keys}, utc, aqi, {function} OVER (PARTITION BY {keys} ORDER BY {order}) FROM {rows} WHERE {condition}"
            );
            assert!(explained(&alone, &sql).await.contains("HashWindowExec"), "{sql}");
            let expected = alone.ask(&sql, ScanPath::Reference).await.expect("answered");
            assert!(alone.ask(&sql, ScanPath::Any).await.expect("answered") == expected, "{sql}");
        }
    }
}
