//! The generated rows on one to six holders, in a tree below a reader that holds none. One of them may die while it
//! answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicIsize;

use fastrand::Rng;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use overlay_cluster::routing::Graph;
use overlay_core::{Link, NodeId};
use overlay_engine::exchange::scan_relay::{RemoteError, RemoteScan, ScanRelay};
use overlay_engine::message::{ScanMessage, ScanRequest};
use overlay_engine::scan::Output;
use overlay_engine::storage::store::{HeldPartition, Store};
use overlay_engine::wire_predicate::WirePredicate;
use overlay_ingest::Partition;
use overlay_scheduler::cancellation::Stop;

use crate::engine::scan_paths::{Alone, overview, relay};
use crate::support::scan_faults::{Cut, cut_off};

/// The nodes next below one, each with when it dies.
#[derive(Default)]
struct Below(BTreeMap<NodeId, (Arc<ScanRelay>, Arc<Cut>)>);

impl RemoteScan for Below {
    fn scan(
        &self,
        next: &NodeId,
        mut request: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>> {
        let (relay, death) = &self.0[next];
        let predicate = &mut Arc::make_mut(&mut request.scan).predicate;
        *predicate = WirePredicate::received(predicate.encoded().expect("it can be sent").to_vec());
        let messages = relay.run(request, Stop::default(), Output::ForPeer);
        ready(Ok(cut_off(messages.map(Ok).boxed(), Arc::clone(death)))).boxed()
    }
}

/// Has the reader ask holders of these days from now on. Gives whether every day is within reach to the end.
pub fn spread(reader: &mut Alone, days: &[Partition], seed: u64, loses_one: bool) -> bool {
    let mut random = Rng::with_seed(seed);
    let (holders, replicas) = (random.usize(1..=6), random.usize(1..=3));
    let above: Vec<usize> = (0..=holders).map(|node| random.usize(..node.max(1))).collect();
    let lost = loses_one.then(|| random.usize(1..=holders));
    let stays = |node: &usize| {
        std::iter::successors(Some(*node), |node| (*node > 0).then(|| above[*node]))
            .all(|on_the_way| Some(on_the_way) != lost)
    };
    let stores: Vec<Arc<Store>> = above.iter().map(|_| Arc::default()).collect();
    let mut is_whole = true;
    for day in days {
        let chosen = random.choose_multiple(1..=holders, replicas);
        chosen.iter().for_each(|node| stores[*node].insert(HeldPartition::new(day)));
        is_whole &= chosen.iter().any(stays);
    }
    let death = lost.map(|node| (node, random.isize(0..4)));
    connect(reader, &stores, &above, death);
    is_whole
}

/// Deals the days out to six holders without replicas. Four of them are reached through one or two relays.
pub fn spread_over_six(reader: &mut Alone, days: &[Partition]) {
    let above = [0, 0, 0, 1, 1, 2, 5];
    let stores: Vec<Arc<Store>> = above.iter().map(|_| Arc::default()).collect();
    assert!(days.len() >= 6, "every holder needs a day");
    days.iter().zip(stores[1..].iter().cycle()).for_each(|(day, store)| store.insert(HeldPartition::new(day)));
    connect(reader, &stores, &above, None);
}

/// Links each node to its parent in `above`; node 0 is the reader. `death` is a node and the messages it still sends.
fn connect(reader: &mut Alone, stores: &[Arc<Store>], above: &[usize], death: Option<(usize, isize)>) {
    let holders = stores.len() - 1;
    let id = |node: usize| NodeId::from(format!("n{node}").as_str());
    let (mut below, mut relays) = (BTreeMap::<usize, Below>::new(), Vec::new());
    for node in (0..=holders).rev() {
        let remote = Arc::new(below.remove(&node).unwrap_or_default());
        let made = relay(id(node), Arc::clone(&stores[node]), remote, &reader.engine);
        let left = AtomicIsize::new(death.filter(|(lost, _)| *lost == node).map_or(isize::MAX, |(_, left)| left));
        below.entry(above[node]).or_default().0.insert(id(node), (Arc::clone(&made), Arc::new(Cut { left })));
        relays.insert(0, made);
    }
    let graph: Graph = (1..=holders).map(|node| Link::between(&id(node), &id(above[node]))).collect();
    (reader.overview, reader.relay) = (overview(&relays, graph), Arc::clone(&relays[0]));
}
