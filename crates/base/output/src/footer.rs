//! Renders the footer: the summary of a query that is printed to stderr after its rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use console::Term;
use overlay_core::api::response::{CoverageSummary, Footer, NodeWork, QueryState, stale_warning};
use overlay_core::plural::plural;
use overlay_core::{Link, NodeId};

use crate::table::{NODES_LISTED_MAX, TextTable, format_bytes, format_count, terminal_width};
use crate::unassigned_days;

/// The number of links that are named if a query has too many routes to list.
const BUSIEST_LINKS: usize = 3;

/// Renders the row count, elapsed time, scan volume, routes, coverage and query id.
pub fn render(footer: &Footer) -> String {
    let coverage = &footer.coverage;
    let source = match footer.is_cached {
        true => "cached".to_owned(),
        false => {
            format!(
                "scanned {}, {}",
                plural(format_count(footer.rows_scanned()), "row"),
                format_bytes(footer.bytes_scanned())
            )
        }
    };
    let mut text =
        format!("{} in {:.3} s; {source}", plural(format_count(footer.rows), "row"), footer.elapsed.as_secs_f64());
    if footer.queue_time.as_millis() >= 1 {
        text.push_str(&format!("; queued {:.3} s", footer.queue_time.as_secs_f64()));
    }
    text.push('\n');
    if has_routes(footer) {
        text.push_str(&summarize_routes(&footer.work).unwrap_or_else(|| render_routes(footer)));
    }
    if let Some(retries) = &footer.retries {
        text.push_str(&format!("retried: {retries}\n"));
    }
    text.push_str(&format!("coverage: {}", coverage_counts(coverage)));
    // A result that did not involve a Leader has no query id.
    if footer.id.0 != 0 {
        text.push_str(&format!("; query {}", footer.id));
    }
    text.push('\n');
    let unassigned = unassigned_days::summary_lines(&coverage.unassigned_days).into_iter().map(|(_, line)| line);
    text.extend(describe_gaps(footer).into_iter().chain(unassigned).map(|line| line + "\n"));
    if footer.state == QueryState::Partial {
        text.push_str("PARTIAL: this result omits the rows of the missing partitions\n");
    }
    text
}

fn render_routes(footer: &Footer) -> String {
    let mut routes: Vec<String> = footer.work.iter().map(|work| format_route(footer, &work.route)).collect();
    routes.sort();
    routes.dedup();
    let legend = if footer.adopted_links.is_empty() { "" } else { "   (⇢ marks an adopted link)" };
    format!("routes: {}{legend}\nlinks: {}\n", routes.join(", "), format_links(&link_bytes(&footer.work)))
}

/// Summarizes the routes and links. Returns `None` if the nodes are few enough to list.
fn summarize_routes(work: &[NodeWork]) -> Option<String> {
    let nodes = BTreeSet::from_iter(work.iter().map(|work| &work.node)).len();
    if nodes <= NODES_LISTED_MAX {
        return None;
    }
    let hops = plural(work.iter().map(|work| work.route.len().saturating_sub(1)).max()?, "hop");
    let mut links = link_bytes(work);
    let count = links.len();
    links.sort_by_key(|(_, bytes)| Reverse(*bytes));
    links.truncate(BUSIEST_LINKS);
    let busiest = format_links(&links);
    Some(format!("routes: {nodes} nodes, up to {hops}; --verbose lists them\nlinks: {count}; busiest: {busiest}\n"))
}

/// Returns the size of the rows that were sent over each link, before any compression or merging on the way.
fn link_bytes(work: &[NodeWork]) -> Vec<(Link, u64)> {
    let mut bytes_by_link: BTreeMap<Link, u64> = BTreeMap::new();
    for work in work {
        for pair in work.route.windows(2) {
            let bytes = bytes_by_link.entry(Link::between(&pair[0], &pair[1])).or_default();
            *bytes = bytes.saturating_add(work.bytes_sent);
        }
    }
    bytes_by_link.into_iter().collect()
}

fn format_links(links: &[(Link, u64)]) -> String {
    Vec::from_iter(links.iter().map(|(link, bytes)| format!("{link} {}", format_bytes(*bytes)))).join(", ")
}

