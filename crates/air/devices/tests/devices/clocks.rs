//! Tests the decisions about clocks. All times are in minutes.

use std::time::Duration;

use overlay_devices::clocks::{
    CLOCKS_MAX, CLOCKS_PER_DEVICE_MAX, Clocks, Correction, Delivery, Now, Sample, StoredClocks,
};

use crate::ARRIVAL_NS;

const MINUTE_NS: i64 = 60_000_000_000;

struct Node {
    clocks: Clocks,
    now: Now,
    delivery: Delivery,
}

impl Node {
    /// Starts a node with which the `right` devices agreed before its clock moved by `step`.
    fn restarted(right: &[&str], step: i64) -> Node {
        let now = Now { unix_ns: ARRIVAL_NS, uptime: Duration::ZERO };
        let mut node = Node { clocks: Clocks::new(StoredClocks::default(), now), now, delivery: Delivery::Immediate };
        for device in right {
            node.send(device, Some(0));
        }
        node.now.unix_ns += step * MINUTE_NS;
        node.clocks = Clocks::new(node.clocks.stored(), node.now);
        node
    }

    fn wait(&mut self, minutes: u32) {
        self.now.unix_ns += i64::from(minutes) * MINUTE_NS;
        self.now.uptime += Duration::from_secs(60) * minutes;
        self.clocks.advance(self.now);
    }

    /// Returns the stored time of a reading. Like `lead`, it is relative to the node's clock.
    fn send(&mut self, device: &str, lead: Option<i64>) -> i64 {
        let arrival_ns = self.now.unix_ns;
        let stated_ns = lead.map(|lead| arrival_ns + lead * MINUTE_NS);
        let correction = self.clocks.observe(device, "", Sample { stated_ns, arrival_ns, delivery: self.delivery });
        (correction.apply(stated_ns.unwrap_or(arrival_ns), arrival_ns) - arrival_ns) / MINUTE_NS
    }

    /// Sends the readings of the device `a` at an interval, and returns the stored time of the last.
    fn series(&mut self, interval: u32, leads: [i64; 4]) -> i64 {
        leads.map(|lead| {
            self.wait(interval);
            self.send("a", Some(lead))
        })[3]
    }

    /// Returns the error of the node, and the number of wrong devices.
    fn verdict(&self) -> (Option<i64>, usize) {
        (self.clocks.node_error().map(|error| error.offset_ns / MINUTE_NS), self.clocks.wrong_clocks().len())
    }
}

#[test]
fn only_a_lead_or_a_steady_delay_is_a_wrong_clock() {
    for (delivery, interval, leads, stored, wrong) in [
        (Delivery::Immediate, 2, [10; 4], 10, 0),
        (Delivery::Immediate, 2, [0, 0, 0, 11], 0, 1),
        (Delivery::Immediate, 2, [120, 120, 120, 1], 1, 0),
        (Delivery::Immediate, 2, [-300; 4], 0, 1),
        (Delivery::Buffered, 2, [-300; 4], -300, 1),
        (Delivery::Replayed, 2, [-300; 4], -300, 0),
        (Delivery::Immediate, 2, [-300, -290, -280, -270], -270, 0),
        (Delivery::Immediate, 2, [-300, -302, -304, -306], -306, 0),
        // A fast clock stops, is set back, sends its backlog in reverse, or was wrong only once.
        (Delivery::Immediate, 2, [120, 118, 116, 114], 0, 1),
        (Delivery::Buffered, 3, [120, 60, 60, 60], 0, 1),
        (Delivery::Buffered, 3, [120, -3, -5, -3], -3, 0),
        (Delivery::Buffered, 0, [120, 80, 40, 0], -120, 1),
        (Delivery::Buffered, 2, [0, 0, 9000, -3], -3, 0),
        (Delivery::Immediate, 60, [-61; 4], -61, 0),
    ] {
        let mut node = Node { delivery, ..Node::restarted(&[], 0) };
        assert_eq!(node.series(interval, leads), stored, "{delivery:?} {leads:?}");
        assert_eq!(node.verdict(), (None, wrong), "{delivery:?} {leads:?}");
    }
}

