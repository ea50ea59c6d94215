//! A Leader that is gone: the next in succession takes queries, with all that is held where it was, and gives way when
//! the first is back.

use std::sync::Arc;

use overlay_client::{Answer, Client};
use overlay_core::PartitionId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_engine::storage::store::HeldPartition;
use overlay_transport::connector::Tcp;
use serde_json::json;

use crate::support::client::{range, read, sql};
use crate::support::cluster::{Cluster, PATIENCE, Setup, until};
use crate::support::oracle::Question;
use crate::support::rows::{assert_same, texts};

/// A client that knows all nodes, as they listen now.
pub fn client(cluster: &Cluster, running: &str) -> Client {
    // The Leader first, then team leaders, then workers: the others are asked in vain.
    Client::among(Arc::new(Tcp), running.chars().map(|id| cluster.node(&id.to_string()).address().to_owned()).collect())
        .with_key(cluster.key())
}

async fn check_whole(cluster: &Cluster, client: &Client, what: &str) {
    let answer = read(client, range(&Question::default())).await.unwrap_or_else(|error| panic!("{what}: {error:?}"));
    assert_same(&answer.rows, &cluster.oracle.answer(&Question::default()), what);
    assert_eq!(answer.footer.state, QueryState::Ready, "{what}");
    let count = read(client, sql("SELECT count(*) FROM observations")).await.expect(what);
    assert_eq!(count.rows, [cluster.oracle.rows.len().to_string()], "{what}");
}

fn held(cluster: &Cluster, ids: &str) -> Vec<(PartitionId, Arc<HeldPartition>)> {
    let stores = ids.chars().map(|id| cluster.node(&id.to_string()).store());
    stores
        .flat_map(|store| store.ids().into_iter().map(|id| (id, store.get(&id).expect("held"))).collect::<Vec<_>>())
        .collect()
}

