//! Lists, creates, restores and revokes access tokens on the Leader.

use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_config::is_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_host::os;
use overlay_membership::context::NodeContext;

use crate::write::check_table_name;

const OPERATION: &str = "access tokens are managed";

/// Returns all tokens. Fails unless this node is the Leader.
pub async fn list(node: &NodeContext) -> Result<Vec<AccessToken>, Failure> {
    node.ensure_synchronized_leader(OPERATION).await?;
    Ok(node.membership.tokens().table().read().to_vec())
}

/// Adds a token. Its lifetime is kept, but starts now by this node's clock.
pub async fn create(node: &NodeContext, token: AccessToken) -> Result<(), Failure> {
    ensure_not_replaced(node).await?;
    list(node).await?;
    let invalid = |message: String| node.fail(Reason::TokenRequest, message);
    // Without TLS, only the line protocol routes check tokens, so no other role would have an effect.
    if !node.membership.config().uses_tls() && token.role != AccessRole::Append {
        let message = "a cluster without TLS has only append tokens, for line protocol; for other roles, run \
                       `overlay cluster tls init` and follow its instructions";
        return Err(invalid(message.to_owned()));
    }
    if !is_name(&token.name) {
        return Err(invalid(format!(
            "invalid token name {:?}: use 1 to 32 characters from A-Z a-z 0-9 _ -",
            token.name
        )));
    }
    token.tables.names().iter().try_for_each(|name| check_table_name(name)).map_err(invalid)?;
    let teams = &node.membership.config().teams;
    if !teams.contains_key(&token.team) {
        let names = teams.keys().map(|team| team.as_str()).collect::<Vec<_>>().join(", ");
        return Err(invalid(format!("team {} does not exist; available teams: {names}", token.team)));
    }
    let created_s = os::unix_time().as_secs();
    let expires_s = token.expires_s.map(|end_s| created_s.saturating_add(end_s.saturating_sub(token.created_s)));
    let token = AccessToken { created_s, expires_s, ..token };
    node.membership.tokens().table().read().check_new(&token).map_err(invalid)?;
    replicate(node, vec![token]).await
}

/// Adds the tokens of a backup, and returns their entries. Leaves out those that [`create`] would reject for their role.
pub async fn restore(node: &NodeContext, mut saved: Vec<AccessToken>) -> Result<Vec<AccessToken>, Failure> {
    node.ensure_writable(OPERATION).await?;
    list(node).await?;
    let invalid = |message: String| node.fail(Reason::TokenRequest, message);
    let config = node.membership.config();
    saved.retain(|token| config.uses_tls() || token.role == AccessRole::Append || token.is_revoked);
    for token in &mut saved {
        if !is_name(&token.name) {
            return Err(invalid(format!("the backup has the invalid token name {:?}", token.name)));
        }
        // The cluster may have another shape, and would reject the requests of an unknown team.
        if !config.teams.contains_key(&token.team)
            && let Some(team) = config.teams.keys().next()
        {
            token.team = team.clone();
        }
    }
    let now_s = os::unix_time().as_secs();
    let entries = node.membership.tokens().table().read().restored_entries(saved, now_s).map_err(invalid)?;
    replicate(node, entries.clone()).await?;
    Ok(entries)
}

/// Revokes every token with this name. Both sides of a network split may have created one.
pub async fn revoke(node: &NodeContext, name: &str) -> Result<(), Failure> {
    ensure_not_replaced(node).await?;
    let named = list(node).await?.into_iter().filter(|token| token.name == name);
    let revoked: Vec<_> = named.map(|token| AccessToken { is_revoked: true, ..token }).collect();
    if revoked.is_empty() {
        return Err(
            node.fail(Reason::TokenRequest, format!("no token is named {name}; see `overlay cluster token list`"))
        );
    }
    replicate(node, revoked).await
}

/// Waits until this node can write. Fails if another has led meanwhile, because the client may have repeated its request
/// there, and the name may belong to another token by now.
pub(super) async fn ensure_not_replaced(node: &NodeContext) -> Result<(), Failure> {
    let arrived_at = node.now();
    node.ensure_writable(OPERATION).await?;
    node.membership.check_led_since(arrived_at)
}

/// Applies a change and waits until a quorum has stored it and every reachable member has it.
pub(super) async fn replicate(node: &NodeContext, tokens: Vec<AccessToken>) -> Result<(), Failure> {
    node.membership.tokens().merge(tokens);
    node.membership.wait_until_everywhere().await
}
