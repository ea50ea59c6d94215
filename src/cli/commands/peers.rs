//! `overlay inspect peers`: shows the liveness of every member and the state of every link. A link is either
//! configured, or was adopted at run time by a node that was cut off from the Leader.

use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::api::status::{LinkStatus, NodeStatus};
use overlay_core::ids::join_ids;
use overlay_core::plural::{agree, plural};
use overlay_output::table::TextTable;
use serde::Serialize;

use super::{call_leader, faults};
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;
use crate::cli::target::{self, Target};

/// A link, and how its ends are connected.
#[derive(Serialize)]
struct LinkRow {
    a: NodeId,
    b: NodeId,
    /// `configured` or `adopted`.
    kind: &'static str,
    /// `up`, `down`, `unknown` if neither end is reachable, or `one way` if only one end reports the link. One-way
    /// links are not used.
    state: &'static str,
    /// The ends that report the link as up.
    #[serde(rename = "heard_by")]
    reported_by: Vec<NodeId>,
    /// The result of [`NodeStatus::describe_transport`]; empty unless the link is up.
    #[serde(rename = "over")]
    transport: &'static str,
}

/// Prints the members and links as the Leader sees them.
pub fn run(global_args: &GlobalArgs, arguments: &ListArgs) -> Result<Exit, CliError> {
    let status = call_leader(global_args, async |client| client.status(Duration::from_secs(5)).await)?;
    let rows = link_rows(&status);
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => println!("{}", to_json(&rows)?),
        ListFormat::Csv => {
            println!("a,b,kind,state,heard_by,over");
            for LinkRow { a, b, kind, state, reported_by, transport } in &rows {
                println!("{a},{b},{kind},{state},{},{transport}", join_ids(reported_by, " "));
            }
        }
        ListFormat::Table => {
            println!("{}", render_members(&status));
            let mut table = TextTable::new(&["link", "kind", "state", "seen by", "transport"]);
            for LinkRow { a, b, kind, state, reported_by, transport } in &rows {
                let link = format!("{a} - {b}");
                table.add_row(vec![
                    link,
                    (*kind).into(),
                    (*state).into(),
                    join_ids(reported_by, " "),
                    (*transport).into(),
                ]);
            }
            print!("{}", table.render());
            print!("{}", render_summary(&rows));
            let target = Target::read(global_args);
            let flag = target::config_flag(global_args);
            if let Some(note) = target.ok().and_then(|target| faults::active_faults_note(&target.config, &flag)) {
                println!("{note}");
            }
        }
    }
    Ok(Exit::OK)
}

fn render_members(status: &NodeStatus) -> String {
    let mut table = TextTable::new(&["member", "state", ">for", "reason"]);
    for member in &status.members {
        let id = member.process_id.to_string();
        let state_age = format!("{} s", member.liveness_ms / 1000);
        table.add_row(vec![id, member.liveness.clone(), state_age, member.liveness_reason.clone()]);
    }
    table.render()
}

fn link_rows(status: &NodeStatus) -> Vec<LinkRow> {
    let row = |LinkStatus { link, is_adopted, reported_by, is_observed }: LinkStatus| LinkRow {
        a: link.ends().0.clone(),
        b: link.ends().1.clone(),
        kind: if is_adopted { "adopted" } else { "configured" },
        state: if is_observed { ["down", "one way", "up"][reported_by.len()] } else { "unknown" },
        // The last reports of unreachable nodes may be out of date.
        reported_by: if is_observed { reported_by } else { Vec::new() },
        transport: status.describe_transport(&link).filter(|_| is_observed).unwrap_or_default(),
    };
    LinkStatus::between(&status.members).into_iter().map(row).collect()
}

fn render_summary(rows: &[LinkRow]) -> String {
    let count = |predicate: fn(&LinkRow) -> bool| rows.iter().filter(|row| predicate(row)).count();
    let up = count(|row| row.state == "up");
    let mut text = format!("{up} of {} {} up", plural(rows.len(), "link"), agree(up, "is", "are"));
    match count(|row| row.kind == "adopted") {
        0 => {}
        adopted => text.push_str(&format!("; {adopted} adopted by nodes that were cut off from the Leader")),
    }
    text + "\n"
}
