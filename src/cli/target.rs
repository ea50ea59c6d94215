//! Resolves the configuration and the node that a command addresses, and creates clients and runtimes for it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_client::Client;
use overlay_config::TLS_DIR;
use overlay_config::{Config, Overrides, join_host_port};
use overlay_config_file::BUNDLED_CONFIG_PATH;
use overlay_core::NodeId;
use overlay_host::shell::Shell;
use overlay_node::{NodeError, fingerprint};
use overlay_runtime::state_dir;
use overlay_runtime::state_dir::dial_address;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::unix_sockets::UnixSocketFirst;
use tokio::runtime::Runtime;

use super::access::{ClusterAccess, is_tls_requested};
use super::arguments::{GlobalArgs, OverrideArgs};
use super::error::{CliError, Exit, to_cli_error};
use super::local_state;

/// Timeout for status requests that only look up addresses.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

pub const NO_CONFIGURATION_HINT: &str =
    "run `overlay up --detach` to start a single node here, or specify a file with --config";

/// The loaded configuration of the cluster that a command addresses.
pub struct Target {
    pub config: Arc<Config>,
    pub fingerprint: String,
    /// See [`config_flag`].
    config_flag: String,
    /// See [`local_state::is_port_taken_over`].
    is_port_taken_over: bool,
}

impl Target {
    /// Loads the configuration file. If none was specified or found, uses the cluster that was created or joined from
    /// this directory.
    pub fn read(global_args: &GlobalArgs) -> Result<Target, CliError> {
        Target::read_with_overrides(global_args, &OverrideArgs::default())
    }

    /// Loads the configuration like [`Target::read`], and applies `overrides`.
    fn read_with_overrides(global_args: &GlobalArgs, overrides: &OverrideArgs) -> Result<Target, CliError> {
        if !global_args.has_config_file()
            && let Some(mut config) = local_state::load_config()
        {
            apply_overrides(&mut config, overrides)?;
            return Ok(Target {
                is_port_taken_over: local_state::is_port_taken_over(&config),
                ..Target::from_config(config)
            });
        }
        let file = global_args.config_path();
        if !global_args.has_config_file() && !file.exists() {
            let message =
                format!("found no overlay.json, {BUNDLED_CONFIG_PATH} or node state in this directory or its parents");
            return Err(CliError::new(Exit::USAGE, message).hint(NO_CONFIGURATION_HINT));
        }
        Target::read_file(&file, overrides)
    }

    /// Like [`Target::read`], for commands that start nodes: also applies and prints overrides from the environment.
    pub fn read_for_nodes(global_args: &GlobalArgs, overrides: &OverrideArgs) -> Result<Target, CliError> {
        let target = Target::read_with_overrides(global_args, overrides)?;
        let mut config = Config::clone(&target.config);
        apply_env_overrides(&mut config)?.iter().for_each(|line| eprintln!("{line}"));
        local_state::save_key_from_env(&config.state_dir)?;
        Ok(Target { config: Arc::new(config), ..target })
    }

    /// Loads the configuration at `path` and applies the overrides.
    pub fn read_file(path: &Path, overrides: &OverrideArgs) -> Result<Target, CliError> {
        let mut config = Config::load(path).map_err(|error| {
            let error = CliError::from_error(Exit::USAGE, &error);
            if path.exists() { error } else { error.hint("specify an existing file with --config") }
        })?;
        apply_overrides(&mut config, overrides)?;
        Ok(Target { config_flag: config_flag_for(path), ..Target::from_config(config) })
    }

    /// Wraps a configuration that has no file.
    pub fn from_config(config: Config) -> Target {
        let fingerprint = fingerprint(&config).to_string();
        Target { config: Arc::new(config), fingerprint, config_flag: String::new(), is_port_taken_over: false }
    }

    /// Sets the `HOST:PORT` at which other nodes reach node `id`.
    pub fn with_advertised_address(self, id: &NodeId, address: &str) -> Result<Target, CliError> {
        let mut config = Config::clone(&self.config);
        config.advertise(id, address).map_err(|error| CliError::from_error(Exit::USAGE, &error))?;
        Ok(Target { config: Arc::new(config), ..self })
    }

