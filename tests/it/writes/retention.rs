//! Tests that rows expire on time, and never because of a wrong clock.

use std::time::Duration;

use overlay_cluster::tables::IdempotencyKey;
use overlay_transport::services::TableWrite;

use super::scripted_cluster::ScriptedCluster;

const YEAR_H: i64 = 365 * 24;

/// Returns the rows and the number of paused tables, once the Leader has had time to act.
fn settled(cluster: &mut ScriptedCluster) -> (String, u32) {
    cluster.advance(12);
    let metrics = cluster.call("a", async |client| client.metrics(Duration::from_secs(5)).await.unwrap());
    (cluster.rows("t"), metrics.tables_retention_paused)
}

#[test]
#[ignore = "long"]
fn the_clock_of_the_leader_does_not_decide() {
    let mut cluster = ScriptedCluster::start(&["a", "b", "c"], "majority");
    cluster.write("a", &[(160, 'a', 1), (0, 'b', 1)]);
    cluster.retain("7d");
    for hours in [24, YEAR_H] {
        cluster.set_clocks(&["a"], hours);
        assert_eq!(settled(&mut cluster), ("a1 b1".into(), 0));
        cluster.retain("7d");
        cluster.write("a", &[(160, 'a', 1)]);
    }
    cluster.set_clocks(&["a"], -YEAR_H);
    cluster.set_clocks(&["b", "c"], 24);
    cluster.advance(60);
    assert_eq!(settled(&mut cluster), ("b1".into(), 0));
    cluster.set_clocks(&["a", "b", "c"], YEAR_H);
    assert_eq!(settled(&mut cluster), ("b1".into(), 1));
}

#[test]
fn a_jump_pauses_until_the_clock_returns_or_the_operator_confirms() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    cluster.write("a", &[(160, 'a', 1), (0, 'b', 1)]);
    cluster.retain("7d");
    cluster.set_clocks(&["a"], YEAR_H);
    cluster.restart("a");
    cluster.write("a", &[(0, 'c', 1)]);
    assert_eq!(settled(&mut cluster), ("a1 b1 c1".into(), 1));
    cluster.set_clocks(&["a"], 0);
    assert_eq!(settled(&mut cluster), ("a1 b1 c1".into(), 0));
    cluster.set_clocks(&["a"], 73);
    assert_eq!(settled(&mut cluster), ("a1 b1 c1".into(), 1));
    cluster.retain("7d");
    assert_eq!(settled(&mut cluster), ("b1 c1".into(), 0));
}

#[test]
fn rows_of_a_yearly_partition_expire_and_remain_in_the_history() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    cluster.write("a", &[(7200, 'a', 1), (167, 'b', 1), (100, 'c', 1), (0, 'd', 1)]);
    cluster.write("a", &[(0, 'e', 1)]);
    cluster.retain("7d");
    assert_eq!([cluster.rows("t@2"), cluster.rows("t")], ["a1 b1 c1 d1 e1", "b1 c1 d1 e1"]);
    for (hours, before, expected) in [(9, "t@3", ["b1 c1 d1 e1", "c1 d1 e1"]), (9 + 71, "t@4", ["c1 d1 e1", "d1 e1"])] {
        cluster.set_clocks(&["a"], hours);
        cluster.restart("a");
        assert_eq!([cluster.rows(before), cluster.rows("t")], expected);
    }
}

#[test]
fn keys_and_file_digests_expire_with_their_rows() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    cluster.has_key = false;
    let key =
        |digest| move |request: &mut TableWrite| request.idempotency_key = Some(IdempotencyKey { digest, content: 0 });
    let load = |cluster: &mut ScriptedCluster| {
        cluster.write_with("a", &[(200, 'a', 1)], key(1)).unwrap();
        cluster.write_with("a", &[(0, 'b', 1)], key(2)).unwrap();
        cluster.write_with("a", &[(200, 'c', 1)], |request| request.sources = [1].into()).unwrap();
        cluster.write_with("a", &[(0, 'd', 1)], |request| request.sources = [2].into()).unwrap();
        cluster.write_with("a", &[(200, 'e', 1), (0, 'g', 1)], key(3))
    };
    load(&mut cluster).unwrap();
    cluster.restart("a");
    cluster.retain("7d");
    assert_eq!(cluster.write_with("a", &[(200, 'a', 1)], key(1)).unwrap_err().reason_code(), "INVALID_ROWS");
    cluster.retain("off");
    assert!(load(&mut cluster).unwrap_err().message.contains("some of its rows have expired"));
    assert_eq!(cluster.rows("t"), "a1 b1 c1 d1 g1");
}
