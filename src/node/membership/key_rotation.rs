//! Another key for a cluster that runs, so that who has the one before and is no member is shut out.
//!
//! The Leader tells every member in three steps, each to all before the next: the new key is let in too, then it is used,
//! then the one before is worth nothing. So no two members refuse each other on the way. A Leader that is lost in the
//! midst leaves members with either key that still take both; rotating again ends it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::cluster_key::{ClusterKey, KeyStep};
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::services::KeyRotation;
use tokio::time::timeout;

use super::join_tokens::JoinTokens;
use super::key_file;
use crate::node::runtime::context::NodeContext;

/// How long a member may take to answer.
const TOLD_MAX: Duration = Duration::from_secs(5);

/// The key of this node, and how it reaches the others.
pub struct KeyKeeper {
    pub connector: SharedConnector,
    pub key: ClusterKey,
    /// A token is exchanged for the key, so none may outlive the key that it was issued under.
    pub tokens: Arc<JoinTokens>,
}

impl KeyKeeper {
    /// Goes a step towards another key. Before it is used it is on this host's disk.
    pub fn change(&self, node: &NodeContext, step: KeyStep, text: &str) -> Result<(), Failure> {
        let next = ClusterKey::read(text).ok_or_else(|| node.fail(Reason::Malformed, "this is no key"))?;
        if step == KeyStep::Use {
            let kept = key_file::replace(&node.membership.config().state_dir, text);
            kept.map_err(|error| node.fail(Reason::Storage, error.to_string()))?;
        }
        self.key.change(step, &next);
        self.tokens.revoke();
        tracing::info!(?step, "the cluster gets another key");
        Ok(())
    }

    /// Makes a new key and gives it to all members that are there, this node among them.
    pub async fn rotate(&self, node: &NodeContext) -> Result<KeyRotation, Failure> {
        let membership = &node.membership;
        let storage = |error: &dyn std::error::Error| node.fail(Reason::Storage, error.to_string());
        let text = key_file::make().map_err(|error| storage(&error))?;
        let (mut told, mut untold): (Vec<NodeId>, Vec<NodeId>) = membership
            .topology()
            .members
            .keys()
            .filter(|id| *id != node.me())
            .cloned()
            .partition(|id| membership.is_there(id));
        for step in [KeyStep::Accept, KeyStep::Use, KeyStep::Settle] {
            self.change(node, step, &text)?;
            let asked = told.iter().map(|id| self.tell(node, id, step, &text));
            let heard = join_all(asked).await;
            let (now, lost): (Vec<_>, Vec<_>) = told.into_iter().zip(heard).partition(|(_, heard)| *heard);
            told = now.into_iter().map(|(id, _)| id).collect();
            // Who has the new key and did not hear that the other one is worth nothing is no less a member.
            let lost = lost.into_iter().map(|(id, _)| id);
            if step == KeyStep::Settle { told.extend(lost) } else { untold.extend(lost) }
        }
        told.push(node.me().clone());
        told.sort();
        untold.sort();
        Ok(KeyRotation { told, untold })
    }

    async fn tell(&self, node: &NodeContext, id: &NodeId, step: KeyStep, text: &str) -> bool {
        let Some(address) = node.membership.dial_address(id) else { return false };
        let connection = NodeConnection::new(self.connector.clone(), address, self.key.clone());
        match timeout(TOLD_MAX, connection.members().change_key(step, text)).await {
            Ok(Ok(())) => true,
            Ok(Err(failure)) => {
                tracing::warn!(%id, %failure, "a member was not given the new key");
                false
            }
            Err(_) => false,
        }
    }
}
