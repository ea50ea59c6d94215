//! `overlay shell`, in a pipe and on a terminal.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use crate::support::program::{Process, TestSandbox, eventually};

#[test]
fn script_stops_at_its_first_error() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let script = "SELECT ';' AS a;\n\\dt\nSELECT\n  missing FROM observations;\nSELECT 3 AS c";
    fs::write(sandbox.path("script.sql"), script).unwrap();
    let stdin = fs::File::open(sandbox.path("script.sql")).unwrap();
    let output = Process::start(sandbox.command(&["shell"]).stdin(stdin), "shell".to_owned()).wait();
    output.assert_exit(2, &["missing"]);
    assert_eq!(output.stdout_text(), "a\n;\ntable_name,table_type\nobservations,BASE TABLE\n");
}

/// Uses `script` from util-linux to give the program a terminal.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn prompt_completes_names_cancels_statements_and_keeps_history() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let (reader, mut keys) = std::io::pipe().unwrap();
    let mut command = sandbox.command_with_prelude(r#"exec script -qec "exec '$0' shell" /dev/null"#, &[]);
    command.env("TERM", "xterm").env("OVERLAY_HISTORY", "history").stdin(Stdio::from(reader));
    let shell = Process::start(&mut command, "shell".to_owned());
    // Types some keys, and waits until the texts have appeared in order.
    let mut press = |typed: &str, expected: &[&str]| {
        let start = if typed.is_empty() { 0 } else { shell.stdout_text().len() };
        keys.write_all(typed.as_bytes()).unwrap();
        eventually(&format!("{expected:?} after {typed:?}"), || {
            let screen = shell.stdout_text();
            expected.iter().try_fold(&screen[start..], |rest, text| Some(rest.split_once(text)?.1)).map(drop)
        });
    };
    press("", &["overlay> "]);
    press("SELECT 6 * 7 AS n, max(raw_conc\t", &["entration"]);
    press(") FROM obser\t", &["vations"]);
    press(";\r", &["42", "1 row", "overlay> "]);

    let running = || {
        let metrics = sandbox.run_expecting(&["metrics", "--all", "--format", "json"], 0, &[]);
        serde_json::from_str::<serde_json::Value>(&metrics).unwrap()[0]["active_requests"].as_u64().unwrap() > 0
    };
    let endless = "SELECT max(a.aqi + b.aqi * c.aqi) FROM observations a, observations b, observations c;\r";
    press(endless, &[]);
    eventually("the statement runs", || running().then_some(()));
    press("\x03", &["overlay> "]);
    eventually("the statement ends", || (!running()).then_some(()));

    // Two presses of the up arrow recall the first statement.
    press("\x1b[A\x1b[A\r", &["42", "1 row", "overlay> "]);
    press("\x04", &[]);
    shell.wait().assert_exit(0, &[]);
    assert!(fs::read_to_string(sandbox.path("history")).unwrap().contains("max(raw_concentration) FROM observations;"));
}
