//! `overlay console`: prints a link that opens the web console with an operator session.

use std::time::Duration;

use overlay_core::api::snapshot::StrategyChange;

use super::call_leader;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::node::runtime::os;

/// How long a session is valid: a working day.
const SESSION_HOURS: u64 = 12;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the link to the Leader's console.
pub fn run(global: &GlobalArgs) -> Result<Exit, CliError> {
    let link = call_leader(global, async |client| {
        // Find the Leader, and check that it accepts the key from which the token is derived.
        client.control(StrategyChange::default(), CALL_TIMEOUT).await?;
        let token = client.key().session_token(os::unix_time() + Duration::from_secs(SESSION_HOURS * 3600));
        Ok(format!("http://{}/#session={token}", client.address()))
    })?;
    println!("{link}");
    eprintln!(
        "anyone with this link can operate the cluster for {SESSION_HOURS} hours; `overlay key rotate` revokes it"
    );
    Ok(Exit::OK)
}
