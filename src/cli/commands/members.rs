//! `overlay cluster join-token`, `leave`, `force-majority` and `key rotate`: manage the membership of a running
//! cluster.

use arrow::temporal_conversions::timestamp_s_to_datetime;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::ids::join_ids;
use overlay_core::plural::{agree, plural};
use overlay_host::shell::Shell;
use overlay_transport::members::MemberConnection;

use crate::cli::access::TLS_SCHEME;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};

/// Calls the Leader's member service and returns its response and address.
pub(super) fn call_members<T>(
    global_args: &GlobalArgs,
    call: impl AsyncFn(&MemberConnection) -> Result<T, Failure>,
) -> Result<(T, String), CliError> {
    super::call_leader(global_args, async |client| {
        let response = client.call_leader(|node| call(node.members())).await?;
        Ok((response, format!("{}{}", if client.uses_tls() { TLS_SCHEME } else { "" }, client.address())))
    })
}

/// Creates a join token and prints the argument for `overlay node --join`.
pub fn create_token(global_args: &GlobalArgs) -> Result<Exit, CliError> {
    let (token, address) = call_members(global_args, MemberConnection::create_token)?;
    println!("{address}#{token}");
    let command = Shell::current().with_variable("OVERLAY_JOIN", "HOST:PORT#TOKEN", "overlay node");
    eprintln!("valid for one node and one hour; use it with `{command}`");
    Ok(Exit::OK)
}

/// Revokes all unused join tokens.
pub fn revoke_tokens(global_args: &GlobalArgs) -> Result<Exit, CliError> {
    let (count, _) = call_members(global_args, MemberConnection::revoke_tokens)?;
    println!("revoked {}", plural(count, "token"));
    Ok(Exit::OK)
}

/// Removes a member after other nodes have taken over its partitions.
pub fn leave(global_args: &GlobalArgs, id: &str, force: bool) -> Result<Exit, CliError> {
    let node = NodeId::from(id);
    let (outcome, _) = call_members(global_args, async |members| members.remove(&node, force).await)?;
    println!("{id} has left the cluster; other nodes now store its {}", plural(outcome.partitions, "partition"));
    if outcome.abandoned > 0 {
        eprintln!(
            "warning: {} {} abandoned; add their rows again, or join from the state directory of {id}",
            plural(outcome.abandoned, "partition"),
            agree(outcome.abandoned, "was", "were")
        );
    }
    Ok(Exit::OK)
}

/// States what a minority may lose by continuing alone and, if `is_confirmed`, lets it continue.
pub fn force_majority(global_args: &GlobalArgs, is_confirmed: bool) -> Result<Exit, CliError> {
    let (outcome, _) = call_members(global_args, async |members| members.force_majority(is_confirmed).await)?;
    let remaining = join_ids(&outcome.remaining, ", ");
    let excluded = join_ids(&outcome.excluded, ", ");
    println!("Continuing on {remaining} without {excluded} may lose:");
    match timestamp_s_to_datetime((outcome.last_change_ms / 1000).cast_signed()) {
        Some(time) if outcome.last_change_ms > 0 => println!("- any write acknowledged after {time} UTC"),
        _ => println!("- every imported table"),
    }
    println!("- recent changes of members and tokens; a revoked token may be valid again");
    for (table, rows) in &outcome.unavailable_rows {
        println!("- {} of {table} without a reachable replica", plural(*rows, "row"));
    }
    println!("Do not let {excluded} run cut off from {remaining}: both sides could write, and their changes conflict.");
    if !is_confirmed {
        return Err(
            CliError::new(Exit::USAGE, "nothing was changed").hint("to continue, repeat the command with --yes")
        );
    }
    println!("{remaining} now {} writes", agree(outcome.remaining.len(), "accepts", "accept"));
    Ok(Exit::OK)
}

/// Replaces the cluster key, which locks out non-members that have the old key.
pub fn rotate_key(global_args: &GlobalArgs) -> Result<Exit, CliError> {
    let (rotation, _) = call_members(global_args, MemberConnection::rotate_key)?;
    let count = rotation.updated.len();
    let nodes = plural(count, "node");
    let verb = agree(count, "has", "have");
    println!("{nodes} now {verb} the new key; the old key is no longer accepted");
    if rotation.unreachable.is_empty() {
        return Ok(Exit::OK);
    }
    let unreachable = join_ids(&rotation.unreachable, " ");
    eprintln!("unreachable, and locked out until they have the new key: {unreachable}");
    eprintln!("copy STATE_DIR/cluster.key to their hosts, then restart them");
    Ok(Exit::PARTIAL)
}
