//! `overlay config check`: everything that is wrong with a file, at once.

use std::path::PathBuf;

use crate::cli::arguments::{Common, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::TextTable;
use crate::cli::target::Target;
use crate::config::join_host_port;

/// Reads the file and says what it means.
pub fn run(common: &Common, file: Option<PathBuf>) -> Result<Exit, CliError> {
    let path = file.unwrap_or_else(|| common.file());
    let target = Target::read_file(&path, &OverrideArgs::default())?;
    let config = &target.config;
    let mut table = TextTable::new(&["id", "role", "team", "address", "data", "neighbors"]);
    for process in config.processes.values() {
        table.row(vec![
            process.id.to_string(),
            process.role.to_string(),
            process.team.to_string(),
            join_host_port(&process.host, process.port),
            if process.holds_data { "yes" } else { "no" }.to_owned(),
            process.neighbors.iter().map(|id| id.as_str()).collect::<Vec<_>>().join(" "),
        ]);
    }
    print!("{}", table.render());
    for (team, settings) in &config.teams {
        match settings.range {
            Some(range) => println!("team {team}: {} to {}, weight {}", range.from, range.to, settings.weight),
            None => println!("team {team}: no days, only billed, weight {}", settings.weight),
        }
    }
    println!("fingerprint {}", target.fingerprint);
    for warning in config.warnings() {
        println!("warning: {warning}");
    }
    println!("{}: ok", path.display());
    Ok(Exit::OK)
}
