//! The identity of a cluster, which keeps nodes of different clusters apart.
//!
//! A node is created without an id, and takes the first one that a neighbour presents. A Leader draws one only when every
//! member has shown that it has none; see [`crate::consensus::Consensus::identify_cluster`]. Nodes with empty disks
//! therefore never become a cluster of their own while a member with state is absent.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A random number that identifies a cluster. Displayed as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Returns both ids if they show that two nodes belong to different clusters.
    pub fn conflict(own: Option<ClusterId>, other: Option<ClusterId>) -> Option<(ClusterId, ClusterId)> {
        own.zip(other).filter(|(own, other)| own != other)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
