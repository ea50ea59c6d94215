//! `overlay inspect partitions`: lists every partition and the state of its replica on each member.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::api::status::{NodeStatus, PartitionStatus};
use overlay_core::plural::{agree, plural};
use overlay_core::{NodeId, Team};
use overlay_output::table::{TextTable, format_count};
use overlay_output::unassigned_days;

use super::call_leader;
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

/// Prints the partitions as the Leader sees them.
pub fn run(global_args: &GlobalArgs, arguments: &ListArgs) -> Result<Exit, CliError> {
    let status = call_leader(global_args, async |client| client.status(Duration::from_secs(5)).await)?;
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => println!("{}", to_json(&status.partitions)?),
        ListFormat::Csv => {
            println!("date,partition,team,rows,csv_bytes,replica_nodes,last_replica_nodes,placed,on_disk,table");
            for partition in &status.partitions {
                let PartitionStatus { date, partition: id, team, csv_bytes, table, .. } = partition;
                let rows = partition.rows.map(|rows| rows.to_string()).unwrap_or_default();
                let nodes = [
                    &partition.replica_nodes,
                    &partition.last_replica_nodes,
                    &partition.target_nodes,
                    &partition.on_disk,
                ];
                let nodes = nodes.map(|nodes| overlay_core::ids::join_ids(nodes, " ")).join(",");
                let team = team.as_ref().map_or("", Team::as_str);
                println!("{date},{id},{team},{rows},{csv_bytes},{nodes},{table}");
            }
        }
        ListFormat::Table => {
            print!("{}", render_matrix(&status));
            for (_, line) in unassigned_days::summary_lines(&status.unassigned_days) {
                eprintln!("{line}");
            }
        }
    }
    Ok(Exit::OK)
}

/// Renders one row per partition, with a column for each member that stores, stored or should store any replica.
fn render_matrix(status: &NodeStatus) -> String {
    let lists = status
        .partitions
        .iter()
        .flat_map(|partition| [&partition.target_nodes, &partition.replica_nodes, &partition.last_replica_nodes]);
    let members: BTreeSet<NodeId> = lists.flatten().cloned().collect();
    // The table column is only useful if there are several tables.
    let is_single_table = status.partitions.iter().all(|partition| partition.table == status.partitions[0].table);
    let mut headings = vec!["date", "team", ">rows"];
    headings.extend(members.iter().map(NodeId::as_str));
    headings.extend((!is_single_table).then_some("table"));
    let mut table = TextTable::new(&headings);
    let mut assigned_count = 0;
    let mut present_count = 0;
    for partition in &status.partitions {
        let rows = partition.rows.map(format_count).unwrap_or_default();
        let mut row = vec![
            partition.date.clone(),
            partition.team.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
            rows,
        ];
        row.extend(members.iter().map(|member| replica_state(status, partition, member).to_owned()));
        row.extend((!is_single_table).then(|| partition.table.clone()));
        table.add_row(row);
        assigned_count += partition.target_nodes.len();
        present_count += partition.target_nodes.iter().filter(|node| partition.replica_nodes.contains(node)).count();
    }
    table.omit_cluster_columns(status.is_single_node());
    format!(
        "{}{present_count} of {} {} in place\n",
        table.render(),
        plural(assigned_count, "replica"),
        agree(present_count, "is", "are")
    )
}

/// Returns the state of a member's replica, or an empty string if the member neither has nor needs one.
fn replica_state(status: &NodeStatus, partition: &PartitionStatus, member: &NodeId) -> &'static str {
    let is_reachable = status.can_reach(member);
    match (partition.replica_nodes.contains(member), partition.target_nodes.contains(member)) {
        _ if partition.quarantined.contains(member) => "quarantined",
        (true, true) if partition.on_disk.contains(member) => "on disk",
        (true, true) => "loaded",
        // The replica is dropped once the nodes chosen by placement have theirs.
        (true, false) => "surplus",
        (false, true) if is_reachable && partition.replica_nodes.is_empty() => "pending",
        (false, true) if is_reachable => "repairing",
        (false, true) => "missing",
        (false, false) if partition.last_replica_nodes.contains(member) => "lost",
        (false, false) => "",
    }
}
