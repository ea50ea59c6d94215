//! Which configuration and which node a command means.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_client::Client;
use overlay_core::NodeId;
use overlay_ingest::config_file::SHIPPED;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::unix_sockets::UnixSocketFirst;
use tokio::runtime::Runtime;

use super::arguments::{Common, OverrideArgs};
use super::error::{CliError, Exit};
use super::local_state;
use crate::config::{Config, Overrides, join_host_port};
use crate::node::runtime::state_dir;
use crate::node::{NodeError, dial_address, fingerprint};

/// For what is only looked up.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

pub const NO_CONFIGURATION_HINT: &str = "run `overlay up` to start a single node here, or name a file with --config";

/// A configuration that was read, with the name of its state folder.
pub struct Target {
    pub config: Arc<Config>,
    pub fingerprint: String,
    /// See [`config_flag`].
    flag: String,
    /// See [`local_state::is_displaced`].
    is_displaced: bool,
}

impl Target {
    /// Reads the file of `--config`. Where none is named and there is none, what runs in this folder without one is meant.
    pub fn read(common: &Common, overrides: &OverrideArgs) -> Result<Target, CliError> {
        if !common.names_configuration()
            && let Some(mut config) = local_state::configuration()
        {
            apply(&mut config, overrides)?;
            return Ok(Target { is_displaced: local_state::is_displaced(&config), ..Target::of(config) });
        }
        let file = common.file();
        if !common.names_configuration() && !file.exists() {
            let what = format!("no overlay.json, {SHIPPED} or node state in this directory or its parents");
            return Err(CliError::new(Exit::USAGE, what).hint(NO_CONFIGURATION_HINT));
        }
        Target::read_file(&file, overrides)
    }

    /// The same for who starts nodes: what the environment says counts too, and is said.
    pub fn read_for_nodes(common: &Common, overrides: &OverrideArgs) -> Result<Target, CliError> {
        let target = Target::read(common, overrides)?;
        let mut config = Config::clone(&target.config);
        apply_variables(&mut config)?.iter().for_each(|line| eprintln!("{line}"));
        local_state::keep_given_key(&config.state_dir)?;
        Ok(Target { config: Arc::new(config), ..target })
    }

    /// Reads a file.
    pub fn read_file(path: &Path, overrides: &OverrideArgs) -> Result<Target, CliError> {
        let mut config = Config::load(path).map_err(|error| {
            let error = CliError::of(Exit::USAGE, &error);
            if path.exists() { error } else { error.hint("name an existing file with --config") }
        })?;
        apply(&mut config, overrides)?;
        Ok(Target { flag: flag_of(path), ..Target::of(config) })
    }

    /// A configuration that has no file.
    pub fn of(config: Config) -> Target {
        let fingerprint = fingerprint(&config).to_string();
        Target { config: Arc::new(config), fingerprint, flag: String::new(), is_displaced: false }
    }

    /// The same configuration with a process that others dial there, `HOST:PORT`.
    pub fn advertising(self, id: &NodeId, address: &str) -> Result<Target, CliError> {
        let mut config = Config::clone(&self.config);
        config.advertise(id, address).map_err(|error| CliError::of(Exit::USAGE, &error))?;
        Ok(Target { config: Arc::new(config), ..self })
    }

    /// What a node of this process said, with the command that mends it.
    pub fn node_error(&self, error: &NodeError) -> CliError {
        let is_to_be_set_up = matches!(error, NodeError::Key(_));
        let shown = CliError::of(if is_to_be_set_up { Exit::USAGE } else { Exit::FAILED }, error);
        let root = error.dataset_root().unwrap_or(&self.config.dataset().root);
        let command = error.data().and_then(|error| mending(error, &ingest_command(root, &self.flag)));
        match command.map(|command| format!("run {command}")).or_else(|| error.hint()) {
            Some(hint) => shown.hint(hint),
            None => shown,
        }
    }

    /// Returns a client that finds the Leader among all members. Call it within the runtime that drives its connections.
    pub fn client(&self) -> Result<Client, CliError> {
        self.client_from(None)
    }

