//! `overlay config check`: validates a configuration file and reports all of its errors in one run.

use std::path::PathBuf;

use overlay_core::DateRange;

use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::TextTable;
use crate::cli::target::Target;
use crate::config::join_host_port;

/// Validates the file and prints its nodes, teams, fingerprint and warnings.
pub fn run(global: &GlobalArgs, file: Option<PathBuf>) -> Result<Exit, CliError> {
    let path = file.unwrap_or_else(|| global.config_path());
    let target = Target::read_file(&path, &OverrideArgs::default())?;
    let config = &target.config;
    let mut table = TextTable::new(&["id", "role", "team", "address", "data", "neighbors"]);
    for node in config.processes.values() {
        table.add_row(vec![
            node.id.to_string(),
            node.role.to_string(),
            node.team.to_string(),
            join_host_port(&node.host, node.port),
            if node.holds_data { "yes" } else { "no" }.to_owned(),
            node.neighbors.iter().map(|id| id.as_str()).collect::<Vec<_>>().join(" "),
        ]);
    }
    print!("{}", table.render());
    for (team, settings) in &config.teams {
        match settings.range {
            Some(DateRange::ALL) => println!("team {team}: all dates, weight {}", settings.weight),
            Some(range) => println!("team {team}: {} to {}, weight {}", range.from, range.to, settings.weight),
            None => println!("team {team}: no date range (accounting only), weight {}", settings.weight),
        }
    }
    println!("fingerprint {}", target.fingerprint);
    for warning in config.warnings() {
        println!("warning: {warning}");
    }
    println!("{}: ok", path.display());
    Ok(Exit::OK)
}
