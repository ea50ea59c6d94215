//! Invalid arguments cause exit code 2 and no output on stdout, and no query or node is started.

use std::ffi::OsString;
use std::process::Stdio;

use fastrand::Rng;

use super::seeded_rng;
use crate::support::program::TestSandbox;

/// Every command with its required arguments.
const COMMANDS: [&[&str]; 9] = [
    &["node", "--id", "A"],
    &["up"],
    &["down"],
    &["status"],
    &["query"],
    &["sql", "SELECT 1"],
    &["metrics"],
    &["partitions"],
    &["config", "check"],
];

/// Each option that takes a value, the commands that accept it, and invalid values.
/// U+202E is the invisible right-to-left override character.
const VALUES: &[(&str, &[&str], &[&str])] = &[
    ("--leader", &["status", "query"], &["nowhere", "host:", ":1", "host:99999", "host:-1", "a b:1", "", "host:1:2x"]),
    (
        "--from",
        &["query"],
        &["", "20201301", "2020-0810", "00000000", "-1", "２０２００８１０", "99999999999999999999"],
    ),
    ("--to", &["query"], &["x", "20200230"]),
    (
        "--bbox",
        &["query"],
        &["", "1", "1,2,3,4,5", "NaN,0,1,1", "inf,0,1,1", "91,0,92,1", "0,0,-1,1", ",,,", "1;2;3;4"],
    ),
    ("--limit", &["query", "sql"], &["", "-1", "1.5", "18446744073709551616", "many"]),
    ("--timeout", &["query", "sql"], &["", "0", "-1", "NaN", "inf", "1e300", "soon"]),
    ("--format", &["query", "sql", "status", "metrics", "partitions"], &["", "xml", "CSV ", "\u{202e}"]),
    ("--encoding", &["query", "sql"], &["", "bson"]),
    ("--wait", &["status"], &["", "soon", "NaN", "-1", "inf", "1e300"]),
    ("--only", &["up", "down"], &["", "Z", "A,,B", "A;B", "a"]),
    ("--id", &["node"], &["", "Z", "a", "A ", "../A"]),
    ("--chunk-size", &["node", "up"], &["0", "-1", "4294967296", "many"]),
    ("--result-ttl", &["node", "up"], &["-1", "1.5", "18446744073709551616"]),
    ("--forwarding-strategy", &["node", "up"], &["", "fastest"]),
    ("--chunking-strategy", &["node", "up"], &["", "none"]),
    ("--fairness-strategy", &["node", "up"], &["", "unfair"]),
    ("--async-forwarding", &["node", "up"], &["maybe", "1"]),
];

#[track_caller]
fn assert_usage_error(sandbox: &TestSandbox, arguments: &[&str]) {
    let output = sandbox.run(arguments);
    assert!(!output.stderr.contains("panicked at"), "{output}");
    assert_eq!(output.code, Some(2), "{output}");
    assert!(output.stdout.is_empty() && output.stderr.contains("error: "), "{output}");
}

#[test]
fn every_command_rejects_unknown_arguments() {
    let sandbox = TestSandbox::new("one_host.json");
    for command in COMMANDS {
        for invalid_arguments in
            [&["--nonsense"][..], &["-Z"], &["--config"], &["--leader"], &["--", "a", "b", "c", "d", "e"]]
        {
            assert_usage_error(&sandbox, &[command, invalid_arguments].concat());
        }
    }
    assert_eq!(sandbox.running_nodes(), [""; 0]);
}

#[test]
#[ignore = "long"]
fn every_option_rejects_invalid_values() {
    let sandbox = TestSandbox::new("one_host.json");
    for (option, commands, values) in VALUES {
        for command in *commands {
            for value in *values {
                let command =
                    COMMANDS.iter().find(|candidate| candidate[0] == *command).expect("the command is in COMMANDS");
                // A repeated option would be rejected regardless of its value.
                let command: Vec<&str> = if *option == "--id" { vec!["node"] } else { command.to_vec() };
                assert_usage_error(&sandbox, &[&command[..], &[option, value]].concat());
                assert_usage_error(&sandbox, &[&command[..], &[&format!("{option}={value}")]].concat());
            }
        }
    }
    for bounds in [["x", "1"], ["1", "x"], ["NaN", "1"], ["1", "NaN"], ["2", "1"], ["", ""], ["１", "２"]] {
        assert_usage_error(&sandbox, &["query", "PM2.5", bounds[0], bounds[1]]);
    }
    assert_eq!(sandbox.running_nodes(), [""; 0]);
}

/// Returns any bytes except NUL.
#[cfg(unix)]
fn random_os_string(rng: &mut Rng) -> OsString {
    use std::os::unix::ffi::OsStringExt;
    OsString::from_vec((0..rng.usize(0..30)).map(|_| rng.u8(1..)).collect())
}

/// Returns any UTF-16 code units except NUL.
#[cfg(windows)]
fn random_os_string(rng: &mut Rng) -> OsString {
    use std::os::windows::ffi::OsStringExt;
    let units: Vec<u16> = (0..rng.usize(0..30)).map(|_| rng.u16(1..)).collect();
    OsString::from_wide(&units)
}

/// Returns a random, probably invalid, argument.
fn random_argument(rng: &mut Rng) -> OsString {
    const WORDS: [&str; 24] = [
        "query",
        "sql",
        "status",
        "metrics",
        "config",
        "check",
        "--format",
        "json",
        "--limit",
        "-1",
        "--as",
        "--from",
        "20200810",
        "--bbox",
        "--columns",
        ",",
        "--local",
        "-o",
        "",
        "-",
        "=",
        "--timeout",
        "0.001",
        "--wait",
    ];
    match rng.u8(0..4) {
        0 => random_os_string(rng),
        1 => OsString::from("9".repeat(rng.usize(1..400))),
        _ => OsString::from(*rng.choice(&WORDS).expect("not empty")),
    }
}

#[test]
#[ignore = "long"]
fn random_arguments_never_hang_or_panic() {
    let mut rng = seeded_rng();
    // There are no nodes and no data, so a command that happens to be valid fails quickly.
    let sandbox = TestSandbox::new("one_host.json");
    for _ in 0..100 {
        let subcommand =
            *rng.choice(&["query", "sql", "status", "metrics", "partitions", "config", "down"]).expect("not empty");
        let mut arguments = vec![OsString::from(subcommand)];
        arguments.extend((0..rng.usize(0..6)).map(|_| random_argument(&mut rng)));
        let mut command = sandbox.command(&[]);
        let output = command.args(&arguments).stdin(Stdio::null()).output().expect("the program starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_expected_code = matches!(output.status.code(), Some(0 | 1 | 2 | 4 | 124));
        assert!(is_expected_code && !stderr.contains("panicked at"), "{arguments:?}: {:?}\n{stderr}", output.status);
    }
    assert_eq!(sandbox.running_nodes(), [""; 0]);
}