/// Returns whether any node but the Leader has worked on the query.
fn has_routes(footer: &Footer) -> bool {
    footer.work.iter().any(|work| work.route.len() > 1)
}

/// Prints the warning for a result that is possibly stale. `--quiet` does not suppress it, because no exit code shows it.
pub fn warn_if_stale(reason: Option<&str>) {
    if let Some(reason) = reason {
        // A closed stderr is no reason to fail.
        let _ = writeln!(std::io::stderr(), "warning: {}", stale_warning(reason));
    }
}

/// Formats the number of partitions and each outcome that occurred: `24 partitions: 22 answered, 2 pruned`.
pub fn coverage_counts(coverage: &CoverageSummary) -> String {
    let counts = [
        (coverage.answered, "answered"),
        (coverage.pruned, "pruned"),
        (coverage.not_needed, "not needed"),
        (coverage.gaps.len() as u64, "MISSING"),
    ];
    let parts: Vec<String> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}")).collect();
    let separator = if parts.is_empty() { "" } else { ": " };
    format!("{}{separator}{}", plural(coverage.partitions, "partition"), parts.join(", "))
}

/// Client-side timing of a query, measured from submission. It includes connecting, receiving and printing.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientTiming {
    /// Time until the first rows arrived.
    pub first_rows: Option<Duration>,
    /// Time until the last rows were printed.
    pub total: Duration,
}

/// Renders the `--verbose` breakdown: a timeline of the stages, then the work of each node.
pub fn render_work(footer: &Footer, timing: Option<&ClientTiming>) -> String {
    let width = terminal_width(&Term::stderr());
    let planning_end = footer.queue_time + footer.planning_time;
    let mut stages = vec![
        ("queued", Duration::ZERO, footer.queue_time),
        ("planned", footer.queue_time, planning_end),
        ("scanned and collected", planning_end, footer.elapsed),
    ];
    if let Some(timing) = timing {
        let first_rows_at = timing.first_rows.unwrap_or(timing.total);
        stages.extend([
            ("client: first rows", Duration::ZERO, first_rows_at),
            ("client: remaining rows", first_rows_at, timing.total),
        ]);
    }
    let total = stages.iter().map(|(_, _, end)| *end).max().unwrap_or_default();
    let mut table = TextTable::new(&["stage", ">time", ""]);
    for (name, start, end) in stages {
        table.add_row(vec![name.to_owned(), format_millis(end.saturating_sub(start)), render_bar(start, end, total)]);
    }
    let mut text = table.render_within(width);
    let mut work: Vec<&NodeWork> = footer.work.iter().collect();
    work.sort_by(|a, b| a.route.cmp(&b.route));
    let cpu_max = work.iter().map(|work| work.cpu).max().unwrap_or_default();
    let mut table = TextTable::new(&["node", "route", ">rows scanned", ">bytes scanned", ">bytes sent", ">cpu", ""]);
    for work in &work {
        table.add_row(vec![
            work.node.to_string(),
            format_route(footer, &work.route),
            format_count(work.rows_scanned),
            format_bytes(work.bytes_scanned),
            format_bytes(work.bytes_sent),
            format_millis(work.cpu),
            // Half the usual length, so that the table fits 80 columns.
            render_bar(Duration::ZERO, work.cpu, cpu_max.saturating_mul(2)),
        ]);
    }
    if work.len() > 1 {
        let cpu: Duration = work.iter().map(|work| work.cpu).sum();
        table.add_row(vec![
            "total".to_owned(),
            String::new(),
            format_count(footer.rows_scanned()),
            format_bytes(footer.bytes_scanned()),
            format_bytes(work.iter().map(|work| work.bytes_sent).sum()),
            format_millis(cpu),
            String::new(),
        ]);
    }
    table.omit_cluster_columns(!has_routes(footer));
    if !work.is_empty() {
        text.push('\n');
        text.push_str(&table.render_within(width));
    }
    text
}

