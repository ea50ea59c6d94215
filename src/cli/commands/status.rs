//! `overlay status`: shows every node as the Leader sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use overlay_client::Client;
use overlay_cluster::tables::describe_gap;
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::ids::join_ids;
use overlay_core::plural::plural;
use overlay_core::{Date, DateRange, NodeId, Role, date_summary};
use overlay_output::snapshot::{CLEAR_SCREEN, render_nodes, render_tables_and_queries, render_teams, summarize_states};
use overlay_output::table::{NODES_LISTED_MAX, TextTable, abbreviate, format_count};
use overlay_output::unassigned_days;
use overlay_runtime::state_dir;

use crate::cli::arguments::{GlobalArgs, ListFormat, StatusArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::interrupt::Interrupt;
use crate::cli::json::to_json;
use crate::cli::target::{self, Target};

/// Timeout for one status request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of lines about partitions without a replica. `overlay inspect partitions` lists all of them.
const MISSING_LINES_MAX: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the cluster's status. With `--wait`, first waits until the cluster is ready.
pub fn run(global_args: &GlobalArgs, arguments: &StatusArgs) -> Result<Exit, CliError> {
    if arguments.format == Some(ListFormat::Csv) {
        let hint =
            "use table or json; `overlay inspect partitions`, `inspect peers` and `inspect metrics --all` support csv";
        return Err(CliError::new(Exit::USAGE, "`overlay status` does not support --format csv").hint(hint));
    }
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global_args, &runtime)?;
    if arguments.watch {
        let interrupt = Interrupt::listen(CALL_TIMEOUT)?;
        return runtime.block_on(interrupt.guard(watch(&client, arguments.format == Some(ListFormat::Json))))?;
    }
    // The configuration is only needed for the pid column.
    let target = Target::read(global_args).ok();
    let status = runtime.block_on(async {
        match arguments.wait {
            Some(seconds) => wait_until_ready(&client, Duration::from_secs_f64(seconds.clamp(0.0, 1e9))).await,
            None => client.status(CALL_TIMEOUT).await.map_err(to_cli_error(&client)),
        }
    })?;
    match arguments.format {
        Some(ListFormat::Json) => println!("{}", to_json(&status)?),
        _ => print!("{}", render(&status, target.as_ref())),
    }
    let is_ready = not_ready_reason(&status).is_none();
    if is_ready && arguments.format != Some(ListFormat::Json) {
        for failure in runtime.block_on(super::job::failures(&client)) {
            println!("{failure}");
        }
    }
    Ok(if is_ready { Exit::OK } else { Exit::FAILED })
}

