//! The command tree of `overlay`. Each submodule implements one command or a group of related commands.
//!
//! Doc comments on the clap types in this file are the `--help` text.

mod acme;
pub(crate) mod air;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod config_check;
pub(crate) mod console;
pub(crate) mod control;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod faults;
pub(crate) mod get;
pub(crate) mod host_cache;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod job;
pub(crate) mod local;
pub(crate) mod logs;
pub(crate) mod manual;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod metrics_table;
pub(crate) mod node;
pub(crate) mod notify;
pub(crate) mod partitions;
pub(crate) mod peers;
pub(crate) mod query;
pub(crate) mod shell;
pub(crate) mod status;
pub(crate) mod system_test;
pub(crate) mod table;
pub(crate) mod tls;
pub(crate) mod token;
pub(crate) mod trace;
pub(crate) mod up;
pub(crate) mod writes;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_host::shell::Shell;

use super::arguments::{
    DemoArgs, DoctorArgs, DownArgs, GlobalArgs, ImportArgs, ListArgs, ListFormat, LogsArgs, MetricsArgs, NodeArgs,
    RangeArgs, SqlArgs, StatusArgs, TraceArgs, UpArgs, chunking_help, fairness_help, forwarding_help, parse_delay,
    sql_help,
};
use super::commands::bench::BenchArgs;
use super::commands::system_test::TestArgs;
use super::error::{CliError, to_cli_error};
use super::target;

const SQL_EXAMPLES: &str = r#"Examples:
  overlay sql "SELECT parameter, count(*) FROM observations GROUP BY parameter"
  overlay sql "SELECT * FROM 'sensors.csv' LIMIT 5" --local
  overlay sql -f report.sql -o report.csv
  echo "SELECT 1" | overlay sql -"#;

/// A columnar analytics engine behind an overlay network, for air-quality sensors and any other table
///
/// Exit codes: 0 success, 1 failure, 2 usage or configuration error, 3 partial result, 4 no node reachable, 5 rejected
/// by admission control, 124 timeout, 130 interrupted.
#[derive(Debug, Parser)]
#[command(after_help = r#"Examples:
  overlay demo                    # a tour with generated data
  overlay bench strategies        # compare the strategies on six nodes
  overlay up --detach             # start a node in this directory
  overlay import sensors.csv      # load CSV, JSON, Excel, Parquet or Arrow files
  overlay sql "SELECT * FROM sensors LIMIT 5"
  overlay device add --help       # connect a sensor
  overlay publish sensors         # serve a public map of a table
  overlay report sensors          # write last month as a page
  overlay import --help           # all options of a command"#)]
