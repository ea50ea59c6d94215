//! The gRPC server adapter and client for joining and leaving a running cluster, and for rotating its key.

use std::sync::Arc;

use async_trait::async_trait;
use overlay_core::api::failure::Failure;
use overlay_core::lengths::to_u32;
use overlay_core::{NodeId, Team};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::access_control::TokenExemption;
use crate::cluster_key::{ClusterKey, KeyStep};
use crate::convert::membership::{is_address, names, nodes};
use crate::grpc_status::{from_status, malformed, to_status};
use crate::services::{JoinAcceptance, JoinOffer, KeyRotation, LeaveOutcome, MemberService};
use crate::wire;
use crate::wire::members_client::MembersClient;
use crate::wire::members_server::{Members, MembersServer};

/// The rotation steps, indexed by their wire code.
const KEY_STEPS: [KeyStep; 3] = [KeyStep::Accept, KeyStep::Use, KeyStep::Settle];

/// Wraps a membership service as a gRPC server.
pub fn server(members: Arc<dyn MemberService>) -> MembersServer<MemberWire> {
    MembersServer::new(MemberWire { members })
}

pub struct MemberWire {
    members: Arc<dyn MemberService>,
}

#[async_trait]
impl Members for MemberWire {
    async fn create_join_token(
        &self,
        _: Request<wire::JoinTokenRequest>,
    ) -> Result<Response<wire::JoinTokenReply>, Status> {
        Ok(Response::new(wire::JoinTokenReply { token: self.members.create_token().map_err(to_status)? }))
    }

    async fn revoke_join_tokens(
        &self,
        _: Request<wire::RevokeTokensRequest>,
    ) -> Result<Response<wire::RevokeTokensReply>, Status> {
        Ok(Response::new(wire::RevokeTokensReply { revoked: self.members.revoke_tokens().map_err(to_status)? }))
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Status> {
        let needs_token = request.extensions().get::<TokenExemption>().is_none();
        let request = request.into_inner();
        if !is_address(&request.host) {
            return Err(to_status(malformed("the join request has an invalid host name")));
        }
        let port =
            u16::try_from(request.port).map_err(|_| to_status(malformed("the join request has an invalid port")))?;
        let offer = JoinOffer {
            id: (!request.id.is_empty()).then(|| NodeId::from(request.id.as_str())),
            admitted_ms: request.admitted_ms,
            name: (!request.name.is_empty()).then(|| NodeId::from(request.name.as_str())),
            team: (!request.team.is_empty()).then(|| Team::from(request.team.as_str())),
            host: request.host,
            port,
            token: needs_token.then_some(request.token),
        };
        let JoinAcceptance { id, team, neighbors, shared_config, key } =
            self.members.join(offer).await.map_err(to_status)?;
        let (id, team, neighbors) = (id.to_string(), team.to_string(), names(&neighbors));
        Ok(Response::new(wire::JoinReply { id, team, neighbors, agreed: shared_config, key: key.unwrap_or_default() }))
    }

    async fn leave(&self, request: Request<wire::LeaveRequest>) -> Result<Response<wire::LeaveReply>, Status> {
        let wire::LeaveRequest { id, force } = request.into_inner();
        let outcome = self.members.leave(&NodeId::from(id.as_str()), force).await.map_err(to_status)?;
        Ok(Response::new(wire::LeaveReply { partitions: outcome.partitions, abandoned: outcome.abandoned }))
    }

    async fn rotate_key(&self, _: Request<wire::RotateKeyRequest>) -> Result<Response<wire::RotateKeyReply>, Status> {
        let KeyRotation { updated, unreachable } = self.members.rotate_key().await.map_err(to_status)?;
        Ok(Response::new(wire::RotateKeyReply { told: names(&updated), untold: names(&unreachable) }))
    }

    async fn change_key(&self, request: Request<wire::KeyChange>) -> Result<Response<wire::KeyChanged>, Status> {
        let wire::KeyChange { key, step } = request.into_inner();
        let step = KEY_STEPS.get(step as usize).ok_or_else(|| to_status(malformed("unknown key rotation step")))?;
        self.members.change_key(*step, &key).map_err(to_status)?;
        Ok(Response::new(wire::KeyChanged {}))
    }
}

/// A client for the membership calls of one node. Cheap to clone.
#[derive(Clone)]
pub struct MemberConnection {
    client: MembersClient<InterceptedService<Channel, ClusterKey>>,
}

impl MemberConnection {
    /// Creates a client on an existing channel.
    pub(super) fn new(channel: Channel, key: ClusterKey) -> MemberConnection {
        MemberConnection { client: MembersClient::with_interceptor(channel, key) }
    }

    /// Creates a token that lets one node join within an hour.
    pub async fn create_token(&self) -> Result<String, Failure> {
        let reply = self.client.clone().create_join_token(wire::JoinTokenRequest {}).await.map_err(to_failure)?;
        Ok(reply.into_inner().token)
    }

    /// Revokes all unused tokens and returns their number.
    pub async fn revoke_tokens(&self) -> Result<u32, Failure> {
        let reply = self.client.clone().revoke_join_tokens(wire::RevokeTokensRequest {}).await.map_err(to_failure)?;
        Ok(reply.into_inner().revoked)
    }

    /// Requests to join the cluster.
    pub async fn join(&self, offer: JoinOffer) -> Result<JoinAcceptance, Failure> {
        let request = wire::JoinRequest {
            token: offer.token.unwrap_or_default(),
            id: offer.id.as_ref().map(NodeId::to_string).unwrap_or_default(),
            admitted_ms: offer.admitted_ms,
            name: offer.name.as_ref().map(NodeId::to_string).unwrap_or_default(),
            team: offer.team.as_ref().map(Team::to_string).unwrap_or_default(),
            host: offer.host,
            port: u32::from(offer.port),
        };
        let reply = self.client.clone().join(request).await.map_err(to_failure)?.into_inner();
        Ok(JoinAcceptance {
            id: NodeId::from(reply.id.as_str()),
            team: Team::from(reply.team.as_str()),
            neighbors: nodes(reply.neighbors),
            shared_config: reply.agreed,
            key: (!reply.key.is_empty()).then_some(reply.key),
        })
    }

    /// Removes a node gracefully. Returns the number of partitions that other nodes took over.
    pub async fn leave(&self, id: &NodeId) -> Result<u32, Failure> {
        Ok(self.remove(id, false).await?.partitions)
    }

    /// Removes a member. `force` removes a dead one even if it has the only replica of a partition.
    pub async fn remove(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure> {
        let request = wire::LeaveRequest { id: id.to_string(), force };
        let reply = self.client.clone().leave(request).await.map_err(to_failure)?.into_inner();
        Ok(LeaveOutcome { partitions: reply.partitions, abandoned: reply.abandoned })
    }

    /// Replaces the cluster key with a new one.
    pub async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        let reply = self.client.clone().rotate_key(wire::RotateKeyRequest {}).await.map_err(to_failure)?.into_inner();
        Ok(KeyRotation { updated: nodes(reply.told), unreachable: nodes(reply.untold) })
    }

    /// Applies one step of the rotation to `key` on the node.
    pub async fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure> {
        let step = KEY_STEPS.iter().position(|candidate| *candidate == step).map_or(u32::MAX, to_u32);
        let change = wire::KeyChange { key: key.to_owned(), step };
        self.client.clone().change_key(change).await.map_err(to_failure).map(drop)
    }
}

fn to_failure(status: Status) -> Failure {
    from_status(&status)
}
