//! The command line: one file a command, the forms of output, errors and exit codes.
//!
//! stdout is data only. Progress, footers and errors go to stderr.

#[macro_use]
mod stdout;

mod arguments;
mod bench;
mod check;
mod commands;
mod config_check;
mod control;
mod dataset;
mod demo;
mod doctor;
mod error;
mod footer;
mod get;
mod help;
mod host_cache;
mod interrupt;
mod left_out;
mod lessons;
mod logs;
mod manual;
mod members;
mod metrics;
mod metrics_table;
mod node;
mod nothing;
mod output;
mod own_folder;
mod partitions;
mod peers;
mod place;
mod query;
mod spawn;
mod status;
pub mod support;
mod system_test;
mod table;
mod target;
mod trace;
mod unconfigured;
mod up;

use std::process::ExitCode;

use clap::FromArgMatches;
use clap::parser::ValueSource;

pub use error::{CliError, Exit};

use crate::node::os;
use arguments::NodeArgs;
use commands::{Arguments, Command, ConfigCommand, ControlCommand, KeyCommand};

/// Runs the program: a table of contents.
pub fn run() -> ExitCode {
    os::without_huge_pages();
    let parsed = help::command().try_get_matches().and_then(|matches| {
        let is_config_default = matches.value_source("config") == Some(ValueSource::DefaultValue);
        Ok((Arguments::from_arg_matches(&matches)?, is_config_default))
    });
    let (mut arguments, is_config_default) = match parsed {
        Ok(parsed) => parsed,
        // Help and version are no errors and go to stdout; the rest is usage, exit 2.
        Err(error) => {
            let code = if error.use_stderr() { Exit::USAGE } else { Exit::OK };
            let _ = error.print();
            return code.into();
        }
    };
    // The demo and a joining node keep their state in their own directory, whatever its parents contain.
    let is_self_contained =
        matches!(arguments.command, Command::Demo(_) | Command::Node(NodeArgs { join: Some(_), .. }));
    if !is_self_contained
        && is_config_default
        && let Some(file) = own_folder::discover()
    {
        arguments.common.config = file;
    }
    let common = &arguments.common;
    let done = match arguments.command {
        Command::Demo(demo) => demo::run(&demo),
        Command::Node(node) => node::run(common, &node),
        Command::JoinToken { revoke: false } => members::token(common),
        Command::JoinToken { revoke: true } => members::revoke_tokens(common),
        Command::Leave { id, force } => members::leave(common, &id, force),
        Command::Key(KeyCommand::Rotate) => members::rotate_key(common),
        Command::Up(up) => up::run(common, &up),
        Command::Down(down) => up::down(common, &down),
        Command::Status(status) => status::run(common, &status),
        Command::Query(query) => query::run_range(common, query),
        Command::Get(get) => get::run(common, get),
        Command::Sql(sql) => query::run_sql(common, sql),
        Command::Metrics(metrics) => metrics::run(common, &metrics),
        Command::Trace(trace) => trace::run(common, &trace),
        Command::Check(check) => check::run(common, &check),
        Command::Control(ControlCommand::Fairness { name }) => control::fairness(common, &name),
        Command::Dataset(dataset) => dataset::run(common, dataset),
        Command::HostCache { command, json } => host_cache::run(common, command, json),
        Command::Peers(peers) => peers::run(common, &peers),
        Command::Logs(logs) => logs::run(common, &logs),
        Command::Doctor(doctor) => doctor::run(common, &doctor),
        Command::Partitions(partitions) => partitions::run(common, &partitions),
        Command::Lesson(lesson) => lessons::run(common, &lesson),
        Command::Bench(bench) => bench::run(common, &bench),
        Command::Test(test) => system_test::run(&test),
        Command::Config(ConfigCommand::Check { file }) => config_check::run(common, file),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { folder } => manual::man(folder.as_deref()),
    };
    match done {
        Ok(exit) => exit.into(),
        Err(error) => {
            error.print();
            error.exit.into()
        }
    }
}
