//! `overlay inspect writes`: shows the last write of each token and the recent refusals, from all nodes.

use std::net::IpAddr;
use std::time::Duration;

use arrow::temporal_conversions::timestamp_ms_to_datetime;
use overlay_core::api::write_report::{Refusal, WriteReport};
use overlay_core::ids::join_ids;
use overlay_output::table::TextTable;

use super::call_leader;
use super::table::describe::print_csv;
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const REFUSAL_COLUMNS: [&str; 9] = ["time", "count", "node", "token", "address", "table", "reason", "message", "line"];

/// Prints the report. The nodes have escaped its control characters.
pub fn run(global_args: &GlobalArgs, arguments: &ListArgs) -> Result<Exit, CliError> {
    let report = call_leader(global_args, async |client| {
        client.call_leader(|node| node.write_report(false, CALL_TIMEOUT)).await
    })?;
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Table => print_report(&report),
        ListFormat::Csv => print_csv(REFUSAL_COLUMNS, &report.refusals.iter().map(cells).collect::<Vec<_>>())?,
        ListFormat::Json => println!("{}", to_json(&report)?),
    }
    if report.unreachable.is_empty() {
        return Ok(Exit::OK);
    }
    eprintln!(
        "warning: no response from {}, whose writes and refusals are missing",
        join_ids(&report.unreachable, ", ")
    );
    Ok(Exit::PARTIAL)
}

fn print_report(report: &WriteReport) {
    if !report.tokens.is_empty() {
        let mut table = TextTable::new(&["token", "state", "last write", "from", "last refusal", "reason"]);
        for token in &report.tokens {
            let refusal = report.refusals.iter().find(|refusal| refusal.token.as_ref() == Some(&token.name));
            table.add_row(vec![
                token.name.clone(),
                token.state.clone(),
                token.last_write.map_or_else(|| "none since the start".to_owned(), |write| format_time(write.time_ms)),
                format_address(token.last_write.and_then(|write| write.address)),
                refusal.map(|refusal| format_time(refusal.time_ms)).unwrap_or_default(),
                refusal.map(|refusal| refusal.reason.clone()).unwrap_or_default(),
            ]);
        }
        println!("{}", table.render());
    }
    if report.refusals.is_empty() {
        println!("No write was refused since the nodes started.");
    }
    // A table would cut off the message and the line, which matter most.
    for refusal in &report.refusals {
        let [time, count, node, token, address, table, reason, message, line] = cells(refusal);
        let table = if table.is_empty() { table } else { format!(", table {table}") };
        println!("{time}  {reason} ({count}x): token {token} from {address}{table}, on node {node}");
        println!("  {message}");
        if !line.is_empty() {
            println!("  > {line}");
        }
    }
}

fn cells(refusal: &Refusal) -> [String; 9] {
    [
        format_time(refusal.time_ms),
        refusal.count.to_string(),
        refusal.node.to_string(),
        refusal.token.clone().unwrap_or_else(|| "(unknown)".to_owned()),
        format_address(refusal.address),
        refusal.table.clone(),
        refusal.reason.clone(),
        refusal.message.clone(),
        refusal.line.clone(),
    ]
}

pub(super) fn format_time(time_ms: u64) -> String {
    timestamp_ms_to_datetime(time_ms.cast_signed()).map(|time| time.format("%FT%TZ").to_string()).unwrap_or_default()
}

fn format_address(address: Option<IpAddr>) -> String {
    address.map(|address| address.to_string()).unwrap_or_default()
}
