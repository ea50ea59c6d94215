//! `overlay peers`: shows the liveness of every member and the state of every link. A link is either configured, or was
//! adopted at run time by a node that was cut off from the Leader.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::ids::join_ids;
use overlay_core::plural::{agree, plural};
use overlay_core::{Link, NodeId};
use serde::Serialize;

use super::{call_leader, lessons};
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::TextTable;
use crate::cli::output::to_json;
use crate::cli::target::{self, Target};

/// One link as the Leader sees it.
#[derive(Debug, PartialEq, Serialize)]
struct LinkRow {
    a: NodeId,
    b: NodeId,
    /// `configured` or `adopted`.
    kind: &'static str,
    /// `up`, `down`, or `one way` if only one end reports the link. One-way links are not used.
    state: &'static str,
    /// The ends that report the link as up.
    #[serde(rename = "heard_by")]
    reported_by: Vec<NodeId>,
    /// The result of [`describe_transport`]; empty unless the link is up.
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
            let target = Target::read(global_args, &OverrideArgs::default());
            let flag = target::config_flag(global_args);
            if let Some(note) = target.ok().and_then(|target| lessons::active_faults_note(&target.config, &flag)) {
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

/// Returns every link that is configured or that a live member reports.
fn link_rows(status: &NodeStatus) -> Vec<LinkRow> {
    let collect_links = |peers_of: fn(&MemberStatus) -> &Vec<NodeId>| -> BTreeSet<Link> {
        let members = status.members.iter();
        members.flat_map(|member| peers_of(member).iter().map(|peer| Link::between(&member.process_id, peer))).collect()
    };
    let configured = collect_links(|member| &member.neighbors);
    let reported = collect_links(|member| &member.links);
    let row = |link: &Link| {
        let reports_link = |from: &NodeId, to: &NodeId| {
            status.members.iter().any(|member| member.process_id == *from && member.links.contains(to))
        };
        let (a, b) = link.ends();
        let ends = [(a, b), (b, a)];
        let reported_by: Vec<NodeId> =
            ends.into_iter().filter(|(from, to)| reports_link(from, to)).map(|(from, _)| from.clone()).collect();
        LinkRow {
            a: a.clone(),
            b: b.clone(),
            kind: if configured.contains(link) { "configured" } else { "adopted" },
            state: ["down", "one way", "up"][reported_by.len()],
            reported_by,
            transport: describe_transport(status, link).unwrap_or_default(),
        }
    };
    configured.union(&reported).map(row).collect()
}

/// Describes a link's transport and, for TCP, why no Unix socket is used. Returns `None` unless the link is up.
pub fn describe_transport(status: &NodeStatus, link: &Link) -> Option<&'static str> {
    let endpoint_info = |id: &NodeId, peer: &NodeId| {
        let member = status.members.iter().find(|member| member.process_id == *id && member.links.contains(peer))?;
        Some((member.socket_links.contains(peer), member.announced_address.rsplit_once(':').map(|(host, _)| host)))
    };
    let (a, b) = link.ends();
    Some(match (endpoint_info(a, b)?, endpoint_info(b, a)?) {
        ((true, _), (true, _)) => "Unix socket",
        ((true, _), _) | (_, (true, _)) => "Unix socket and TCP (one each way)",
        ((_, host_a), (_, host_b)) if host_a != host_b => "TCP (different hosts)",
        _ => "TCP (no socket in a shared state_dir)",
    })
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
