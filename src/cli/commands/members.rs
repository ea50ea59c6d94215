//! `overlay join-token`, `leave` and `key rotate`: who may take part in a running overlay.

use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::plural::{agree, plural};
use overlay_transport::members::MemberConnection;

use crate::cli::arguments::Common;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

/// What the Leader answers, and where it is.
fn asked<T>(
    common: &Common,
    call: impl AsyncFn(&MemberConnection) -> Result<T, Failure>,
) -> Result<(T, String), CliError> {
    let runtime = target::runtime()?;
    let client = target::leader(common, &runtime)?;
    match runtime.block_on(client.at_leader(async |node| call(node.members()).await)) {
        Ok(answer) => Ok((answer, client.address().to_owned())),
        Err(failure) => Err(CliError::from_failure(&failure, client.address())),
    }
}

/// Says what to type on the new host.
pub fn token(common: &Common) -> Result<Exit, CliError> {
    let (token, address) = asked(common, MemberConnection::create_token)?;
    println!("{address}#{token}");
    eprintln!("it lets one node in, within an hour: overlay node --join HOST:PORT#TOKEN");
    Ok(Exit::OK)
}

/// Makes worthless what [`token`] printed and nobody has used.
pub fn revoke_tokens(common: &Common) -> Result<Exit, CliError> {
    let (count, _) = asked(common, MemberConnection::revoke_tokens)?;
    println!("revoked {}", plural(count, "token"));
    Ok(Exit::OK)
}

/// Removes a member after others have taken over its partitions.
pub fn leave(common: &Common, id: &str, force: bool) -> Result<Exit, CliError> {
    let node = NodeId::from(id);
    let (outcome, _) = asked(common, async |members| members.remove(&node, force).await)?;
    println!("{id} has left; others hold the {} that it held", plural(outcome.partitions, "partition"));
    if outcome.abandoned > 0 {
        eprintln!(
            "warning: {} {} abandoned; add their rows again, or join from the state directory of {id}",
            plural(outcome.abandoned, "partition"),
            agree(outcome.abandoned, "was", "were")
        );
    }
    Ok(Exit::OK)
}

/// Gives the cluster another key, and so shuts out who has the old one and is no member.
pub fn rotate_key(common: &Common) -> Result<Exit, CliError> {
    let (rotation, _) = asked(common, MemberConnection::rotate_key)?;
    println!(
        "{} {} another key from now on; the one before lets nobody in",
        plural(rotation.told.len(), "node"),
        agree(rotation.told.len(), "has", "have")
    );
    if rotation.untold.is_empty() {
        return Ok(Exit::OK);
    }
    eprintln!("not there, and shut out until they get it: {}", overlay_core::ids::names(&rotation.untold, " "));
    eprintln!("copy STATE_DIR/cluster.key to their hosts, then start them again");
    Ok(Exit::PARTIAL)
}
