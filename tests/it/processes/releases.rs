//! Opens the state directory and the backup of every release, and rejects older and newer ones.
//!
//! The expected values follow from the commands in `tests/releases/write.py`. None depends on the present date.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_runtime::journal::{Journal, file_paths};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::frontend::http::{get, send_request, with_headers};
use crate::support::program::{Process, TestSandbox, project_dir};

const OLDEST_RELEASE: &str = "0.2.0";
const OLDER: &str = "a format from before release 0.2.0";
const HOME_READINGS: &str = "SELECT pm25::int FROM air WHERE sensor = 'home' ORDER BY time";
const VISITS: &str = "SELECT id, task FROM visits ORDER BY id";

#[tokio::test]
#[ignore = "long"]
async fn opens_the_state_of_every_release() {
    for release in releases() {
        let sandbox = copy_of(&release);
        let _up = sandbox.up(&[]);
        // Only the log has the last two values.
        assert_eq!(rows(&sandbox, HOME_READINGS), ["20", "21", "23", "24"]);
        assert_eq!(rows(&sandbox, "SELECT task FROM \"visits@1\" ORDER BY id"), ["install", "clean", "repair"]);
        check_tables(&sandbox);
        check_later_features(&sandbox, &release);
        check_devices_and_public_page(&sandbox).await;
        sandbox.run_expecting(&["table", "undo", "visits", "3"], 0, &[]);
        let log = fs::read_to_string(sandbox.path("logs/A.log")).unwrap();
        assert!(!log.contains("damaged") && !log.contains("intact"), "{log}");

        let cluster_id = || run_json(&sandbox, &["status", "--format", "json"])["cluster_id"].clone();
        let first_id = cluster_id();
        assert_eq!(first_id.as_str().unwrap().len(), 16);

        // The directory now has files of both builds.
        sandbox.run_expecting(&["down"], 0, &[]);
        let _restarted = sandbox.up(&[]);
        assert_eq!(cluster_id(), first_id);
        assert_eq!(rows(&sandbox, VISITS), ["1,install", "2,inspect", "3,repair"]);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn restores_the_backup_of_every_release() {
    for release in releases() {
        let sandbox = copy_of(&release);
        fs::remove_dir_all(sandbox.path("state")).unwrap();
        let _up = sandbox.up(&[]);
        sandbox.run_expecting(&["restore", "backup"], 0, &[]);
        assert_eq!(rows(&sandbox, HOME_READINGS), ["20", "21", "22"]);
        check_tables(&sandbox);
        check_later_features(&sandbox, &release);
        check_devices_and_public_page(&sandbox).await;
        sandbox.run_expecting(&["backup", "backup"], 0, &[]);
    }
}

#[test]
fn every_dated_release_in_the_changelog_has_test_data() {
    let changelog = fs::read_to_string(project_dir().join("CHANGELOG.md")).unwrap();
    for (release, _) in changelog.lines().filter_map(|line| line.strip_prefix("## ")?.split_once(" (2")) {
        assert!(releases_dir().join(release).is_dir(), "run tests/releases/write.py for {release}");
    }
}

#[test]
fn rejects_newer_state_without_changing_it() {
    let sandbox = copy_of(OLDEST_RELEASE);
    Journal::store(sandbox.path("state/nodes/A/format"), &Arc::default(), &999).unwrap();
    check_state_is_rejected(&sandbox, "has state format 999");

    // Without a configuration, the first step would be to generate one in the state directory.
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    fs::rename(sandbox.path("state"), sandbox.path(".overlay")).unwrap();
    let before = contents(&sandbox.path(".overlay"));
    for command in ["up", "node"] {
        let process = Process::start(sandbox.command(&[command]).env_remove("OVERLAY_CONFIG"), command.to_owned());
        process.wait().assert_exit(1, &["has state format 999"]);
        assert!(contents(&sandbox.path(".overlay")) == before, "{command} has changed the state");
    }
}

#[test]
fn rejects_state_without_checksums_without_changing_it() {
    for (name, text) in [
        ("state/nodes/A/incarnation", "5"),
        ("state/nodes/A/datasets.json", "{}"),
        ("state/nodes/A/copies/20200801-0/manifest.json", r#"{"format_version": 1}"#),
        ("state/0123456789abcdef/A/incarnation", "5"),
    ] {
        let sandbox = copy_of(OLDEST_RELEASE);
        fs::remove_dir_all(sandbox.path("state")).unwrap();
        fs::create_dir_all(sandbox.path(name).parent().unwrap()).unwrap();
        fs::write(sandbox.path(name), text).unwrap();
        check_state_is_rejected(&sandbox, OLDER);
    }
}

#[test]
fn rejects_an_older_catalog_without_changing_it() {
    // These edits give the lines, the tables and the alert another structure, under valid checksums.
    for field in ["\"entries\"", "\"history\"", "\"outbox\"", "\"template\""] {
        let sandbox = copy_of(OLDEST_RELEASE);
        let paths = file_paths(&sandbox.path("state/nodes/A/datasets.json"));
        let text = fs::read_to_string(&paths[0]).unwrap();
        assert!(text.contains(field), "{field}");
        let mut edited = String::new();
        for line in text.split_inclusive('\n') {
            let body = line.split_once(' ').unwrap().1.replace(field, "\"other\"");
            edited += &format!("#{:016x} {body}", xxh3_64(body.as_bytes()));
        }
        paths.iter().for_each(|path| fs::write(path, &edited).unwrap());
        check_state_is_rejected(&sandbox, OLDER);
    }
}

#[test]
fn rejects_older_and_newer_backups_without_changing_them() {
    let sandbox = copy_of(OLDEST_RELEASE);
    let _up = sandbox.up(&[]);
    let path = sandbox.path("backup/snapshots/00000001.json");
    let mut older: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    older["snapshot"]["tables"][0].as_object_mut().unwrap().remove("last_change").unwrap();
    older["checksum"] = json!(format!("{:032x}", xxh3_128(older["snapshot"].to_string().as_bytes())));
    for (snapshot, message) in [(older, OLDER), (json!({ "format": 999 }), "has backup format 999")] {
        fs::write(&path, snapshot.to_string()).unwrap();
        for command in ["restore backup", "restore backup --repair", "backup backup --keep 1"] {
            check_is_rejected(&sandbox, "backup", command, message);
        }
    }
}

/// Checks the imported table, the view, the flag, the calibration, the sites and the alert.
fn check_tables(sandbox: &TestSandbox) {
    assert_eq!(rows(sandbox, VISITS), ["1,install", "2,inspect"]);
    assert_eq!(rows(sandbox, "SELECT pm25::int FROM peaks WHERE sensor = 'park'"), ["99"]);
    assert_eq!(rows(sandbox, "SELECT site_id, reason FROM air_flags"), ["park,barbecue"]);
    // The readings are 10, 99 and 12, and the calibration is 1 + 2x.
    let hours = rows(sandbox, "SELECT status, value::int FROM air_checked WHERE site_id = 'park' ORDER BY utc");
    assert_eq!(hours, ["ok,21", "flagged,", "ok,25"]);
    let sites = rows(sandbox, "SELECT site_id, site_status, latitude, longitude FROM air_sites ORDER BY 1");
    assert_eq!(sites, ["home,private,42.2,-122.6", "park,outdoor,42.1,-122.7"]);
    let alerts = run_json(sandbox, &["alert", "list", "--json"]);
    assert_eq!(alerts[0]["name"], "smoke");
    assert_eq!(alerts[0]["template"], json!({ "kind": "aqi", "index": "us", "lowest": 101 }));
}

/// Checks what the oldest release could not store.
fn check_later_features(sandbox: &TestSandbox, release: &str) {
    let numbers: Vec<u32> = release.split('.').map(|number| number.parse().unwrap()).collect();
    if numbers >= vec![0, 3, 0] {
        check_town(sandbox);
    }
    if numbers >= vec![0, 4, 0] {
        check_village(sandbox);
    }
}

/// Checks the network with its jurisdiction and limit, and the settings of notifications.
fn check_town(sandbox: &TestSandbox) {
    let goal = "SELECT site_id, jurisdiction, verdict FROM town_annual WHERE limit_name = 'goal' ORDER BY 1";
    assert_eq!(rows(sandbox, goal), ["bridge,uk,exceeded", "square,uk,"]);
    assert!(sandbox.run_expecting(&["notify", "show"], 0, &[]).contains("smtp.example.org"));
}

/// Checks the public list, and the site and the pause of an alert.
fn check_village(sandbox: &TestSandbox) {
    let listings = rows(sandbox, "SELECT site_id, listing FROM village_site_states ORDER BY 1");
    assert_eq!(listings, ["barn,waiting", "mill,withdrawn", "well,listed"]);
    let alert = &run_json(sandbox, &["alert", "list", "--json"])[1];
    assert_eq!(alert["sites"], json!(["well"]));
    // 2100-01-01 00:00 UTC
    assert_eq!(alert["paused_until"], 4_102_444_800_000_u64);
}

/// Writes present readings with the stored tokens, because the page shows only the last week.
async fn check_devices_and_public_page(sandbox: &TestSandbox) {
    assert_eq!(sorted_names(&run_json(sandbox, &["device", "list", "--format", "json"])), ["home", "park"]);
    let secrets: Value = serde_json::from_slice(&fs::read(sandbox.path("secrets.json")).unwrap()).unwrap();
    for (token, line, status) in [
        ("park", "air pm25=5", 204),
        ("home", "air pm25=6", 204),
        ("logger", "power volts=12", 204),
        ("revoked", "power volts=12", 401),
    ] {
        let head = get(&format!("/write?p={}", secrets[token].as_str().unwrap())).replacen("GET", "POST", 1);
        let request = with_headers(&head, &format!("Content-Length: {}", line.len())) + line;
        let response = send_request(&sandbox.address("A"), &request).await;
        assert_eq!(response.status, status, "{token}: {}", response.text());
    }
    assert_eq!(public_sites(sandbox).await, ["park"]);
    // The upgrade has listed only the sites that were public.
    sandbox.run_expecting(&["sql", "INSERT INTO air (time, sensor, pm25) VALUES (now(), 'new', 5)"], 0, &[]);
    sandbox.run_expecting(&["site", "air", "new", "--position", "42.3,-122.5"], 0, &["--accept`: new"]);
    // Only its status has hidden the other site.
    sandbox.run_expecting(&["site", "air", "home", "--status", "outdoor"], 0, &[]);
    assert_eq!(public_sites(sandbox).await, ["home", "park"]);
}

async fn public_sites(sandbox: &TestSandbox) -> Vec<String> {
    let page = send_request(&sandbox.address("A"), &get("/api/v1/public/air")).await.json();
    assert_eq!(page["title"], "Air in Springfield", "{page}");
    assert_eq!(page["grid_m"], 0);
    sorted_names(&page["sites"])
}

fn check_state_is_rejected(sandbox: &TestSandbox, message: &str) {
    for command in ["up --detach", "node --id A"] {
        check_is_rejected(sandbox, "state", command, message);
    }
}

/// Checks that a command fails with `message`, and leaves `directory` as it was.
fn check_is_rejected(sandbox: &TestSandbox, directory: &str, command: &str, message: &str) {
    let before = contents(&sandbox.path(directory));
    let arguments: Vec<&str> = command.split(' ').collect();
    sandbox.run_expecting(&arguments, 1, &[message]);
    assert!(contents(&sandbox.path(directory)) == before, "`{command}` has changed the {directory}");
}

fn releases_dir() -> PathBuf {
    project_dir().join("tests/releases")
}

fn releases() -> Vec<String> {
    let entries = fs::read_dir(releases_dir()).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let releases: Vec<String> = names.filter(|name| name.starts_with(|first: char| first.is_ascii_digit())).collect();
    assert!(releases.contains(&OLDEST_RELEASE.to_owned()), "{releases:?}");
    releases
}

/// Returns a sandbox with the files of a release, whose configuration replaces the shipped one.
fn copy_of(release: &str) -> TestSandbox {
    println!("release {release}");
    let sandbox = TestSandbox::new("embedded.json");
    let source = releases_dir().join(release);
    for (path, content) in contents(&source) {
        let target = sandbox.path(path.strip_prefix(&source).unwrap().to_str().unwrap());
        match content {
            Some(bytes) => fs::write(target, bytes).unwrap(),
            None => fs::create_dir(target).unwrap(),
        }
    }
    sandbox
}

/// Returns all files below `dir` with their bytes, and all directories with `None`.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let content = path.is_file().then(|| fs::read(&path).unwrap());
        found.insert(path, content);
    }
    found
}

/// Returns the result of a statement as lines of CSV, without the header.
#[track_caller]
fn rows(sandbox: &TestSandbox, statement: &str) -> Vec<String> {
    sandbox.run_expecting(&["sql", statement, "--format", "csv"], 0, &[]).lines().skip(1).map(str::to_owned).collect()
}

fn run_json(sandbox: &TestSandbox, arguments: &[&str]) -> Value {
    serde_json::from_str(&sandbox.run_expecting(arguments, 0, &[])).unwrap()
}

fn sorted_names(list: &Value) -> Vec<String> {
    let items = list.as_array().unwrap();
    let mut names: Vec<String> = items.iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}
