//! `overlay control`: changes a setting of the running cluster.

use std::time::Duration;

use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Switches the Leader's fairness strategy.
pub fn fairness(common: &GlobalArgs, name: &str) -> Result<Exit, CliError> {
    let runtime = target::runtime()?;
    let client = target::leader(common, &runtime)?;
    let changed = runtime.block_on(async {
        let before = client.node().control(None, CALL_TIMEOUT).await?;
        let now = client.node().control(Some(name), CALL_TIMEOUT).await?;
        Ok((before, now))
    });
    let (before, now) = changed.map_err(|failure| CliError::from_failure(&failure, client.address()))?;
    println!("fairness_strategy {now} (was {before}), until the Leader restarts");
    Ok(Exit::OK)
}
