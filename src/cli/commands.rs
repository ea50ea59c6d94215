//! What can be typed: every command.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use super::arguments::{
    Common, DatasetAddArgs, DemoArgs, DoctorArgs, DownArgs, GetArgs, ListArgs, ListFormat, LogsArgs, MetricsArgs,
    NodeArgs, RangeArgs, SqlArgs, StatusArgs, TraceArgs, UpArgs, delay, fairness_help, sql_help,
};
use super::bench::BenchArgs;
use super::system_test::TestArgs;

/// A columnar analytics engine behind an overlay network.
///
/// Exit codes: 0 ok, 1 failed, 2 usage or configuration, 3 partial result, 4 no node reachable, 5 refused by
/// admission, 124 timeout, 130 interrupted.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 110)]
pub struct Arguments {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show everything at once: data, six processes, queries, a failure; needs nothing and leaves nothing
    Demo(DemoArgs),
    /// Run one process of the configuration; without one, a node that others can join, or that joins them
    ///
    /// Examples:
    ///   overlay node --id B
    ///   overlay node
    ///   overlay node --join 192.168.1.2:60051#TOKEN
    #[command(verbatim_doc_comment)]
    Node(NodeArgs),
    /// Print what `overlay node --join` wants on another host: it lets one node in, within an hour
    JoinToken {
        /// Make worthless what was printed before and nobody has used
        #[arg(long)]
        revoke: bool,
    },
    /// Remove a running or dead node from the cluster, after other nodes have taken over its partitions
    Leave {
        /// As `overlay status` shows it
        id: String,
        /// Remove a dead node at once, even if it has the only replica of some partitions
        #[arg(long)]
        force: bool,
    },
    /// Change the cluster key, which nodes and state-changing commands need
    #[command(subcommand)]
    Key(KeyCommand),
    /// Start every process of the configuration whose host is this machine
    Up(UpArgs),
    /// End the processes that `up` started on this machine
    Down(DownArgs),
    /// Show every process: state, rows, links
    Status(StatusArgs),
    /// Ask for observations by parameter, range, dates and box
    ///
    /// Examples:
    ///   overlay query PM2.5 5 35
    ///   overlay query no2 -5 0 --from 20200901 --columns utc,site_name,concentration
    #[command(verbatim_doc_comment)]
    Query(RangeArgs),
    /// Get all observations, those of some sites, or of all sites whose id begins with something
    ///
    /// Examples:
    ///   overlay get --key 840060670010 840410390060
    ///   overlay get --prefix 84006 -o california.parquet
    #[command(verbatim_doc_comment)]
    Get(GetArgs),
    /// Ask in SQL: one statement that reads
    ///
    /// Examples:
    ///   overlay sql "SELECT parameter, count(*) FROM observations GROUP BY parameter"
    ///   overlay sql -f report.sql -o report.csv
    ///   echo "SELECT 1" | overlay sql -
    #[command(verbatim_doc_comment, after_long_help = sql_help())]
    Sql(SqlArgs),
    /// Show a node's figures
    Metrics(MetricsArgs),
    /// Visit every node over the paths that a query takes; draws the tree of hops with times
    Trace(TraceArgs),
    /// Show the Leader's queue: places, what runs, and for each team what was admitted and refused and how it waited
    Check(ListArgs),
    /// Change a setting of the running overlay
    #[command(subcommand)]
    Control(ControlCommand),
    /// Add data sets while the overlay runs; list, tag, export and remove them
    ///
    /// Examples:
    ///   overlay dataset add fire_2021 datasets/2021-fire --tag smoke
    ///   overlay dataset list --tag smoke
    ///   overlay sql "SELECT count(*) FROM fire_2021"
    #[command(subcommand, verbatim_doc_comment)]
    Dataset(DatasetCommand),
    /// Show who is alive and why, and every link of the overlay: configured or adopted, up or down
    Peers(ListArgs),
    /// Show the end of a node's log, wherever it runs
    ///
    /// Exit codes: 0 shown, or the node ended while it was followed; 4 nobody there; 130 Ctrl-C.
    Logs(LogsArgs),
    /// Look for whatever could keep the overlay from working: config, ports, peers, clocks, data, disk
    ///
    /// Each finding that is not ok has a hint of what to do. Exit codes: 0 no problem, 1 a problem.
    Doctor(DoctorArgs),
    /// Show every partition: date, rows, who holds it
    Partitions(ListArgs),
    /// Show the answers and scans that the processes of this host keep in shared memory
    #[command(args_conflicts_with_subcommands = true)]
    HostCache {
        #[command(subcommand)]
        command: Option<HostCacheCommand>,
        /// For programs
        #[arg(long)]
        json: bool,
    },
    /// Put a load on the Leader and measure it: latency, throughput, refusals
    ///
    /// Examples:
    ///   overlay bench --requests 400 --concurrency 20 --query "PM2.5 5 35 --limit 2000"
    ///   overlay bench --rate 50 --duration 30 --as green=10 --as pink=100 --retry
    ///   overlay bench --sql "SELECT parameter, count(*) FROM observations GROUP BY parameter" --raw requests.csv
    ///   overlay bench compare logs/bench-1.json logs/bench-2.json
    ///
    /// Every answer is read to its last chunk, and its rows are counted. Exit 1 if an answer was wrong or failed;
    /// refusals are counted apart. Ctrl-C ends it with a report of what was sent until then.
    #[command(verbatim_doc_comment)]
    Bench(Box<BenchArgs>),
    /// Test a running Leader from outside: a request, its status, chunks, many requests at once, a cancel
    Test(TestArgs),
    /// Work with configuration files
    #[command(subcommand)]
    Config(ConfigCommand),
    #[command(flatten)]
    Lesson(Lesson),
    /// Print a script that lets a shell complete commands and options
    ///
    /// For bash, from now on:
    ///   overlay completions bash > ~/.local/share/bash-completion/completions/overlay
    #[command(verbatim_doc_comment)]
    Completions { shell: Shell },
    /// Print the manual, or write a page for each command into a folder
    ///
    /// Example:
    ///   overlay man ~/.local/share/man/man1 && man overlay-query
    #[command(verbatim_doc_comment)]
    Man { folder: Option<PathBuf> },
}

