//! Starts a single-node cluster without a configuration file.
//!
//! The generated settings are stored as an ordinary configuration in `STATE_DIR/overlay.json`, so that the node keeps
//! its identity across restarts and commands in its directory can find it.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use overlay_config::{Config, DEFAULT_TABLE, DEFAULT_TEAM, join_host_port};
use overlay_config_file::STATE_DIR;
use overlay_core::{DateRange, NodeId};
use overlay_node::check_not_running;
use overlay_runtime::state_dir;
use overlay_storage::Disk;
use serde_json::{Value, json};

use crate::cli::arguments::{NodeArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::local_state::{
    NodeAddress, generated_config_path, installed_tls_dir, is_port_taken_over, project, removals, rename_node_dir,
    set_aside_replaced, state_path,
};
use crate::cli::target::{self, Target};

/// The port to use if it is free.
const DEFAULT_PORT: u16 = 60_051;

/// Writes the configuration of a new single node and returns its address.
pub fn create(arguments: &NodeArgs) -> Result<NodeAddress, CliError> {
    removals::check(&state_path(), None)?;
    let create_error = |error: &dyn std::error::Error| {
        CliError::with_cause(Exit::FAILED, "cannot create a cluster in this directory", error)
    };
    let own_address = match &arguments.advertise {
        Some(address) => NodeAddress::advertised(address, arguments.plaintext),
        None => NodeAddress::with_free_port(Ipv4Addr::LOCALHOST.into(), Some(DEFAULT_PORT))
            .map_err(|error| create_error(&error))?,
    };
    let id = arguments.id.as_deref().unwrap_or("N1");
    let team = arguments.team.as_deref().unwrap_or(DEFAULT_TEAM);
    let root = match &arguments.data {
        Some(data) if project().directory.as_os_str().is_empty() => data.clone(),
        Some(data) => std::path::absolute(data).map_err(|error| create_error(&error))?,
        None => Config::placeholder_root(Path::new(STATE_DIR), DEFAULT_TABLE),
    };
    let mut process = json!({ "id": id, "role": "leader", "team": team, "neighbors": [], "holds_data": true });
    set_address(&mut process, &own_address);
    let document = json!({
        "dataset": { "name": DEFAULT_TABLE, "root": root, "table": DEFAULT_TABLE },
        "teams": { team: { "from": DateRange::ALL.from.compact(), "to": DateRange::ALL.to.compact() } },
        "strategies": {
            "forwarding_strategy": "parallel",
            "async_forwarding": true,
            "chunking_strategy": "adaptive",
            "fairness_strategy": "fair_queue",
        },
        // Takes effect once other nodes join.
        "replicas": arguments.replicas.unwrap_or(2),
        "tls": installed_tls_dir().is_some(),
        "plaintext": arguments.plaintext,
        "clients_insecure": arguments.clients_insecure,
        "state_dir": STATE_DIR,
        "processes": { id: process },
    });
    write_config(&document).map(|()| own_address)
}

/// Creates a new cluster and prints how other nodes can join it.
pub fn start_new(arguments: &NodeArgs) -> Result<(Config, NodeId), CliError> {
    let address = create(arguments)?;
    let (config, id) = load_config()?;
    eprintln!("{id} starts a new cluster; its generated configuration is {}", generated_config_path().display());
    match address.bind_address {
        Some(_) => eprintln!("to add a node, create a token with `overlay cluster join-token`"),
        None => {
            eprintln!("to add a node on this host, run `overlay node --join {}`", address.host_port());
            eprintln!("to accept nodes from other hosts, restart with --advertise HOST:PORT");
        }
    }
    Ok((config, id))
}

/// Resumes the node created earlier in this directory. `--advertise` and `--plaintext` change its settings.
pub fn resume(arguments: &NodeArgs) -> Result<(Config, NodeId), CliError> {
    if arguments.plaintext {
        edit_config("\"plaintext\"", |document| {
            (document["plaintext"], document["tls"]) = (json!(true), json!(false))
        })?;
    }
    if arguments.advertise.is_none() {
        move_if_port_taken()?;
    }
    let (config, id) = load_config()?;
    if state_dir::is_locked(&config, &id) {
        let address = config.process(&id).map(|process| join_host_port(&process.host, process.port));
        let hint = format!("to add another node, run `overlay node --join {}`", address.unwrap_or_default());
        return Err(CliError::new(Exit::FAILED, format!("{id} is already running in this directory")).hint(hint));
    }
    let check_result = target::io_runtime()?.block_on(check_not_running(&config, &id));
    check_result.map_err(|error| Target::from_config(config.clone()).node_error(&error))?;
    let port = config.leader().bind_address().1;
    rename_node_dir(&id, port, port)?;
    let Some(address) = &arguments.advertise else { return Ok((config, id)) };
    change_address(&id, port, &NodeAddress::advertised(address, config.plaintext))?;
    load_config()
}

/// Sets aside the node created in this directory if it has learned that another has taken over its id.
pub fn set_aside_if_replaced() -> Result<(), CliError> {
    let Ok(config) = Config::load(&generated_config_path()) else { return Ok(()) };
    let id = &config.leader().id;
    if state_dir::is_locked(&config, id) || state_dir::local_joined_nodes(&config, id).replacement_of(id, 0).is_none() {
        return Ok(());
    }
    set_aside_replaced(&config, id)
}

/// Moves the node to a free port if another program has taken its port.
pub fn move_if_port_taken() -> Result<(), CliError> {
    let (config, id) = load_config()?;
    if is_port_taken_over(&config) { move_to_free_port(&config, &id) } else { Ok(()) }
}

/// Moves the node, whose port is in use, to a free one.
pub fn move_to_free_port(config: &Config, id: &NodeId) -> Result<(), CliError> {
    let address = NodeAddress::with_free_port(Ipv4Addr::LOCALHOST.into(), None);
    let address = address.map_err(CliError::context("cannot find a free port on 127.0.0.1 for the node"))?;
    eprintln!("port {} is in use; {id} moves to {}", config.leader().port, address.host_port());
    change_address(id, config.leader().port, &address)
}

/// Stores a new address for the node, which previously listened on `old_port`.
fn change_address(id: &NodeId, old_port: u16, address: &NodeAddress) -> Result<(), CliError> {
    let keys = format!("\"port\" or \"advertise\" of {id}");
    edit_config(&keys, |document| set_address(&mut document["processes"][id.as_str()], address))?;
    rename_node_dir(id, old_port, address.port)
}

/// Changes the generated configuration. `keys` tells the user what to set if that is not possible.
fn edit_config(keys: &str, edit: impl FnOnce(&mut Value)) -> Result<(), CliError> {
    let parsed = fs::read(generated_config_path()).ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    let mut document = parsed.filter(Value::is_object).ok_or_else(|| {
        let message = format!("cannot store the new setting: {} is not plain JSON", generated_config_path().display());
        CliError::new(Exit::USAGE, message).hint(format!("set {keys} in that file"))
    })?;
    edit(&mut document);
    write_config(&document)
}

fn load_config() -> Result<(Config, NodeId), CliError> {
    let target = Target::read_file(&generated_config_path(), &OverrideArgs::default())?;
    // Users may edit the file, so it has no checksum. Damage to this key would start an empty node.
    if state_path().join("nodes").exists() && !target.config.state_dir.exists() {
        let message = format!(
            "state_dir in {} is {}, which does not exist",
            generated_config_path().display(),
            target.config.state_dir.display()
        );
        return Err(
            CliError::new(Exit::USAGE, message).hint(format!("set it to {STATE_DIR:?}, or move the state there"))
        );
    }
    Ok((Config::clone(&target.config), target.config.leader().id.clone()))
}

fn set_address(process: &mut Value, address: &NodeAddress) {
    let (host, port) = address.bind_address.clone().unwrap_or_else(|| (address.host.clone(), address.port));
    process["host"] = json!(host);
    process["port"] = json!(port);
    if address.bind_address.is_some() {
        process["advertise"] = json!(address.host_port());
    }
}

/// Writes the configuration, after checking that it parses and is compatible with the environment's overrides.
fn write_config(document: &Value) -> Result<(), CliError> {
    let config = Config::parse(document.to_string(), "command line");
    target::apply_env_overrides(&mut config.map_err(|error| CliError::from_error(Exit::USAGE, &error))?)?;
    let result = fs::create_dir_all(state_path())
        .and_then(|()| Ok(serde_json::to_vec_pretty(document)?))
        .and_then(|text| Disk::default().replace(&generated_config_path(), &text));
    result.map_err(CliError::context(format!("cannot write {}", generated_config_path().display())))
}
