//! Days of the data set that no team owns: whoever speaks of the data names them, and who asks for other dates hears
//! nothing of them.

use std::fs;

use serde_json::{Value, json};

use crate::support::program::{Place, eventually};

const EVERYTHING: &str = "SELECT count(*) AS n FROM observations";

/// Makes one more day, like another one.
fn add_day(place: &Place, like: &str, day: &str) {
    let data = place.data_set().join("data");
    let with_dashes = |day: &str| format!("{}-{}-{}", &day[..4], &day[4..6], &day[6..]);
    fs::create_dir(data.join(day)).unwrap();
    for file in fs::read_dir(data.join(like)).unwrap() {
        let file = file.unwrap();
        let name = file.file_name().into_string().unwrap().replace(like, day);
        let text = String::from_utf8_lossy(&fs::read(file.path()).unwrap()).into_owned();
        fs::write(data.join(day).join(name), text.replace(&with_dashes(like), &with_dashes(day))).unwrap();
    }
}

/// Asks, and checks which days the last lines about the answer say are left out; none if empty.
#[track_caller]
fn check(place: &Place, arguments: &[&str], expected: &str) {
    for way in [&[][..], &["--local"]] {
        let ended = place.run(&[arguments, way].concat());
        ended.check(0, &["coverage: "]);
        let said = ended.stderr.lines().find_map(|line| line.strip_prefix("not in any team's dates: "));
        let days = said.map_or("", |said| said.split(", ").next().unwrap_or_default());
        assert_eq!(days, expected, "{ended}");
    }
}

#[test]
fn days_of_no_team_are_named_where_they_are_asked_for() {
    let place = Place::with_data_and("one_host.json", |config| config["teams"]["pink"]["to"] = json!("20200823"));
    let up = place.up(&[]);
    assert!(up.text().contains("not in any team's dates: 20200824 20200825, "), "{}", up.text());
    check(&place, &["sql", EVERYTHING], "20200824 20200825");
    check(&place, &["sql", "SELECT count(*) AS n FROM observations WHERE utc >= '2020-08-25'"], "20200825");
    check(&place, &["sql", "SELECT max(aqi) FROM observations WHERE utc < '2020-08-24'"], "");
    check(&place, &["sql", "SELECT 1"], "");
    check(&place, &["query", "PM2.5", "--from", "20200824"], "20200824 20200825");
    check(&place, &["query", "PM2.5", "--to", "20200823"], "");

    add_day(&place, "20200825", "20201001");
    place.ingest();
    let status = eventually("the Leader knows of the new day", || {
        Some(place.check(&["status"], 0, &[])).filter(|status| status.contains("20200824 20200825 20201001, "))
    });
    assert!(status.contains(" rows in 14 partitions; all are held\n"), "{status}");
    let status: Value = serde_json::from_str(&place.check(&["status", "--format", "json"], 0, &[])).unwrap();
    let rows = |days: &Value| days["rows"].as_u64().unwrap();
    let left_out = status["left_out"].as_array().unwrap();
    assert_eq!((&left_out[1]["from"], &left_out[1]["to"]), (&json!("20201001"), &json!("20201001")));
    assert!(rows(&left_out[0]) > rows(&left_out[1]) && rows(&left_out[1]) > 0, "{left_out:?}");
    let doctor = place.check(&["doctor"], 0, &[]);
    assert!(doctor.contains("warning  not in any team's dates: 20200824 20200825 20201001, "), "{doctor}");
    up.terminate().check(0, &[]);
}

#[test]
fn where_no_team_has_a_day_the_dates_are_wrong_and_not_the_data() {
    let place = Place::with_data_and("embedded.json", |config| {
        config["teams"]["all"] = json!({ "from": "20210810", "to": "20210924" });
    });
    let doctor = place.check(&["doctor"], 0, &[]);
    assert!(doctor.contains("hint: the days here are 20200810 to 20200825: correct teams.all.from and to"), "{doctor}");
    assert!(doctor.contains("warning  not in any team's dates: 20200810 to 20200825, "), "{doctor}");
    let up = place.up(&[]);
    check(&place, &["sql", EVERYTHING], "20200810 to 20200825");
    up.terminate().check(0, &[]);
}
