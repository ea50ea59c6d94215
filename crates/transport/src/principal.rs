//! The identity of a request, and the access decisions that depend on its content.

use axum::http::Extensions;
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;

/// The sender of a request, as [`crate::access_control`] has identified it.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Principal {
    /// A caller without a valid credential. In a cluster with authentication, it reaches only public routes.
    #[default]
    Anonymous,
    /// A node, or a caller with the cluster key or an operator session.
    Operator,
    Token(AccessToken),
}

impl Principal {
    /// Returns the principal of a request.
    pub fn of(extensions: &Extensions) -> &Principal {
        extensions.get().unwrap_or(&Principal::Anonymous)
    }

    /// Returns whether the principal's credential grants `role`.
    pub fn has_role(&self, role: AccessRole) -> bool {
        match self {
            Principal::Anonymous => false,
            Principal::Operator => true,
            Principal::Token(token) => token.role >= role,
        }
    }

    /// Returns the team to bill. A token determines it; other callers choose it.
    pub fn billed_team(&self, requested: Option<Team>) -> Option<Team> {
        match self {
            Principal::Token(token) => Some(token.team.clone()),
            Principal::Anonymous | Principal::Operator => requested,
        }
    }

    /// Returns `id` if the principal may read and cancel that query. See [`bind_to_team`].
    pub fn check_query(&self, id: QueryId) -> Result<QueryId, Failure> {
        self.check_owner(|team| bind_to_team(id, team) == id).map(|()| id)
    }

    /// Fails if the principal is limited to the results of its team, and `is_owner` returns false for that team.
    pub fn check_owner(&self, is_owner: impl FnOnce(&Team) -> bool) -> Result<(), Failure> {
        match self {
            Principal::Token(token) if token.role < AccessRole::Admin && !is_owner(&token.team) => {
                Err(Failure::new(Reason::Forbidden, format!("the result does not belong to team {}", token.team)))
            }
            _ => Ok(()),
        }
    }

    /// Logs that the principal requested a write or an administrative action.
    pub fn audit(&self, action: &str) {
        let token = match self {
            Principal::Anonymous => "(none)",
            Principal::Operator => "(cluster key)",
            Principal::Token(token) => &token.name,
        };
        tracing::info!(token, action = action.chars().take(256).collect::<String>(), "audit");
    }
}

/// Replaces the last 32 bits of a random id with a hash of the other bits and the team.
///
/// Every node can then check the owner of a query without a request to the Leader. The hash needs no key: changing it
/// yields the id of a query that does not exist.
pub fn bind_to_team(id: QueryId, team: &Team) -> QueryId {
    let mut bytes = id.0.to_be_bytes();
    let (random, tag) = bytes.split_at_mut(12);
    blake3::Hasher::new().update(random).update(team.as_str().as_bytes()).finalize_xof().fill(tag);
    QueryId(u128::from_be_bytes(bytes))
}
