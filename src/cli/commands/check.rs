//! `overlay check`: shows the Leader's admission queue, with statistics per team.

use std::time::Duration;

use overlay_core::api::metrics::{FlowMetrics, Metrics};

use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{TextTable, grouped};
use crate::cli::target;

/// Prints the admission statistics. Exits with 1 if the Leader is not healthy.
pub fn run(common: &GlobalArgs, arguments: &ListArgs) -> Result<Exit, CliError> {
    let runtime = target::runtime()?;
    let client = target::leader(common, &runtime)?;
    let metrics = runtime
        .block_on(client.metrics(Duration::from_secs(5)))
        .map_err(|failure| CliError::from_failure(&failure, client.address()))?;
    match arguments.format.unwrap_or(ListFormat::Table) {
        ListFormat::Json => {
            let json = serde_json::to_string_pretty(&metrics)
                .map_err(|error| CliError::caused(Exit::FAILED, "cannot serialize the output as JSON", &error))?;
            println!("{json}");
        }
        ListFormat::Csv => {
            println!("team,running,queued,admitted,refused,displaced,wait_p50_us,wait_p99_us,charged_us");
            for flow in &metrics.flows {
                let FlowMetrics { flow: team, active, queued, admitted, refused, displaced, charged_us, .. } = flow;
                let wait = |us: Option<u64>| us.map(|us| us.to_string()).unwrap_or_default();
                let (p50, p99) = (wait(flow.wait_p50_us), wait(flow.wait_p99_us));
                println!("{team},{active},{queued},{admitted},{refused},{displaced},{p50},{p99},{charged_us}");
            }
        }
        ListFormat::Table => print!("{}", render(&metrics)),
    }
    Ok(if metrics.is_healthy { Exit::OK } else { Exit::FAILED })
}

fn render(metrics: &Metrics) -> String {
    let Metrics { process_id, role, state, fairness_strategy, .. } = metrics;
    let mut text = format!("{process_id} ({role}) is {state}; fairness_strategy {fairness_strategy}\n");
    text.push_str(&format!(
        "queue    {} of {} slots used, peak {}\nrunning  {} of {} permits used, peak {}; {:.1} ms per query on \
             average\n",
        metrics.queue_size,
        metrics.queue_capacity,
        metrics.queue_peak,
        metrics.active_requests,
        metrics.max_capacity,
        metrics.active_peak,
        metrics.avg_processing_time_ms,
    ));
    if metrics.flows.is_empty() {
        text.push_str("no queries received yet\n");
        return text;
    }
    let mut table = TextTable::new(&[
        "team",
        ">running",
        ">queued",
        ">admitted",
        ">rejected",
        ">displaced",
        ">wait p50",
        ">wait p99",
        ">charged",
    ]);
    for flow in &metrics.flows {
        let wait = |us: Option<u64>| us.map(|us| format!("{:.1} ms", us as f64 / 1e3)).unwrap_or_default();
        table.row(vec![
            flow.flow.clone(),
            flow.active.to_string(),
            flow.queued.to_string(),
            grouped(flow.admitted),
            grouped(flow.refused),
            grouped(flow.displaced),
            wait(flow.wait_p50_us),
            wait(flow.wait_p99_us),
            format!("{:.3} s", flow.charged_us as f64 / 1e6),
        ]);
    }
    text + &table.render()
}
