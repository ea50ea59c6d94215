//! An overlay that begins with one node and no file. What is invented for it is written down as a configuration like any
//! other, `STATE_DIR/overlay.json`, so that the node is the same when it is started again, and commands in its folder
//! find it.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use overlay_core::{DateRange, NodeId};
use overlay_ingest::Disk;
use overlay_ingest::config_file::STATE_DIR;
use serde_json::{Value, json};

use crate::cli::arguments::{NodeArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::local_state::{OwnAddress, follow_port, founded, is_displaced, project, state_path};
use crate::cli::target::{self, Target};
use crate::config::{Config, DEFAULT_TABLE, join_host_port};
use crate::node::check_not_running;
use crate::node::runtime::state_dir;

/// What its one team is called, unless `--team` says otherwise.
const TEAM: &str = "all";
/// The port that is taken if it is free.
const PORT: u16 = 60_051;

/// Writes the configuration of a new single node and returns its address.
pub fn create(arguments: &NodeArgs) -> Result<OwnAddress, CliError> {
    let cannot = |error: &dyn std::error::Error| CliError::caused(Exit::FAILED, "no overlay can begin here", error);
    let place = match &arguments.advertise {
        Some(address) => OwnAddress::advertised(address),
        None => OwnAddress::free(Ipv4Addr::LOCALHOST.into(), Some(PORT)).map_err(|error| cannot(&error))?,
    };
    let (id, team) = (arguments.id.as_deref().unwrap_or("N1"), arguments.team.as_deref().unwrap_or(TEAM));
    let root = match &arguments.data {
        Some(data) if project().directory.as_os_str().is_empty() => data.clone(),
        Some(data) => std::path::absolute(data).map_err(|error| cannot(&error))?,
        None => Config::no_data(Path::new(STATE_DIR), DEFAULT_TABLE),
    };
    let mut process = json!({ "id": id, "role": "leader", "team": team, "neighbors": [], "holds_data": true });
    put(&mut process, &place);
    let text = json!({
        "dataset": { "name": DEFAULT_TABLE, "root": root, "table": DEFAULT_TABLE },
        "teams": { team: { "from": DateRange::ALL.from.to_string(), "to": DateRange::ALL.to.to_string() } },
        "strategies": {
            "forwarding_strategy": "parallel",
            "async_forwarding": true,
            "chunking_strategy": "adaptive",
            "fairness_strategy": "fair_queue",
        },
        // Once there are others.
        "replicas": 2,
        "clients_insecure": arguments.clients_insecure,
        "state_dir": STATE_DIR,
        "processes": { id: process },
    });
    write(&text).map(|()| place)
}

/// Begins an overlay.
pub fn found(arguments: &NodeArgs) -> Result<(Config, NodeId), CliError> {
    let place = create(arguments)?;
    let (config, id) = load()?;
    eprintln!("{id} begins an overlay of its own; {} has what it made up", founded().display());
    match place.listens_at {
        Some(_) => eprintln!("let others in: `overlay join-token` says what to type there"),
        None => {
            eprintln!("others of this machine join it with: overlay node --join {}", place.shown());
            eprintln!("for those of other machines start it with --advertise HOST:PORT");
        }
    }
    Ok((config, id))
}

/// The same node again; with `--advertise`, at another address.
pub fn found_again(arguments: &NodeArgs) -> Result<(Config, NodeId), CliError> {
    if arguments.advertise.is_none() {
        move_if_displaced()?;
    }
    let (config, id) = load()?;
    if state_dir::is_locked(&config, &id) {
        let address = config.process(&id).map(|process| join_host_port(&process.host, process.port));
        let hint = format!("let another one join it: overlay node --join {}", address.unwrap_or_default());
        return Err(CliError::new(Exit::FAILED, format!("{id} runs here already")).hint(hint));
    }
    let checked = target::runtime()?.block_on(check_not_running(&config, &id));
    checked.map_err(|error| Target::of(config.clone()).node_error(&error))?;
    let port = config.leader().listening().1;
    follow_port(&id, port, port)?;
    let Some(address) = &arguments.advertise else { return Ok((config, id)) };
    move_to(&id, port, &OwnAddress::advertised(address))?;
    load()
}

/// Moves the node to a free port if another program has taken its port.
pub fn move_if_displaced() -> Result<(), CliError> {
    let (config, id) = load()?;
    if !is_displaced(&config) {
        return Ok(());
    }
    let place = OwnAddress::free(Ipv4Addr::LOCALHOST.into(), None);
    let place = place.map_err(|error| CliError::caused(Exit::FAILED, "no free port on loopback", &error))?;
    eprintln!("port {} is in use; {id} moves to {}", config.leader().port, place.shown());
    move_to(&id, config.leader().port, &place)
}

/// Stores a new address for the node, which listened on `port` before.
fn move_to(id: &NodeId, port: u16, place: &OwnAddress) -> Result<(), CliError> {
    let read = fs::read(founded()).ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    let mut text = read.ok_or_else(|| {
        let what = format!("cannot store the new address: {} is not plain JSON", founded().display());
        CliError::new(Exit::USAGE, what).hint(format!("set \"port\" or \"advertise\" of {id} in that file"))
    })?;
    put(&mut text["processes"][id.as_str()], place);
    write(&text)?;
    follow_port(id, port, place.port)
}

fn load() -> Result<(Config, NodeId), CliError> {
    let target = Target::read_file(&founded(), &OverrideArgs::default())?;
    Ok((Config::clone(&target.config), target.config.leader().id.clone()))
}

fn put(process: &mut Value, place: &OwnAddress) {
    let (host, port) = place.listens_at.clone().unwrap_or_else(|| (place.host.clone(), place.port));
    process["host"] = json!(host);
    process["port"] = json!(port);
    if place.listens_at.is_some() {
        process["advertise"] = json!(place.shown());
    }
}

/// Nothing is written that could not be read again, or does not fit to what the environment says.
fn write(text: &Value) -> Result<(), CliError> {
    let config = Config::parse(text.to_string(), "command line");
    target::apply_variables(&mut config.map_err(|error| CliError::of(Exit::USAGE, &error))?)?;
    let written = fs::create_dir_all(state_path())
        .and_then(|()| Ok(serde_json::to_vec_pretty(text)?))
        .and_then(|text| Disk::default().replace(&founded(), &text));
    written
        .map_err(|error| CliError::caused(Exit::FAILED, format!("{} cannot be written", founded().display()), &error))
}