#[derive(Debug, Subcommand)]
pub enum HostCacheCommand {
    /// Drop every entry
    Clear,
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Give all nodes a new one: who has only the one before, such as a node that has left, is shut out
    ///
    /// Exit code 3: members that were not there did not get it; they are named.
    Rotate,
}

/// What breaks an overlay on purpose. Only where its configuration says `"lessons": true`.
#[derive(Debug, Subcommand)]
pub enum Lesson {
    /// Lesson: end a process as a power cut would
    Kill {
        /// The process, as the configuration calls it
        id: String,
    },
    /// Lesson: have a process stand still; it is there, and says nothing
    Pause {
        /// The process
        id: String,
    },
    /// Lesson: have a process go on that stands still
    Resume {
        /// The process
        id: String,
    },
    /// Lesson: start a process again, dead or alive, with what the configuration says
    Restart {
        /// The process
        id: String,
    },
    /// Lesson: have everything arrive late that a process says or is told by others, such as 200ms; 0s ends that
    Slow {
        /// The process
        id: String,
        /// By how much, up to a minute
        #[arg(value_parser = delay, allow_hyphen_values = true)]
        delay: Duration,
    },
    /// Lesson: pull the cable between two processes, such as A-B
    Cut {
        /// Both ends, with a hyphen between them
        link: String,
    },
    /// Lesson: mend all links, and have everybody go on who stands still
    Heal,
}

#[derive(Debug, Subcommand)]
pub enum ControlCommand {
    /// Another fairness strategy, from now until the Leader ends; no query is dropped
    Fairness {
        #[arg(help = fairness_help())]
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum DatasetCommand {
    /// Create a dataset from a directory, or merge the directory's rows into one
    ///
    /// Rows are matched by parameter, site and time: new rows are inserted, and existing rows are updated. No row is
    /// removed without --replace. The write is atomic, and it is safe to repeat after a failure.
    Add(DatasetAddArgs),
    /// Show the data sets that were added
    List {
        /// Only those that have this tag; of several, all
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        /// table, csv or json
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Show what there is of a data set, the version before the last change too
    Show {
        name: String,
        /// table or json
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// Write a data set's Parquet files into a folder, byte for byte as the nodes have them
    Export {
        name: String,
        /// A folder that does not exist yet, or is empty
        #[arg(short, long, value_name = "DIR")]
        output: PathBuf,
        /// Write hourly CSV files instead, as DIR/data/YYYYMMDD/YYYYMMDD-HH.csv
        #[arg(long)]
        csv: bool,
    },
    /// Remove a data set with all its versions
    Remove { name: String },
    /// Call a data set otherwise
    Rename { name: String, to: String },
    /// Give a data set tags
    Tag {
        name: String,
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
    /// Take tags from a data set
    Untag {
        name: String,
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
    /// Show data sets that were changed on both sides of a split, with what each side left
    Conflicts {
        /// table, csv or json
        #[arg(long, value_enum)]
        format: Option<ListFormat>,
    },
    /// End a conflict by merging the rows of all sides
    Resolve {
        name: String,
        /// The side whose values win where a row differs, as `conflicts` shows it after the @
        #[arg(long, value_name = "NODE")]
        keep: Option<String>,
        /// Keep only that side, and discard the rows of the others
        #[arg(long, requires = "keep")]
        replace: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Read a configuration file and report everything that is wrong with it
    Check {
        /// Default: the file of --config
        file: Option<PathBuf>,
    },
}
