//! An overlay that is broken on purpose answers right all the same, and shows what was done to it.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::csv_text::{self, assert_same};
use crate::support::program::{Place, eventually};

/// The state of a node as the Leader tells it.
fn state(place: &Place, id: &str) -> String {
    let status: Value = serde_json::from_str(&place.run(&["status", "--format", "json"]).text()).expect("JSON");
    let members = status["members"].as_array().expect("members");
    let member = members.iter().find(|member| member["process_id"] == id).expect("a member");
    member["state"].as_str().expect("a state").to_owned()
}

#[test]
fn what_is_broken_on_purpose_is_seen_and_mended() {
    let place = Place::with_data_and("one_host.json", |config| {
        config["lessons"] = json!(true);
        config["replicas"] = json!(2);
    });
    let up = place.up(&[]);
    let expected = csv_text::select(&place.data_set(), |_| true);
    let check_whole = |what| {
        let answer = place.check(&["query", "--format", "csv"], 0, &[]);
        assert_same(&csv_text::answer(&answer), &expected, what);
    };

    place.check(&["cut", "B-A"], 0, &[]);
    eventually("the link is down", || {
        place.check(&["peers", "--format", "csv"], 0, &[]).contains("A,B,configured,down").then_some(())
    });
    check_whole("A and B are cut off from each other");
    assert!(place.check(&["peers"], 0, &[]).contains("on purpose: A-B cut; `overlay"));
    assert!(place.run(&["doctor"]).text().contains("on purpose: A-B cut"));

    let delay = Duration::from_millis(400);
    let quick = place.run(&["query", "--limit", "1", "--from", "20200821"]).took;
    assert!(place.check(&["slow", "E", "400ms"], 0, &[]).contains("400 ms late"));
    eventually("E is slow", || {
        // Days of pink are behind E now.
        let slow = place.run(&["query", "PM2.5", "--from", "20200821", "--format", "csv"]);
        slow.check(0, &[]);
        (slow.took >= delay).then_some(())
    });
    assert!(quick < delay, "{quick:?}");

    place.check(&["pause", "C"], 0, &[]);
    eventually("nobody hears C", || (state(&place, "C") != "ready").then_some(()));
    check_whole("C stands still");
    let healed = place.check(&["heal"], 0, &[]);
    assert!(healed.contains("before: A-B cut, C paused, E 400 ms late"), "{healed}");
    place.check_ready();
    assert!(!place.check(&["peers"], 0, &[]).contains("on purpose"));

    // Alone, the Leader looks for a way of its own.
    place.check(&["cut", "A-B"], 0, &[]);
    place.check(&["cut", "A-E"], 0, &[]);
    eventually("A has adopted a link", || {
        place.run(&["peers", "--format", "csv"]).text().contains(",adopted,up,A ").then_some(())
    });
    eventually("an answer", || (place.run(&["query", "--format", "csv"]).code == Some(0)).then_some(()));
    check_whole("A has no link of the configuration");
    place.check(&["heal"], 0, &[]);
    place.check_ready();

    // The next one leads while A is silent, and the client goes to it.
    place.check(&["pause", "A"], 0, &[]);
    let asked = place.run(&["query", "--format", "csv"]);
    asked.check(0, &[]);
    assert_same(&csv_text::answer(&asked.text()), &expected, "A stands still");
    place.check(&["resume", "A"], 0, &[]);
    place.check_ready();

    let pid = place.pid("F");
    place.check(&["kill", "F"], 0, &[]);
    check_whole("F is dead");
    place.check(&["kill", "F"], 1, &["F does not run"]);
    assert!(place.check(&["heal"], 0, &[]).contains("F does not run"));
    place.check(&["restart", "F"], 0, &[]);
    place.check_ready();
    assert_ne!(place.pid("F"), pid);
    place.check(&["cut", "A-X"], 2, &["no process \"X\""]);
    place.check(&["slow", "A", "soon"], 2, &["200ms"]);
    place.check(&["down"], 0, &[]);
    up.end();

    place.change(|config| drop(config.as_object_mut().expect("an object").remove("lessons")));
    place.check(&["kill", "A"], 2, &["lessons are off"]);
}