#[command(version, max_term_width = 110)]
pub struct Arguments {
    #[command(flatten)]
    pub common: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a tour on a temporary six-node cluster with generated data
    Demo(DemoArgs),
    /// Set up and start a node for sensors, with TLS and tokens
    ///
    /// Writes a configuration, a certificate, an admin token, a token for devices and, on Linux, a systemd unit to this
    /// directory. Nothing is overwritten. Other commands need no options in this directory.
    #[command(after_help = "Examples:
  overlay init
  overlay init --host air.example.org --table feinstaub
  overlay init --host air.example.org --acme ana@example.org")]
    Init(init::InitArgs),
    /// Run one node in the foreground, or join a cluster
    ///
    /// With a configuration file, --id selects the node. Without one, the node starts a new cluster, resumes the one in
    /// this directory, or joins the cluster given by --join.
    #[command(after_help = format!("Examples:
  overlay node --id B
  overlay node
  {}", Shell::current().with_variable("OVERLAY_JOIN", "192.168.1.2:60051#TOKEN", "overlay node")))]
    Node(NodeArgs),
    /// Start the configured nodes (a single node if none are configured)
    ///
    /// Uses the nearest overlay.json or configs/one_host.json in this directory or its parents. If there is none,
    /// starts a single node that listens on loopback and stores its data in ./.overlay.
    #[command(after_help = "Examples:
  overlay up
  overlay up --detach
  overlay up --config cluster.json --only A,B")]
    Up(UpArgs),
    /// Stop the nodes on this machine
    #[command(after_help = "Examples:
  overlay down
  overlay down --only C")]
    Down(DownArgs),
    /// Show the current state, rows and links of every node
    ///
    /// To find the cause of a problem, use `overlay doctor`. To test queries end to end, use `overlay cluster
    /// self-test`.
    #[command(after_help = "Examples:
  overlay status
  overlay status --watch
  overlay status --wait 30 --format json")]
    Status(StatusArgs),
    /// Print a link that opens the web console as an operator
    ///
    /// Every node serves the console at its address. Without this link it is read-only.
    Console,
    /// Invite a person to the web console, or list or remove people
    ///
    /// Prints a link that works once. The browser that accepts it stays signed in until the person is removed.
    #[command(after_help = "Examples:
  overlay invite \"Maria Lopez\"
  overlay invite \"Maria Lopez\" --remove")]
    Invite(invite::InviteArgs),
    /// Find observations by parameter, value, date and area
    #[command(after_help = "Examples:
  overlay query PM2.5 5 35
  overlay query no2 -5 0 --from 2020-09-01 --columns utc,site_name,concentration")]
    Query(RangeArgs),
    /// Load CSV, JSON, Excel, Parquet or Arrow files into a table
    ///
    /// Creates the table or appends to it. The columns, their types and the time column are inferred from the whole
    /// input. Later imports reuse the reader options of the first, and widen types if they need to. An import is
    /// atomic, and it is safe to repeat; a file that grows needs --key. Temporary files go to $TMPDIR, or else to /var/tmp
    /// (%TMP% on Windows).
    ///
    /// It also reads ICARTT, NASA Ames and InfluxDB's exports. An import of line protocol is not atomic.
    ///
    /// Exit codes: 0 success, 1 nothing was imported, 2 usage error, 3 some rows were rejected, 130 interrupted.
    #[command(after_help = "Examples:
  overlay import sensors.csv
  overlay import 'logs/*.csv.gz' --table readings --key sensor_id
  overlay import export.csv --dry-run > spec.toml
  overlay import export.csv --spec spec.toml
  overlay import incoming --table live --watch")]
    Import(Box<ImportArgs>),
    /// Run a SQL statement: a query, or a write such as INSERT or DELETE
    #[command(after_help = SQL_EXAMPLES, after_long_help = format!("{SQL_EXAMPLES}\n\n{}", sql_help()))]
    Sql(SqlArgs),
    /// Open a SQL prompt with history and completion
    ///
    /// End a statement with a semicolon. Tab completes names, Ctrl-R searches the history, Ctrl-C cancels a statement,
    /// and Ctrl-D exits. Statements from a pipe are run in order until one fails.
    Shell(shell::ShellArgs),
    /// List, declare, export and remove tables, or undo a change
    #[command(after_help = r#"Examples:
  overlay table list
  overlay table show sensors
  overlay table export sensors -o exported"#)]
    #[command(subcommand, alias = "dataset")]
    Table(TableCommand),
    /// Watch the data, and send a message when something is wrong
    #[command(subcommand)]
    Alert(air::alert::AlertCommand),
    /// Report a failed disk or backup by e-mail or to a webhook
    #[command(subcommand)]
    Notify(notify::NotifyCommand),
    /// Repeat imports from AirNow, OpenAQ, Sensor.Community or a URL
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Copy all tables to a directory or to S3
    ///
    /// Adds a snapshot of the current version of every table, while the cluster runs. Only partitions that the backup
    /// lacks are copied.
    ///
    /// Exit codes: 0 success, 1 no snapshot was added, 3 the snapshot omits the data that the output lists.
    #[command(after_help = "Examples:
  overlay backup /mnt/backups/overlay
  overlay backup /media/usb/overlay --every 1d
  overlay backup s3://my-bucket/overlay --verify")]
    Backup(backup::BackupArgs),
    /// Load a backup into a cluster of any size
    ///
    /// Verifies the whole snapshot before it changes anything. Brings back its tokens, and merges its rows with those
    /// that have arrived since. Run it again to continue an interrupted restore.
    #[command(after_help = "Examples:
  overlay restore /mnt/backups/overlay
  overlay restore /mnt/backups/overlay --repair
  overlay restore s3://my-bucket/overlay --snapshot 12 --dry-run")]
    Restore(backup::RestoreArgs),
    /// Diagnose problems with configuration, network, data and disks
    ///
    /// Also checks ports and clocks, and works while nodes are down. Each warning or problem comes with a remedy.
    ///
    /// Exit codes: 0 no problem, 1 at least one problem.
    Doctor(DoctorArgs),
    /// Manage members, tokens and settings, or test the cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Show logs, metrics, refused writes, peers, partitions and more
    #[command(subcommand)]
    Inspect(InspectCommand),
    /// Print shell completions or the manual
    #[command(subcommand)]
    Generate(GenerateCommand),
    /// Kill, pause or cut off nodes, to see how the cluster reacts
    #[command(subcommand)]
    Fault(FaultCommand),
    #[command(flatten)]
    Network(air::NetworkCommand),
    // A command works with and without the name of its group. `cli::help` chooses the spelling that is shown.
    #[command(flatten)]
    UngroupedCluster(ClusterCommand),
    #[command(flatten)]
    UngroupedInspect(InspectCommand),
    #[command(flatten)]
    UngroupedGenerate(GenerateCommand),
    #[command(flatten)]
    UngroupedFault(FaultCommand),
}

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Validate a configuration file
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a token that lets one node join within an hour
    JoinToken {
        /// Revoke all unused tokens
        #[arg(long)]
        revoke: bool,
    },
    /// Remove a node after moving its partitions to other nodes
    Leave {
        /// Node id, as shown by `overlay status`
        id: String,
        /// Remove a dead node immediately, even if it has the only replica of some partitions or writes
        #[arg(long)]
        force: bool,
    },
    /// Resume writes after most nodes were lost for good
    ///
    /// The reachable members continue without the others. Acknowledged changes that only the others have stored may be
    /// lost. Without --yes, the command only states what may be lost.
    ForceMajority {
        /// Accept the loss and continue
        #[arg(long)]
        yes: bool,
    },
    /// Manage the cluster key, which authorizes nodes and writes
    #[command(subcommand)]
    Key(KeyCommand),
    /// Manage the certificates that encrypt connections
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Manage the access tokens of users and programs
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Switch a strategy of the running cluster
    #[command(subcommand)]
    Control(ControlCommand),
    /// Show or clear this host's shared cache of results and scans
    #[command(args_conflicts_with_subcommands = true)]
    HostCache {
        #[command(subcommand)]
        command: Option<HostCacheCommand>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Measure a cluster under load, or compare all strategies
    ///
    /// Examples:
    ///   overlay bench strategies -o strategies.html
    ///   overlay bench --requests 400 --concurrency 20 --query "PM2.5 5 35 --limit 2000"
    ///   overlay bench --rate 50 --duration 30 --as green=10 --as pink=100 --retry
    ///   overlay bench --sql "SELECT parameter, count(*) FROM observations GROUP BY parameter" --raw requests.csv
    ///   overlay bench compare logs/bench-1.json logs/bench-2.json
    ///
    /// Every result is read completely and its rows are counted. Exits with 1 if a query failed or returned a
    /// wrong result; rejections are counted separately. Ctrl-C stops the run and reports the requests so far.
    #[command(verbatim_doc_comment)]
    Bench(Box<BenchArgs>),
    /// Run test queries on a running cluster and verify their results
    #[command(alias = "test")]
    SelfTest(TestArgs),
}

