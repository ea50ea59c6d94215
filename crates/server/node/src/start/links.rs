//! Connects a node to its neighbours, and probes the other members.

use std::sync::Arc;

use futures::{FutureExt, stream};
use overlay_membership::probing::{GossipPort, Prober};
use overlay_rpc::adopted_links::{self, AdoptedLinks};
use overlay_rpc::dialer::Dialer;
use overlay_rpc::link_tasks::{maintain_link, run_membership_ticks};
use overlay_rpc::peer_link::PeerLinks;
use overlay_runtime::injected_faults::ActiveFaults;
use overlay_transport::connector::SharedConnector;
use overlay_transport::listener::admit_reversed;
use overlay_transport::services::LinkKind;
use tokio::sync::mpsc;

use super::Tasks;
use super::foundation::Foundation;
use crate::members::join::maintain_joined_links;
use crate::ports::Port;

/// A node's connections to other nodes.
pub struct Links {
    pub peers: Arc<PeerLinks>,
    pub adopted: Arc<AdoptedLinks>,
    pub dialer: Dialer,
    /// Reaches every member, along the links if necessary.
    pub connector: SharedConnector,
    /// `None` unless the configuration allows injected faults.
    pub faults: Option<ActiveFaults>,
}

impl Links {
    /// Creates the links, without dialling any neighbour. Returns them with the main `port`, which then also receives the
    /// calls on reversed connections.
    pub fn new(foundation: &Foundation, port: Port) -> (Links, Port) {
        let Foundation { config, environment, key, node, .. } = foundation;
        let peers = Arc::new(PeerLinks::default());
        let faults = config.faults.then(ActiveFaults::default);
        let (reversed, receiver) = mpsc::channel(1);
        let incoming = Box::pin(stream::select(port.incoming, admit_reversed(receiver, Arc::clone(&port.limiter))));
        let dialer = Dialer::new(Arc::clone(&environment.connector), node, key.clone(), faults.clone(), reversed);
        let adopted = Arc::new(AdoptedLinks::new(Arc::clone(&node.membership), Arc::clone(&peers), dialer.clone()));
        (Links { peers, adopted, connector: dialer.member_connector(), dialer, faults }, Port { incoming, ..port })
    }

    /// Starts the failure detector.
    pub fn start_probing(&self, tasks: &mut Tasks, foundation: &Foundation, port: GossipPort) {
        let Foundation { key, node, probe_runtime, .. } = foundation;
        let prober = Prober { node: Arc::clone(node), port, key: key.clone(), faults: self.faults.clone() };
        prober.start(tasks, probe_runtime.handle(), foundation.closed());
    }

    /// Spawns the tasks that maintain configured, adopted and joined links, and publish announcements.
    pub fn spawn_tasks(&self, tasks: &mut Tasks, foundation: &Foundation) {
        let Links { peers, adopted, dialer, .. } = self;
        let Foundation { process, node, .. } = foundation;
        for neighbor in &process.neighbors {
            let link = dialer.link(neighbor);
            peers.insert(neighbor.clone(), link.clone());
            let task = maintain_link(dialer.clone(), Arc::clone(peers), neighbor.clone(), link, LinkKind::Configured);
            tasks.spawn(task.map(|_| Ok(())));
        }
        tasks.spawn(run_membership_ticks(Arc::clone(&node.membership)).map(Ok));
        let membership = Arc::clone(&node.membership);
        let clock = Arc::clone(&node.clock);
        tasks.spawn(adopted_links::run_adoption(Arc::downgrade(adopted), membership, clock).map(Ok));
        tasks.spawn(maintain_joined_links(Arc::clone(node), Arc::clone(adopted)).map(Ok));
    }
}
