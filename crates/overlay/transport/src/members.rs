//! The gRPC server adapter and client for joining and leaving a running cluster, and for its key and tokens.

use std::sync::Arc;

use async_trait::async_trait;
use overlay_cluster::tokens::AccessToken;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::access_control::TokenExemption;
use crate::cluster_key::KeyStep;
use crate::convert::Wire;
use crate::convert::membership::{is_plausible_address, wire_code};
use crate::credential::Credential;
use crate::grpc_status::{malformed, to_failure, to_status};
use crate::principal::Principal;
use crate::services::{ForceOutcome, JoinAcceptance, JoinApplication, KeyRotation, LeaveOutcome, MemberService};
use crate::wire;
use crate::wire::members_client::MembersClient;
use crate::wire::members_server::{Members, MembersServer};

/// The rotation steps, indexed by their wire code.
const KEY_STEPS: [KeyStep; 3] = [KeyStep::Accept, KeyStep::Use, KeyStep::RetireOld];

/// Wraps a membership service as a gRPC server.
pub fn server(members: Arc<dyn MemberService>) -> MembersServer<MemberAdapter> {
    MembersServer::new(MemberAdapter(members))
}

/// Exposes a [`MemberService`] as the generated gRPC service.
pub struct MemberAdapter(Arc<dyn MemberService>);

#[async_trait]
impl Members for MemberAdapter {
    async fn create_join_token(
        &self,
        _: Request<wire::JoinTokenRequest>,
    ) -> Result<Response<wire::JoinTokenReply>, Status> {
        Ok(Response::new(wire::JoinTokenReply { token: self.0.create_token().map_err(to_status)? }))
    }

    async fn revoke_join_tokens(
        &self,
        _: Request<wire::RevokeTokensRequest>,
    ) -> Result<Response<wire::RevokeTokensReply>, Status> {
        Ok(Response::new(wire::RevokeTokensReply { revoked: self.0.revoke_tokens().map_err(to_status)? }))
    }

    async fn create_access_token(
        &self,
        request: Request<wire::AccessToken>,
    ) -> Result<Response<wire::AccessTokenChanged>, Status> {
        let (_, extensions, token) = request.into_parts();
        let token = AccessToken::from_wire(token).map_err(to_status)?;
        let action = format!(
            "create the {} token {} for team {} and the tables {}",
            token.role, token.name, token.team, token.tables
        );
        self.0.create_access_token(token).await.map_err(to_status)?;
        Principal::of(&extensions).audit(&action);
        Ok(Response::new(wire::AccessTokenChanged {}))
    }

    async fn list_access_tokens(
        &self,
        _: Request<wire::AccessTokenListRequest>,
    ) -> Result<Response<wire::AccessTokenList>, Status> {
        let tokens = self.0.list_access_tokens().await.map_err(to_status)?;
        Ok(Response::new(wire::AccessTokenList { tokens: tokens.into_wire() }))
    }

    async fn revoke_access_token(
        &self,
        request: Request<wire::AccessTokenName>,
    ) -> Result<Response<wire::AccessTokenChanged>, Status> {
        let name = &request.get_ref().name;
        self.0.revoke_access_token(name).await.map_err(to_status)?;
        Principal::of(request.extensions()).audit(&format!("revoke the token {name}"));
        Ok(Response::new(wire::AccessTokenChanged {}))
    }

    async fn restore_access_tokens(
        &self,
        request: Request<wire::AccessTokenList>,
    ) -> Result<Response<wire::AccessTokenList>, Status> {
        let (_, extensions, saved) = request.into_parts();
        let saved = Wire::from_wire(saved.tokens).map_err(to_status)?;
        let tokens = self.0.restore_access_tokens(saved).await.map_err(to_status)?;
        for token in &tokens {
            Principal::of(&extensions).audit(&format!("restore the {} token {}", token.role, token.name));
        }
        Ok(Response::new(wire::AccessTokenList { tokens: tokens.into_wire() }))
    }

