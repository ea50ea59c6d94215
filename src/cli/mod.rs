//! The command-line interface.
//!
//! Stdout carries only data. Progress, footers and errors go to stderr.
//!
//! - `arguments`, `help` and `commands` define and implement the commands.
//! - `target` resolves the configuration and node that a command addresses, and `access` how it connects.
//! - `local_state` and `unconfigured` support clusters without a configuration file.
//! - `config_copy` repairs a damaged configuration file.
//! - `spawn` starts and stops node processes, and `memory` fits them and the commands to the machine.
//! - `sandbox` runs a temporary cluster, and `page` writes HTML reports to files.
//! - `error` and `interrupt` handle errors and Ctrl-C.
//! - [`overlay_output`] writes results. `empty_result` explains why one has no rows, and `json` serializes reports.

#[macro_use]
mod stdout;

mod access;
mod arguments;
mod commands;
mod config_copy;
mod empty_result;
mod error;
mod help;
mod interrupt;
mod json;
mod local_state;
mod memory;
mod page;
mod sandbox;
mod spawn;
mod target;
mod unconfigured;

use std::process::ExitCode;

use clap::FromArgMatches;
use clap::parser::ValueSource;

pub use error::{CliError, Exit};

use arguments::{GlobalArgs, NodeArgs};
use commands::bench::BenchCommand;
use commands::{
    Arguments, ClusterCommand, Command, ConfigCommand, GenerateCommand, InspectCommand, KeyCommand, TableCommand,
};
use memory::MachineMemory;
use overlay_host::os;

/// Parses the command line, runs the command and returns its exit code.
pub fn run() -> ExitCode {
    os::configure_process();
    os::run_with_large_stack(run_command_line).unwrap_or_else(|error| {
        CliError::with_cause(Exit::FAILED, "cannot start the main thread", &error).print();
        Exit::FAILED.into()
    })
}

fn run_command_line() -> ExitCode {
    let parsed = help::command().try_get_matches().and_then(|matches| {
        let is_config_default = matches.value_source("config") == Some(ValueSource::DefaultValue);
        Ok((Arguments::from_arg_matches(&matches)?, is_config_default))
    });
    let (mut arguments, is_config_default) = match parsed {
        Ok(parsed) => parsed,
        // Help and version go to stdout with exit code 0. Anything else is a usage error, with exit code 2.
        Err(error) => {
            let code = if error.use_stderr() { Exit::USAGE } else { Exit::OK };
            let _ = error.print();
            return code.into();
        }
    };
    match MachineMemory::read() {
        Ok(memory) => memory.fit_process(1),
        Err(error) => {
            error.print();
            return error.exit.into();
        }
    }
    if !is_self_contained(&arguments.command)
        && is_config_default
        && let Some(file) = local_state::discover()
    {
        arguments.common.config = file;
    }
    let common = &arguments.common;
    if !is_self_contained(&arguments.command) {
        config_copy::repair(&common.config_path());
    }
    let outcome = match arguments.command {
        Command::Demo(demo) => commands::demo::run(&demo),
        Command::Init(init) => commands::init::run(common, init),
        Command::Node(node) => commands::node::run(common, &node),
        Command::Up(up) => commands::up::run(common, &up),
        Command::Down(down) => commands::up::down(common, &down),
        Command::Status(status) => commands::status::run(common, &status),
        Command::Query(query) => commands::query::run_range(common, query),
        Command::Network(command) | Command::Table(TableCommand::Network(command)) => {
            commands::air::run(common, command)
        }
        Command::Job(command) => commands::job::run(common, command),
        Command::Alert(command) => commands::air::alert::run(common, command),
        Command::Notify(command) => commands::notify::run(common, command),
        Command::Sql(sql) => commands::query::run_sql(common, sql),
        Command::Shell(shell) => commands::shell::run(common, &shell),
        Command::Import(import) => commands::import::run(common, *import),
        Command::Console => commands::console::run(common),
        Command::Invite(arguments) => commands::invite::run(common, arguments),
        Command::Table(command) => commands::table::run(common, command),
        Command::Backup(backup) => commands::backup::run(common, &backup),
        Command::Restore(restore) => commands::backup::restore::run(common, &restore),
        Command::Doctor(doctor) => commands::doctor::run(common, &doctor),
        Command::Cluster(command) | Command::UngroupedCluster(command) => run_cluster(common, command),
        Command::Inspect(command) | Command::UngroupedInspect(command) => run_inspect(common, command),
        Command::Generate(command) | Command::UngroupedGenerate(command) => run_generate(command),
        Command::Fault(fault) | Command::UngroupedFault(fault) => commands::faults::run(common, &fault),
    };
    match outcome {
        Ok(exit) => exit.into(),
        Err(error) => {
            error.print();
            commands::faults::note_faults_after(&error, common);
            error.exit.into()
        }
    }
}

/// Returns whether a command keeps its state in its own directory, whatever the parent directories contain.
fn is_self_contained(command: &Command) -> bool {
    match command {
        Command::Demo(_) | Command::Init(_) | Command::Node(NodeArgs { join: Some(_), .. }) => true,
        Command::Cluster(ClusterCommand::Bench(bench)) | Command::UngroupedCluster(ClusterCommand::Bench(bench)) => {
            matches!(bench.command, Some(BenchCommand::Strategies(_)))
        }
        _ => false,
    }
}

fn run_cluster(common: &GlobalArgs, command: ClusterCommand) -> Result<Exit, CliError> {
    match command {
        ClusterCommand::Config(ConfigCommand::Check { file, rolling }) => {
            commands::config_check::run(common, file, rolling)
        }
        ClusterCommand::JoinToken { revoke: false } => commands::members::create_token(common),
        ClusterCommand::JoinToken { revoke: true } => commands::members::revoke_tokens(common),
        ClusterCommand::Leave { id, force } => commands::members::leave(common, &id, force),
        ClusterCommand::ForceMajority { yes } => commands::members::force_majority(common, yes),
        ClusterCommand::Key(KeyCommand::Rotate) => commands::members::rotate_key(common),
        ClusterCommand::Tls(tls) => commands::tls::run(common, tls),
        ClusterCommand::Token(token) => commands::token::run(common, token),
        ClusterCommand::Control(command) => commands::control::run(common, &command),
        ClusterCommand::HostCache { command, json } => commands::host_cache::run(common, command, json),
        ClusterCommand::Bench(bench) => commands::bench::run(common, &bench),
        ClusterCommand::SelfTest(test) => commands::system_test::run(common, &test),
    }
}

fn run_inspect(common: &GlobalArgs, command: InspectCommand) -> Result<Exit, CliError> {
    match command {
        InspectCommand::Metrics(metrics) => commands::metrics::run(common, &metrics),
        InspectCommand::Trace(trace) => commands::trace::run(common, &trace),
        InspectCommand::Queue(check) => commands::check::run(common, &check),
        InspectCommand::Peers(peers) => commands::peers::run(common, &peers),
        InspectCommand::Logs(logs) => commands::logs::run(common, &logs),
        InspectCommand::Partitions(partitions) => commands::partitions::run(common, &partitions),
        InspectCommand::Writes(writes) => commands::writes::run(common, &writes),
    }
}

fn run_generate(command: GenerateCommand) -> Result<Exit, CliError> {
    match command {
        GenerateCommand::Completions { shell } => commands::manual::completions(shell),
        GenerateCommand::Man { folder } => commands::manual::man(folder.as_deref()),
    }
}
