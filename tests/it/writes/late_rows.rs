//! Tests rows whose keys may be stored already, also in partitions that the Leader does not have.

use std::collections::BTreeMap;

use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use serde_json::json;

use super::live_cluster::{LiveCluster, START_S};
use super::simulation::run_for;
use crate::support::client::{collect_result, sql};

/// 1999-06-01, in seconds from the start. Only node C stores that date.
const EARLY_S: i64 = 928_195_200 - START_S.cast_signed();
const STEPS: i64 = 60;

/// A sensor, and a time in seconds from the start.
type Key = (u8, i64);
/// The values of `a` and `b`.
type Fields = [Option<i64>; 2];

fn start(seed: u64) -> LiveCluster {
    LiveCluster::start_with(&["a", "b", "c"], seed, |json| {
        json["teams"]["early"] = json!({ "from": "19900101", "to": "19991231" });
        json["processes"]["C"]["team"] = "early".into();
        json["processes"]["C"]["role"] = "team_leader".into();
    })
}

/// Writes points in one request, and applies them to `model`. The field `k` repeats the time.
fn write(cluster: &mut LiveCluster, model: &mut BTreeMap<Key, Fields>, points: &[(Key, Fields)]) {
    let mut lines = Vec::new();
    for &((sensor, time), fields) in points {
        let mut line = format!("t,s=s{sensor} k={time}i");
        let row = model.entry((sensor, time)).or_default();
        for (column, name) in ["a", "b"].into_iter().enumerate() {
            if let Some(value) = fields[column] {
                line.push_str(&format!(",{name}={value}i"));
                row[column] = Some(value);
            }
        }
        lines.push((line, time));
    }
    cluster.write("b", &Vec::from_iter(lines.iter().map(|(line, time)| (line.as_str(), *time))));
}

/// Returns a repeated row, or a point for any key. Its values exceed those of all earlier steps.
fn random_point(rng: &mut fastrand::Rng, model: &BTreeMap<Key, Fields>, step: i64) -> (Key, Fields) {
    if rng.u8(..4) == 0 {
        let (key, fields) = model.iter().nth(rng.usize(..model.len())).unwrap();
        return (*key, *fields);
    }
    let time = rng.i64(0..6) + if rng.bool() { EARLY_S } else { 0 };
    ((rng.u8(..3), time), [rng.bool().then_some(step), rng.bool().then_some(step)])
}

/// Compares all rows, and the results that stale statistics or indexes would get wrong.
fn check(cluster: &mut LiveCluster, model: &BTreeMap<Key, Fields>, step: i64, label: &str) {
    let show = |value: Option<i64>| value.map_or("null".to_owned(), |value| value.to_string());
    let mut rows = Vec::new();
    for ((sensor, time), [a, b]) in model {
        rows.push(format!("s{sensor}|{time}|{}|{}", show(*a), show(*b)));
    }
    rows.sort();
    assert_eq!(cluster.query("a", "SELECT s, k, a, b FROM t").unwrap(), rows.join(" "), "{label}");

    let values = || model.values().filter_map(|fields| fields[0]);
    let totals = format!("{}|{}|{}", model.len(), show(values().min()), show(values().max()));
    assert_eq!(cluster.query("a", "SELECT count(*), min(a), max(a) FROM t").unwrap(), totals, "{label}");
    let newest = cluster.query("a", &format!("SELECT count(*) FROM t WHERE a >= {step}")).unwrap();
    assert_eq!(newest, values().filter(|value| *value >= step).count().to_string(), "{label}");
}

#[test]
#[ignore = "long"]
fn late_rows_match_a_model_across_flushes_and_a_restart() {
    for seed in 0..3 {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = start(seed);
        let mut model = BTreeMap::new();
        write(&mut cluster, &mut model, &[EARLY_S, EARLY_S + 5, 0, 5].map(|time| ((0, time), [Some(0); 2])));
        cluster.flush();
        let restart_step = rng.i64(1..=STEPS);
        for step in 1..=STEPS {
            let count = rng.usize(1..5);
            let points = Vec::from_iter((0..count).map(|_| random_point(&mut rng, &model, step)));
            write(&mut cluster, &mut model, &points);
            if step == restart_step {
                cluster.sim.crash("a");
                cluster.sim.bounce("a");
                cluster.advance(15);
            } else if rng.u8(..20) == 0 {
                cluster.flush();
            }
            // Without a query, the next patch has the updates of several requests to apply.
            if step == restart_step || rng.bool() {
                check(&mut cluster, &model, step, &format!("seed {seed}, step {step}"));
            }
        }
        cluster.flush();
        check(&mut cluster, &model, STEPS, &format!("seed {seed}, flushed"));
    }
}

#[test]
fn repeated_row_writes_nothing() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x a=1i,b=2i", 0)]);
    let segment = cluster.segments("a").remove(0);
    let log_bytes = || segment.metadata().unwrap().len();
    let before = log_bytes();
    cluster.write("a", &[("t,s=x a=1i,b=2i", 0), ("t,s=x b=2i", 0)]);
    assert_eq!(log_bytes(), before);
    cluster.write("a", &[("t,s=x b=3i", 0)]);
    assert!(log_bytes() > before);
}

#[test]
fn log_with_an_update_of_an_unavailable_partition_is_closed_as_a_gap() {
    const RECENT: &str = "SELECT s, v FROM t WHERE time > TIMESTAMPTZ '2020-01-01 00:00:00Z'";
    let mut cluster = start(0);
    cluster.write("a", &[("t,s=x v=1i", EARLY_S), ("t,s=y v=1i", 0)]);
    cluster.flush();
    // The Leader deletes its upload of the partition.
    cluster.advance(5);
    cluster.write("a", &[("t,s=x v=2i", EARLY_S), ("t,s=y v=3i", 0)]);
    cluster.sim.crash("c");
    cluster.advance(15);
    // A new field needs a new log.
    cluster.write("a", &[("t,s=z v=4i,w=5i", 1)]);
    assert_eq!(cluster.query("a", RECENT).unwrap_err().reason, Some(Reason::MissingPartitions));
    let partial = QuerySpec { allow_partial: true, ..sql(RECENT) };
    let result = cluster.call("a", async |client| collect_result(&client, partial).await.unwrap());
    assert_eq!(result.rows, ["y|3", "z|4"]);
    assert!(result.footer.coverage.gaps.iter().any(|gap| gap.date == "latest"));

    // The log has overwritten this value, and must not do so again.
    cluster.write("a", &[("t,s=y v=1i", 0)]);
    assert_eq!(cluster.post("a", &[("t,s=x v=1i", EARLY_S)]).0, 503);

    cluster.sim.bounce("c");
    cluster.advance(15);
    assert_eq!(cluster.query("a", "SELECT s, v, w FROM t").unwrap(), "x|2|null y|1|null z|4|5");
}

#[test]
fn value_can_be_restored_right_after_a_restart_with_its_correction_in_the_log() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    for delay_ms in [10, 50, 200, 1_000] {
        cluster.flush();
        cluster.advance(5);
        cluster.write("a", &[("t,s=x v=2i", 0)]);
        cluster.sim.crash("a");
        cluster.sim.bounce("a");
        run_for(&mut cluster.sim, delay_ms);
        cluster.write("a", &[("t,s=x v=1i", 0)]);
        cluster.advance(5);
        assert_eq!(cluster.query("a", "SELECT v FROM t").unwrap(), "1", "after {delay_ms} ms");
    }
}
