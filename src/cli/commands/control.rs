//! `overlay control`: changes a setting of the running cluster.

use std::time::Duration;

use super::call_leader;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Switches the Leader's fairness strategy.
pub fn fairness(global: &GlobalArgs, name: &str) -> Result<Exit, CliError> {
    let (previous, current) = call_leader(global, async |client| {
        let previous = client.node().control(None, CALL_TIMEOUT).await?;
        let current = client.node().control(Some(name), CALL_TIMEOUT).await?;
        Ok((previous, current))
    })?;
    println!("fairness_strategy {current} (was {previous}), until the Leader restarts");
    Ok(Exit::OK)
}
