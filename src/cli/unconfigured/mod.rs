//! `overlay node` without a configuration file.
//!
//! - [`bootstrap`] creates a new cluster, or resumes the one created in this directory.
//! - [`join`] joins or rejoins another cluster.
//! - [`discovery`] chooses between the two for nodes that share a DNS name.

mod bootstrap;
pub mod discovery;
mod join;

use std::io::ErrorKind;

use overlay_config::{Config, is_name, join_host_port};
use overlay_core::NodeId;
use overlay_node::NodeError;
use overlay_runtime::state_format;

use super::arguments::NodeArgs;
use super::error::{CliError, Exit};
use super::local_state::{self, record, state_path};
use super::target::{self, Target};

/// Creates the configuration of a single node for `overlay up`, or reuses the one from an earlier start.
pub fn ensure_config() -> Result<(), CliError> {
    state_format::check_all_nodes(&state_path()).map_err(CliError::failed)?;
    if local_state::generated_config_path().exists() {
        return bootstrap::move_if_port_taken();
    }
    if record::exists() {
        let error = CliError::new(Exit::USAGE, "the node of this directory has joined another cluster");
        return Err(error.hint("start it with `overlay node`"));
    }
    record::check_readable()?;
    bootstrap::create(&NodeArgs::default())?;
    eprintln!("no configuration file found; starting a single node that stores its data in {}", state_path().display());
    Ok(())
}

/// Determines the configuration and id of a node that has no configuration file.
pub fn resolve_node(arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    if let Some(data) = arguments.data.as_ref().filter(|data| !data.is_dir()) {
        return Err(CliError::new(Exit::USAGE, format!("--data: directory {} does not exist", data.display())));
    }
    if let Some(id) = arguments.id.as_ref().filter(|id| !is_name(id)) {
        let truncated: String = id.chars().take(64).collect();
        let message = format!("invalid node id {truncated:?}: use 1 to 32 characters from A-Z a-z 0-9 _ -");
        return Err(CliError::new(Exit::USAGE, message));
    }
    if let Some(dir) = local_state::installed_tls_dir().filter(|_| arguments.plaintext) {
        let hint = format!(
            "to turn TLS off, stop all nodes, remove {} on each, and start the first node first",
            dir.display()
        );
        return Err(CliError::new(Exit::USAGE, "--plaintext is given, but this node has a TLS certificate").hint(hint));
    }
    state_format::check_all_nodes(&state_path()).map_err(CliError::failed)?;
    local_state::save_key_from_env(&state_path())?;
    if arguments.join.is_some() {
        bootstrap::set_aside_if_replaced()?;
    }
    let (mut config, id) = match &arguments.join {
        Some(invitation) => match discovery::shared_name(arguments) {
            Some(name) => discovery::start(arguments, name)?,
            None => join::join(arguments, Some(invitation), &[])?,
        },
        None if local_state::generated_config_path().exists() => bootstrap::resume(arguments)?,
        None if record::exists() => join::join(arguments, None, &[])?,
        None => record::check_readable().and_then(|()| bootstrap::start_new(arguments))?,
    };
    target::apply_overrides(&mut config, &arguments.overrides)?;
    target::apply_env_overrides(&mut config)?.iter().for_each(|line| eprintln!("{line}"));
    Ok((Target::from_config(config), id))
}

/// Returns whether a node failed to start because another process took the port that [`resolve_node`] had found free.
pub fn has_lost_port(arguments: &NodeArgs, config: &Config, error: &NodeError) -> bool {
    let NodeError::Listen { id, address, source } = error else { return false };
    let is_main_port = config.process(id).is_some_and(|node| *address == join_host_port(&node.host, node.port));
    let is_chosen =
        arguments.advertise.is_none() && config.process(id).is_some_and(|node| node.listen_address.is_none());
    let may_move = config.joined.is_some() || local_state::may_change_port(config);
    source.kind() == ErrorKind::AddrInUse && is_main_port && is_chosen && may_move
}

/// Repeats [`resolve_node`] with another port, for a node that has lost its own.
pub fn resolve_again(arguments: &NodeArgs, config: &Config, id: &NodeId) -> Result<(Target, NodeId), CliError> {
    match config.joined {
        // Rejoining chooses a port and tells the cluster.
        Some(_) => record::release_claims(),
        None => bootstrap::move_to_free_port(config, id)?,
    }
    resolve_node(&NodeArgs { id: Some(id.to_string()), ..arguments.clone() })
}
