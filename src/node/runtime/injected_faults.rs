//! What is broken on purpose between nodes of this machine: `STATE_DIR/lessons.json`. Commands write it, every node
//! reads it again and again, so that one that hears nobody can be mended as well.
//!
//! Only where the configuration allows lessons, which it may on one machine alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::{Link, NodeId};
use overlay_ingest::Disk;
use overlay_transport::connector::SharedConnector;
use overlay_transport::fault_injection::{Disturbance, DisturbedConnector};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::Config;

const FILE: &str = "lessons.json";
/// How often a node looks.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Links that are cut, and nodes that are slow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lessons {
    cut: BTreeSet<(NodeId, NodeId)>,
    /// By how many milliseconds later everything arrives that the node says and is told.
    slow: BTreeMap<NodeId, u64>,
    /// Processes that were told to stand still. Nobody goes by it: it is for people to see.
    #[serde(default)]
    paused: BTreeSet<NodeId>,
}

fn path(config: &Config) -> PathBuf {
    config.state_dir.join(FILE)
}

impl Lessons {
    /// What is broken now. Without a file nothing is.
    pub fn read(config: &Config) -> io::Result<Lessons> {
        match fs::read(path(config)) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::other),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Lessons::default()),
            Err(error) => Err(error),
        }
    }

    /// From now on this is broken, and nothing else.
    pub fn write(&self, config: &Config) -> io::Result<()> {
        if *self == Lessons::default() {
            return match fs::remove_file(path(config)) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        }
        fs::create_dir_all(&config.state_dir)?;
        Disk::default().replace(&path(config), &serde_json::to_vec(self).map_err(io::Error::other)?)
    }

    /// The two hear each other no more.
    pub fn cut(&mut self, link: &Link) {
        let (a, b) = link.ends();
        self.cut.insert((a.clone(), b.clone()));
    }

    /// The process stands still, or goes on.
    pub fn pause(&mut self, node: &NodeId, stands_still: bool) {
        match stands_still {
            true => self.paused.insert(node.clone()),
            false => self.paused.remove(node),
        };
    }

    /// Everything from and to the node arrives so much later; by nothing: it is as quick as ever.
    pub fn slow(&mut self, node: &NodeId, delay: Duration) {
        match u64::try_from(delay.as_millis()).unwrap_or(u64::MAX) {
            0 => self.slow.remove(node),
            delay => self.slow.insert(node.clone(), delay),
        };
    }

    /// In words, such as `A-B cut, C 200 ms late`.
    pub fn in_words(&self) -> Option<String> {
        let cut = self.cut.iter().map(|(a, b)| format!("{a}-{b} cut"));
        let paused = self.paused.iter().map(|node| format!("{node} paused"));
        let words: Vec<String> =
            cut.chain(paused).chain(self.slow.iter().map(|(node, ms)| format!("{node} {ms} ms late"))).collect();
        (!words.is_empty()).then(|| words.join(", "))
    }

    fn between(&self, a: &NodeId, b: &NodeId) -> Disturbance {
        let link = Link::between(a, b);
        let (low, high) = link.ends();
        let delay = |node| self.slow.get(node).copied().unwrap_or(0);
        Disturbance {
            is_cut: self.cut.contains(&(low.clone(), high.clone())),
            delay: Duration::from_millis(delay(low).saturating_add(delay(high))),
        }
    }
}

/// What a node has read last.
#[derive(Clone, Default)]
pub struct LessonsInForce(Arc<Mutex<Lessons>>);

impl LessonsInForce {
    /// Connections between the two, which are cut and slow as it says then.
    pub fn disturb(&self, me: &NodeId, peer: &NodeId, connector: SharedConnector) -> SharedConnector {
        let (in_force, me, peer) = (self.clone(), me.clone(), peer.clone());
        Arc::new(DisturbedConnector { connector, now: Arc::new(move || in_force.0.lock().between(&me, &peer)) })
    }

    /// Whether the two are not to hear each other.
    pub fn is_cut(&self, me: &NodeId, peer: &NodeId) -> bool {
        self.0.lock().between(me, peer).is_cut
    }

    /// Reads again and again.
    pub async fn follow(self, config: Arc<Config>) -> std::convert::Infallible {
        loop {
            // A file that cannot be read is being replaced, or no lesson.
            if let Ok(lessons) = Lessons::read(&config) {
                *self.0.lock() = lessons;
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }
}
