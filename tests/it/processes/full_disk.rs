//! A single node whose state and logs are on a real file system without a free block.

use std::fs;
use std::process::Command;

use crate::support::program::{Process, TestSandbox};

/// Runs in a mount namespace of its own, with the program as `$0`.
const SCRIPT: &str = r#"
mount -t tmpfs -o size=4m tmpfs small; cp overlay.json small; cd small
trap '"$0" down' EXIT
fill() { cat /dev/zero >> filler || true; }
"$0" up --detach
"$0" import ../large.csv --table large
"$0" import ../row.csv --table kept
# Deleting an upload later would free space.
for attempt in $(seq 200); do find . -path "*/uploads/*" | grep -q . || break; sleep 0.1; done
fill; "$0" down; rm logs/*; fill
"$0" up --detach
fill
test "$("$0" sql 'SELECT count(*) AS n FROM large' | tail -n 1)" = 60000
"$0" doctor | grep 'A: .*its disk is full'
"$0" import ../later.csv --table later 2>&1 | grep 'No space left'
"$0" table remove large
for attempt in $(seq 200); do grep 'deleted a partition file.*copies' logs/A.log && break; sleep 0.1; done
"$0" import ../later.csv --table later
"#;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a mount namespace")]
#[cfg_attr(target_os = "linux", ignore = "long")]
fn full_node_starts_answers_and_frees_space() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount"]).env_remove("OVERLAY_CONFIG");
        command
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: this user cannot create a mount namespace");
    }
    let sandbox =
        TestSandbox::with_config("embedded.json", |config| drop(config.as_object_mut().unwrap().remove("dataset")));
    let mut rng = fastrand::Rng::with_seed(0);
    let rows: Vec<String> = (0..60_000).map(|_| rng.i64(..).to_string()).collect();
    fs::write(sandbox.path("large.csv"), format!("amount\n{}\n", rows.join("\n"))).unwrap();
    fs::write(sandbox.path("row.csv"), "amount\n1\n").unwrap();
    fs::write(sandbox.path("later.csv"), "amount\n2\n").unwrap();
    fs::create_dir(sandbox.path("small")).unwrap();
    let mut command = unshare();
    command.args(["sh", "-exc", SCRIPT, env!("CARGO_BIN_EXE_overlay")]).current_dir(sandbox.path(""));
    let output = Process::start(&mut command, "the script".to_owned()).wait();
    output.assert_exit(0, &["warning: the disk of A is full"]);
    assert!(output.stdout_text().contains("a committed change removed"), "{}", output.stdout_text());
}