    /// Converts the error of a node in this process, adding the command that fixes it as a hint.
    pub fn node_error(&self, error: &NodeError) -> CliError {
        let is_setup_error = matches!(error, NodeError::Key(_) | NodeError::Tls(_));
        let cli_error = CliError::from_error(if is_setup_error { Exit::USAGE } else { Exit::FAILED }, error);
        let root = error.dataset_root().unwrap_or(&self.config.default_dataset().root);
        let command =
            error.data_error().and_then(|error| repair_command(error, &ingest_command(root, &self.config_flag)));
        match command.map(|command| format!("run {command}")).or_else(|| error.hint()) {
            Some(hint) => cli_error.hint(hint),
            None => cli_error,
        }
    }

    /// Returns a client that finds the Leader among all members. Call it within the runtime that drives its
    /// connections.
    pub fn client(&self) -> Result<Client, CliError> {
        self.client_from(None)
    }

    /// Like [`Target::client`], but first requests the Leader's address from the cluster if no local node is running.
    /// In that case, the member table stored on this host may be out of date.
    fn current_client(&self, runtime: &Runtime) -> Result<Client, CliError> {
        let client = self.client()?;
        let is_running = self.config.processes.keys().any(|id| state_dir::is_locked(&self.config, id));
        if is_running || local_state::members(&self.config).is_empty() {
            return Ok(client);
        }
        let Ok(status) = runtime.block_on(client.status(LOOKUP_TIMEOUT)) else { return Ok(client) };
        let leader = status.members.into_iter().find(|member| member.process_id == status.leader);
        self.client_from(leader.map(|leader| leader.address))
    }

    /// Returns a client that tries `preferred_address`, then the members in the order of succession.
    fn client_from(&self, preferred_address: Option<String>) -> Result<Client, CliError> {
        self.check_port_not_taken_over()?;
        let members = local_state::members(&self.config);
        let address = |id: &NodeId| {
            dial_address(&self.config, id)
                .or_else(|| members.member(id).map(|node| join_host_port(&node.host, node.port)))
        };
        let topology = members.extend_topology(&self.config.topology(), 0);
        let addresses: Vec<String> =
            preferred_address.into_iter().chain(topology.succession.iter().filter_map(address)).collect();
        if addresses.is_empty() {
            self.address(&self.config.leader().id)?;
        }
        let mut access = self.access()?;
        access.connector = UnixSocketFirst::with_fallback(access.connector, &self.config.state_dir);
        Ok(self.through_local_node(access).client(&addresses))
    }

    /// Lets a node that runs on this host, if there is one, relay the connections to those that the host cannot dial.
    fn through_local_node(&self, access: ClusterAccess) -> ClusterAccess {
        if self.config.is_on_loopback() {
            return access;
        }
        let running = self.config.processes.keys().find(|id| state_dir::is_locked(&self.config, id));
        match running.and_then(|id| state_dir::local_address(&self.config, id)) {
            Some(address) => access.through(&address),
            None => access,
        }
    }

    /// Fails if the node's address now belongs to another program, whose responses would be mistaken for the node's.
    fn check_port_not_taken_over(&self) -> Result<(), CliError> {
        if !self.is_port_taken_over {
            return Ok(());
        }
        let node = self.config.leader();
        let message = format!("{} is not running, and another program uses its port {}", node.id, node.port);
        Err(CliError::new(Exit::UNREACHABLE, message).hint("run `overlay up`, which chooses a free port"))
    }

    /// Returns a client for the node at `address`.
    pub fn client_for(&self, address: &str) -> Result<Client, CliError> {
        Ok(self.through_local_node(self.access()?).client(&[address]))
    }

    /// Returns a client for starting and stopping a node of this host. It presents the cluster key, whatever token the
    /// user has, and prefers the Unix socket, so that it works even if the certificate has expired.
    pub fn owner_client(&self, id: &NodeId) -> Result<Client, CliError> {
        let connector = UnixSocketFirst::with_fallback(self.access()?.connector, &self.config.state_dir);
        Ok(Client::with_connector(connector, &self.address(id)?).with_key(self.key()))
    }