    /// Like [`Target::client`], but first asks a member where the Leader is if no node runs here to keep the stored
    /// member table current.
    fn current_client(&self, runtime: &Runtime) -> Result<Client, CliError> {
        let client = self.client()?;
        let is_running = self.config.processes.keys().any(|id| state_dir::is_locked(&self.config, id));
        if is_running || local_state::members(&self.config).is_empty() {
            return Ok(client);
        }
        let Ok(status) = runtime.block_on(client.status(LOOK_TIMEOUT)) else { return Ok(client) };
        let leader = status.members.into_iter().find(|member| member.process_id == status.leader);
        self.client_from(leader.map(|leader| leader.address))
    }

    /// Returns a client that tries `first`, then the members in the order of succession.
    fn client_from(&self, first: Option<String>) -> Result<Client, CliError> {
        self.check_not_displaced()?;
        let members = local_state::members(&self.config);
        let address = |id: &NodeId| {
            dial_address(&self.config, id)
                .or_else(|| members.member(id).map(|node| join_host_port(&node.host, node.port)))
        };
        let topology = members.within(&self.config.topology(), 0);
        let addresses: Vec<String> =
            first.into_iter().chain(topology.succession().into_iter().filter_map(address)).collect();
        if addresses.is_empty() {
            self.address(&self.config.leader().id)?;
        }
        Ok(Client::among(connector(&self.config), addresses).with_key(self.key()))
    }

    /// Fails if the node's address now belongs to another program, whose responses would be mistaken for the node's.
    fn check_not_displaced(&self) -> Result<(), CliError> {
        if !self.is_displaced {
            return Ok(());
        }
        let node = self.config.leader();
        let what = format!("{} is not running, and another program uses its port {}", node.id, node.port);
        Err(CliError::new(Exit::UNREACHABLE, what).hint("run `overlay up`, which chooses a free port"))
    }

    /// A client of one node.
    pub fn client_of(&self, address: &str) -> Client {
        Client::new(address).with_key(self.key())
    }

    /// The cluster's key, if this host has it. Without it nodes refuse what not everybody may do, and say so.
    fn key(&self) -> ClusterKey {
        local_state::key_in(&self.config.state_dir)
    }

    /// The address of a process, if it is known.
    pub fn address(&self, id: &NodeId) -> Result<String, CliError> {
        self.check_not_displaced()?;
        dial_address(&self.config, id).ok_or_else(|| {
            CliError::new(Exit::UNREACHABLE, format!("{id} has port 0 and does not run here: its address is not known"))
                .hint("start it with `overlay up`")
        })
    }

    /// Where the nodes listen that joined later, as the Leader says; none if it cannot be asked.
    pub fn joined(&self, runtime: &Runtime) -> Vec<(NodeId, String)> {
        let _within = runtime.enter();
        let Ok(client) = self.client() else { return Vec::new() };
        let Ok(status) = runtime.block_on(client.status(LOOK_TIMEOUT)) else { return Vec::new() };
        let joined = status.members.into_iter().filter(|member| self.config.process(&member.process_id).is_none());
        joined.map(|member| (member.process_id, member.address)).collect()
    }

    /// A node, and where it listens: one of the configuration, or one that joined later.
    pub fn node(&self, id: &str, runtime: &Runtime) -> Result<(NodeId, String), CliError> {
        let unknown = match self.process(id) {
            Ok(id) => return self.address(&id).map(|address| (id, address)),
            Err(unknown) => unknown,
        };
        self.joined(runtime).into_iter().find(|(joined, _)| joined.as_str() == id).ok_or(unknown)
    }

    /// A process of the configuration.
    pub fn process(&self, id: &str) -> Result<NodeId, CliError> {
        let node = NodeId::from(id);
        match self.config.process(&node) {
            Some(_) => Ok(node),
            None => {
                let shown: String = id.chars().take(64).collect();
                Err(CliError::new(Exit::USAGE, format!("there is no process {shown:?} in the configuration"))
                    .hint(self.config.suggest_process(id)))
            }
        }
    }
}

