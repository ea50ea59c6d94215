//! Who is in time: what starts, what waits in vain, and what is refused because it could not end.

use super::*;

#[test]
fn a_query_does_not_start_after_its_deadline() {
    let mut admission = strict(5, 1, 1);
    for (id, deadline) in [(1, at(100)), (2, at(10)), (3, at(20)), (4, at(10))] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), deadline, at(0)), Ok(None));
    }
    assert_eq!(drain(&mut admission, at(0)), [1]);
    assert_eq!(admission.expired(at(9)), []);
    assert!(admission.finish(QueryId(1), at(10)));
    assert_eq!(drain(&mut admission, at(10)), [3]);
    let over = |id| ExpiredQuery { id: QueryId(id), why: None };
    assert_eq!(admission.expired(at(10)), [over(2), over(4)]);
    assert_eq!(admission.counters().queued, 0);
    let refused = admission.offer(QueryId(5), share("pink", 1), at(10), at(10)).expect_err("too late");
    assert_eq!(
        refused,
        Refusal::DeadlineCannotBeMet { needed: s(0), left: s(0), retry_after: Duration::from_millis(100) }
    );
}

#[test]
fn a_query_that_waited_too_long_to_end_in_time_does_not_start() {
    let mut admission = strict(5, 1, 1);
    for (id, flow, deadline) in [(1, "green", at(100)), (2, "green", at(19)), (3, "pink", at(11)), (4, "green", at(20))]
    {
        assert_eq!(admission.offer(QueryId(id), share(flow, 1), deadline, at(0)), Ok(None));
    }
    assert_eq!(drain(&mut admission, at(0)), [1]);
    assert!(admission.finish(QueryId(1), at(10)));
    // One of green takes 10 s: 2 has one less. Of pink nobody knows.
    let why = Refusal::TooLate { left: s(9), least: Duration::from_millis(9_500), retry_after: s(10) };
    assert_eq!(admission.expired(at(10)), [ExpiredQuery { id: QueryId(2), why: Some(why) }]);
    assert_eq!(admission.counters().flows[&team("green")].displaced, 1);
    assert_eq!(drain(&mut admission, at(10)), [3]);
    assert!(admission.finish(QueryId(3), at(10)));
    assert_eq!(drain(&mut admission, at(10)), [4]);
}

/// What a team's giants take says nothing of its queries that were given little time.
#[test]
fn giants_of_a_team_do_not_speak_for_its_small_queries() {
    let mut admission = strict(9, 2, 2);
    let mut now = at(0);
    for id in 0..4 {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
        assert_eq!(drain(&mut admission, now), [id]);
        now += s(30);
        assert!(admission.finish(QueryId(id), now));
    }
    for id in 4..6 {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
    }
    assert_eq!(drain(&mut admission, now), [4, 5]);
    // 15 s to wait or a quarter more, then at most half of what it was given: that fits. A giant's 30 s would not.
    assert_eq!(admission.offer(QueryId(6), share("green", 1), now + s(40), now), Ok(None));
    assert_eq!(admission.offer(QueryId(7), share("green", 1), now + s(600), now), Ok(None));
    now += s(15);
    assert!(admission.finish(QueryId(4), now));
    assert_eq!(drain(&mut admission, now), [6], "25 s left will do as well as 585");
}

#[test]
fn who_will_end_in_time_starts_before_who_only_may() {
    let mut admission = strict(5, 1, 1);
    let mut now = at(0);
    for (id, service) in [(1, 2), (2, 4), (3, 6), (4, 8)] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
        assert_eq!(drain(&mut admission, now), [id]);
        now += s(service);
        assert!(admission.finish(QueryId(id), now));
    }
    // Nearly all end within 8 s, one in four within 2.
    assert_eq!(admission.offer(QueryId(5), share("green", 1), NEVER, now), Ok(None));
    for (id, left) in [(6, 13), (7, 21), (8, 27)] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), now + s(left), now), Ok(None), "{id}");
    }
    assert_eq!(drain(&mut admission, now), [5]);
    now += s(7);
    assert!(admission.finish(QueryId(5), now));
    // 6 s, 14 s and 20 s are left.
    assert_eq!(drain(&mut admission, now), [7]);
    now += s(13);
    assert!(admission.finish(QueryId(7), now));
    // The time of one is over, the other has 7 s left, which may do.
    assert_eq!(drain(&mut admission, now), [8]);
    assert_eq!(admission.expired(now), [ExpiredQuery { id: QueryId(6), why: None }]);
}

#[test]
fn a_deadline_that_cannot_be_met_is_refused_once_times_are_known() {
    let mut admission = strict(5, 2, 2);
    for (id, deadline) in [(1, at(5)), (2, at(5)), (3, at(8))] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), deadline, at(0)), Ok(None), "nothing is known yet");
    }
    drain(&mut admission, at(0));
    admission.finish(QueryId(1), at(4));
    assert_eq!(drain(&mut admission, at(4)), [3]);
    // 4 s each, two run, nobody waits: the next to arrive waits about 2 s.
    let refused = admission.offer(QueryId(4), share("green", 1), at(5), at(4)).expect_err("1 s is too short");
    // With a quarter more, and half a second to run.
    assert_eq!(refused, Refusal::DeadlineCannotBeMet { needed: s(3), left: s(1), retry_after: s(2) });
    assert_eq!(refused.to_string(), "it may take 3000 ms until it ends, but 1000 ms are left until the deadline");
    // It would start after 2 s, or a quarter more, and run for 4, or half of its time if that is less.
    assert!(admission.offer(QueryId(4), share("green", 1), at(8), at(4)).is_err(), "4 s are too short as well");
    assert_eq!(admission.offer(QueryId(4), share("green", 1), at(9), at(4)), Ok(None));
    let counters = admission.counters();
    assert_eq!(
        (counters.service_average, counters.waits.p50, counters.waits.p99),
        (Some(s(4)), Some(s(0)), Some(s(4)))
    );
    assert_eq!(counters.flows[&team("green")].refused, 2);
}