fn format_millis(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

/// Width of a full-length bar, in terminal cells.
const BAR_CELLS: f64 = 24.0;

/// Draws the interval from `start` to `end` on a timeline of length `total`. An interval shorter than one cell gets a
/// thin mark.
fn render_bar(start: Duration, end: Duration, total: Duration) -> String {
    if total.is_zero() {
        return String::new();
    }
    let cell = |time: Duration| (time.as_secs_f64() / total.as_secs_f64() * BAR_CELLS).round() as usize;
    let first = cell(start);
    let last = cell(end);
    let marks = if last > first { "█".repeat(last - first) } else { "▏".to_owned() };
    format!("{}{marks}", " ".repeat(first))
}

/// Returns one line per cause of missing partitions, with the affected dates.
fn describe_gaps(footer: &Footer) -> Vec<String> {
    let mut causes: Vec<(String, Vec<&str>)> = Vec::new();
    for gap in &footer.coverage.gaps {
        let cause = match &gap.node {
            Some(node) => {
                format!("missing: {node} ({}): {} {}", format_route(footer, &gap.route), gap.code, gap.message)
            }
            None => format!("missing: {}", gap.message),
        };
        match causes.iter_mut().find(|(existing, _)| *existing == cause) {
            // A date can have several partitions.
            Some((_, dates)) if dates.last() == Some(&gap.date.as_str()) => {}
            Some((_, dates)) => dates.push(&gap.date),
            None => causes.push((cause, vec![&gap.date])),
        }
    }
    let mut lines: Vec<String> =
        causes.into_iter().map(|(cause, dates)| format!("{cause}: {}", dates.join(" "))).collect();
    for node in &footer.coverage.unannounced_nodes {
        lines.push(format!("missing: {node} has not reported its partitions, so its dates are unknown"));
    }
    lines
}

/// Formats a route as `A → E → F`. An adopted link is drawn as `⇢`.
pub fn format_route(footer: &Footer, route: &[NodeId]) -> String {
    let mut text = String::new();
    for (i, node) in route.iter().enumerate() {
        if i > 0 {
            let is_adopted = footer.adopted_links.contains(&Link::between(&route[i - 1], node));
            text.push_str(if is_adopted { " ⇢ " } else { " → " });
        }
        text.push_str(node.as_str());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_carries_the_rows_of_all_nodes_behind_it() {
        let work = [("A", 0), ("AE", 100), ("AED", 20), ("AEDB", 3)].map(|(route, bytes_sent)| {
            let route = Vec::from_iter(route.chars().map(|id| NodeId::from(id.to_string().as_str())));
            NodeWork { bytes_sent, ..NodeWork::new(route[route.len() - 1].clone(), route) }
        });
        assert_eq!(format_links(&link_bytes(&work)), "A-E 123 B, B-D 3 B, D-E 23 B");
    }

    #[test]
    fn summarizes_the_routes_to_a_hundred_nodes() {
        let work = Vec::from_iter((1..=100).map(|number: u32| {
            let ancestors = std::iter::successors(Some(number), |child| (*child > 1).then(|| (child + 1) / 3));
            let mut route = Vec::from_iter(ancestors.map(|number| NodeId::from(format!("N{number}").as_str())));
            route.reverse();
            NodeWork { bytes_sent: 10, ..NodeWork::new(route[route.len() - 1].clone(), route) }
        }));
        let expected = "routes: 100 nodes, up to 4 hops; --verbose lists them\n\
                        links: 99; busiest: N1-N2 400 B, N1-N3 400 B, N1-N4 190 B\n";
        assert_eq!(summarize_routes(&work).unwrap(), expected);
        assert_eq!(summarize_routes(&work[..NODES_LISTED_MAX]), None);
    }

    #[test]
    fn bar_position_matches_its_interval() {
        let check = |start: u64, end: u64, total: u64, indent: usize, marks: &str| {
            let drawn =
                render_bar(Duration::from_millis(start), Duration::from_millis(end), Duration::from_millis(total));
            assert_eq!(drawn, format!("{}{marks}", " ".repeat(indent)), "{start} {end} {total}");
        };
        check(0, 24, 24, 0, &"█".repeat(24));
        check(6, 12, 24, 6, &"█".repeat(6));
        check(12, 12, 24, 12, "▏");
        check(0, 1, 1000, 0, "▏");
        check(1000, 1000, 1000, 24, "▏");
        check(0, 0, 0, 0, "");
    }
}