    /// Returns the connector and the credential. Fails if the environment specifies invalid ones.
    pub fn access(&self) -> Result<ClusterAccess, CliError> {
        ClusterAccess::new(self.config.uses_tls().then(|| self.config.tls_dir()).as_deref(), self.key())
    }

    /// Returns the cluster key, if this host has it. Without the key, nodes reject privileged calls with an
    /// explanation.
    fn key(&self) -> ClusterKey {
        local_state::key_in(&self.config.state_dir)
    }

    /// Returns a node's address. Fails if it is unknown or belongs to another program.
    pub fn address(&self, id: &NodeId) -> Result<String, CliError> {
        self.check_port_not_taken_over()?;
        dial_address(&self.config, id).ok_or_else(|| {
            CliError::new(
                Exit::UNREACHABLE,
                format!("the address of {id} is unknown: it is configured with port 0 and is not running on this host"),
            )
            .hint("start it with `overlay up`")
        })
    }

    /// Returns the ids and addresses of the nodes that joined at run time, or an empty list if the Leader is
    /// unreachable.
    pub fn joined_nodes(&self, runtime: &Runtime) -> Vec<(NodeId, String)> {
        let _runtime_guard = runtime.enter();
        let Ok(client) = self.client() else { return Vec::new() };
        let Ok(status) = runtime.block_on(client.status(LOOKUP_TIMEOUT)) else { return Vec::new() };
        let joined = status.members.into_iter().filter(|member| self.config.process(&member.process_id).is_none());
        joined.map(|member| (member.process_id, member.address)).collect()
    }

    /// Returns the id and address of a configured or joined node.
    pub fn node(&self, id: &str, runtime: &Runtime) -> Result<(NodeId, String), CliError> {
        let not_found_error = match self.configured_node_id(id) {
            Ok(id) => return self.address(&id).map(|address| (id, address)),
            Err(not_found_error) => not_found_error,
        };
        self.joined_nodes(runtime).into_iter().find(|(joined_id, _)| joined_id.as_str() == id).ok_or(not_found_error)
    }

    /// Returns the id of a configured node, or an error with a suggestion.
    pub fn configured_node_id(&self, id: &str) -> Result<NodeId, CliError> {
        let node = NodeId::from(id);
        match self.config.process(&node) {
            Some(_) => Ok(node),
            None => {
                let truncated: String = id.chars().take(64).collect();
                Err(CliError::new(Exit::USAGE, format!("the configuration has no node {truncated:?}"))
                    .hint(self.config.suggest_process(id)))
            }
        }
    }
}

/// Applies command-line overrides to the configuration.
pub fn apply_overrides(config: &mut Config, arguments: &OverrideArgs) -> Result<(), CliError> {
    let overrides = Overrides {
        forwarding_strategy: arguments.forwarding_strategy.clone(),
        async_forwarding: arguments.async_forwarding,
        chunking_strategy: arguments.chunking_strategy.clone(),
        fairness_strategy: arguments.fairness_strategy.clone(),
        chunk_size: arguments.chunk_size,
        result_ttl_s: arguments.result_ttl,
        postgres_port: arguments.postgres_port,
        device_address: arguments.device_address,
        host_cache: arguments.host_cache.clone(),
        dataset_root: arguments.dataset_root.clone(),
    };
    config.apply(&overrides).map_err(|error| CliError::from_error(Exit::USAGE, &error))
}

/// Applies overrides from environment variables. Returns messages that describe them.
pub fn apply_env_overrides(config: &mut Config) -> Result<Vec<String>, CliError> {
    config.apply_variables(|name| std::env::var_os(name)).map_err(|error| CliError::from_error(Exit::USAGE, &error))
}

/// Returns a client for the current Leader, found through the `--leader` addresses or else among the configured nodes. Its
/// connections run on `runtime`.
pub fn leader_client(global_args: &GlobalArgs, runtime: &Runtime) -> Result<Client, CliError> {
    let _runtime_guard = runtime.enter();
    if !global_args.leader.is_empty() {
        return Ok(client_at(global_args, &global_args.leader)?.accepting_referral());
    }
    Target::read(global_args)?.current_client(runtime)
}

