//! Rotates the key of a running cluster, which locks out any non-member that has the old key.
//!
//! The Leader takes all members through three steps, completing each before it starts the next: accept the new key, use
//! the new key, and reject the old key. Members therefore never reject each other during a rotation. If the Leader
//! fails midway, members may use either key but still accept both; another rotation resolves this.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_runtime::key_file;
use overlay_transport::cluster_key::{ClusterKey, KeyStep};
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::services::KeyRotation;
use tokio::time::timeout;

use super::join_tokens::JoinTokens;
use crate::context::NodeContext;

/// How long a member may take to acknowledge a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's cluster key, and the connector with which it distributes a new one.
pub struct KeyRotator {
    pub connector: SharedConnector,
    pub key: ClusterKey,
    /// The join tokens. Each can be exchanged for the key, so all are revoked when the key changes.
    pub tokens: Arc<JoinTokens>,
}

impl KeyRotator {
    /// Applies one step of a rotation. The new key is written to disk before it is used.
    pub fn apply_step(&self, node: &NodeContext, step: KeyStep, key_hex: &str) -> Result<(), Failure> {
        let new_key = ClusterKey::parse(key_hex)
            .ok_or_else(|| node.fail(Reason::Malformed, "invalid cluster key: expected 64 hexadecimal digits"))?;
        if step == KeyStep::Use {
            let result = key_file::replace(&node.membership.config().state_dir, key_hex);
            result.map_err(|error| node.fail(Reason::Storage, error.to_string()))?;
        }
        self.key.rotate(step, &new_key);
        self.tokens.revoke();
        tracing::info!(?step, "rotating the cluster key");
        Ok(())
    }

    /// Generates a key and distributes it to all live members, including this node.
    pub async fn rotate(&self, node: &NodeContext) -> Result<KeyRotation, Failure> {
        let membership = &node.membership;
        let storage_failure = |error: &dyn std::error::Error| node.fail(Reason::Storage, error.to_string());
        let key_hex = key_file::generate().map_err(|error| storage_failure(&error))?;
        let mut peers: Vec<NodeId> = membership.topology().members.keys().cloned().collect();
        peers.retain(|id| id != node.me());
        let (mut updated, mut unreachable): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|id| membership.is_alive(id));
        for step in [KeyStep::Accept, KeyStep::Use, KeyStep::RetireOld] {
            self.apply_step(node, step, &key_hex)?;
            let requests = updated.iter().map(|id| self.send_step(node, id, step, &key_hex));
            let acks = join_all(requests).await;
            let (acknowledged, unacknowledged): (Vec<_>, Vec<_>) =
                updated.into_iter().zip(acks).partition(|(_, ack)| *ack);
            updated = acknowledged.into_iter().map(|(id, _)| id).collect();
            // A member that uses the new key but missed the last step can still communicate with the cluster.
            let unacknowledged = unacknowledged.into_iter().map(|(id, _)| id);
            if step == KeyStep::RetireOld { updated.extend(unacknowledged) } else { unreachable.extend(unacknowledged) }
        }
        updated.push(node.me().clone());
        updated.sort();
        unreachable.sort();
        Ok(KeyRotation { updated, unreachable })
    }

    async fn send_step(&self, node: &NodeContext, id: &NodeId, step: KeyStep, key_hex: &str) -> bool {
        let Some(address) = node.membership.member_address(id) else { return false };
        let connection = NodeConnection::new(self.connector.clone(), address, self.key.clone());
        match timeout(STEP_TIMEOUT, connection.members().change_key(step, key_hex)).await {
            Ok(Ok(())) => true,
            Ok(Err(failure)) => {
                tracing::warn!(%id, %failure, "cannot send the new key to a member");
                false
            }
            Err(_) => false,
        }
    }
}
