//! The flags of commands, and what several of them share.

mod answers;
mod sql_help;
mod strategies;

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::config::join_host_port;
use crate::node::log::LINES_MAX;

pub use answers::{AnswerArgs, GetArgs, RangeArgs, RowFormat, SqlArgs, encoding, encoding_help, seconds};
pub use sql_help::sql_help;
pub use strategies::{OverrideArgs, fairness_help};

/// Read where `--config` names no file.
pub const DEFAULT_CONFIG: &str = "configs/one_host.json";
/// How an earlier system told a node, in a container, what it is called and where others find it.
pub const ID_VARIABLE: &str = "NODE_ID";
pub const ADVERTISE_VARIABLE: &str = "ADVERTISE_ADDR";

/// For every command.
#[derive(Debug, Args)]
pub struct Common {
    /// The cluster's configuration file
    #[arg(long, global = true, env = "OVERLAY_CONFIG", default_value = DEFAULT_CONFIG, value_name = "FILE")]
    pub config: PathBuf,
    /// Where the Leader may be, instead of the addresses in the configuration; the first that leads is asked
    #[arg(long, global = true, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = address)]
    pub leader: Vec<String>,
}

impl Common {
    /// Whether there is a file to be read, or one was named that should be there.
    pub fn names_configuration(&self) -> bool {
        self.config != Path::new(DEFAULT_CONFIG) || self.config.exists()
    }
}

fn address(text: &str) -> Result<String, String> {
    const WANTED: &str = "write HOST:PORT, such as 127.0.0.1:60051 or [::1]:60051";
    let (host, port) = text.rsplit_once(':').ok_or(WANTED)?;
    let within = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = match within {
        Some(host) => host.split('%').next().is_some_and(|host| host.parse::<Ipv6Addr>().is_ok()),
        // Without brackets nobody knows where an address of IPv6 ends.
        None => !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control() || "[]:".contains(c)),
    };
    match port.parse::<u16>() {
        Ok(port @ 1..) if is_host => Ok(join_host_port(within.unwrap_or(host), port)),
        _ => Err(WANTED.to_owned()),
    }
}

/// The demo has a configuration of its own: `--config` and `--leader` do not count.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Leave it running at the end, and say how to go on
    #[arg(long)]
    pub keep: bool,
    /// Wait for Enter before each step
    #[arg(long)]
    pub step: bool,
    /// Days of data to generate, a third of them the first team's
    #[arg(long, default_value_t = 24, value_name = "N", value_parser = clap::value_parser!(u32).range(6..=46))]
    pub days: u32,
    /// The same seed gives the same data
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
}

#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Which process of the configuration; without one, what it wants to be called
    #[arg(long, env = ID_VARIABLE, value_name = "ID")]
    pub id: Option<String>,
    /// Join a running overlay, of which this is the address of a node, or a name that several have; no configuration is needed. `overlay join-token` prints the value; the token is optional only for the same user on loopback, on Linux
    #[arg(long, value_name = "HOST:PORT#TOKEN")]
    pub join: Option<String>,
    /// Where others dial it, if that is not where it listens, as in a container
    #[arg(long, env = ADVERTISE_VARIABLE, value_name = "HOST:PORT", value_parser = address)]
    pub advertise: Option<String>,
    /// Without a configuration: whose days it helps to hold [default: the team with the fewest nodes]
    #[arg(long)]
    pub team: Option<String>,
    /// Without a configuration: the folder of the first data set, if its files are here; else it is given copies
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Where it begins an overlay: answer queries from anywhere, and ask nobody who he is
    #[arg(long, conflicts_with = "join")]
    pub clients_insecure: bool,
    #[command(flatten)]
    pub overrides: OverrideArgs,
    /// Write the log to stderr instead of logs/ID.log
    #[arg(long)]
    pub log_to_stderr: bool,
    /// End when stdin is closed: a program that starts nodes with a pipe leaves none behind, however it ends
    #[arg(long)]
    pub while_stdin_open: bool,
}

#[derive(Debug, Args)]
pub struct UpArgs {
    /// Start only these processes
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub only: Vec<String>,
    /// Return when they serve; end them later with `overlay down`
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub overrides: OverrideArgs,
}

#[derive(Debug, Args)]
pub struct DownArgs {
    /// End only these processes
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub only: Vec<String>,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until every process is ready and every partition is held, at most so many seconds
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_none)]
    pub wait: Option<f64>,
    /// table or json
    #[arg(long, value_enum)]
    pub format: Option<ListFormat>,
}

#[derive(Debug, Args)]
pub struct MetricsArgs {
    /// The process; default: the Leader
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Every process of the configuration
    #[arg(long, conflicts_with = "id")]
    pub all: bool,
    /// table, csv, json, or prometheus: its text format, for a collector of text files
    #[arg(long, value_enum)]
    pub format: Option<MetricsFormat>,
}

#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Start at this process instead of the Leader
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Seconds to wait for the furthest node
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    pub timeout: f64,
    /// table, csv or json
    #[arg(long, value_enum)]
    pub format: Option<ListFormat>,
}

#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The process
    #[arg(value_name = "ID")]
    pub id: String,
    /// Go on with what it writes, until Ctrl-C or its end
    #[arg(short, long)]
    pub follow: bool,
    /// How many of the lines written before, up to 10000
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=i64::from(LINES_MAX)))]
    pub lines: u32,
}

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// For programs
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct DatasetAddArgs {
    /// What it is called in queries: a lower-case letter, then a-z 0-9 _
    pub name: String,
    /// Hourly CSV files as DIR/data/YYYYMMDD/YYYYMMDD-HH.csv, or what `export` wrote
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// Something to find it by; may be given several times
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<String>,
    /// Whose nodes hold it [default: the dates decide, as in the configuration]
    #[arg(long)]
    pub team: Option<String>,
    /// Remove all rows that DIR does not have
    #[arg(long)]
    pub replace: bool,
    /// Keep running, and add each new or changed file once it has been unmodified for 4 seconds
    #[arg(long)]
    pub watch: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// table, csv or json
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

/// Reads `200ms` or `1.5s`, up to a minute.
pub fn delay(text: &str) -> Result<Duration, String> {
    let number = |digits: &str, of_second: f64| digits.parse::<f64>().ok().map(|number| number * of_second);
    let seconds = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(digits), _) => number(digits, 0.001),
        (None, Some(digits)) => number(digits, 1.0),
        (None, None) => None,
    };
    let delay = seconds.filter(|seconds| (0.0..=60.0).contains(seconds)).map(Duration::from_secs_f64);
    delay.ok_or_else(|| "write a time up to a minute, such as 200ms or 1.5s".to_owned())
}

fn seconds_or_none(text: &str) -> Result<f64, String> {
    if text.parse() == Ok(0.0) { Ok(0.0) } else { seconds(text) }
}
