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

/// Goals that FIFO misses by a wide margin on any machine. Fair queueing is not held to its goals here, because that
/// needs a quiet machine and a release build.
const MISSED_BY_FIFO: [(&str, &str, f64); 2] = [("equal_10x", "jain_1s", 0.98), ("equal_10x", "min_max_share", 0.95)];

/// The metrics can be recomputed from the raw requests, and they distinguish fair queueing from FIFO.
#[test]
#[ignore = "measures for a minute on all cores"]
fn metrics_can_be_recomputed_from_raw_requests() {
    let sandbox = Sandbox::default();
    let quick_flags = ["--quick", "--sites", "100"];
    let arguments = [&["fairness", "--json", "--raw", "raw.csv"], &quick_flags[..]].concat();
    let measured = sandbox.check(&arguments, 0, &[]);
    let recomputed = sandbox.check(&["fairness", "--json", "--from", "raw.csv"], 0, &[]);
    let [mut measured, recomputed]: [Value; 2] =
        [measured, recomputed].map(|text| serde_json::from_str(&text).unwrap());
    // The raw file does not record memory usage.
    for key_path in [&["slow_reader"][..], &["fifo", "slow_reader"]] {
        let object = key_path.iter().fold(&mut measured, |value, key| &mut value[key]).as_object_mut().unwrap();
        assert!(object.remove("rss_bytes_max").is_some() && object.remove("rss_bytes_budget").is_some());
    }
    for scenario in
        ["equal_10x", "equal_100x", "weights", "overload", "slow_reader", "costly_sql", "conservation", "cancel"]
    {
        assert!(measured[scenario].is_object(), "{scenario} was not measured");
        assert_eq!(measured[scenario], recomputed[scenario], "{scenario}");
        assert_eq!(measured["fifo"][scenario], recomputed["fifo"][scenario], "{scenario} with FIFO");
    }
    for (scenario, key, bound) in MISSED_BY_FIFO {
        let [fair, fifo] = [&recomputed, &recomputed["fifo"]].map(|column| column[scenario][key].as_f64().unwrap());
        assert!(fifo < bound && fifo < fair, "{scenario} {key}: {fifo} with FIFO, {fair} with fair queueing");
    }
}
