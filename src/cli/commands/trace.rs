//! `overlay inspect trace`: shows the tree of hops along which a query is forwarded, with the latency of each link.

use std::time::Duration;

use overlay_cluster::routing::trace::{Trace, TraceBranch, TraceHop};
use overlay_core::NodeId;
use overlay_output::table::{TextTable, format_count};

use crate::cli::arguments::{GlobalArgs, ListFormat, TraceArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::json::to_json;
use crate::cli::target::{self, Target};

/// Runs a trace and prints it. Exits with 1 if any node was not reached.
pub fn run(global_args: &GlobalArgs, arguments: &TraceArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = match &arguments.id {
        None => target::leader_client(global_args, &runtime)?,
        Some(id) => {
            let target = Target::read(global_args)?;
            let address = target.address(&target.configured_node_id(id)?)?;
            let _runtime_guard = runtime.enter();
            target.client_for(&address)?
        }
    };
    let time_left = Duration::try_from_secs_f64(arguments.timeout)
        .map_err(|_| CliError::new(Exit::USAGE, format!("invalid timeout: {} seconds", arguments.timeout)))?;
    let trace = runtime.block_on(client.trace(time_left)).map_err(to_cli_error(&client))?;
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => println!("{}", to_json(&trace)?),
        ListFormat::Csv => {
            println!("path,role,team,state,partitions,rows,link_us,elapsed_us,failure");
            print_csv(&trace.root, &[], None);
        }
        ListFormat::Table => print!("{}", render(&trace)),
    }
    let is_success = trace.unreachable_nodes.is_empty() && is_complete(&trace.root);
    Ok(if is_success { Exit::OK } else { Exit::FAILED })
}

fn is_complete(hop: &TraceHop) -> bool {
    hop.branches.iter().all(|branch| branch.hop.as_ref().is_some_and(is_complete))
}

/// Prints one CSV line per node, with its path from the root.
fn print_csv(hop: &TraceHop, ancestors: &[&NodeId], link_us: Option<u64>) {
    let path: Vec<&NodeId> = ancestors.iter().copied().chain([&hop.node]).collect();
    let format_path = |path: &[&NodeId]| path.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(" ");
    let link = link_us.map(|us| us.to_string()).unwrap_or_default();
    let TraceHop { role, team, state, partitions, rows, elapsed_us, .. } = hop;
    println!("{},{role},{team},{state},{partitions},{rows},{link},{elapsed_us},", format_path(&path));
    for branch in &hop.branches {
        match &branch.hop {
            Some(child) => print_csv(child, &path, Some(branch.link_us)),
            None => {
                let failure = branch.failure.as_deref().unwrap_or_default().replace('"', "\"\"");
                println!("{} {},,,,,,,,\"{failure}\"", format_path(&path), branch.next);
            }
        }
    }
}

/// Renders the tree with one line per node, followed by any failures.
fn render(trace: &Trace) -> String {
    let mut table = TextTable::new(&["node", "role", "team", "state", ">partitions", ">rows", ">link", ">elapsed"]);
    let mut failures = Vec::new();
    add_subtree(&mut table, &mut failures, &trace.root, "", "", None);
    table.omit_cluster_columns(trace.root.branches.is_empty() && trace.unreachable_nodes.is_empty());
    let mut text = table.render();
    text.extend(failures.into_iter().map(|failure| failure + "\n"));
    for node in &trace.unreachable_nodes {
        text.push_str(&format!("{node}: no route over live links\n"));
    }
    text
}

/// Adds `hop` and its subtree. `prefix` is the tree drawing for this row, and `child_prefix` the one for the rows below
/// it.
fn add_subtree(
    table: &mut TextTable,
    failures: &mut Vec<String>,
    hop: &TraceHop,
    prefix: &str,
    child_prefix: &str,
    incoming: Option<&TraceBranch>,
) {
    table.add_row(vec![
        format!("{prefix}{}", hop.node),
        hop.role.to_string(),
        hop.team.to_string(),
        hop.state.clone(),
        hop.partitions.to_string(),
        format_count(hop.rows),
        incoming.map(|branch| format_as_millis(branch.link_us)).unwrap_or_default(),
        format_as_millis(hop.elapsed_us),
    ]);
    for (i, branch) in hop.branches.iter().enumerate() {
        let is_last = i + 1 == hop.branches.len();
        let connector = if branch.adopted { '⇢' } else { '─' };
        let prefix = format!("{child_prefix}{}{connector} ", if is_last { '└' } else { '├' });
        let child_prefix = format!("{child_prefix}{}", if is_last { "   " } else { "│  " });
        match &branch.hop {
            Some(child) => add_subtree(table, failures, child, &prefix, &child_prefix, Some(branch)),
            None => {
                let mut cells = vec![format!("{prefix}{}", branch.next), String::new(), String::new(), "✗".to_owned()];
                cells.resize(8, String::new());
                table.add_row(cells);
                let reason = branch.failure.as_deref().unwrap_or("no reason given");
                failures.push(format!("{} → {}: {reason}", hop.node, branch.next));
            }
        }
    }
}

fn format_as_millis(us: u64) -> String {
    format!("{:.2} ms", us as f64 / 1e3)
}
