//! `overlay bench`: generates load on a running Leader ([`load`]) and compares the reports of two runs.
//!
//! The developer benchmarks are a separate program, `overlay-devbench`.

pub mod load;

use clap::{Args, Subcommand};

use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    #[command(flatten)]
    pub load: load::LoadArgs,
}

#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Compare two benchmark reports side by side
    Compare(load::CompareArgs),
    #[command(hide = true)]
    Engine(MovedArgs),
    #[command(hide = true)]
    Host(MovedArgs),
    #[command(hide = true)]
    Fairness(MovedArgs),
}

// Accepts any arguments, so that the error names the new program instead of an unknown flag.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct MovedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    ignored: Vec<String>,
}

/// Runs the load generator or a subcommand.
pub fn run(global: &GlobalArgs, arguments: &BenchArgs) -> Result<Exit, CliError> {
    let subcommand = match &arguments.command {
        None => return load::run(global, &arguments.load),
        Some(BenchCommand::Compare(compare)) => return load::compare(compare),
        Some(BenchCommand::Engine(_)) => "engine",
        Some(BenchCommand::Host(_)) => "host",
        Some(BenchCommand::Fairness(_)) => "fairness",
    };
    Err(CliError::new(Exit::USAGE, format!("`overlay bench {subcommand}` is now `overlay-devbench {subcommand}`"))
        .hint("build that program with `cargo build --release --workspace`; it accepts the same flags"))
}
