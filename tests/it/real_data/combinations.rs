//! The classic query under the strategies, every two of them together, and all encodings: always the same rows.

use super::{CLASSIC, classic, real};
use crate::support::csv_text::{answer, assert_same};

#[test]
#[ignore = "needs the real data set in datasets/2020-fire"]
fn every_two_strategies_give_the_same_rows_together() {
    let real = real();
    let place = real.place("one_host.json");
    for (f, forwarding) in ["round_robin", "parallel"].into_iter().enumerate() {
        for (a, asynchronous) in ["false", "true"].into_iter().enumerate() {
            for (c, chunking) in ["fixed", "adaptive", "query_based"].into_iter().enumerate() {
                // Half of all combinations have every pair, and six processes take their time to start.
                if (f + a + c) % 2 == 1 {
                    continue;
                }
                let up = place.up(&[
                    "--forwarding-strategy",
                    forwarding,
                    "--async-forwarding",
                    asynchronous,
                    "--chunking-strategy",
                    chunking,
                ]);
                for encoding in ["arrow_ipc", "packed", "json"] {
                    let what = format!("{forwarding}, async {asynchronous}, {chunking}, {encoding}");
                    let arguments = [&CLASSIC[..], &["--format", "csv", "--encoding", encoding]].concat();
                    let ended = place.run(&arguments);
                    ended.check(0, &["225,521 rows in"]);
                    println!("{what}: {:?}", ended.took);
                    assert_same(&answer(&ended.text()), classic(), &what);
                }
                let figures = place.check(&["metrics"], 0, &[]);
                for name in [forwarding, asynchronous, chunking] {
                    assert!(figures.contains(name), "{name} was chosen: {figures}");
                }
                up.terminate().check(0, &[]);
            }
        }
    }
}
