//! Tests how deadlines affect which queries start, expire or are rejected.

use super::*;

#[test]
fn query_does_not_start_after_its_deadline() {
    let mut admission = strict_admission(5, 1, 1);
    for (id, deadline) in [(1, at(100)), (2, at(10)), (3, at(20)), (4, at(10))] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), deadline, at(0)), Ok(None));
    }
    assert_eq!(start_all(&mut admission, at(0)), [1]);
    assert_eq!(admission.remove_expired(at(9)), []);
    assert!(admission.finish(QueryId(1), at(10)));
    assert_eq!(start_all(&mut admission, at(10)), [3]);
    let expired = |id| ExpiredQuery { id: QueryId(id), rejection: None };
    assert_eq!(admission.remove_expired(at(10)), [expired(2), expired(4)]);
    assert_eq!(admission.counters().queued, 0);
    let rejection = admission.offer(QueryId(5), share("pink", 1), at(10), at(10)).expect_err("the deadline has passed");
    assert_eq!(
        rejection,
        AdmissionRejection::DeadlineCannotBeMet {
            needed: secs(0),
            left: secs(0),
            retry_after: Duration::from_millis(100)
        }
    );
}

#[test]
fn evicts_query_that_can_no_longer_meet_its_deadline() {
    let mut admission = strict_admission(5, 1, 1);
    for (id, flow, deadline) in [(1, "green", at(100)), (2, "green", at(19)), (3, "pink", at(11)), (4, "green", at(20))]
    {
        assert_eq!(admission.offer(QueryId(id), share(flow, 1), deadline, at(0)), Ok(None));
    }
    assert_eq!(start_all(&mut admission, at(0)), [1]);
    assert!(admission.finish(QueryId(1), at(10)));
    // Green's queries take 10 s, but query 2 has only 9 s left. There is no estimate for pink.
    let rejection =
        AdmissionRejection::TooLate { left: secs(9), least: Duration::from_millis(9_500), retry_after: secs(10) };
    assert_eq!(admission.remove_expired(at(10)), [ExpiredQuery { id: QueryId(2), rejection: Some(rejection) }]);
    assert_eq!(admission.counters().flows[&team("green")].displaced, 1);
    assert_eq!(start_all(&mut admission, at(10)), [3]);
    assert!(admission.finish(QueryId(3), at(10)));
    assert_eq!(start_all(&mut admission, at(10)), [4]);
}

/// A team's earlier long queries must not cause its queries with short timeouts to be rejected.
#[test]
fn estimate_is_capped_at_half_the_timeout() {
    let mut admission = strict_admission(9, 2, 2);
    let mut now = at(0);
    for id in 0..4 {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
        assert_eq!(start_all(&mut admission, now), [id]);
        now += secs(30);
        assert!(admission.finish(QueryId(id), now));
    }
    for id in 4..6 {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
    }
    assert_eq!(start_all(&mut admission, now), [4, 5]);
    // Query 6 fits in its 40 s timeout: it needs 18.75 s to wait (15 s plus 25%) and 20 s to run (half the timeout).
    // With the uncapped estimate of 30 s, it would be rejected.
    assert_eq!(admission.offer(QueryId(6), share("green", 1), now + secs(40), now), Ok(None));
    assert_eq!(admission.offer(QueryId(7), share("green", 1), now + secs(600), now), Ok(None));
    now += secs(15);
    assert!(admission.finish(QueryId(4), now));
    assert_eq!(start_all(&mut admission, now), [6], "25 s and 585 s are both enough, so arrival order decides");
}

#[test]
fn prefers_queries_that_are_likely_to_meet_their_deadline() {
    let mut admission = strict_admission(5, 1, 1);
    let mut now = at(0);
    for (id, service_seconds) in [(1, 2), (2, 4), (3, 6), (4, 8)] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), NEVER, now), Ok(None));
        assert_eq!(start_all(&mut admission, now), [id]);
        now += secs(service_seconds);
        assert!(admission.finish(QueryId(id), now));
    }
    // The 98th percentile is 8 s and the 25th percentile is 2 s.
    assert_eq!(admission.offer(QueryId(5), share("green", 1), NEVER, now), Ok(None));
    for (id, timeout) in [(6, 13), (7, 21), (8, 27)] {
        assert_eq!(admission.offer(QueryId(id), share("green", 1), now + secs(timeout), now), Ok(None), "{id}");
    }
    assert_eq!(start_all(&mut admission, now), [5]);
    now += secs(7);
    assert!(admission.finish(QueryId(5), now));
    // The queued queries have 6 s, 14 s and 20 s left.
    assert_eq!(start_all(&mut admission, now), [7]);
    now += secs(13);
    assert!(admission.finish(QueryId(7), now));
    // Query 6 has expired. Query 8 has 7 s left, which may be enough.
    assert_eq!(start_all(&mut admission, now), [8]);
    assert_eq!(admission.remove_expired(now), [ExpiredQuery { id: QueryId(6), rejection: None }]);
}

#[test]
fn rejects_unmeetable_deadline_once_service_times_are_known() {
    let mut admission = strict_admission(5, 2, 2);
    for (id, deadline) in [(1, at(5)), (2, at(5)), (3, at(8))] {
        assert_eq!(
            admission.offer(QueryId(id), share("green", 1), deadline, at(0)),
            Ok(None),
            "there is no estimate yet"
        );
    }
    start_all(&mut admission, at(0));
    admission.finish(QueryId(1), at(4));
    assert_eq!(start_all(&mut admission, at(4)), [3]);
    // Two queries of 4 s each are running and none is queued, so the next arrival waits about 2 s.
    let rejection = admission.offer(QueryId(4), share("green", 1), at(5), at(4)).expect_err("1 s is too short");
    // The estimate adds 25% to the wait, plus 0.5 s to run.
    assert_eq!(
        rejection,
        AdmissionRejection::DeadlineCannotBeMet { needed: secs(3), left: secs(1), retry_after: secs(2) }
    );
    assert_eq!(
        rejection.to_string(),
        "the query may need 3000 ms to wait and run, but its deadline is in 1000 ms; increase the timeout or \
         retry later"
    );
    // The query needs 2.5 s to wait, plus 4 s or half its timeout to run, whichever is less.
    assert!(admission.offer(QueryId(4), share("green", 1), at(8), at(4)).is_err(), "4 s is also too short");
    assert_eq!(admission.offer(QueryId(4), share("green", 1), at(9), at(4)), Ok(None));
    let counters = admission.counters();
    assert_eq!(
        (counters.mean_service_time, counters.queue_times.p50, counters.queue_times.p99),
        (Some(secs(4)), Some(secs(0)), Some(secs(4)))
    );
    assert_eq!(counters.flows[&team("green")].rejected, 2);
}
