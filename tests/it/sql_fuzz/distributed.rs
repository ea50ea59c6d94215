//! Distributes the test data over one to six nodes, in a tree below a reading node that stores nothing. One node may
//! die during the scan. Partitions that have files are on disk on some nodes.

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
use overlay_engine::storage::store::Store;
use overlay_engine::wire_predicate::WirePredicate;
use overlay_scheduler::cancellation::CancelToken;

use crate::engine::scan_paths::{SingleNodeFixture, fixed_cluster_view, relay};
use crate::support::scan_faults::{LinkCut, fail_when_cut};
use crate::support::stored_table::StoredTable;

/// A node's children, each with the countdown to its failure.
#[derive(Default)]
struct Children(BTreeMap<NodeId, (Arc<ScanRelay>, Arc<LinkCut>)>);

impl RemoteScan for Children {
    fn scan(
        &self,
        next: &NodeId,
        mut request: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>> {
        let (relay, failure_countdown) = &self.0[next];
        let predicate = &mut Arc::make_mut(&mut request.scan).predicate;
        *predicate = WirePredicate::from_bytes(predicate.encoded().expect("the predicate can be encoded").to_vec());
        let messages = relay.run(request, CancelToken::default(), Output::ForPeer);
        ready(Ok(fail_when_cut(messages.map(Ok).boxed(), Arc::clone(failure_countdown)))).boxed()
    }
}

/// Places the partitions on a random tree of nodes below `reader`. Returns whether every partition stays reachable
/// after the failure, if any.
pub fn distribute(reader: &mut SingleNodeFixture, table: &StoredTable, seed: u64, kill_one: bool) -> bool {
    let mut rng = Rng::with_seed(seed);
    let node_count = rng.usize(1..=6);
    let replicas = rng.usize(1..=3);
    let parents: Vec<usize> = (0..=node_count).map(|node| rng.usize(..node.max(1))).collect();
    let failed_node = kill_one.then(|| rng.usize(1..=node_count));
    let stays_reachable = |node: &usize| {
        std::iter::successors(Some(*node), |node| (*node > 0).then(|| parents[*node]))
            .all(|ancestor| Some(ancestor) != failed_node)
    };
    let stores: Vec<Arc<Store>> = parents.iter().map(|_| Arc::default()).collect();
    let mut all_reachable = true;
    for index in 0..table.partitions.len() {
        let replica_nodes = rng.choose_multiple(1..=node_count, replicas);
        replica_nodes.iter().for_each(|node| table.insert(index, &stores[*node], (index + node) % 3 == 0));
        all_reachable &= replica_nodes.iter().any(stays_reachable);
    }
    let failure = failed_node.map(|node| (node, rng.isize(0..4)));
    connect(reader, &stores, &parents, failure);
    all_reachable
}

/// Distributes the partitions over six nodes with one replica each. Four of the nodes are reached through one or two
/// relays.
pub fn distribute_over_six(reader: &mut SingleNodeFixture, table: &StoredTable) {
    let parents = [0, 0, 0, 1, 1, 2, 5];
    let stores: Vec<Arc<Store>> = parents.iter().map(|_| Arc::default()).collect();
    assert!(table.partitions.len() >= 6, "every node needs a partition");
    (0..table.partitions.len()).for_each(|index| table.insert(index, &stores[1 + index % 6], index % 3 == 1));
    connect(reader, &stores, &parents, None);
}

/// Links each node to its parent in `parents`; node 0 is the reader. `failure` is a node and the number of messages it
/// sends before failing.
fn connect(reader: &mut SingleNodeFixture, stores: &[Arc<Store>], parents: &[usize], failure: Option<(usize, isize)>) {
    let node_count = stores.len() - 1;
    let id = |node: usize| NodeId::from(format!("n{node}").as_str());
    let mut children = BTreeMap::<usize, Children>::new();
    let mut relays = Vec::new();
    for node in (0..=node_count).rev() {
        let remote = Arc::new(children.remove(&node).unwrap_or_default());
        let node_relay = relay(id(node), Arc::clone(&stores[node]), remote, &reader.planner);
        let remaining = AtomicIsize::new(
            failure
                .filter(|(failed_node, _)| *failed_node == node)
                .map_or(isize::MAX, |(_, messages_left)| messages_left),
        );
        children
            .entry(parents[node])
            .or_default()
            .0
            .insert(id(node), (Arc::clone(&node_relay), Arc::new(LinkCut { remaining })));
        relays.insert(0, node_relay);
    }
    let graph: Graph = (1..=node_count).map(|node| Link::between(&id(node), &id(parents[node]))).collect();
    (reader.cluster_view, reader.relay) = (fixed_cluster_view(&relays, graph), Arc::clone(&relays[0]));
}
