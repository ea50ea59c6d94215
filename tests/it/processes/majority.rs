//! Tests writes on real processes when most members are gone.

use std::fs;

use serde_json::json;

use crate::support::program::{TestSandbox, eventually};

#[test]
#[ignore = "long"]
fn minority_writes_only_after_it_is_forced_to_continue() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| config["replicas"] = json!("all"));
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    let import = |day: u8, code: i32, patterns: &[&str]| {
        fs::write(sandbox.path("row.csv"), format!("time,sensor,pm\n2020-08-{day}T00:00:00,a,1.5\n")).unwrap();
        sandbox.run_expecting(&["import", "row.csv", "--table", "t", "--granularity", "day"], code, patterns);
    };
    // The first day is stored by B and C, and the second by D, E and F.
    import(11, 0, &[]);
    import(25, 0, &[]);
    sandbox.run_expecting(&["force-majority", "--yes"], 2, &["nothing to force"]);

    let uploads = sandbox.config().state_dir.join("nodes/A/uploads");
    eventually("A has deleted its uploads", || fs::read_dir(&uploads).unwrap().next().is_none().then_some(()));
    // Three of the five voters fail together. One at a time, they would be replaced.
    ["C", "D", "E", "F"].iter().for_each(|id| sandbox.kill(id));
    eventually("A has no majority", || {
        let output = sandbox.run(&["force-majority"]);
        output.stdout_text().contains("1 row of t without a reachable replica").then_some(())
    });
    import(12, 1, &["only with a majority", "A reaches 2 of 5 voters", "force-majority"]);
    sandbox.run_expecting(&["force-majority", "--yes"], 0, &[]);
    import(13, 0, &[]);

    // The others vote again once they are back, so the cluster survives the loss of two members.
    sandbox.run_expecting(&["up", "--only", "C,D,E,F", "--detach"], 0, &[]);
    import(26, 0, &[]);
    ["A", "C"].iter().for_each(|id| sandbox.kill(id));
    import(27, 0, &[]);
    let statement = "SELECT date_part('day', time)::INT AS day FROM t ORDER BY time";
    assert_eq!(sandbox.run_expecting(&["sql", statement, "--format", "csv"], 0, &[]), "day\n11\n13\n25\n26\n27\n");
}
