//! Tests `overlay-devbench fairness`.

use serde_json::Value;

use crate::Sandbox;

#[test]
fn rejects_invalid_arguments() {
    let sandbox = Sandbox::default();
    sandbox.check(&["fairness", "--strategy", "fairest"], 2, &["fairest", "strict"]);
    sandbox.check(&["fairness", "--from", "none.csv"], 2, &["none.csv"]);
    std::fs::write(sandbox.path("raw.csv"), "a,b\n1,2\n").unwrap();
    sandbox.check(&["fairness", "--from", "raw.csv"], 2, &["raw.csv: line 1"]);
}

/// What first come, first served misses by far on any machine. Ours is not judged here: that takes a quiet machine and
/// the release profile.
const MISSED_BY_FIFO: [(&str, &str, f64); 2] = [("equal_10x", "jain_1s", 0.98), ("equal_10x", "min_max_share", 0.95)];

/// The figures can be had again from every request, and they tell a fair node from one that serves who came first.
#[test]
#[ignore = "measures for a minute on all cores"]
fn fairness_is_measured_and_can_be_computed_again_from_every_request() {
    let sandbox = Sandbox::default();
    let smaller = ["--quick", "--sites", "100"];
    let measure = [&["fairness", "--json", "--raw", "raw.csv"], &smaller[..]].concat();
    let measured = sandbox.check(&measure, 0, &[]);
    let again = sandbox.check(&["fairness", "--json", "--from", "raw.csv"], 0, &[]);
    let [mut measured, again]: [Value; 2] = [measured, again].map(|text| serde_json::from_str(&text).unwrap());
    // No request tells of memory.
    for part in [&["slow_reader"][..], &["fifo", "slow_reader"]] {
        let object = part.iter().fold(&mut measured, |value, key| &mut value[key]).as_object_mut().unwrap();
        assert!(object.remove("rss_bytes_max").is_some() && object.remove("rss_bytes_budget").is_some());
    }
    for scenario in
        ["equal_10x", "equal_100x", "weights", "overload", "slow_reader", "costly_sql", "conservation", "cancel"]
    {
        assert!(measured[scenario].is_object(), "{scenario} was not measured");
        assert_eq!(measured[scenario], again[scenario], "{scenario}");
        assert_eq!(measured["fifo"][scenario], again["fifo"][scenario], "{scenario} first come first served");
    }
    for (scenario, key, bound) in MISSED_BY_FIFO {
        let [ours, fifo] = [&again, &again["fifo"]].map(|column| column[scenario][key].as_f64().unwrap());
        assert!(fifo < bound && fifo < ours, "{scenario} {key}: {fifo} first come first served, {ours} by shares");
    }
}
