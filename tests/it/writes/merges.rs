//! Tests the three-way merge of tables that were written on several sides of a network split.

use overlay_client::Client;
use overlay_cluster::tables::{ChangeId, IdempotencyKey};
use overlay_core::api::problem::ProblemKind;
use overlay_transport::objects::{NewAlert, NotificationRequest, ObjectRequest};
use overlay_transport::services::{TableEdit, TableWrite};

use super::scripted_cluster::{Row, ScriptedCluster};

/// Parses rows such as `a1 b2`, which all have the same time.
fn rows(text: &str) -> Vec<Row> {
    text.split(' ').map(|row| (0, row.as_bytes()[0].into(), row[1..].parse().unwrap())).collect()
}

/// Returns the subjects of the problems that merges have caused.
pub async fn merge_problems(client: Client) -> Vec<String> {
    let objects = client.manage_objects(&ObjectRequest::Notifications(NotificationRequest::Show)).await.unwrap();
    let problems = objects.notifications.unwrap().problems.into_iter();
    problems.filter(|problem| problem.kind == ProblemKind::Merge).map(|problem| problem.subject).collect()
}

#[test]
fn updates_of_different_keys_merge_after_many_writes_and_restarts() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    cluster.write_with("a", &rows("a1 b1 c1"), |request| request.tags = ["raw".into()].into()).unwrap();
    cluster.retain("7d");
    cluster.set_isolated("a", true);
    for value in 2..6 {
        cluster.write("a", &[(0, 'a', value)]);
        cluster.write("b", &[(0, 'b', value)]);
    }
    cluster.edit("b", TableEdit::Tag { added: [].into(), removed: ["raw".into()].into() }).unwrap();
    // Files that nothing needs are deleted in this time.
    cluster.advance(80);
    cluster.restart("a");
    cluster.restart("b");
    cluster.write("b", &rows("d1"));
    cluster.set_isolated("a", false);
    assert_eq!(cluster.rows("t"), "a5 b5 c1 d1");
    let entry = cluster.entry();
    assert_eq!((entry.tags, entry.retention), ([].into(), "7d".parse().ok()));
}

#[test]
#[ignore = "long"]
fn sides_that_split_again_merge_against_their_own_ancestor() {
    let mut cluster = ScriptedCluster::start(&["a", "b", "c"], "available");
    cluster.write("a", &rows("a1 b1 c1"));
    cluster.set_isolated("c", true);
    cluster.write("a", &rows("a2 b2"));
    cluster.write("c", &rows("c2"));
    cluster.set_isolated("b", true);
    cluster.write("a", &rows("a3"));
    cluster.write("b", &rows("b1"));
    cluster.advance(80);
    cluster.set_isolated("a", false);
    assert_eq!(cluster.rows("t"), "a3 b1 c2");
}

#[test]
fn later_side_wins_an_edit_beats_a_removal_and_an_undo_brings_back_what_lost() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    cluster.write("a", &rows("a1 b1 c1 d1 e1 g1"));
    cluster.set_isolated("a", true);
    cluster.write_with("a", &rows("a2 b1 c2 d4 h2"), |request| request.replace = true).unwrap();
    cluster.write("b", &rows("b3 c3 d4 g3 h3"));
    cluster.set_isolated("a", false);
    assert_eq!(cluster.rows("t"), "a2 b3 c3 d4 g3 h3");
    assert_eq!(cluster.rows("t@1"), "a1 b1 c1 d1 e1 g1");
    assert_eq!(cluster.rows("t@3"), "a2 b3 c2 d4 h2");
    assert_eq!(cluster.call("a", merge_problems), ["t@4"]);
    cluster.write("a", &rows("z1"));
    cluster.edit("a", TableEdit::Undo(Some(4))).unwrap();
    assert_eq!(cluster.rows("t"), "a2 b3 c2 d4 h2 z1");
    cluster.advance(2);
    assert!(cluster.call("a", merge_problems).is_empty());
}

