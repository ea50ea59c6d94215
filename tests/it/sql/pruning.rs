//! Compares generated conditions in WHERE, where they skip partitions and zones, with the same conditions in FILTER.

use fastrand::Rng;
use overlay_client::Client;
use overlay_core::api::request::QuerySpec;

use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology};

/// Ten monthly partitions, which include both daylight-saving transitions of 2024.
const TABLE: &str = "CREATE TABLE m (PRIMARY KEY (sensor, ts)) WITH (granularity = month) AS
    SELECT 's' || (n % 3)::text AS sensor, ts, ts::timestamp AS wall, ts::date AS dated, nullif(n, 7) AS i,
        CASE WHEN n % 197 = 5 THEN 'NaN'::float8 ELSE n / 8.0 END AS x, (n / 8.0)::numeric(8, 3) AS d, n::text AS s
    FROM (SELECT n, TIMESTAMPTZ '2024-06-30 00:00Z' + n * INTERVAL '7 hours' AS ts FROM generate_series(-450, 450) g(n)) q";

/// Expressions, each with its type.
const OPERANDS: [(&str, &str); 27] = [
    ("ts", "timestamptz"),
    ("ts::time", "time"),
    ("ts::date", "date"),
    ("ts::timestamp", "timestamp"),
    ("ts::timestamptz(0)", "timestamptz"),
    ("ts::text", "text"),
    ("ts AT TIME ZONE 'Europe/Berlin'", "timestamp"),
    ("date_trunc('week', ts)", "timestamptz"),
    ("extract(hour FROM ts)", "float8"),
    ("wall::time", "time"),
    ("wall::timestamptz", "timestamptz"),
    ("dated::timestamptz", "timestamptz"),
    ("i", "bigint"),
    ("-i", "bigint"),
    ("i::boolean", "boolean"),
    ("i::smallint", "smallint"),
    ("i::real", "real"),
    ("i::text", "text"),
    ("TRY_CAST(i AS tinyint)", "tinyint"),
    ("x", "float8"),
    ("-x", "float8"),
    ("x::real", "real"),
    ("-d", "numeric(8, 3)"),
    ("d::numeric(8, 0)", "numeric(8, 0)"),
    ("d::float8", "float8"),
    ("s", "text"),
    ("s::bigint", "bigint"),
];

const COMPARISONS: [&str; 8] = ["=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"];

/// The number of conditions for each operand and time zone.
const CONDITION_COUNT: usize = 4;

async fn select(client: &Client, time_zone: &str, text: &str) -> Vec<String> {
    let spec = QuerySpec { time_zone: time_zone.parse().expect("the time zone is valid"), ..sql(text) };
    collect_result(client, spec).await.unwrap_or_else(|failure| panic!("{text}: {}", failure.message)).rows
}

fn random_condition(rng: &mut Rng, operand: &str, constants: &[String]) -> String {
    let first = &constants[rng.usize(..constants.len())];
    let second = &constants[rng.usize(..constants.len())];
    let negation = if rng.u8(..4) == 0 { "NOT " } else { "" };
    let comparison = COMPARISONS[rng.usize(..COMPARISONS.len())];
    match rng.u8(..6) {
        0 => format!("({operand}) {negation}BETWEEN {first} AND {second}"),
        1 => format!("({operand}) {negation}IN ({first}, {second})"),
        2 => format!("({first} {comparison} ({operand})) OR i = 100"),
        _ => format!("{negation}(({operand}) {comparison} {first})"),
    }
}

#[tokio::test]
#[ignore = "long"]
async fn where_selects_the_same_rows_as_filter() {
    let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    println!("OVERLAY_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, days: 3, ..Setup::default() }).await;
    let client = cluster.client();
    client.execute(sql(TABLE)).await.expect("the table is created");
    for time_zone in ["UTC", "America/Los_Angeles"] {
        for (operand, type_name) in OPERANDS {
            let values = format!("SELECT DISTINCT ({operand})::text FROM m WHERE ({operand}) IS NOT NULL");
            let values = select(&client, time_zone, &values).await;
            let constants: Vec<String> = values.iter().map(|value| format!("'{value}'::{type_name}")).collect();
            for _ in 0..CONDITION_COUNT {
                let condition = random_condition(&mut rng, operand, &constants);
                let pruned = format!("SELECT count(*) FROM m WHERE {condition}");
                let complete = format!("SELECT count(*) FILTER (WHERE {condition}) FROM m");
                let expected = select(&client, time_zone, &complete).await;
                assert_eq!(select(&client, time_zone, &pruned).await, expected, "{condition} in {time_zone}");
            }
        }
    }
}
