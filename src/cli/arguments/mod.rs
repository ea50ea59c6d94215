//! Command-line arguments.
//!
//! - [`import`]: arguments of `overlay import`.
//! - [`query`]: arguments of the query commands, and output options.
//! - [`sql_help`](mod@sql_help): the list of columns and functions in the SQL help.
//! - [`strategies`]: flags that override the configuration file.

mod import;
mod query;
mod sql_help;
mod strategies;

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use overlay_config::join_host_port;
use overlay_config_file::BUNDLED_CONFIG_PATH;
use overlay_runtime::log::LINES_MAX;

use super::local_state;
use crate::cli::access::TLS_SCHEME;

pub use import::{AIRNOW_FEED, FeedArgs, ImportArgs, ImportOptions, SpecArgs};
pub use query::{GetArgs, RangeArgs, ResultArgs, SqlArgs, encoding_help, parse_encoding, parse_seconds};
pub use sql_help::sql_help;
pub use strategies::{OverrideArgs, chunking_help, fairness_help, forwarding_help};

/// Environment variables that set a node's id and advertised address, for use in containers.
pub const ID_VARIABLE: &str = "NODE_ID";
pub const ADVERTISE_VARIABLE: &str = "ADVERTISE_ADDR";

/// Options shared by all commands.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// Configuration file [default: overlay.json or configs/one_host.json, here or in a parent directory]
    #[arg(long, global = true, env = "OVERLAY_CONFIG", default_value = BUNDLED_CONFIG_PATH, hide_default_value = true, value_name = "FILE")]
    pub config: PathBuf,
    /// Members through which to find the Leader, instead of those in the configuration
    ///
    /// For a cluster with TLS, write tls://HOST:PORT, put an access token in OVERLAY_TOKEN, and the path of the
    /// cluster's ca.crt in OVERLAY_CA.
    #[arg(long, global = true, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_leader)]
    pub leader: Vec<String>,
}

impl GlobalArgs {
    /// Returns whether a configuration file was specified or the default one exists.
    pub fn has_config_file(&self) -> bool {
        self.config != Path::new(BUNDLED_CONFIG_PATH) || self.config.exists()
    }

    /// Returns the path of the configuration file in use. If a node was started without one, this is the file that the
    /// node generated.
    pub fn config_path(&self) -> PathBuf {
        let generated = local_state::generated_config_path();
        if !self.has_config_file() && generated.exists() { generated } else { self.config.clone() }
    }
}

fn parse_leader(text: &str) -> Result<String, String> {
    match [TLS_SCHEME, "grpc+tls://", "https://"].iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(address) => Ok(format!("{TLS_SCHEME}{}", parse_address(address)?)),
        None => parse_address(text),
    }
}

fn parse_address(text: &str) -> Result<String, String> {
    const EXPECTED: &str = "expected HOST:PORT, such as 127.0.0.1:60051 or [::1]:60051";
    let (host, port) = text.rsplit_once(':').ok_or(EXPECTED)?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid_host = match bracketed {
        Some(host) => host.split('%').next().is_some_and(|host| host.parse::<Ipv6Addr>().is_ok()),
        // An IPv6 address without brackets cannot be separated from its port.
        None => !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control() || "[]:".contains(c)),
    };
    match port.parse::<u16>() {
        Ok(port @ 1..) if is_valid_host => Ok(join_host_port(bracketed.unwrap_or(host), port)),
        _ => Err(EXPECTED.to_owned()),
    }
}

/// The demo uses its own configuration and ignores `--config` and `--leader`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Leave the cluster running at the end, and suggest next steps
    #[arg(long)]
    pub keep: bool,
    /// Wait for Enter before each step
    #[arg(long)]
    pub step: bool,
    /// Days of data to generate; the first team stores a third of them
    #[arg(long, default_value_t = 24, value_name = "N", value_parser = clap::value_parser!(u32).range(6..=46))]
    pub days: u32,
    /// Random seed; the same seed generates the same data
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
}

