//! Formats the rows, plan, routes, coverage and chunks of a query result.

use std::collections::BTreeMap;

use overlay_core::NodeId;
use overlay_core::plural::plural;
use overlay_output::table::{TextTable, format_bytes, format_count};
use overlay_output::{footer, write_table};

use super::queries::QueryResult;
use crate::cli::error::CliError;

/// Formats a row count: `1,200 rows`.
pub fn format_rows(count: u64) -> String {
    plural(format_count(count), "row")
}

/// Formats the first rows as a table, followed by the number of remaining rows.
pub fn first_rows(result: &QueryResult, shown_max: usize) -> Result<String, CliError> {
    let mut text = Vec::new();
    write_table(&mut text, &result.schema, &result.batches, Some(shown_max), 0)
        .map_err(CliError::context("cannot format the rows of the demo summary"))?;
    let table = String::from_utf8_lossy(&text);
    Ok(match result.footer.rows.saturating_sub(shown_max as u64) {
        0 => table.into_owned(),
        remaining => format!("{table}… {}\n", plural(format_count(remaining), "more row")),
    })
}

/// Formats the row count, the elapsed time and the amount of data scanned.
pub fn totals(result: &QueryResult) -> String {
    let footer = &result.footer;
    format!(
        "{} in {:.0} ms; scanned {} ({})",
        format_rows(footer.rows),
        footer.elapsed.as_secs_f64() * 1e3,
        format_rows(footer.rows_scanned()),
        format_bytes(footer.bytes_scanned()),
    )
}

/// Describes where an aggregation ran, given the statement's `EXPLAIN` output.
pub fn plan(explain: &str, result: &QueryResult) -> String {
    const PUSHDOWN: &str = "stage=partial aggregate";
    let bytes_sent = format_bytes(result.footer.work.iter().map(|work| work.bytes_sent).sum());
    match explain.contains(PUSHDOWN) {
        true => {
            format!("each node aggregated its own rows ({PUSHDOWN}); the Leader merged {bytes_sent} of partial results")
        }
        false => format!("the nodes sent {bytes_sent} of rows, and the Leader aggregated them"),
    }
}

/// Formats one line for each route to a node that scanned rows.
pub fn routes(result: &QueryResult) -> String {
    let mut routes: BTreeMap<String, (u64, f64)> = BTreeMap::new();
    for work in result.footer.work.iter().filter(|work| work.rows_scanned > 0) {
        let (scanned, cpu_ms) = routes.entry(footer::format_route(&result.footer, &work.route)).or_default();
        *scanned += work.rows_scanned;
        *cpu_ms += work.cpu.as_secs_f64() * 1e3;
    }
    let mut table = TextTable::new(&["", ">", ">"]);
    for (route, (scanned, cpu_ms)) in routes {
        table.add_row(vec![route, format!("{} scanned", format_rows(scanned)), format!("{cpu_ms:.1} ms of CPU")]);
    }
    // Drop the empty header line.
    table.render_within(None).split_once('\n').map(|(_, rows)| rows.to_owned()).unwrap_or_default()
}

/// Returns the longest route from the Leader to a node that scanned rows.
pub fn longest_route(result: &QueryResult) -> &[NodeId] {
    let scans = result.footer.work.iter().filter(|work| work.rows_scanned > 0);
    scans.map(|work| work.route.as_slice()).max_by_key(|route| route.len()).unwrap_or_default()
}

/// Formats the number of partitions with each outcome.
pub fn coverage(result: &QueryResult) -> String {
    let coverage = &result.footer.coverage;
    footer::coverage_counts(coverage) + if coverage.is_complete() { ", none missing" } else { "" }
}

/// Formats the number of chunks and the size of the largest.
pub fn chunks(result: &QueryResult) -> String {
    let largest = result.batches.iter().map(|batch| batch.num_rows() as u64).max().unwrap_or(0);
    format!("{} of up to {}", plural(result.batches.len(), "chunk"), format_rows(largest))
}