#[derive(Debug, Subcommand)]
pub enum InspectCommand {
    /// Show the end of a node's log, from any host
    ///
    /// Exit codes: 0 success, or the node stopped during --follow; 4 node unreachable; 130 interrupted.
    #[command(after_help = "Examples:
  overlay inspect logs N1
  overlay inspect logs B --follow -n 100")]
    Logs(LogsArgs),
    /// Show a node's metrics
    #[command(after_help = "Examples:
  overlay inspect metrics B
  overlay inspect metrics --all --format prometheus")]
    Metrics(MetricsArgs),
    /// Show the route and round-trip time to every node
    Trace(TraceArgs),
    /// Show the liveness of every node and the state of every link
    Peers(ListArgs),
    /// List partitions with their dates, row counts and replicas
    Partitions(ListArgs),
    /// Show the Leader's admission queue, with statistics per team
    #[command(alias = "check")]
    Queue(ListArgs),
    /// Show each token's last write, and why writes were refused
    ///
    /// Covers line protocol and uploads over HTTP on all nodes, since they started. It needs the role caretaker or
    /// admin. The format csv lists only the refusals.
    ///
    /// Exit code 3: some nodes did not respond. The output lists them.
    Writes(ListArgs),
}

#[derive(Debug, Subcommand)]
pub enum GenerateCommand {
    /// Print a shell completion script
    #[command(after_help = "Examples:
  overlay generate completions bash > ~/.local/share/bash-completion/completions/overlay")]
    Completions { shell: clap_complete::Shell },
    /// Print the manual, or write its pages to a directory
    #[command(after_help = "Examples:
  overlay generate man ~/.local/share/man/man1 && man overlay-query")]
    Man {
        /// The directory for the pages
        #[arg(value_name = "DIR")]
        folder: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum HostCacheCommand {
    /// Remove all entries
    Clear,
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Replace the cluster key on all nodes, which locks out holders of the old key
    ///
    /// Exit code 3: some nodes were unreachable and still have the old key. The output lists them.
    Rotate,
}

/// Fault injection commands. They require `"faults": true` in the configuration.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Kill a node, as a power failure would (needs "faults": true)
    Kill {
        /// Node id
        id: String,
    },
    /// Suspend a node, so that it stops responding
    Pause {
        /// Node id
        id: String,
    },
    /// Resume a suspended node
    Resume {
        /// Node id
        id: String,
    },
    /// Restart a running or dead node with the current configuration
    Restart {
        /// Node id
        id: String,
    },
    /// Delay the messages of a node or a link, and limit the rate of a link
    Slow {
        /// Node id, or the two ids of a link, such as A-B
        id: String,
        /// Delay of up to a minute, such as 200ms; 0s removes it
        #[arg(value_parser = parse_delay, allow_hyphen_values = true)]
        delay: Duration,
        /// Rate of the link's scans and replicas, from 0.1 to 10000 Mbit/s
        #[arg(long, value_name = "MBIT_PER_S", value_parser = faults::parse_rate)]
        rate: Option<std::num::NonZeroU32>,
    },
    /// Cut the link between two nodes
    Cut {
        /// The two node ids, such as A-B
        link: String,
    },
    /// Restore all links and resume all suspended nodes
    Heal,
}

#[derive(Debug, Subcommand)]
pub enum ControlCommand {
    /// Switch the forwarding strategy until the Leader restarts
    Forwarding {
        #[arg(help = forwarding_help())]
        name: String,
    },
    /// Switch the chunking strategy until the Leader restarts
    Chunking {
        #[arg(help = chunking_help())]
        name: String,
    },
    /// Switch the fairness strategy until the Leader restarts; no query is dropped
    Fairness {
        #[arg(help = fairness_help())]
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum TableCommand {
    /// List the tables and views
    List {
        /// List only tables with this tag; repeat to require several
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        /// Output format
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Show a table's size, columns and key, or a view's query
    Show {
        name: String,
        /// Output format; csv lists only the columns
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Name the air-quality columns of a table, which then has views such as NAME_checked and NAME_daily
    ///
    /// No data is copied. A new declaration replaces the previous one. Without options, prints the current one.
    #[command(after_help = "Examples:
  overlay table declare wide --site sensor --value pm25 --value o3=OZONE:PPB --latitude lat --longitude lon
  overlay table declare air --site sensor --value pm25_a --value pm25_b --value humidity --correction epa
  overlay table declare air --site sensor --value '0.8 * raw + 1.5=PM2.5' --interval 2m
  overlay table declare long --site station --value value --parameter pollutant --unit unit --sites stations")]
    Declare(Box<air::declare::DeclareArgs>),
    #[command(flatten)]
    Network(air::NetworkCommand),
    /// Write a table as Parquet files, CSV or a Delta table
    Export {
        name: String,
        /// A new or empty directory, or for a Delta table also s3://BUCKET/PREFIX
        #[arg(short, long, value_name = "DIR")]
        output: PathBuf,
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: table::ExportFormat,
        /// Short for --format csv
        #[arg(long, conflicts_with = "format")]
        csv: bool,
    },
    /// Remove a table; `undo` brings it back
    Remove { name: String },
    /// List who changed a table, and how
    ///
    /// Changes are kept for history_hours, by default seven days. In SQL, "NAME@VERSION" is the table after a change.
    History {
        name: String,
        /// Output format
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Revert one change, and keep the later ones
    ///
    /// Nothing is changed if a later change touched the same rows. An undo is a change too, and can be undone.
    Undo {
        name: String,
        /// The version that the change created, as `history` lists it [default: the latest change by a user]
        #[arg(value_name = "VERSION", value_parser = clap::value_parser!(u32).range(1..))]
        number: Option<u32>,
    },
    /// Erase the history of a table, or a removed table, with its files
    ///
    /// The current rows remain. This cannot be undone, and does not affect backups.
    Purge { name: String },
    /// Drop rows beyond an age, now and from now on
    ///
    /// Rows that are older than the period are dropped, and remain only in the table's history. If retention has paused
    /// after a jump of the clock or a long outage, this command resumes it.
    Retain {
        name: String,
        /// Days or hours, such as 90d or 36h; `off` keeps all rows from now on
        period: String,
    },
    /// Rename a table
    Rename { name: String, to: String },
    /// Add tags to a table
    Tag {
        name: String,
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
    /// Remove tags from a table
    Untag {
        name: String,
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
    /// List the sides of a network split that were not merged
    Conflicts {
        /// Output format
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Merge the sides of a network split without waiting for unreachable nodes
    Resolve {
        name: String,
        /// The side that wins where they contradict each other, as `conflicts` shows it after the @
        #[arg(long, value_name = "NODE")]
        keep: Option<String>,
        /// Give up the rows of logs that have no intact copy, so that the table's results are complete again
        #[arg(long)]
        abandon_log: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Report all errors in a configuration file
    Check {
        /// The file to check [default: the configuration in use]
        file: Option<PathBuf>,
        /// Fail unless the running nodes can switch to this file and this release one at a time
        #[arg(long)]
        rolling: bool,
    },
}

/// Makes a call with a client for the current Leader, and waits for the response.
fn call_leader<T>(common: &GlobalArgs, call: impl AsyncFnOnce(&Client) -> Result<T, Failure>) -> Result<T, CliError> {
    with_leader(common, async |client| call(client).await.map_err(to_cli_error(client)))
}

/// Runs a command with a client for the current Leader.
fn with_leader<T>(common: &GlobalArgs, run: impl AsyncFnOnce(&Client) -> Result<T, CliError>) -> Result<T, CliError> {
    let runtime = target::io_runtime()?;
    let client = target::leader_client(common, &runtime)?;
    runtime.block_on(run(&client))
}
