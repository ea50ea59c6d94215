//! Faults injected between the nodes of this machine, stored in `STATE_DIR/lessons.json`. Commands write the file and
//! every node polls it, so that a fault can be removed even from an isolated node.
//!
//! Faults apply only if the configuration key `faults` is set, which is allowed only for a cluster on one machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use overlay_cluster::routing::LinkCost;
use overlay_config::Config;
use overlay_core::{Link, NodeId};
use overlay_storage::Disk;
use overlay_transport::connector::SharedConnector;
use overlay_transport::fault_injection::{FaultSource, FaultyConnector, LinkFault};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "lessons.json";
/// How often a node reads the file.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The injected faults: cut or slow links, and slow or paused nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InjectedFaults {
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The delay added to all messages from and to each node, in milliseconds.
    slow: BTreeMap<NodeId, u64>,
    /// The paused processes. This is for display only; nodes do not act on it.
    #[serde(default)]
    paused: BTreeSet<NodeId>,
    /// By the name of the link, such as `A-B`.
    #[serde(default)]
    slow_links: BTreeMap<String, SlowLink>,
}

/// The delay and the rate of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowLink {
    /// The time that is added to each round trip.
    pub delay_ms: u32,
    /// The rate in each direction, or `None` if it is not limited.
    pub kbit_per_s: Option<NonZeroU32>,
}

impl SlowLink {
    fn per_mb(self) -> Duration {
        self.kbit_per_s.map_or(Duration::ZERO, |rate| Duration::from_secs(8_000) / rate.get())
    }
}

impl fmt::Display for SlowLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "delayed by {} ms", self.delay_ms)?;
        match self.kbit_per_s {
            Some(rate) => write!(f, " and limited to {} Mbit/s", f64::from(rate.get()) / 1e3),
            None => Ok(()),
        }
    }
}

fn path(config: &Config) -> PathBuf {
    config.state_dir.join(FILE_NAME)
}

impl InjectedFaults {
    /// Reads the current faults. There are none if the file does not exist.
    pub fn read(config: &Config) -> io::Result<InjectedFaults> {
        match fs::read(path(config)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(InjectedFaults::default()),
            Err(error) => Err(error),
        }
    }

    /// Replaces the current faults with these.
    pub fn write(&self, config: &Config) -> io::Result<()> {
        if *self == InjectedFaults::default() {
            return match fs::remove_file(path(config)) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        }
        fs::create_dir_all(&config.state_dir)?;
        Disk::default().replace(&path(config), &serde_json::to_vec(self).map_err(io::Error::other)?)
    }

    /// Cuts a link in both directions.
    pub fn cut(&mut self, link: &Link) {
        let (a, b) = link.ends();
        self.cut.insert((a.clone(), b.clone()));
    }

    /// Marks a node as paused or resumed.
    pub fn pause(&mut self, node: &NodeId, is_paused: bool) {
        match is_paused {
            true => self.paused.insert(node.clone()),
            false => self.paused.remove(node),
        };
    }

    /// Delays all messages from and to a node. A zero delay removes the fault.
    pub fn slow(&mut self, node: &NodeId, delay: Duration) {
        match u64::try_from(delay.as_millis()).unwrap_or(u64::MAX) {
            0 => self.slow.remove(node),
            delay => self.slow.insert(node.clone(), delay),
        };
    }

    /// Slows a link in both directions. The default removes the fault.
    pub fn slow_link(&mut self, link: &Link, fault: SlowLink) {
        match fault == SlowLink::default() {
            true => self.slow_links.remove(&link.to_string()),
            false => self.slow_links.insert(link.to_string(), fault),
        };
    }

    /// Describes the faults, such as `A-B cut, C delayed by 200 ms`. Returns `None` if there are none.
    pub fn describe(&self) -> Option<String> {
        let cut = self.cut.iter().map(|(a, b)| format!("{a}-{b} cut"));
        let paused = self.paused.iter().map(|node| format!("{node} paused"));
        let slow = self.slow.iter().map(|(node, ms)| format!("{node} delayed by {ms} ms"));
        let slow_links = self.slow_links.iter().map(|(link, fault)| format!("{link} {fault}"));
        let faults: Vec<String> = cut.chain(paused).chain(slow).chain(slow_links).collect();
        (!faults.is_empty()).then(|| faults.join(", "))
    }

    /// Returns whether a node is marked as paused.
    pub fn is_paused(&self, node: &NodeId) -> bool {
        self.paused.contains(node)
    }

    /// Returns the delay added to a node's messages, in milliseconds.
    pub fn delay_ms(&self, node: &NodeId) -> u64 {
        self.slow.get(node).copied().unwrap_or(0)
    }

    /// Returns the combined effect on the messages between two nodes.
    pub fn fault_between(&self, a: &NodeId, b: &NodeId) -> LinkFault {
        let link = Link::between(a, b);
        let (low, high) = link.ends();
        let slow_link = self.slow_link_of(&link);
        let nodes_ms = self.delay_ms(low).saturating_add(self.delay_ms(high));
        LinkFault {
            is_cut: self.cut.contains(&(low.clone(), high.clone())),
            delay: Duration::from_millis(nodes_ms.saturating_add(slow_link.delay_ms.into())),
            per_mb: slow_link.per_mb(),
        }
    }

    fn slow_link_of(&self, link: &Link) -> SlowLink {
        if self.slow_links.is_empty() {
            return SlowLink::default();
        }
        self.slow_links.get(&link.to_string()).copied().unwrap_or_default()
    }
}

/// The faults that a node read most recently.
#[derive(Clone, Default)]
pub struct ActiveFaults(Arc<Mutex<InjectedFaults>>);

impl ActiveFaults {
    /// Wraps a connector so that connections between two nodes are subject to the active faults.
    pub fn wrap_connector(&self, me: &NodeId, peer: &NodeId, connector: SharedConnector) -> SharedConnector {
        Arc::new(FaultyConnector { connector, current_fault: self.source(me, peer) })
    }

    /// Returns a function that looks up the active fault between two nodes.
    pub fn source(&self, me: &NodeId, peer: &NodeId) -> FaultSource {
        let active = self.clone();
        let me = me.clone();
        let peer = peer.clone();
        Arc::new(move || active.0.lock().fault_between(&me, &peer))
    }

    /// Returns the cost that a link has been given. A measurement would take a minute to follow it.
    pub fn link_cost(&self, me: &NodeId, peer: &NodeId) -> LinkCost {
        let fault = self.0.lock().slow_link_of(&Link::between(me, peer));
        // The lowest rate takes 8,000,000 ms.
        LinkCost { round_trip_ms: fault.delay_ms, ms_per_mb: fault.per_mb().as_millis() as u32 }
    }

    /// Returns whether the link between two nodes is cut.
    pub fn is_cut(&self, me: &NodeId, peer: &NodeId) -> bool {
        self.0.lock().fault_between(me, peer).is_cut
    }

    /// Polls the file until the node stops.
    pub async fn poll_file(self, config: Arc<Config>) -> std::convert::Infallible {
        loop {
            // An unreadable file is being replaced or is invalid; keep the previous faults.
            if let Ok(faults) = InjectedFaults::read(&config) {
                *self.0.lock() = faults;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
