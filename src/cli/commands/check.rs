//! `overlay inspect queue`: shows the Leader's admission queue, with statistics per team.

use std::time::Duration;

use overlay_core::api::metrics::{FlowMetrics, Metrics};
use overlay_output::table::format_count;
use overlay_output::{Column, NO_TEAM, tabulate};

use super::call_leader;
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

/// Prints the admission statistics. Exits with 1 if the Leader is not ready.
pub fn run(global: &GlobalArgs, arguments: &ListArgs) -> Result<Exit, CliError> {
    let metrics = call_leader(global, async |client| client.metrics(Duration::from_secs(5)).await)?;
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => println!("{}", to_json(&metrics)?),
        ListFormat::Csv => {
            println!("team,running,queued,admitted,refused,displaced,wait_p50_us,wait_p99_us,charged_us");
            for flow in &metrics.flows {
                let FlowMetrics { flow: team, active, queued, admitted, refused, displaced, charged_us, .. } = flow;
                let format_wait = |us: Option<u64>| us.map(|us| us.to_string()).unwrap_or_default();
                let p50 = format_wait(flow.wait_p50_us);
                let p99 = format_wait(flow.wait_p99_us);
                println!("{team},{active},{queued},{admitted},{refused},{displaced},{p50},{p99},{charged_us}");
            }
        }
        ListFormat::Table => print!("{}", render(&metrics)),
    }
    Ok(if metrics.state == "ready" { Exit::OK } else { Exit::FAILED })
}

fn render(metrics: &Metrics) -> String {
    let Metrics { process_id, role, state, fairness_strategy, .. } = metrics;
    let role = if metrics.peers.is_empty() { String::new() } else { format!(" ({role})") };
    let mut text = format!("{process_id}{role} is {state}; fairness_strategy {fairness_strategy}\n");
    text.push_str(&format!(
        "queue    {} of {} slots used, peak {}\nrunning  {} of {} permits used, peak {}; {:.1} ms per query on \
             average\n",
        metrics.queue_size,
        metrics.queue_capacity,
        metrics.queue_peak,
        super::metrics_table::running_queries(metrics),
        metrics.max_capacity,
        metrics.active_peak,
        metrics.avg_processing_time_ms,
    ));
    if metrics.flows.is_empty() {
        text.push_str("no queries received yet\n");
        return text;
    }
    let columns: [Column<FlowMetrics>; 9] = [
        ("team", |flow| flow.flow.clone()),
        (">running", |flow| flow.active.to_string()),
        (">queued", |flow| flow.queued.to_string()),
        (">admitted", |flow| format_count(flow.admitted)),
        (">rejected", |flow| format_count(flow.refused)),
        (">displaced", |flow| format_count(flow.displaced)),
        (">wait p50", |flow| flow.wait_p50_us.map(millis).unwrap_or_default()),
        (">wait p99", |flow| flow.wait_p99_us.map(millis).unwrap_or_default()),
        (">charged", |flow| format!("{:.3} s", flow.charged_us as f64 / 1e6)),
    ];
    let mut table = tabulate(&metrics.flows, &columns);
    // A single node can still divide its queue between teams.
    table.omit_cluster_columns(metrics.members == 1 && metrics.flows.iter().all(|flow| flow.flow == NO_TEAM));
    text + &table.render()
}

fn millis(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1e3)
}
