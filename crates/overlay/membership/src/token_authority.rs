//! Checks access tokens against the state of the cluster, which this node's replica may lag behind.

use std::sync::Arc;

use async_trait::async_trait;
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_host::os;
use overlay_transport::authentication::{TokenAuthority, valid_token};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;

use super::AGREEMENT_TIMEOUT;
use crate::context::NodeContext;

const OPERATION: &str = "access tokens are confirmed";

/// The implementation of [`TokenAuthority`].
pub struct LeaderAuthority {
    pub node: Arc<NodeContext>,
    pub connector: SharedConnector,
    pub key: ClusterKey,
}

#[async_trait]
impl TokenAuthority for LeaderAuthority {
    async fn wait_until_synchronized(&self) -> Result<(), Failure> {
        // The caller is not authenticated yet, so the message names no members.
        let message = "this node cannot verify access tokens until it has synchronised with the cluster";
        let outcome = self.node.membership.wait_until_synchronized(AGREEMENT_TIMEOUT).await;
        outcome.map_err(|_| Failure::new(Reason::NotSynchronized, message))
    }

    async fn confirm(&self, token: &AccessToken) -> Result<(), Failure> {
        let node = &self.node;
        let Err(not_the_leader) = node.ensure_leader(OPERATION) else { return confirm_on_leader(node, token).await };
        let Some(address) = node.membership.member_address(&node.membership.leader().id) else {
            return Err(not_the_leader);
        };
        let leader = NodeConnection::for_forwarding(Arc::clone(&self.connector), address, self.key.clone());
        match tokio::time::timeout(AGREEMENT_TIMEOUT, leader.members().confirm_access_token(token.clone())).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(failure)) if failure.reason.is_some() => Err(failure),
            // The Leader is unreachable. This failure makes a client search for its successor.
            _ => Err(not_the_leader),
        }
    }
}

/// Fails unless this node is the Leader, has every acknowledged revocation, and finds the token valid.
pub async fn confirm_on_leader(node: &NodeContext, token: &AccessToken) -> Result<(), Failure> {
    node.ensure_writable(OPERATION).await?;
    node.ensure_pair_is_complete(OPERATION).await?;
    check_valid(node, token)
}

/// Fails unless the token is valid in this node's replica, which the caller must know to be current.
pub fn check_valid(node: &NodeContext, token: &AccessToken) -> Result<(), Failure> {
    valid_token(&node.membership.tokens().table().read(), &token.hash, os::unix_time()).map(drop)
}