/// Prints snapshots indefinitely. Once the cluster has responded, a failure is reported and the command continues,
/// because watching a failover is one of its uses.
async fn watch(client: &Client, as_json: bool) -> Result<Exit, CliError> {
    let separator = if std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
    let mut snapshot = Ok(client.snapshot(CALL_TIMEOUT).await.map_err(to_cli_error(client))?);
    loop {
        match snapshot {
            Ok(snapshot) if as_json => println!("{}", serde_json::json!(snapshot)),
            Ok(snapshot) => {
                let parts = [render_nodes, render_teams, render_tables_and_queries].map(|render| render(&snapshot));
                println!("{separator}{}", parts.join("\n"));
            }
            Err(failure) => eprintln!("the Leader is not responding: {failure}"),
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
        snapshot = client.snapshot(CALL_TIMEOUT).await;
    }
}

/// Returns the reason why the cluster is not ready, or `None` if it is. Unassigned days are ignored, because no node
/// will ever store them.
pub fn not_ready_reason(status: &NodeStatus) -> Option<String> {
    if let Some(node) = status.unannounced_nodes.first() {
        return Some(format!("{node} has not reported its partitions"));
    }
    if let Some(member) = status.members.iter().find(|member| member.state != "ready") {
        return Some(format!("{} is {}", member.process_id, member.state));
    }
    let missing = status.partitions.iter().find(|partition| partition.replica_nodes.is_empty());
    missing.map(|partition| match partition.is_log_gap() {
        true => format!("a log of {} has no intact copy", partition.table),
        false => format!("partition {} has no replica", partition.date),
    })
}

/// Waits until the Leader is reachable and the cluster is ready.
pub async fn wait_until_ready(client: &Client, timeout: Duration) -> Result<NodeStatus, CliError> {
    let start = Instant::now();
    loop {
        let error = match client.status(CALL_TIMEOUT).await {
            Ok(status) => {
                let Some(reason) = not_ready_reason(&status) else { return Ok(status) };
                let message = format!("the cluster is not ready after {:.1} s: {reason}", timeout.as_secs_f64());
                CliError::new(Exit::FAILED, message).hint("check `overlay status` and the files in logs/")
            }
            Err(failure) => CliError::from_failure(&failure, client.address()),
        };
        if start.elapsed() >= timeout {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats a member's live links. Links that are not in the configuration are marked as adopted.
fn format_links(member: &MemberStatus) -> String {
    let name = |peer: &NodeId| if member.has_adopted(peer) { format!("{peer} (adopted)") } else { peer.to_string() };
    member.links.iter().map(name).collect::<Vec<_>>().join(" ")
}

/// Returns whether the cluster has too many members to list them.
pub fn is_large(status: &NodeStatus) -> bool {
    status.members.len() > NODES_LISTED_MAX
}

/// Counts the healthy members, and names the others.
pub fn summarize_members(status: &NodeStatus) -> String {
    let states = status.members.iter().map(|member| match member.state.as_str() {
        "ready" if member.liveness == "suspect" => (&member.process_id, "suspect"),
        "ready" if member.is_disk_full => (&member.process_id, "with a full disk"),
        state => (&member.process_id, state),
    });
    summarize_states(states)
}

fn render_members(status: &NodeStatus, target: Option<&Target>) -> String {
    if is_large(status) {
        let summary = summarize_members(status);
        return format!("{summary}Leader: {}; `overlay inspect peers` lists all nodes\n", status.leader);
    }
    let mut table =
        TextTable::new(&["id", "role", "team", "address", "state", ">partitions", ">rows", "links", ">pid"]);
    for member in &status.members {
        // A killed process leaves a stale pid in its state directory.
        let pid = target
            .filter(|_| member.state != "dead")
            .and_then(|target| state_dir::local_pid(&target.config, &member.process_id));
        table.add_row(vec![
            member.process_id.to_string(),
            member.role.to_string(),
            member.team.to_string(),
            member.address.clone(),
            member.state.clone(),
            member.partitions.to_string(),
            format_count(member.rows),
            format_links(member),
            pid.map(|pid| pid.to_string()).unwrap_or_default(),
        ]);
    }
    table.omit_cluster_columns(status.is_single_node());
    table.render()
}

/// Renders a line with the voters, unless all members vote.
fn render_voters(status: &NodeStatus) -> String {
    let voters = Vec::from_iter(status.members.iter().filter(|member| member.is_voter));
    // An older release reports no voters.
    if voters.is_empty() || voters.len() == status.members.len() {
        return String::new();
    }
    format!("Voters: {}\n", join_ids(voters.iter().map(|member| &member.process_id), ", "))
}

/// Renders the nodes and the summary lines below them.
pub fn render(status: &NodeStatus, target: Option<&Target>) -> String {
    let mut text = render_members(status, target);
    text.push_str(&render_voters(status));
    let current = status.partitions.iter().filter(|partition| !partition.is_history() && !partition.is_log_gap());
    // The sides of a conflict have no total, and an older release reports none at all.
    let without_total = current.clone().filter(|partition| !status.table_rows.contains_key(&partition.table));
    let rows = status.table_rows.values().copied().chain(without_total.filter_map(|partition| partition.rows));
    text.push_str(&format_size(rows.sum(), current.count()));
    match not_ready_reason(status) {
        None if status.unassigned_days.is_empty() => text.push_str("; complete\n"),
        None if status.partitions.is_empty() => text.push_str("; no data is assigned\n"),
        None => text.push_str("; all are available\n"),
        Some(reason) => text.push_str(&format!("; incomplete: {reason}\n")),
    }
    text.push_str(&render_history(status));
    for (_, line) in unassigned_days::summary_lines(&status.unassigned_days) {
        text.push_str(&format!("{line}; queries do not include them\n"));
    }
    let configured_leader = status.members.iter().find(|member| member.role == Role::Leader);
    let leader = &status.leader;
    if let Some(MemberStatus { process_id, state, .. }) =
        configured_leader.filter(|member| member.process_id != *leader)
    {
        let cause = if state == "ready" { "slow to reach the others, or out of disk space" } else { state.as_str() };
        text.push_str(&format!("{leader} is the acting Leader, because {process_id} is {cause}\n"));
    }
    if let Some(reason) = &status.no_majority {
        text.push_str(&format!("{}\n", describe_no_majority(reason)));
    }
    text.push_str(&render_on_disk_partitions(status));
    text.push_str(&render_hosts(status));
    text.push_str(&render_missing_partitions(status));
    for gap in status.partitions.iter().filter(|partition| partition.is_log_gap()).take(MISSING_LINES_MAX) {
        text.push_str(&format!("{}\n", describe_gap(&gap.table, &gap.last_replica_nodes)));
    }
    text
}

fn format_size(rows: u64, partitions: usize) -> String {
    format!("{} in {}", plural(format_count(rows), "row"), plural(partitions, "partition"))
}

/// Renders a line about the partitions that no current table has, if there are any.
fn render_history(status: &NodeStatus) -> String {
    let history = Vec::from_iter(status.partitions.iter().filter(|partition| partition.is_history()));
    if history.is_empty() {
        return String::new();
    }
    let size = format_size(history.iter().filter_map(|partition| partition.rows).sum(), history.len());
    format!("history: {size} of earlier versions and removed tables\n")
}

/// Describes a missing majority and its consequences.
fn describe_no_majority(reason: &str) -> String {
    format!("no majority, so writes fail and results are possibly stale: {reason}")
}

/// Summarizes the partitions without a replica as date ranges, one line per table and set of last replica nodes.
fn render_missing_partitions(status: &NodeStatus) -> String {
    let mut groups: BTreeMap<(&str, &[NodeId]), Vec<&str>> = BTreeMap::new();
    for partition in status.partitions.iter().filter(|partition| partition.replica_nodes.is_empty()) {
        groups.entry((&partition.table, &partition.last_replica_nodes)).or_default().push(&partition.date);
    }
    let mut text = String::new();
    for ((table, last_replica_nodes), dates) in groups.iter().take(MISSING_LINES_MAX) {
        let history = if last_replica_nodes.is_empty() {
            "never stored".to_owned()
        } else {
            format!("last stored on {}", join_ids(*last_replica_nodes, " "))
        };
        let count = plural(format_count(dates.len() as u64), "partition");
        let parse = |label: &&str| {
            let (from, to) = label.split_once('/').unwrap_or((label, label));
            Some(DateRange { from: from.parse().ok()?, to: to.parse().ok()? })
        };
        let days: BTreeSet<Date> = dates.iter().filter_map(parse).flat_map(DateRange::days).collect();
        let ranges = match days.is_empty() {
            true => dates[0].to_owned(),
            false => date_summary::format_ranges(&date_summary::ranges(days)),
        };
        text.push_str(&format!("missing: {ranges} ({count} of {table}, {history})\n"));
    }
    let omitted: usize = groups.values().skip(MISSING_LINES_MAX).map(Vec::len).sum();
    if omitted > 0 {
        text.push_str(&format!(
            "missing: {} more; `overlay inspect partitions` lists them\n",
            format_count(omitted as u64)
        ));
    }
    text
}

/// Renders a line for each node that reads partitions from disk because they do not fit in memory.
fn render_on_disk_partitions(status: &NodeStatus) -> String {
    let mut counts_by_node: BTreeMap<&NodeId, usize> = BTreeMap::new();
    // Earlier versions are never loaded.
    let current = status.partitions.iter().filter(|partition| !partition.is_history());
    for node in current.flat_map(|partition| &partition.on_disk) {
        *counts_by_node.entry(node).or_default() += 1;
    }
    if counts_by_node.len() > NODES_LISTED_MAX {
        let nodes = abbreviate(&Vec::from_iter(counts_by_node.keys()));
        return format!("{nodes} read partitions from disk: limits.data_bytes_max is reached, or they are loading\n");
    }
    let format_line = |(node, count)| {
        format!(
            "{node} reads {count} of its partitions from disk: limits.data_bytes_max is reached, or it is still loading\n"
        )
    };
    counts_by_node.into_iter().map(format_line).collect()
}

/// Renders one line per host, if there are several but not too many.
fn render_hosts(status: &NodeStatus) -> String {
    let mut hosts: BTreeMap<&str, Vec<&MemberStatus>> = BTreeMap::new();
    for member in &status.members {
        // Without a port the address is not known.
        let Some((host, _)) = member.address.rsplit_once(':') else { continue };
        hosts.entry(host).or_default().push(member);
    }
    if hosts.len() < 2 || hosts.len() > NODES_LISTED_MAX {
        return String::new();
    }
    let format_line = |(host, members): (&str, Vec<&MemberStatus>)| {
        let ids = Vec::from_iter(members.iter().map(|member| member.process_id.as_str()));
        let ids = if is_large(status) { abbreviate(&ids) } else { ids.join(" ") };
        let ready_count = members.iter().filter(|member| member.state == "ready").count();
        format!("host {host}: {ids}; {ready_count} of {} ready\n", members.len())
    };
    hosts.into_iter().map(format_line).collect()
}

#[cfg(test)]
mod tests {
    use super::super::doctor::status_of_many;
    use super::*;

    #[test]
    fn summarizes_a_hundred_nodes_and_names_the_unhealthy() {
        let mut status = status_of_many(100);
        status.members[8].state = "dead".to_owned();
        status.members[41].state = "dead".to_owned();
        status.members[50].liveness = "suspect".to_owned();
        status.members[99].state = "loading".to_owned();
        let expected = "96 of 100 nodes ready\n  2 dead: N9 N42\n  1 loading: N100\n  1 suspect: N51\n\
                        Leader: N1; `overlay inspect peers` lists all nodes\n\
                        Voters: N1, N2, N3, N4, N5, N6, N7\n\
                        0 rows in 0 partitions; incomplete: N9 is dead\n";
        assert_eq!(render(&status, None), expected);
    }

    #[test]
    fn lists_a_small_cluster_and_its_voters_unless_all_vote() {
        let text = render(&status_of_many(12), None);
        assert!(text.starts_with("id ") && text.contains("\nN12 ") && text.contains("\nVoters: N1, "), "{text}");
        assert!(!render(&status_of_many(7), None).contains("Voters"));
    }
}
