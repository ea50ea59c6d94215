//! What the programs of one host hand each other, as a person sees it.

use rustix::process::Signal;
use serde_json::json;

use crate::support::csv_text::{self, UTC};
use crate::support::program::{Place, eventually};

#[test]
fn a_repeated_query_is_answered_from_shared_memory_even_while_the_leader_stands_still() {
    let place = Place::with_data("one_host.json");
    place.check(&["host-cache"], 4, &["no host cache", "--host-cache 256MiB"]);
    place.check(&["up", "--host-cache", "much"], 2, &["--host-cache", "512MiB"]);
    let up = place.up(&["--host-cache", "32MiB"]);
    eventually("all links take sockets", || {
        (place.check(&["peers"], 0, &[]).matches("Unix socket").count() == 6).then_some(())
    });
    assert!(place.run(&["doctor"]).text().contains("host cache: 0 B of 32.0 MiB"));
    let query = ["query", "PM2.5", "5", "35"];
    let first = place.check(&query, 0, &["scanned"]);
    assert_eq!(place.check(&query, 0, &["; cached"]), first);
    place.signal("A", Signal::STOP);
    assert_eq!(
        place.check(&[&query[..], &["--max-age-ms", "60000", "--timeout", "1"]].concat(), 0, &["; cached"]),
        first
    );
    place.signal("A", Signal::CONT);
    let nothing = ["sql", "SELECT utc FROM observations WHERE aqi < -5"];
    assert_eq!([place.check(&nothing, 0, &["scanned"]), place.check(&nothing, 0, &["cached"])], ["utc\n", "utc\n"]);
    assert!(place.check(&["host-cache"], 0, &[]).contains("answer"));
    place.check(&["host-cache", "clear"], 0, &[]);
    place.check(&query, 0, &["scanned"]);
    up.terminate();
    assert_eq!(std::fs::read_dir(place.config().state_dir.join("host")).unwrap().count(), 0);
}

#[test]
fn tz_selects_local_days_with_the_host_cache_and_locally() {
    let place = Place::with_data("one_host.json");
    let _up = place.up(&["--host-cache", "32MiB"]);
    let by_range = ["query", "--from", "2020-08-20", "--to", "2020-08-20", "--columns", "utc"];
    let by_sql = ["sql", "SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'"];
    for (zone, offset, day) in [
        ("UTC", "Z", "2020-08-20T00".."2020-08-21T00"),
        ("America/Los_Angeles", "-07:00", "2020-08-20T07".."2020-08-21T07"),
    ] {
        let count = csv_text::select(&place.data_set(), |row| day.contains(&row[UTC].as_str())).len();
        for query in [&by_range[..], &by_sql] {
            for (flags, footer) in [(&[][..], &[][..]), (&[], &["cached"]), (&["--local"], &[])] {
                let text = place.check(&[query, &["--tz", zone], flags].concat(), 0, footer);
                let times: Vec<&str> = text.lines().skip(1).collect();
                assert_eq!(times.len(), count, "{query:?} {zone} {flags:?}");
                assert!(
                    times.iter().all(|time| time.starts_with("2020-08-20T") && time.ends_with(offset)),
                    "{times:?}"
                );
            }
        }
    }
    place.check(&["sql", "--tz", "Los Angeles", "SELECT 1"], 2, &["did you mean America/Los_Angeles?"]);
}

#[test]
fn without_sockets_everything_goes_over_tcp() {
    let place = Place::with_data_and("one_host.json", |config| config["unix_sockets"] = json!(false));
    let _up = place.up(&[]);
    let peers = place.check(&["peers"], 0, &[]);
    assert!(peers.contains("TCP: no socket") && !peers.contains("Unix"), "{peers}");
    place.check(&["query", "PM2.5", "5", "35"], 0, &["scanned"]);
}