#[test]
fn merge_does_not_bring_back_a_purged_history() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    cluster.write("a", &rows("a1"));
    cluster.set_isolated("a", true);
    cluster.write("a", &rows("a2"));
    cluster.edit("a", TableEdit::Purge).unwrap();
    cluster.write("b", &rows("b1"));
    cluster.set_isolated("a", false);
    assert_eq!(cluster.rows("t"), "a2 b1");
    assert_eq!(cluster.entry().version_numbered(1), None);
}

#[test]
fn keys_end_with_the_rows_that_a_merge_discards() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    cluster.has_key = false;
    let upload = |cluster: &mut ScriptedCluster, host, text: &str| {
        let key = IdempotencyKey { digest: text.as_bytes()[0].into(), content: 0 };
        let with_key = |request: &mut TableWrite| request.idempotency_key = Some(key);
        cluster.write_with(host, &rows(text), with_key).unwrap();
    };
    upload(&mut cluster, "a", "a1 a1");
    cluster.set_isolated("a", true);
    cluster.write_with("a", &rows("c1"), |request| request.replace = true).unwrap();
    upload(&mut cluster, "b", "b1 a1");
    cluster.set_isolated("a", false);
    assert_eq!(cluster.rows("t"), "a1 b1 c1");
    upload(&mut cluster, "a", "a1 a1");
    upload(&mut cluster, "a", "b1 a1");
    assert_eq!(cluster.rows("t"), "a1 a1 a1 b1 c1");

    cluster.set_isolated("a", true);
    cluster.edit("a", TableEdit::Remove).unwrap();
    upload(&mut cluster, "b", "d1");
    cluster.set_isolated("a", false);
    upload(&mut cluster, "a", "d1");
    assert_eq!(cluster.rows("t"), "a1 a1 a1 b1 c1 d1");
    assert_eq!(cluster.call("a", merge_problems).len(), 1);
    cluster.set_clocks(&["a", "b"], 1);
    cluster.advance(2);
    assert!(cluster.call("a", merge_problems).is_empty(), "it is reported for an hour");
}

#[test]
fn sides_merge_after_one_has_widened_a_column() {
    for (has_key, expected) in [(true, "a2.5 b3 c1 d4"), (false, "a1 a2.5 b1 b3 c1 d4")] {
        let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
        cluster.has_key = has_key;
        cluster.write("a", &rows("a1 b1 c1"));
        cluster.set_isolated("a", true);
        cluster.write("b", &[(0, 'b', 3), (10_000, 'd', 4)]);
        cluster.fraction = ".5";
        cluster.write("a", &rows("a2"));
        cluster.set_isolated("a", false);
        assert_eq!(cluster.rows("t"), expected);
    }
}

#[test]
fn alert_that_both_sides_have_changed_survives_the_split() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    let put_alert = |cluster: &mut ScriptedCluster, host, sql: &str| {
        let alert = NewAlert { sql: Some(sql.to_owned()), ..NewAlert::default() };
        let request = ObjectRequest::AddAlert { name: "smoke".to_owned(), alert };
        cluster.call(host, async move |client| client.manage_objects(&request).await.unwrap());
    };
    put_alert(&mut cluster, "a", "SELECT 1 AS n WHERE false");
    cluster.set_isolated("a", true);
    put_alert(&mut cluster, "b", "SELECT 2 AS n WHERE false");
    cluster.advance(1);
    put_alert(&mut cluster, "a", "SELECT 3 AS n WHERE false");
    cluster.set_isolated("a", false);
    let statements = async |client: Client| {
        let objects = client.manage_objects(&ObjectRequest::List).await.unwrap();
        Vec::from_iter(objects.alerts.into_iter().map(|alert| alert.rule.sql))
    };
    assert_eq!(cluster.call("a", statements), ["SELECT 3 AS n WHERE false"]);
    assert_eq!(cluster.call("a", merge_problems).len(), 1);
    cluster.call("a", async |client| {
        client.edit_table("overlay_alert_smoke", &TableEdit::Undo(None), ChangeId(1000)).await.unwrap()
    });
    assert_eq!(cluster.call("a", statements), ["SELECT 2 AS n WHERE false"]);
}
