//! Tests the host cache and Unix sockets, which connect the processes of one host, through the CLI.

use serde_json::json;

use crate::support::csv_text::{self, UTC};
use crate::support::program::{Signal, TestSandbox, eventually};

#[test]
#[cfg_attr(windows, ignore = "needs the host cache")]
fn host_cache_serves_repeated_query_while_leader_is_paused() {
    let sandbox = TestSandbox::with_data("one_host.json");
    sandbox.run_expecting(&["host-cache"], 4, &["no host cache", "--host-cache 256MiB"]);
    sandbox.run_expecting(&["up", "--host-cache", "much"], 2, &["--host-cache", "512MiB"]);
    let up = sandbox.up(&["--host-cache", "32MiB"]);
    eventually("all links use Unix sockets", || {
        (sandbox.run_expecting(&["peers"], 0, &[]).matches("Unix socket").count() == 6).then_some(())
    });
    assert!(sandbox.run(&["doctor"]).stdout_text().contains("host cache: 0 B of 32.0 MiB"));
    let query = ["query", "PM2.5", "5", "35"];
    let first_output = sandbox.run_expecting(&query, 0, &["scanned"]);
    assert_eq!(sandbox.run_expecting(&query, 0, &["; cached"]), first_output);
    sandbox.signal("A", Signal::Pause);
    assert_eq!(
        sandbox.run_expecting(&[&query[..], &["--max-age-ms", "60000", "--timeout", "1"]].concat(), 0, &["; cached"]),
        first_output
    );
    sandbox.signal("A", Signal::Resume);
    let empty_query = ["sql", "SELECT utc FROM observations WHERE aqi < -5"];
    assert_eq!(
        [sandbox.run_expecting(&empty_query, 0, &["scanned"]), sandbox.run_expecting(&empty_query, 0, &["cached"])],
        ["utc\n", "utc\n"]
    );
    assert!(sandbox.run_expecting(&["host-cache"], 0, &[]).contains("answer"));
    sandbox.run_expecting(&["host-cache", "clear"], 0, &[]);
    sandbox.run_expecting(&query, 0, &["scanned"]);
    up.terminate();
    assert_eq!(std::fs::read_dir(sandbox.config().state_dir.join("host")).unwrap().count(), 0);
}

#[test]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
fn tz_selects_local_days_with_the_host_cache_and_locally() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let _up = sandbox.up(&["--host-cache", "32MiB"]);
    let range_query = ["query", "--from", "2020-08-20", "--to", "2020-08-20", "--columns", "utc"];
    let sql_query = ["sql", "SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'"];
    for (time_zone, offset, day) in [
        ("UTC", "Z", "2020-08-20T00".."2020-08-21T00"),
        ("America/Los_Angeles", "-07:00", "2020-08-20T07".."2020-08-21T07"),
    ] {
        let count = csv_text::select(&sandbox.dataset_dir(), |row| day.contains(&row[UTC].as_str())).len();
        for query in [&range_query[..], &sql_query] {
            for (flags, footer) in [(&[][..], &[][..]), (&[], &["cached"]), (&["--local"], &[])] {
                let text = sandbox.run_expecting(&[query, &["--tz", time_zone], flags].concat(), 0, footer);
                let times: Vec<&str> = text.lines().skip(1).collect();
                assert_eq!(times.len(), count, "{query:?} {time_zone} {flags:?}");
                assert!(
                    times.iter().all(|time| time.starts_with("2020-08-20T") && time.ends_with(offset)),
                    "{times:?}"
                );
            }
        }
    }
    sandbox.run_expecting(&["sql", "--tz", "Los Angeles", "SELECT 1"], 2, &["did you mean America/Los_Angeles?"]);
}

#[test]
fn without_sockets_everything_goes_over_tcp() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| config["unix_sockets"] = json!(false));
    let _up = sandbox.up(&[]);
    let peers = sandbox.run_expecting(&["peers"], 0, &[]);
    assert!(peers.contains("TCP (no socket") && !peers.contains("Unix"), "{peers}");
    sandbox.run_expecting(&["query", "PM2.5", "5", "35"], 0, &["scanned"]);
}
