//! `overlay bench`: generates load on a running Leader ([`load`]), compares the reports of two runs, measures how
//! fairly a run was served ([`shares`]), and compares all [`strategies`] on a temporary cluster.

mod load;
mod shares;
mod strategies;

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
    /// Run one workload under every strategy and encoding, on a temporary six-node cluster
    ///
    /// Changes one choice at a time, and checks that the results stay equal. Each is measured with one client, and then
    /// under load from a small and a large team. A running cluster is neither needed nor affected.
    ///
    /// Exit codes: 0 success, 1 a request failed or a result differed, 2 usage error, 130 interrupted.
    #[command(after_help = r#"Examples:
  overlay bench strategies
  overlay bench strategies --data datasets/2020-fire -o strategies.html
  overlay bench strategies chunking encoding --query "OZONE --limit 2000" --rounds 5"#)]
    Strategies(strategies::StrategiesArgs),
    /// Compare two benchmark reports side by side
    Compare(load::CompareArgs),
    /// Print each team's share of a recorded run, and fairness indices, as JSON
    Shares(shares::SharesArgs),
}

/// Runs the load generator or a subcommand.
pub fn run(global: &GlobalArgs, arguments: &BenchArgs) -> Result<Exit, CliError> {
    match &arguments.command {
        None => load::run(global, &arguments.load),
        Some(BenchCommand::Strategies(arguments)) => strategies::run(global, arguments),
        Some(BenchCommand::Compare(compare)) => load::compare(compare),
        Some(BenchCommand::Shares(arguments)) => shares::run(arguments),
    }
}
