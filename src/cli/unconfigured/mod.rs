//! `overlay node` without a configuration file: it joins a running overlay, is again what it was in this folder, or begins
//! an overlay of its own, which others can join.

mod bootstrap;
mod join;

use overlay_core::NodeId;

use super::arguments::NodeArgs;
use super::error::{CliError, Exit};
use super::local_state::{self, record, state_path};
use super::target::{self, Target};
use crate::config::is_name;

/// Creates the configuration of a single node for `overlay up`, or reuses the one from an earlier start.
pub fn prepare() -> Result<(), CliError> {
    if local_state::founded().exists() {
        return bootstrap::move_if_displaced();
    }
    if record::any() {
        let error = CliError::new(Exit::USAGE, "the node of this directory has joined another cluster");
        return Err(error.hint("start it with `overlay node`"));
    }
    bootstrap::create(&NodeArgs::default())?;
    eprintln!("no configuration file found; starting a single node that stores its data in {}", state_path().display());
    Ok(())
}

/// Which node this process is, where no file says so.
pub fn node(arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    if let Some(data) = arguments.data.as_ref().filter(|data| !data.is_dir()) {
        return Err(CliError::new(Exit::USAGE, format!("--data: there is no folder {}", data.display())));
    }
    if let Some(id) = arguments.id.as_ref().filter(|id| !is_name(id)) {
        let shown: String = id.chars().take(64).collect();
        return Err(CliError::new(Exit::USAGE, format!("{shown:?} is no id of a node: 1 to 32 of A-Z a-z 0-9 _ -")));
    }
    local_state::keep_given_key(&state_path())?;
    let (mut config, id) = match &arguments.join {
        Some(invitation) => join::join(arguments, Some(invitation))?,
        None if local_state::founded().exists() => bootstrap::found_again(arguments)?,
        None if record::any() => join::join(arguments, None)?,
        None => bootstrap::found(arguments)?,
    };
    target::apply(&mut config, &arguments.overrides)?;
    target::apply_variables(&mut config)?.iter().for_each(|line| eprintln!("{line}"));
    Ok((Target::of(config), id))
}