#[test]
fn backlog_of_a_fast_clock_keeps_its_age_after_a_restart() {
    for delivery in [Delivery::Immediate, Delivery::Buffered, Delivery::Replayed] {
        let mut node = Node::restarted(&[], 0);
        node.send("a", Some(120));
        assert_eq!(node.clocks.stored(), StoredClocks::default(), "the node's own clock is unconfirmed");
        node.wait(60);
        node.clocks = Clocks::new(node.clocks.stored(), node.now);
        node.now.unix_ns += 300 * MINUTE_NS;
        node.wait(0);
        node.delivery = delivery;
        for age in (0..300).rev() {
            assert_eq!((node.send("a", Some(120 - age)), node.verdict()), (-age, (None, 1)), "{delivery:?}");
        }
    }
}

#[test]
fn new_lead_moves_a_whole_message_unless_the_clock_has_jumped() {
    for (stated, stored) in [([-60, 0, 60, 120], [-180, -120, -60, 0]), ([-6, -4, 118, 120], [-6, -4, -2, 0])] {
        let times_ns = stated.map(|minutes: i64| minutes * MINUTE_NS);
        let correction = Correction::Device(120 * MINUTE_NS).extended_to(times_ns.into_iter());
        assert_eq!(times_ns.map(|time_ns| correction.apply(time_ns, 0) / MINUTE_NS), stored);
    }
}

#[test]
fn references_outvote_the_node_until_its_clock_is_set() {
    let mut node = Node::restarted(&["a", "b"], 0);
    assert_eq!([node.send("a", Some(500)), node.send("untimed", None)], [500, 0]);
    assert_eq!([node.send("b", Some(500)), node.send("untimed", None)], [500, 500]);
    node.send("same machine", Some(0));
    node.wait(600);
    assert_eq!((node.verdict(), node.clocks.is_trusted()), ((Some(500), 0), false));
    node.now.unix_ns += 500 * MINUTE_NS;
    node.wait(0);
    assert_eq!((node.verdict(), node.clocks.is_trusted()), ((None, 0), false));
    node.send("a", Some(0));
    assert!(node.clocks.is_trusted());
}

#[test]
fn one_reference_counts_for_an_hour_unless_a_device_agrees() {
    let mut node = Node::restarted(&["a"], 500);
    assert_eq!((node.series(2, [-500; 4]), node.verdict()), (-500, (Some(-500), 0)));
    assert_eq!((node.series(15, [-500; 4]), node.verdict()), (0, (None, 1)));

    let mut node = Node::restarted(&["a"], 0);
    node.send("b", Some(0));
    assert_eq!((node.send("a", Some(500)), node.verdict()), (0, (None, 1)));

    let mut node = Node::restarted(&["a"], 0);
    node.series(2, [0; 4]);
    assert_eq!((node.send("a", Some(500)), node.verdict()), (0, (None, 1)));
}

#[test]
fn a_start_in_the_past_is_noticed_without_a_message() {
    let mut node = Node::restarted(&["a"], -500);
    assert_eq!((node.verdict(), node.send("new", Some(600))), ((Some(500), 0), 600));
    node.wait(60);
    assert_eq!(node.verdict(), (None, 1));
    node.wait(23 * 60);
    node.clocks.retain(|_| true);
    assert_eq!(node.verdict(), (None, 0));
}

#[test]
fn clocks_beyond_the_limits_are_corrected_but_not_remembered() {
    let mut clocks = Node::restarted(&[], 0).clocks;
    let sample = Sample { stated_ns: Some(2 * ARRIVAL_NS), arrival_ns: ARRIVAL_NS, delivery: Delivery::Immediate };
    for device in 1..=CLOCKS_MAX / CLOCKS_PER_DEVICE_MAX + 1 {
        for site in 0..=CLOCKS_PER_DEVICE_MAX {
            assert_eq!(clocks.observe(&device.to_string(), &site.to_string(), sample), Correction::Device(ARRIVAL_NS));
        }
        assert_eq!(clocks.wrong_clocks().len(), CLOCKS_MAX.min(device * CLOCKS_PER_DEVICE_MAX));
    }
    clocks.advance(Now { unix_ns: ARRIVAL_NS + 1440 * MINUTE_NS, uptime: Duration::from_secs(86_400) });
    clocks.retain(|_| true);
    clocks.observe("1", "new", Sample { arrival_ns: ARRIVAL_NS + 1440 * MINUTE_NS, ..sample });
    assert_eq!(clocks.wrong_clocks().len(), 1);
}
