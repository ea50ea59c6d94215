//! `overlay partitions`: every partition, and what each member has to do with it.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::api::status::{NodeStatus, PartitionStatus};
use overlay_core::plural::{agree, plural};

use crate::cli::arguments::{Common, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{TextTable, grouped};
use crate::cli::output::unassigned_days;
use crate::cli::target;

/// Shows them as the Leader sees them.
pub fn run(common: &Common, arguments: &ListArgs) -> Result<Exit, CliError> {
    let runtime = target::runtime()?;
    let client = target::leader(common, &runtime)?;
    let status = runtime
        .block_on(client.status(Duration::from_secs(5)))
        .map_err(|failure| CliError::from_failure(&failure, client.address()))?;
    let names = |nodes: &[NodeId]| overlay_core::ids::names(nodes, " ");
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => {
            let json = serde_json::to_string_pretty(&status.partitions)
                .map_err(|error| CliError::caused(Exit::FAILED, "no JSON could be made", &error))?;
            println!("{json}");
        }
        ListFormat::Csv => {
            println!("date,partition,team,rows,csv_bytes,holders,last_holders,placed,on_disk,table");
            for partition in &status.partitions {
                println!(
                    "{},{},{},{},{},{},{},{},{},{}",
                    partition.date,
                    partition.partition,
                    partition.team,
                    partition.rows.map(|rows| rows.to_string()).unwrap_or_default(),
                    partition.csv_bytes,
                    names(&partition.holders),
                    names(&partition.last_holders),
                    names(&partition.placed),
                    names(&partition.on_disk),
                    partition.table,
                );
            }
        }
        ListFormat::Table => {
            print!("{}", matrix(&status));
            for (_, line) in unassigned_days::lines(&status.left_out) {
                eprintln!("{line}");
            }
        }
    }
    Ok(Exit::OK)
}

/// A line for each partition, with a column for each member that has, had or should have any.
fn matrix(status: &NodeStatus) -> String {
    let of = |partition: &PartitionStatus| {
        [&partition.placed, &partition.holders, &partition.last_holders]
            .into_iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
    };
    let members: BTreeSet<NodeId> = status.partitions.iter().flat_map(of).collect();
    // It says something only where there are several.
    let is_one = status.partitions.iter().all(|partition| partition.table == status.partitions[0].table);
    let mut headings = vec!["date", "team", ">rows"];
    headings.extend(members.iter().map(NodeId::as_str));
    headings.extend((!is_one).then_some("table"));
    let mut table = TextTable::new(&headings);
    let (mut wanted, mut there) = (0, 0);
    for partition in &status.partitions {
        let rows = partition.rows.map(grouped).unwrap_or_default();
        let mut row = vec![partition.date.clone(), partition.team.to_string(), rows];
        row.extend(members.iter().map(|member| cell(status, partition, member).to_owned()));
        row.extend((!is_one).then(|| partition.table.clone()));
        table.row(row);
        wanted += partition.placed.len();
        there += partition.placed.iter().filter(|node| partition.holders.contains(node)).count();
    }
    format!(
        "{}{there} of {} {} should be\n",
        table.render(),
        plural(wanted, "copy"),
        agree(there, "is where it", "are where they")
    )
}

/// What a member has to do with a partition; nothing, if it neither has it nor should.
fn cell(status: &NodeStatus, partition: &PartitionStatus, member: &NodeId) -> &'static str {
    let is_heard = status
        .members
        .iter()
        .any(|other| other.process_id == *member && !matches!(other.state.as_str(), "dead" | "unreachable"));
    match (partition.holders.contains(member), partition.placed.contains(member)) {
        _ if partition.quarantined.contains(member) => "quarantined",
        (true, true) if partition.on_disk.contains(member) => "on disk",
        (true, true) => "held",
        // It goes once those have it that should.
        (true, false) => "spare",
        (false, true) if is_heard && partition.holders.is_empty() => "wanted",
        (false, true) if is_heard => "repairing",
        (false, true) => "missing",
        (false, false) if partition.last_holders.contains(member) => "lost",
        (false, false) => "",
    }
}
