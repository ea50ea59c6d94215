//! Given a corrupt configuration, `config check` and `node` exit with code 2 and report the location, unless the change
//! is harmless.

use std::fs;

use fastrand::Rng;
use serde_json::{Value, json};

use super::{mutated, seeded_rng};
use crate::support::program::{ProcessOutput, TestSandbox, project_dir};

const SHIPPED_CONFIGS: [&str; 4] = ["one_host.json", "two_hosts.json", "five_process.json", "embedded.json"];
const CORRUPT_FILE_COUNT: usize = 200;
/// The number of concurrent processes.
const PARALLELISM: usize = 4;

/// Returns the configuration with one to three values replaced, removed, duplicated or renamed.
fn mutate_config(rng: &mut Rng, text: &str) -> Vec<u8> {
    let mut config: Value = serde_json::from_str(text).expect("the shipped configuration is valid JSON");
    for _ in 0..rng.usize(1..=3) {
        mutate_value(rng, &mut config);
    }
    serde_json::to_vec_pretty(&config).expect("JSON")
}

fn mutate_value(rng: &mut Rng, value: &mut Value) {
    let descend = rng.u8(0..5) > 0;
    match value {
        Value::Object(map) if !map.is_empty() && descend => {
            let index = rng.usize(..map.len());
            let key = map.keys().nth(index).expect("the index is in range").clone();
            match rng.u8(0..8) {
                0 => drop(map.remove(&key)),
                1 => {
                    let value = map.remove(&key).expect("the key exists");
                    map.insert(format!("{key}{}", rng.alphabetic()), value);
                }
                2 => drop(map.insert(unusual_string(rng), map[&key].clone())),
                _ => mutate_value(rng, &mut map[&key]),
            }
        }
        Value::Array(list) if !list.is_empty() && descend => {
            let index = rng.usize(..list.len());
            mutate_value(rng, &mut list[index]);
        }
        _ => *value = unusual_value(rng),
    }
}

/// Returns an edge-case string. U+202E is the invisible right-to-left override character.
fn unusual_string(rng: &mut Rng) -> String {
    let strings =
        ["", " ", "\0", "..", "../../etc/passwd", "A", "NaN", "-1", "512PiB", "20201399", "２", "a:b", "\u{202e}x"];
    match rng.usize(0..=strings.len()) {
        index if index < strings.len() => strings[index].to_owned(),
        _ => "x".repeat(100_000),
    }
}

fn unusual_value(rng: &mut Rng) -> Value {
    match rng.u8(0..12) {
        0 => Value::Null,
        1 => json!(-1),
        2 => json!(u64::MAX),
        3 => json!(1e308),
        4 => json!(0),
        5 => json!(0.5),
        6 => json!([]),
        7 => json!({}),
        8 => json!([[[[[[]]]]]]),
        9 => json!(rng.bool()),
        10 => json!({ "": { "": [null] } }),
        _ => json!(unusual_string(rng)),
    }
}

/// Asserts exit code 0, or code 2 with a location in the file. Returns whether the file was rejected.
#[track_caller]
fn check_exit(output: &ProcessOutput, file: &str) -> bool {
    assert!(!output.stderr.contains("panicked at"), "{output}");
    match output.code {
        Some(0) => false,
        Some(2) => {
            let has_location = output.stderr.lines().any(|line| {
                let Some((_, after)) = line.split_once(&format!("{file}:")) else { return line.starts_with("  ") };
                after.starts_with(|first: char| first.is_ascii_digit())
                    || after.contains(':')
                    || after.contains("problem")
            });
            assert!(has_location, "the error has no location: {output}");
            true
        }
        _ => panic!("{output}"),
    }
}

#[test]
#[ignore = "long"]
fn corrupt_configurations_are_rejected_with_location() {
    let mut rng = seeded_rng();
    let sandbox = TestSandbox::new("one_host.json");
    let files: Vec<String> = (0..CORRUPT_FILE_COUNT).map(|n| format!("damaged-{n}.json")).collect();
    for (n, file) in files.iter().enumerate() {
        let text = fs::read_to_string(project_dir().join("configs").join(SHIPPED_CONFIGS[n % SHIPPED_CONFIGS.len()]))
            .expect("the shipped configuration is readable");
        let bytes = match n % 3 {
            0 => mutated(&mut rng, text.as_bytes()),
            _ => mutate_config(&mut rng, &text),
        };
        fs::write(sandbox.path(file), bytes).expect("the write succeeds");
    }
    let rejected: usize = std::thread::scope(|scope| {
        let count_rejected = |files: &[String]| {
            let is_rejected = |file: &&String| {
                let rejected = check_exit(&sandbox.run(&["config", "check", file]), file);
                // A node must not start with a file that `config check` rejects.
                if rejected && file.ends_with("0.json") {
                    let node = sandbox.run(&["--config", file, "node", "--id", "A"]);
                    assert!(check_exit(&node, file), "{node}");
                }
                rejected
            };
            files.iter().filter(is_rejected).count()
        };
        let workers: Vec<_> = files
            .chunks(CORRUPT_FILE_COUNT.div_ceil(PARALLELISM))
            .map(|part| scope.spawn(move || count_rejected(part)))
            .collect();
        workers.into_iter().map(|worker| worker.join().expect("the worker thread does not panic")).sum()
    });
    // Some mutations are harmless, such as a space or a different number, but most are not.
    assert!(rejected > CORRUPT_FILE_COUNT / 2, "{rejected} of {CORRUPT_FILE_COUNT} were rejected");
    println!("{rejected} of {CORRUPT_FILE_COUNT} were rejected");
}

#[test]
fn rejects_files_that_are_not_configurations() {
    let sandbox = TestSandbox::new("one_host.json");
    let deep = "[".repeat(200_000);
    let long_key = format!("{{\"{}\": 1}}", "k".repeat(1 << 20));
    let wide = format!("[{}1]", "1,".repeat(1 << 20));
    let files: [(&str, &[u8]); 10] = [
        ("empty.json", b""),
        ("null.json", b"null"),
        ("list.json", b"[]"),
        ("object.json", b"{}"),
        ("zeros.json", &[0; 1000]),
        ("latin.json", b"{ \"dataset\": \"\xe9\" }"),
        ("deep.json", deep.as_bytes()),
        ("wide.json", wide.as_bytes()),
        ("long.json", long_key.as_bytes()),
        ("large.json", &vec![b' '; 64 << 20]),
    ];
    for (file, bytes) in files {
        fs::write(sandbox.path(file), bytes).expect("the write succeeds");
        for command in [&["config", "check"][..], &["node", "--id", "A"], &["query"]] {
            let output = sandbox.run(&[&["--config", file][..], command].concat());
            assert_eq!(output.code, Some(2), "{output}");
            assert!(output.stderr.contains(file) && !output.stderr.contains("panicked"), "{output}");
            assert!(output.stderr.len() < 10_000, "the error should not echo the file: {} bytes", output.stderr.len());
        }
    }
}
