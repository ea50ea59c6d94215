//! `overlay bench shares FILE`: prints the [share metrics](overlay_bench::shares) of recorded requests.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use overlay_bench::record;
use overlay_bench::shares::Shares;
use serde_json::json;

use super::load::{parse_positive, parse_team};
use crate::cli::error::{CliError, Exit};

#[derive(Debug, Args)]
pub struct SharesArgs {
    /// Requests that were recorded with --raw
    file: PathBuf,
    /// Cost of a kind of query: the reciprocal of its peak throughput; may be repeated [default: 1]
    #[arg(long = "cost", value_name = "KIND=SECONDS", value_parser = parse_cost)]
    costs: Vec<(String, f64)>,
    /// Configured weight of a team; may be repeated [default: 1]
    #[arg(long = "weight", value_name = "TEAM=WEIGHT", value_parser = parse_team)]
    weights: Vec<(String, f64)>,
}

/// Prints the metrics.
pub fn run(arguments: &SharesArgs) -> Result<Exit, CliError> {
    let invalid = |reason: String| {
        CliError::new(Exit::USAGE, format!("{}: {reason}", arguments.file.display()))
            .hint("specify a file that was written by --raw")
    };
    let text = std::fs::read_to_string(&arguments.file).map_err(|error| invalid(error.to_string()))?;
    let records = record::read(&text).map_err(invalid)?;
    let shares = Shares::from_records(&records, &by_name(&arguments.costs), &by_name(&arguments.weights));
    println!("{:#}", json!(shares.map_err(invalid)?));
    Ok(Exit::OK)
}

fn by_name(pairs: &[(String, f64)]) -> BTreeMap<&str, f64> {
    pairs.iter().map(|(name, number)| (name.as_str(), *number)).collect()
}

/// Splits at the last `=`, because a query is named after its text by default.
fn parse_cost(text: &str) -> Result<(String, f64), String> {
    let (kind, seconds) = text.rsplit_once('=').ok_or("expected KIND=SECONDS")?;
    Ok((kind.to_owned(), parse_positive(seconds)?))
}
