//! `overlay cluster config check`: validates a configuration file and reports all of its errors in one run.

use std::path::PathBuf;
use std::time::Duration;

use overlay_config::fingerprint::{Fingerprint, is_program_key};
use overlay_config::join_host_port;
use overlay_core::DateRange;
use overlay_host::os;
use overlay_node::fingerprint;
use overlay_output::table::TextTable;
use overlay_transport::members::MemberConnection;

use super::call_leader;
use super::members::call_members;
use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::memory::fit_local_limits;
use crate::cli::target::Target;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Validates the file and prints its nodes, teams, memory limits, fingerprint and warnings.
pub fn run(global: &GlobalArgs, file: Option<PathBuf>, rolling: bool) -> Result<Exit, CliError> {
    let path = file.unwrap_or_else(|| global.config_path());
    let mut target = Target::read_file(&path, &OverrideArgs::default())?;
    let limits = fit_local_limits(&mut target)?;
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
    let is_single_node = config.processes.len() == 1;
    table.omit_cluster_columns(is_single_node);
    print!("{}", table.render());
    for (team, settings) in &config.teams {
        match settings.range {
            Some(DateRange::ALL) if is_single_node && config.teams.len() == 1 => {}
            Some(DateRange::ALL) => println!("team {team}: all dates, weight {}", settings.weight),
            Some(range) => println!("team {team}: {} to {}, weight {}", range.from, range.to, settings.weight),
            None => println!("team {team}: no date range (accounting only), weight {}", settings.weight),
        }
    }
    if let Some(limits) = limits {
        println!("{limits}");
    }
    println!("fingerprint {}", target.fingerprint);
    for warning in config.warnings() {
        println!("warning: {warning}");
    }
    if rolling {
        check_rolling(global, &target)?;
        check_token_teams(global, &target)?;
        println!("the running nodes can be restarted with this file one at a time");
    }
    println!("{}: ok", path.display());
    Ok(Exit::OK)
}

/// Fails unless a node with this program and the configuration of `next` could link with the running nodes.
fn check_rolling(global: &GlobalArgs, next: &Target) -> Result<(), CliError> {
    const OUTAGE_HINT: &str = "stop all nodes, apply the change on every host, and start them again";
    let status = call_leader(global, async |client| client.status(STATUS_TIMEOUT).await).map_err(|error| {
        error.hint("compare with the running cluster: `overlay --config CURRENT_FILE config check NEW_FILE --rolling`")
    })?;
    let mut keys = fingerprint(&next.config).differences(&Fingerprint::from_keys(status.fingerprint_keys));
    // Nodes that still have the old file would keep dialling the old address.
    for member in &status.members {
        let fixed = next.config.process(&member.process_id).filter(|node| node.port != 0);
        if fixed.is_some_and(|node| join_host_port(&node.host, node.port) != member.address) {
            keys.push(format!("the address of {}", member.process_id));
        }
    }
    let subject = match keys.iter().any(|key| is_program_key(key)) {
        _ if keys.is_empty() => return Ok(()),
        true => format!("this release cannot link with release {}", status.version),
        false => "this change cannot be rolled out node by node".to_owned(),
    };
    let is_tls_implied = keys == ["tls"] && next.config.uses_tls() && !next.config.tls;
    let hint = if is_tls_implied {
        format!("set \"plaintext\": true to continue without TLS, or {OUTAGE_HINT}")
    } else {
        OUTAGE_HINT.to_owned()
    };
    Err(CliError::new(Exit::USAGE, format!("{subject}: all nodes must agree on {}", keys.join(", "))).hint(hint))
}

/// Fails if `next` lacks the team of a valid token, whose queries would then be rejected.
fn check_token_teams(global: &GlobalArgs, next: &Target) -> Result<(), CliError> {
    if !next.config.uses_tls() {
        return Ok(());
    }
    let (tokens, _) = call_members(global, MemberConnection::list_access_tokens)?;
    let mut valid = tokens.iter().filter(|token| token.invalid_state(os::unix_time().as_secs()).is_none());
    let Some(token) = valid.find(|token| !next.config.teams.contains_key(&token.team)) else { return Ok(()) };
    let message = format!("this change removes team {}, to which the token {} belongs", token.team, token.name);
    Err(CliError::new(Exit::USAGE, message)
        .hint("keep the team, or revoke its tokens first; see `overlay cluster token list`"))
}
