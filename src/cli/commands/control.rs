//! `overlay cluster control`: switches a strategy of the running cluster.

use std::time::Duration;

use overlay_core::api::snapshot::StrategyChange;

use super::{ControlCommand, call_leader};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Switches one of the Leader's strategies.
pub fn run(global: &GlobalArgs, command: &ControlCommand) -> Result<Exit, CliError> {
    let mut change = StrategyChange::default();
    match command {
        ControlCommand::Forwarding { name } => change.forwarding = Some(name.clone()),
        ControlCommand::Chunking { name } => change.chunking = Some(name.clone()),
        ControlCommand::Fairness { name } => change.fairness = Some(name.clone()),
    }
    let (previous, current) = call_leader(global, async |client| {
        let previous = client.control(StrategyChange::default(), CALL_TIMEOUT).await?;
        Ok((previous, client.control(change, CALL_TIMEOUT).await?))
    })?;
    let (kind, previous, current) = match command {
        ControlCommand::Forwarding { .. } => ("forwarding", previous.forwarding, current.forwarding),
        ControlCommand::Chunking { .. } => ("chunking", previous.chunking, current.chunking),
        ControlCommand::Fairness { .. } => ("fairness", previous.fairness, current.fairness),
    };
    println!("{kind}_strategy {current} (was {previous}), until the Leader restarts");
    Ok(Exit::OK)
}