#[derive(Debug, Clone, Default, Args)]
pub struct NodeArgs {
    /// Node id in the configuration; without a configuration, the id to use
    #[arg(long, env = ID_VARIABLE, value_name = "ID")]
    pub id: Option<String>,
    /// Join the cluster of the node at this address; needs no configuration
    ///
    /// `overlay cluster join-token` prints the value. Pass it in the environment, where other users cannot see it. The
    /// token is optional with the cluster key, and for the same user on loopback, on Linux. Nodes that share the key
    /// and a host name that lists them all can run the same command: one of them starts the cluster.
    #[arg(long, env = "OVERLAY_JOIN", hide_env_values = true, value_name = "HOST:PORT#TOKEN")]
    pub join: Option<String>,
    /// Address that other nodes connect to, if it differs from the listening address
    #[arg(long, env = ADVERTISE_VARIABLE, value_name = "HOST:PORT", value_parser = parse_address)]
    pub advertise: Option<String>,
    /// Without a configuration: the team to join [default: the team with the fewest nodes]
    #[arg(long)]
    pub team: Option<String>,
    /// Without a configuration: local directory of the first dataset [default: receive replicas]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Without a configuration: listen beyond loopback without TLS and authentication, from now on
    #[arg(long)]
    pub plaintext: bool,
    /// In a new cluster with --plaintext, accept queries from any host
    #[arg(long)]
    pub clients_insecure: bool,
    /// In a new cluster, the number of nodes that store each partition [default: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub replicas: Option<u32>,
    #[command(flatten)]
    pub overrides: OverrideArgs,
    /// Write the log to stderr instead of logs/ID.log
    #[arg(long)]
    pub log_to_stderr: bool,
    /// Stop when stdin is closed, so that the node cannot outlive its parent process
    #[arg(long)]
    pub while_stdin_open: bool,
}

#[derive(Debug, Args)]
pub struct UpArgs {
    /// Start only these nodes
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub only: Vec<String>,
    /// Run in the background; stop with `overlay down`
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub overrides: OverrideArgs,
}

#[derive(Debug, Args)]
pub struct DownArgs {
    /// Stop only these nodes
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub only: Vec<String>,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait up to this long until all nodes are ready and all partitions are available
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_zero)]
    pub wait: Option<f64>,
    /// Show the nodes, teams, tables and queries every second until Ctrl-C; with json, one snapshot per line
    #[arg(long, conflicts_with = "wait")]
    pub watch: bool,
    /// Output format: table or json
    #[arg(long, value_enum)]
    pub format: Option<ListFormat>,
}

#[derive(Debug, Args)]
pub struct MetricsArgs {
    /// Node id [default: the Leader]
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Show all nodes
    #[arg(long, conflicts_with = "id")]
    pub all: bool,
    /// Output format
    #[arg(long, value_enum)]
    pub format: Option<MetricsFormat>,
}

#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Start at this node instead of the Leader
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Seconds to wait for the furthest node
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    pub timeout: f64,
    /// Output format
    #[arg(long, value_enum)]
    pub format: Option<ListFormat>,
}

#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Node id
    #[arg(value_name = "ID")]
    pub id: String,
    /// Keep printing new lines until Ctrl-C or until the node stops
    #[arg(short, long)]
    pub follow: bool,
    /// Number of existing lines to show, up to 10000
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=i64::from(LINES_MAX)))]
    pub lines: u32,
}

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Output format
    #[arg(long, value_enum)]
    pub format: Option<ListFormat>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    Table,
    Csv,
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MetricsFormat {
    Table,
    Csv,
    Json,
    Prometheus,
}

/// Parses a delay of up to a minute, such as `200ms` or `1.5s`.
pub fn parse_delay(text: &str) -> Result<Duration, String> {
    let number = |digits: &str, unit_s: f64| digits.parse::<f64>().ok().map(|number| number * unit_s);
    let seconds = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(digits), _) => number(digits, 0.001),
        (None, Some(digits)) => number(digits, 1.0),
        (None, None) => None,
    };
    let delay = seconds.filter(|seconds| (0.0..=60.0).contains(seconds)).map(Duration::from_secs_f64);
    delay.ok_or_else(|| "expected a duration of up to a minute, such as 200ms or 1.5s".to_owned())
}

/// Like [`parse_seconds`], but also accepts 0.
pub fn seconds_or_zero(text: &str) -> Result<f64, String> {
    if text.parse() == Ok(0.0) { Ok(0.0) } else { parse_seconds(text) }
}
