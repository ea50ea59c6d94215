//! Calls with which nodes join a running overlay and leave it: served here, and made by newcomers.

use std::sync::Arc;

use async_trait::async_trait;
use overlay_core::api::failure::Failure;
use overlay_core::lengths::in_32_bits;
use overlay_core::{NodeId, Team};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::access_control::TokenExemption;
use crate::cluster_key::{ClusterKey, KeyStep};
use crate::convert::membership::{is_address, names, nodes};
use crate::grpc_status::{from_status, malformed, to_status};
use crate::services::{JoinOffer, KeyRotation, LeaveOutcome, MemberService, Welcome};
use crate::wire;
use crate::wire::members_client::MembersClient;
use crate::wire::members_server::{Members, MembersServer};

/// By their number on the wire.
const KEY_STEPS: [KeyStep; 3] = [KeyStep::Accept, KeyStep::Use, KeyStep::Settle];

/// The service on the wire.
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
            return Err(to_status(malformed("this is no host")));
        }
        let port = u16::try_from(request.port).map_err(|_| to_status(malformed("this is no port")))?;
        let offer = JoinOffer {
            id: (!request.id.is_empty()).then(|| NodeId::from(request.id.as_str())),
            admitted_ms: request.admitted_ms,
            name: (!request.name.is_empty()).then(|| NodeId::from(request.name.as_str())),
            team: (!request.team.is_empty()).then(|| Team::from(request.team.as_str())),
            host: request.host,
            port,
            token: needs_token.then_some(request.token),
        };
        let Welcome { id, team, neighbors, agreed, key } = self.members.join(offer).await.map_err(to_status)?;
        let (id, team, neighbors) = (id.to_string(), team.to_string(), names(&neighbors));
        Ok(Response::new(wire::JoinReply { id, team, neighbors, agreed, key: key.unwrap_or_default() }))
    }

    async fn leave(&self, request: Request<wire::LeaveRequest>) -> Result<Response<wire::LeaveReply>, Status> {
        let wire::LeaveRequest { id, force } = request.into_inner();
        let outcome = self.members.leave(&NodeId::from(id.as_str()), force).await.map_err(to_status)?;
        Ok(Response::new(wire::LeaveReply { partitions: outcome.partitions, abandoned: outcome.abandoned }))
    }

    async fn rotate_key(&self, _: Request<wire::RotateKeyRequest>) -> Result<Response<wire::RotateKeyReply>, Status> {
        let KeyRotation { told, untold } = self.members.rotate_key().await.map_err(to_status)?;
        Ok(Response::new(wire::RotateKeyReply { told: names(&told), untold: names(&untold) }))
    }

    async fn change_key(&self, request: Request<wire::KeyChange>) -> Result<Response<wire::KeyChanged>, Status> {
        let wire::KeyChange { key, step } = request.into_inner();
        let step = KEY_STEPS.get(step as usize).ok_or_else(|| to_status(malformed("this is no step to a key")))?;
        self.members.change_key(*step, &key).map_err(to_status)?;
        Ok(Response::new(wire::KeyChanged {}))
    }
}

/// Calls about members to one node. Cheap to clone.
#[derive(Clone)]
pub struct MemberConnection {
    client: MembersClient<InterceptedService<Channel, ClusterKey>>,
}

impl MemberConnection {
    /// Over a connection that is there.
    pub(super) fn new(channel: Channel, key: ClusterKey) -> MemberConnection {
        MemberConnection { client: MembersClient::with_interceptor(channel, key) }
    }

    /// A token with which one node may join within an hour.
    pub async fn create_token(&self) -> Result<String, Failure> {
        let reply = self.client.clone().create_join_token(wire::JoinTokenRequest {}).await.map_err(failed)?;
        Ok(reply.into_inner().token)
    }

    /// Makes all tokens worthless that nobody has used; gives how many those were.
    pub async fn revoke_tokens(&self) -> Result<u32, Failure> {
        let reply = self.client.clone().revoke_join_tokens(wire::RevokeTokensRequest {}).await.map_err(failed)?;
        Ok(reply.into_inner().revoked)
    }

    /// Joins.
    pub async fn join(&self, offer: JoinOffer) -> Result<Welcome, Failure> {
        let request = wire::JoinRequest {
            token: offer.token.unwrap_or_default(),
            id: offer.id.as_ref().map(NodeId::to_string).unwrap_or_default(),
            admitted_ms: offer.admitted_ms,
            name: offer.name.as_ref().map(NodeId::to_string).unwrap_or_default(),
            team: offer.team.as_ref().map(Team::to_string).unwrap_or_default(),
            host: offer.host,
            port: u32::from(offer.port),
        };
        let reply = self.client.clone().join(request).await.map_err(failed)?.into_inner();
        Ok(Welcome {
            id: NodeId::from(reply.id.as_str()),
            team: Team::from(reply.team.as_str()),
            neighbors: nodes(reply.neighbors),
            agreed: reply.agreed,
            key: (!reply.key.is_empty()).then_some(reply.key),
        })
    }

    /// Has a node leave; gives how many partitions others took over.
    pub async fn leave(&self, id: &NodeId) -> Result<u32, Failure> {
        Ok(self.remove(id, false).await?.partitions)
    }

    /// Removes a member. `force` removes a dead one even if it has the only replica of a partition.
    pub async fn remove(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure> {
        let request = wire::LeaveRequest { id: id.to_string(), force };
        let reply = self.client.clone().leave(request).await.map_err(failed)?.into_inner();
        Ok(LeaveOutcome { partitions: reply.partitions, abandoned: reply.abandoned })
    }

    /// Gives the cluster another key.
    pub async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        let reply = self.client.clone().rotate_key(wire::RotateKeyRequest {}).await.map_err(failed)?.into_inner();
        Ok(KeyRotation { told: nodes(reply.told), untold: nodes(reply.untold) })
    }

    /// Has the node go a step towards that key.
    pub async fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure> {
        let step = KEY_STEPS.iter().position(|known| *known == step).map_or(u32::MAX, in_32_bits);
        let change = wire::KeyChange { key: key.to_owned(), step };
        self.client.clone().change_key(change).await.map_err(failed).map(drop)
    }
}

fn failed(status: Status) -> Failure {
    from_status(&status)
}