pub async fn until_led_by(cluster: &Cluster, leader: &str, nodes: &str) {
    until(&format!("{leader} leads"), async || {
        for node in nodes.chars() {
            let seen = cluster.status(&node.to_string()).await.leader;
            if seen != leader.into() {
                return Err(format!("{node} sees {seen}"));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn the_next_in_succession_answers_and_nothing_moves() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let asking = client(&cluster, "ABECDF");
    check_whole(&cluster, &asking, "at first").await;
    let before = held(&cluster, "BCDEF");
    cluster.kill("A");
    // Asked at once, it waits until somebody leads.
    check_whole(&cluster, &asking, "the Leader is gone").await;
    until_led_by(&cluster, "B", "BCDEF").await;
    let after = held(&cluster, "BCDEF");
    assert!(
        before.len() == after.len() && before.iter().zip(&after).all(|(a, b)| a.0 == b.0 && Arc::ptr_eq(&a.1, &b.1))
    );

    cluster.start_node(&"A".into()).await;
    until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.until_complete().await;
    let failure = cluster.client_of("B").open(range(&Question::default())).await.err().expect("B gave way");
    assert_eq!(failure.word(), "NOT_THE_LEADER");
    check_whole(&cluster, &client(&cluster, "BECDFA"), "the first one leads again").await;
}

#[tokio::test]
async fn with_two_replicas_a_leader_and_a_holder_may_go_together() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let asking = client(&cluster, "ABECDF");
    cluster.kill("A");
    cluster.kill("F");
    check_whole(&cluster, &asking, "A and F are gone").await;
    cluster.kill("B");
    // C, which has the other copies of its days, was behind B, and finds another way.
    until("an answer without B", async || {
        let refused = read(&asking, range(&Question::default())).await.err();
        refused.map_or(Ok(()), |failure| Err(format!("{failure:?}")))
    })
    .await;
    check_whole(&cluster, &asking, "so is the second Leader").await;
}

/// Nothing of its answer was taken yet, so nobody notices.
#[tokio::test]
async fn a_query_whose_leader_dies_before_its_first_rows_is_asked_again() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let asking = client(&cluster, "ABECDF");
    // With these it cannot begin to answer.
    let frozen: Vec<_> = ["B", "C", "D", "E", "F"].map(|id| cluster.freeze(id)).into();
    let spec = QuerySpec { time_left: Some(PATIENCE), ..sql("SELECT count(*) FROM observations") };
    let mut answer = asking.open(spec).await.expect("it is opened");
    cluster.kill("A");
    drop(frozen);
    let batch = answer.next().await.expect("an answer").expect("of another Leader");
    assert_eq!(texts(&batch), [cluster.oracle.rows.len().to_string()]);
    assert!(answer.next().await.is_none() && answer.footer().is_some());
}

/// Opens these while C stands still, so that they have begun and cannot end; reads a piece of each, and kills the
/// Leader.
async fn broken_off(cluster: &mut Cluster, client: &Client, asked: Vec<QuerySpec>) -> Vec<(Answer, Vec<String>)> {
    let frozen = cluster.freeze("C");
    let mut begun = Vec::new();
    for spec in asked {
        let mut answer = client.open(spec).await.expect("opened");
        let first = answer.next().await.expect("of what is there").expect("no failure yet");
        assert!(first.num_rows() > 0);
        begun.push((answer, texts(&first)));
    }
    cluster.kill("A");
    drop(frozen);
    begun
}

#[tokio::test]
async fn the_next_in_succession_goes_on_with_an_answer() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let asking = client(&cluster, "ABECDF");
    let ozone = Question { parameter: Some("OZONE"), columns: &["parameter"], ..Question::default() };
    let twice =
        "SELECT parameter FROM observations WHERE parameter = 'OZONE' UNION ALL SELECT parameter FROM observations";
    let asked = ["arrow_ipc", "packed", "json"].map(|encoding| QuerySpec { encoding, ..range(&Question::default()) });
    // Rows that are all the same, and such that come from two places.
    let asked = [asked.to_vec(), vec![range(&ozone), sql(twice)]].concat();
    let whole = cluster.oracle.answer(&Question::default());
    let ozone = cluster.oracle.answer(&ozone);
    let all = cluster.oracle.answer(&Question { columns: &["parameter"], ..Question::default() });
    let mut all = [all, ozone.clone()].concat();
    all.sort();
    let expected = [&whole, &whole, &whole, &ozone, &all];

    for ((mut answer, mut rows), expected) in broken_off(&mut cluster, &asking, asked).await.into_iter().zip(expected) {
        while let Some(batch) = answer.next().await {
            rows.extend(texts(&batch.expect("another Leader goes on")));
        }
        rows.sort();
        assert_same(&rows, expected, "of two Leaders");
        let footer = answer.footer().expect("it has ended");
        assert_eq!((answer.times_resumed(), footer.rows), (1, rows.len() as u64));
    }
}

/// Its connection stands, and would for a quarter of a minute.
#[tokio::test]
async fn a_silent_leader_is_left_once_another_one_leads() {
    let cluster = Cluster::start(Setup::default()).await;
    let asking = client(&cluster, "ABECDF");
    let frozen = cluster.freeze("C");
    let (mut begun, all) = (Vec::new(), range(&Question::default()));
    for client in [asking.clone().without_resuming(), asking] {
        let mut answer = client.open(all.clone()).await.expect("opened");
        let first = answer.next().await.expect("of what is there").expect("no failure yet");
        begun.push((answer, texts(&first)));
    }
    let [(mut answer, _), (mut resumed, mut rows)] = begun.try_into().ok().expect("two");
    let _leader = cluster.freeze("A");
    let failure = loop {
        match answer.next().await.expect("C is missing") {
            Ok(_) => {}
            Err(failure) => break failure,
        }
    };
    drop(frozen);
    assert!(failure.message.ends_with("has fallen silent, and B leads now"), "{failure:?}");
    while let Some(batch) = resumed.next().await {
        rows.extend(texts(&batch.expect("B goes on")));
    }
    rows.sort();
    assert_same(&rows, &cluster.oracle.answer(&Question::default()), "of two Leaders, one silent");
    assert_eq!(resumed.times_resumed(), 1);
}

#[tokio::test]
async fn an_answer_that_another_leader_cannot_go_on_with_breaks_off_in_words() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let asking = client(&cluster, "ABECDF").without_resuming();
    let (mut answer, _) = broken_off(&mut cluster, &asking, vec![range(&Question::default())]).await.remove(0);
    let mut end = None;
    while let Some(batch) = answer.next().await {
        end = batch.err();
    }
    let failure = end.expect("it must not look like an end");
    assert!(failure.kind == FailureKind::Unavailable && answer.footer().is_none(), "{failure:?}");
}
