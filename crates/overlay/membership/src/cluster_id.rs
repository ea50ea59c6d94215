//! Keeps this node apart from other clusters. Every message that could change its state names the sender's cluster.

use overlay_cluster::identity::ClusterId;
use overlay_cluster::routing::JoinedNodes;
use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_runtime::state_dir::local_joined_nodes;
use overlay_transport::services::Identity;

use super::{Membership, MembershipState};
use crate::tables::stored_ledger;

/// Returns the id of the cluster to which a local node belongs, without writing.
pub fn stored_cluster_id(config: &Config, id: &NodeId) -> Option<ClusterId> {
    let Some(ledger) = stored_ledger(config, id) else { return config.cluster_id };
    let mut members = local_joined_nodes(config, id);
    members.merge_all(&config.members);
    ledger.cluster.or_else(|| initial_cluster_id(config, &members))
}

/// Returns the id for a node whose intact ledger has none.
///
/// A single node has an id before it admits another. If such a cluster has admissions but no id, its state is therefore
/// of format 3 or earlier.
pub(crate) fn initial_cluster_id(config: &Config, members: &JoinedNodes) -> Option<ClusterId> {
    config.cluster_id.or_else(|| members.first_admission_id().filter(|_| config.has_grown_by_joins()))
}

impl MembershipState {
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.consensus.ledger().cluster
    }
}

impl Membership {
    /// Returns the id of this node's cluster, or `None` until all members have met once.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.lock().cluster_id()
    }

    /// Returns what this node tells a caller about itself.
    pub fn identity(&self) -> Identity {
        Identity { process_id: self.me.clone(), cluster: self.cluster_id(), nonce: self.nonce, caller_host: None }
    }

    /// Returns whether the node that has answered is the member `id` of this cluster.
    pub fn is_member(&self, id: &NodeId, identity: &Identity) -> bool {
        identity.process_id == *id && self.check_cluster(identity.cluster).is_ok()
    }

    /// Checks the cluster of another node.
    ///
    /// # Errors
    /// `OTHER_CLUSTER`.
    pub fn check_cluster(&self, other: Option<ClusterId>) -> Result<(), Failure> {
        self.compare_clusters(&self.lock(), other)
    }

    /// Like [`Membership::check_cluster`], before the other node's state is merged. A node without an id takes its id.
    pub(crate) fn enter_cluster(&self, state: &mut MembershipState, other: Option<ClusterId>) -> Result<(), Failure> {
        self.compare_clusters(state, other)?;
        state.consensus.adopt_cluster(other);
        Ok(())
    }

    fn compare_clusters(&self, state: &MembershipState, other: Option<ClusterId>) -> Result<(), Failure> {
        let Some((own, other)) = ClusterId::conflict(state.cluster_id(), other) else { return Ok(()) };
        let message = format!(
            "{} belongs to the cluster {own}, and not to {other}. The two were founded separately and never mix; see \
             docs/operate/several_hosts.md#two-clusters",
            self.me
        );
        Err(Failure::new(Reason::OtherCluster, message).with_node(&self.me))
    }
}
