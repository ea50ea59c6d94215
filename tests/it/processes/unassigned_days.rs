//! Tests days of the dataset that belong to no team. Commands that describe or query those days report them; queries
//! for other dates do not.

use std::fs;

use serde_json::{Value, json};

use crate::support::program::{TestSandbox, eventually};

const COUNT_ALL_SQL: &str = "SELECT count(*) AS n FROM observations";

/// Adds the day `day` as a copy of the day `template`.
fn add_day(sandbox: &TestSandbox, template: &str, day: &str) {
    let data = sandbox.dataset_dir().join("data");
    let with_dashes = |day: &str| format!("{}-{}-{}", &day[..4], &day[4..6], &day[6..]);
    fs::create_dir(data.join(day)).unwrap();
    for file in fs::read_dir(data.join(template)).unwrap() {
        let file = file.unwrap();
        let name = file.file_name().into_string().unwrap().replace(template, day);
        let text = String::from_utf8_lossy(&fs::read(file.path()).unwrap()).into_owned();
        fs::write(data.join(day).join(name), text.replace(&with_dashes(template), &with_dashes(day))).unwrap();
    }
}

/// Runs a query and checks the unassigned days in its summary. An empty `expected` means none.
#[track_caller]
fn check_unassigned_days(sandbox: &TestSandbox, arguments: &[&str], expected: &str) {
    for options in [&[][..], &["--local"]] {
        let output = sandbox.run(&[arguments, options].concat());
        output.assert_exit(0, &["coverage: "]);
        let note = output.stderr.lines().find_map(|line| line.strip_prefix("outside every team's date range: "));
        let days = note.map_or("", |note| note.split(", ").next().unwrap_or_default());
        assert_eq!(days, expected, "{output}");
    }
}

#[test]
#[ignore = "long"]
fn reports_unassigned_days_only_when_queried() {
    let sandbox =
        TestSandbox::with_data_and_config("one_host.json", |config| config["teams"]["pink"]["to"] = json!("20200823"));
    let up = sandbox.up(&[]);
    assert!(
        up.stdout_text().contains("outside every team's date range: 2020-08-24 2020-08-25, "),
        "{}",
        up.stdout_text()
    );
    check_unassigned_days(&sandbox, &["sql", COUNT_ALL_SQL], "2020-08-24 2020-08-25");
    check_unassigned_days(
        &sandbox,
        &["sql", "SELECT count(*) AS n FROM observations WHERE utc >= '2020-08-25'"],
        "2020-08-25",
    );
    check_unassigned_days(&sandbox, &["sql", "SELECT max(aqi) FROM observations WHERE utc < '2020-08-24'"], "");
    check_unassigned_days(&sandbox, &["sql", "SELECT 1"], "");
    check_unassigned_days(&sandbox, &["query", "PM2.5", "--from", "2020-08-24"], "2020-08-24 2020-08-25");
    check_unassigned_days(&sandbox, &["query", "PM2.5", "--to", "2020-08-23"], "");

    sandbox.run_expecting(
        &["table", "export", "observations", "-o", "out"],
        3,
        &["not exported: ", "2020-08-24 2020-08-25"],
    );
    sandbox.run_expecting(&["table", "tag", "observations", "raw"], 2, &["stored by no team"]);

    add_day(&sandbox, "20200825", "20201001");
    sandbox.ingest();
    let status = eventually("the Leader lists the new day", || {
        Some(sandbox.run_expecting(&["status"], 0, &[]))
            .filter(|status| status.contains("2020-08-24 2020-08-25 2020-10-01, "))
    });
    assert!(status.contains(" rows in 14 partitions; all are available\n"), "{status}");
    let status: Value = serde_json::from_str(&sandbox.run_expecting(&["status", "--format", "json"], 0, &[])).unwrap();
    let rows = |days: &Value| days["rows"].as_u64().unwrap();
    let unassigned = status["unassigned_days"].as_array().unwrap();
    assert_eq!((&unassigned[1]["from"], &unassigned[1]["to"]), (&json!("2020-10-01"), &json!("2020-10-01")));
    assert!(rows(&unassigned[0]) > rows(&unassigned[1]) && rows(&unassigned[1]) > 0, "{unassigned:?}");
    let doctor = sandbox.run_expecting(&["doctor"], 0, &[]);
    assert!(
        doctor.contains("warning  outside every team's date range: 2020-08-24 2020-08-25 2020-10-01, "),
        "{doctor}"
    );
    up.terminate().assert_exit(0, &[]);
}

#[test]
fn doctor_suggests_team_dates_if_no_day_is_assigned() {
    let sandbox = TestSandbox::with_data_and_config("embedded.json", |config| {
        config["teams"]["all"] = json!({ "from": "20210810", "to": "20210924" });
    });
    let doctor = sandbox.run_expecting(&["doctor"], 0, &[]);
    assert!(
        doctor.contains("hint: this host has data for 2020-08-10 to 2020-08-25; correct teams.all.from and .to"),
        "{doctor}"
    );
    assert!(doctor.contains("warning  outside every team's date range: 2020-08-10 to 2020-08-25, "), "{doctor}");
    let up = sandbox.up(&[]);
    check_unassigned_days(&sandbox, &["sql", COUNT_ALL_SQL], "2020-08-10 to 2020-08-25");
    up.terminate().assert_exit(0, &[]);
}