/// To the nodes of a configuration, by the shortest way.
pub fn connector(config: &Config) -> SharedConnector {
    UnixSocketFirst::before(Arc::new(Tcp), &config.state_dir)
}

/// Puts what was typed in the place of the file's settings.
pub fn apply(config: &mut Config, typed: &OverrideArgs) -> Result<(), CliError> {
    let overrides = Overrides {
        forwarding_strategy: typed.forwarding_strategy.clone(),
        async_forwarding: typed.async_forwarding,
        chunking_strategy: typed.chunking_strategy.clone(),
        fairness_strategy: typed.fairness_strategy.clone(),
        chunk_size: typed.chunk_size,
        result_ttl_s: typed.result_ttl,
        host_cache: typed.host_cache.clone(),
        dataset_root: typed.dataset_root.clone(),
    };
    config.apply(&overrides).map_err(|error| CliError::of(Exit::USAGE, &error))
}

/// Puts what the environment says in the place of the file's settings; gives what is to be said of that.
pub fn apply_variables(config: &mut Config) -> Result<Vec<String>, CliError> {
    config.apply_variables(|name| std::env::var_os(name)).map_err(|error| CliError::of(Exit::USAGE, &error))
}

/// A client of whoever leads: of the nodes of `--leader`, else of the configuration. Its connections live on the
/// runtime.
pub fn leader(common: &Common, runtime: &Runtime) -> Result<Client, CliError> {
    let _within = runtime.enter();
    if !common.leader.is_empty() {
        let client = Client::among(Arc::new(Tcp), common.leader.clone());
        // The environment comes first, because this directory may belong to another cluster.
        let key = local_state::given_key().unwrap_or_else(|| {
            Target::read(common, &OverrideArgs::default()).map_or_else(|_| local_state::key(), |target| target.key())
        });
        return Ok(client.with_key(key));
    }
    Target::read(common, &OverrideArgs::default())?.current_client(runtime)
}

/// Returns the table of the first configured dataset, or `None` if there is none and the Leader's tables decide.
pub fn configured_table(common: &Common) -> Option<String> {
    let config = Target::read(common, &OverrideArgs::default()).ok()?.config;
    (!config.has_placeholder()).then(|| config.dataset().table.clone())
}

/// What has to be typed after `overlay` to mean the same configuration; empty for the default one.
pub fn config_flag(common: &Common) -> String {
    flag_of(&common.config)
}

fn flag_of(config: &Path) -> String {
    let is_default = config == local_state::project().path().as_deref().unwrap_or(Path::new(SHIPPED));
    if is_default { String::new() } else { format!(" --config {}", config.display()) }
}

/// The command that makes the cache of the data set in this folder.
pub fn ingest_command(root: &Path, flag: &str) -> String {
    format!("overlay-ingest {}{flag}", root.display())
}

/// That command as it mends this; `None` if it does not.
pub fn mending(error: &overlay_ingest::Error, ingest: &str) -> Option<String> {
    use overlay_ingest::Error;
    match error {
        // A cache that is older than its files or than this program is made anew without being told to.
        Error::StaleCache { .. } | Error::NoCache(_) | Error::OtherLayout { .. } => Some(ingest.to_owned()),
        Error::BadManifest { .. } | Error::CorruptPartition { .. } | Error::OtherDataset { .. } => {
            Some(format!("{ingest} --force"))
        }
        _ => None,
    }
}

/// The runtime of a command that only talks: one thread beside the one that waits for it. A second one would only be
/// woken to find that the first has done it.
pub fn runtime() -> Result<Runtime, CliError> {
    runtime_of(1)
}

/// The runtime of a command that carries out plans itself, whose parts are to run on all cores.
pub fn computing_runtime() -> Result<Runtime, CliError> {
    runtime_of(std::thread::available_parallelism().map_or(1, usize::from))
}

fn runtime_of(threads: usize) -> Result<Runtime, CliError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .map_err(|error| CliError::caused(Exit::FAILED, "the program cannot start its threads", &error))
}
