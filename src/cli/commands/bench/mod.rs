//! `overlay bench`: generates load on a running Leader ([`load`]), compares the reports of two runs, and
//! measures how fairly a run was served ([`shares`]).

mod load;
mod shares;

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
    /// Print each team's share of a recorded run, and fairness indices, as JSON
    Shares(shares::SharesArgs),
}

/// Runs the load generator or a subcommand.
pub fn run(global: &GlobalArgs, arguments: &BenchArgs) -> Result<Exit, CliError> {
    match &arguments.command {
        None => load::run(global, &arguments.load),
        Some(BenchCommand::Compare(compare)) => load::compare(compare),
        Some(BenchCommand::Shares(arguments)) => shares::run(arguments),
    }
}
