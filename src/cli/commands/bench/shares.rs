//! `overlay bench shares FILE`: prints the [share metrics](overlay_bench::shares) of recorded requests.

use std::collections::{BTreeMap, BTreeSet};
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
    if records.is_empty() {
        return Err(invalid("it contains no requests".to_owned()));
    }
    check_names("--cost", &arguments.costs, records.iter().map(|record| &*record.kind).collect())?;
    check_names("--weight", &arguments.weights, records.iter().map(|record| &*record.team).collect())?;
    let shares = Shares::from_records(&records, &by_name(&arguments.costs), &by_name(&arguments.weights));
    println!("{:#}", json!(shares.map_err(invalid)?));
    Ok(Exit::OK)
}

/// Rejects a misspelt name, because the default would silently take the place of its value.
fn check_names(option: &str, pairs: &[(String, f64)], known: BTreeSet<&str>) -> Result<(), CliError> {
    let Some((name, _)) = pairs.iter().find(|(name, _)| !known.contains(name.as_str())) else { return Ok(()) };
    let error = CliError::new(Exit::USAGE, format!("{option}: no request in the file has the name {name:?}"));
    Err(error.hint(format!("use one of: {}", Vec::from_iter(known).join(", "))))
}

fn by_name(pairs: &[(String, f64)]) -> BTreeMap<&str, f64> {
    pairs.iter().map(|(name, number)| (name.as_str(), *number)).collect()
}

/// Splits at the last `=`, because a query is named after its text by default.
fn parse_cost(text: &str) -> Result<(String, f64), String> {
    let (kind, seconds) = text.rsplit_once('=').ok_or("expected KIND=SECONDS")?;
    Ok((kind.to_owned(), parse_positive(seconds)?))
}
