//! Checks that the reference query (PM2.5 from 5 to 35) returns the same rows for every pair of strategies and every
//! encoding.

use super::{REFERENCE_QUERY, assert_reference_result, lock_real_data};

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn all_strategy_pairs_return_same_rows() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    for (forwarding_index, forwarding) in ["round_robin", "parallel"].into_iter().enumerate() {
        for (async_index, asynchronous) in ["false", "true"].into_iter().enumerate() {
            for (chunking_index, chunking) in ["fixed", "adaptive", "query_based"].into_iter().enumerate() {
                // Half of the combinations cover every pair, and starting six processes is slow.
                if (forwarding_index + async_index + chunking_index) % 2 == 1 {
                    continue;
                }
                let up = sandbox.up(&[
                    "--forwarding-strategy",
                    forwarding,
                    "--async-forwarding",
                    asynchronous,
                    "--chunking-strategy",
                    chunking,
                ]);
                for encoding in ["arrow_ipc", "packed", "json"] {
                    let label = format!("{forwarding}, async {asynchronous}, {chunking}, {encoding}");
                    let arguments = [&REFERENCE_QUERY[..], &["--format", "csv", "--encoding", encoding]].concat();
                    let output = sandbox.run(&arguments);
                    output.assert_exit(0, &["225,521 rows in"]);
                    println!("{label}: {:?}", output.elapsed);
                    assert_reference_result(&output.stdout_text(), &label);
                }
                let metrics = sandbox.run_expecting(&["metrics"], 0, &[]);
                for name in [forwarding, asynchronous, chunking] {
                    assert!(metrics.contains(name), "{name} was chosen: {metrics}");
                }
                up.terminate().assert_exit(0, &[]);
            }
        }
    }
}