    async fn confirm_access_token(
        &self,
        request: Request<wire::AccessToken>,
    ) -> Result<Response<wire::AccessTokenConfirmed>, Status> {
        let token = AccessToken::from_wire(request.into_inner()).map_err(to_status)?;
        self.0.confirm_access_token(&token).await.map_err(to_status)?;
        Ok(Response::new(wire::AccessTokenConfirmed {}))
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Status> {
        let needs_token = request.extensions().get::<TokenExemption>().is_none();
        let (_, extensions, request) = request.into_parts();
        if !is_plausible_address(&request.host) {
            return Err(to_status(malformed("the join request has an invalid host name")));
        }
        let port =
            u16::try_from(request.port).map_err(|_| to_status(malformed("the join request has an invalid port")))?;
        let application = JoinApplication {
            id: Wire::from_wire(request.id).map_err(to_status)?,
            admitted_ms: request.admitted_ms,
            name: Wire::from_wire(request.name).map_err(to_status)?,
            team: Wire::from_wire(request.team).map_err(to_status)?,
            host: request.host,
            port,
            token: needs_token.then_some(request.token),
            contact: Wire::from_wire(request.contact).map_err(to_status)?,
            cluster: Wire::from_wire(request.cluster).map_err(to_status)?,
        };
        let acceptance = self.0.join(application).await.map_err(to_status)?;
        Principal::of(&extensions).audit(&format!("admit the node {}", acceptance.id));
        Ok(Response::new(acceptance.into_wire()))
    }

    async fn leave(&self, request: Request<wire::LeaveRequest>) -> Result<Response<wire::LeaveReply>, Status> {
        let (_, extensions, wire::LeaveRequest { id, force }) = request.into_parts();
        Principal::of(&extensions).audit(&format!("remove the node {id}"));
        let outcome = self.0.leave(&NodeId::from(id.as_str()), force).await.map_err(to_status)?;
        Ok(Response::new(outcome.into_wire()))
    }

    async fn force_majority(&self, request: Request<wire::ForceRequest>) -> Result<Response<wire::ForceReply>, Status> {
        let outcome = self.0.force_majority(request.get_ref().is_confirmed).await.map_err(to_status)?;
        Ok(Response::new(outcome.into_wire()))
    }

    async fn rotate_key(&self, _: Request<wire::RotateKeyRequest>) -> Result<Response<wire::RotateKeyReply>, Status> {
        Ok(Response::new(self.0.rotate_key().await.map_err(to_status)?.into_wire()))
    }

    async fn change_key(&self, request: Request<wire::KeyChange>) -> Result<Response<wire::KeyChanged>, Status> {
        let wire::KeyChange { key, step } = request.into_inner();
        let step = KEY_STEPS.get(step as usize).ok_or_else(|| {
            to_status(malformed(
                "the request has an unknown key rotation step; run the same version on the client and the node",
            ))
        })?;
        self.0.change_key(*step, &key).map_err(to_status)?;
        Ok(Response::new(wire::KeyChanged {}))
    }
}

/// A client for the membership calls of one node. Cheap to clone.
#[derive(Clone)]
pub struct MemberConnection {
    client: MembersClient<InterceptedService<Channel, Credential>>,
}

impl MemberConnection {
    /// Creates a client on an existing channel.
    pub(super) fn new(channel: Channel, credential: Credential) -> MemberConnection {
        MemberConnection { client: MembersClient::with_interceptor(channel, credential) }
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

    /// Adds an access token on all reachable nodes.
    pub async fn create_access_token(&self, token: AccessToken) -> Result<(), Failure> {
        let token: wire::AccessToken = token.into_wire();
        self.client.clone().create_access_token(token).await.map_err(to_failure).map(drop)
    }

    /// Returns the access tokens, including revoked and recently expired ones.
    pub async fn list_access_tokens(&self) -> Result<Vec<AccessToken>, Failure> {
        let reply = self.client.clone().list_access_tokens(wire::AccessTokenListRequest {}).await;
        Wire::from_wire(reply.map_err(to_failure)?.into_inner().tokens)
    }

    /// Revokes an access token on all reachable nodes.
    pub async fn revoke_access_token(&self, name: &str) -> Result<(), Failure> {
        let request = wire::AccessTokenName { name: name.to_owned() };
        self.client.clone().revoke_access_token(request).await.map_err(to_failure).map(drop)
    }

    /// Adds the tokens of a backup, and returns them as the cluster now has them.
    pub async fn restore_access_tokens(&self, tokens: Vec<AccessToken>) -> Result<Vec<AccessToken>, Failure> {
        let reply =
            self.client.clone().restore_access_tokens(wire::AccessTokenList { tokens: tokens.into_wire() }).await;
        Wire::from_wire(reply.map_err(to_failure)?.into_inner().tokens)
    }

    /// Fails unless the node is the Leader and confirms that the token is valid.
    pub async fn confirm_access_token(&self, token: AccessToken) -> Result<(), Failure> {
        let token: wire::AccessToken = token.into_wire();
        self.client.clone().confirm_access_token(token).await.map_err(to_failure).map(drop)
    }

    /// Requests to join the cluster.
    pub async fn join(&self, application: JoinApplication) -> Result<JoinAcceptance, Failure> {
        let request = wire::JoinRequest {
            token: application.token.unwrap_or_default(),
            id: application.id.into_wire(),
            admitted_ms: application.admitted_ms,
            name: application.name.into_wire(),
            team: application.team.into_wire(),
            host: application.host,
            port: u32::from(application.port),
            contact: application.contact.into_wire(),
            cluster: application.cluster.into_wire(),
        };
        Wire::from_wire(self.client.clone().join(request).await.map_err(to_failure)?.into_inner())
    }

    /// Removes a node gracefully. Returns the number of partitions that other nodes took over.
    pub async fn leave(&self, id: &NodeId) -> Result<u32, Failure> {
        Ok(self.remove(id, false).await?.partitions)
    }

    /// Removes a node. With `force`, a dead node is removed even if it has the only replica of a partition.
    pub async fn remove(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure> {
        let request = wire::LeaveRequest { id: id.to_string(), force };
        Wire::from_wire(self.client.clone().leave(request).await.map_err(to_failure)?.into_inner())
    }

    /// Lets the reachable members write without a majority. Only reports the consequences unless `is_confirmed`.
    pub async fn force_majority(&self, is_confirmed: bool) -> Result<ForceOutcome, Failure> {
        let request = wire::ForceRequest { is_confirmed };
        Wire::from_wire(self.client.clone().force_majority(request).await.map_err(to_failure)?.into_inner())
    }

    /// Replaces the cluster key with a new one.
    pub async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        let reply = self.client.clone().rotate_key(wire::RotateKeyRequest {}).await.map_err(to_failure)?.into_inner();
        Wire::from_wire(reply)
    }

    /// Applies one step of the rotation to `key` on the node.
    pub async fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure> {
        let change = wire::KeyChange { key: key.to_owned(), step: wire_code(&KEY_STEPS, &step) };
        self.client.clone().change_key(change).await.map_err(to_failure).map(drop)
    }
}