/// Returns a client for addresses from the command line. The cluster of this directory, if there is one, supplies what
/// the environment does not.
pub fn client_at(global_args: &GlobalArgs, addresses: &[String]) -> Result<Client, CliError> {
    let config = Target::read(global_args).ok().map(|target| target.config);
    let state_dir = config.as_ref().map_or_else(local_state::state_path, |config| config.state_dir.clone());
    let key = local_state::key_from_env().unwrap_or_else(|| local_state::key_in(&state_dir));
    let uses_tls = is_tls_requested(addresses) || config.is_some_and(|config| config.uses_tls());
    Ok(ClusterAccess::new(uses_tls.then(|| state_dir.join(TLS_DIR)).as_deref(), key)?.client(addresses))
}

/// Returns clients for the members that the node at `--leader` reports: all of them, or exactly the one with `id`.
pub fn member_clients(
    global_args: &GlobalArgs,
    id: Option<&str>,
    runtime: &Runtime,
) -> Result<Vec<(String, Client)>, CliError> {
    let leader = leader_client(global_args, runtime)?;
    let _runtime_guard = runtime.enter();
    let status = runtime.block_on(leader.status(LOOKUP_TIMEOUT));
    let mut members = status.map_err(to_cli_error(&leader))?.members;
    members.retain(|member| id.is_none_or(|id| member.process_id.as_str() == id));
    if members.is_empty() {
        let message = format!("the cluster has no node {:?}", id.unwrap_or_default());
        return Err(CliError::new(Exit::USAGE, message).hint("`overlay status` lists the nodes"));
    }
    Ok(members.iter().map(|member| (member.process_id.to_string(), leader.for_node(&member.address))).collect())
}

/// Returns the table of the first configured dataset. Returns `None` if no dataset is configured; the default table
/// must then be chosen from the Leader's tables.
pub fn configured_table(global_args: &GlobalArgs) -> Option<String> {
    let config = Target::read(global_args).ok()?.config;
    (!config.has_only_placeholder_dataset()).then(|| config.default_dataset().table.clone())
}

/// Returns the ` --config FILE` argument to include in suggested commands, or an empty string for the default file.
pub fn config_flag(global_args: &GlobalArgs) -> String {
    config_flag_for(&global_args.config)
}

fn config_flag_for(config: &Path) -> String {
    let is_default = config == local_state::project().path().as_deref().unwrap_or(Path::new(BUNDLED_CONFIG_PATH));
    if is_default { String::new() } else { format!(" --config {}", Shell::current().path(config)) }
}

/// Returns the command that builds the Parquet cache for the dataset in `root`.
pub fn ingest_command(root: &Path, flag: &str) -> String {
    format!("overlay-ingest {}{flag}", Shell::current().path(root))
}

/// Returns the variant of the `ingest` command that fixes `error`, if there is one.
pub fn repair_command(error: &overlay_storage::Error, ingest: &str) -> Option<String> {
    use overlay_storage::Error;
    match error {
        // A cache that is older than its files or this program is rebuilt without `--force`.
        Error::StaleCache { .. } | Error::NoCache(_) | Error::LayoutMismatch { .. } => Some(ingest.to_owned()),
        Error::BadManifest { .. } | Error::CorruptPartition { .. } | Error::DatasetMismatch { .. } => {
            Some(format!("{ingest} --force"))
        }
        _ => None,
    }
}

/// Builds the runtime for commands that only do I/O. One worker thread is enough; a second would only add wakeups.
pub fn io_runtime() -> Result<Runtime, CliError> {
    build_runtime(1)
}

/// Builds the runtime for commands that execute plans locally, with one worker thread per core.
pub fn compute_runtime() -> Result<Runtime, CliError> {
    build_runtime(std::thread::available_parallelism().map_or(1, usize::from))
}

fn build_runtime(threads: usize) -> Result<Runtime, CliError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .map_err(CliError::context("cannot start the runtime threads"))
}
