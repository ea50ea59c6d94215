//! `overlay inspect metrics`: shows the metrics of one node or of all nodes.

use std::time::Duration;

use overlay_client::Client;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::prometheus::{self, ScrapeFormat};
use overlay_output::table::{CLUSTER_COLUMNS, TextTable};

use super::metrics_table;
use crate::cli::arguments::{GlobalArgs, MetricsArgs, MetricsFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;
use crate::cli::target::{self, Target};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches and prints the metrics. Exits with 4 if any node is unreachable.
pub fn run(global_args: &GlobalArgs, arguments: &MetricsArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let mut clients: Vec<(String, Client)> = Vec::new();
    let names_nodes = arguments.all || arguments.id.is_some();
    if names_nodes && !global_args.leader.is_empty() {
        clients = target::member_clients(global_args, arguments.id.as_deref(), &runtime)?;
    } else if names_nodes {
        let target = Target::read(global_args)?;
        let nodes = match &arguments.id {
            Some(id) => vec![target.node(id, &runtime)?],
            None => {
                let configured = target.config.processes.keys().map(|id| Ok((id.clone(), target.address(id)?)));
                let mut nodes = configured.collect::<Result<Vec<(NodeId, String)>, CliError>>()?;
                nodes.extend(target.joined_nodes(&runtime));
                nodes
            }
        };
        let _runtime_guard = runtime.enter();
        for (id, address) in nodes {
            clients.push((id.to_string(), target.client_for(&address)?));
        }
    } else {
        clients.push(("the Leader".to_owned(), target::leader_client(global_args, &runtime)?));
    }
    let responses =
        runtime.block_on(futures::future::join_all(clients.iter().map(|(_, client)| client.metrics(CALL_TIMEOUT))));
    let mut snapshots: Vec<Metrics> = Vec::new();
    let mut failures: Vec<(&str, &Client, Failure)> = Vec::new();
    for ((name, client), response) in clients.iter().zip(responses) {
        match response {
            Ok(metrics) => snapshots.push(metrics),
            Err(failure) => failures.push((name, client, failure)),
        }
    }
    if snapshots.is_empty()
        && let Some((_, client, failure)) = failures.first()
    {
        return Err(CliError::from_failure(failure, client.address()));
    }
    print!("{}", render(&snapshots, arguments.format.unwrap_or(MetricsFormat::Table), arguments.all)?);
    for (name, client, failure) in &failures {
        eprintln!("{name} at {} did not respond: {failure}", client.address());
    }
    Ok(if failures.is_empty() { Exit::OK } else { Exit::UNREACHABLE })
}

/// Returns the scalar metrics as name-value pairs: `process_id` first, then sorted by name. They are derived from the
/// JSON form, so new metrics appear automatically.
fn scalar_fields(metrics: &Metrics) -> Result<Vec<(String, String)>, CliError> {
    let value =
        serde_json::to_value(metrics).map_err(CliError::context("cannot format the node's metrics for output"))?;
    let format_value = |value: &serde_json::Value| match value {
        serde_json::Value::String(text) => text.clone(),
        serde_json::Value::Number(number) if number.is_f64() => format!("{:.3}", number.as_f64().unwrap_or(0.0)),
        other => other.to_string(),
    };
    let map = value.as_object().cloned().unwrap_or_default();
    // Lists and histograms are omitted; `overlay inspect queue` shows the per-team statistics.
    let is_scalar = |value: &serde_json::Value| !value.is_array() && !value.is_object();
    let scalars = map.iter().filter(|(_, value)| is_scalar(value));
    let mut fields: Vec<_> = scalars.map(|(name, value)| (name.clone(), format_value(value))).collect();
    fields.sort_by_key(|(name, _)| name != "process_id");
    Ok(fields)
}

fn render(snapshots: &[Metrics], format: MetricsFormat, all_nodes: bool) -> Result<String, CliError> {
    match format {
        MetricsFormat::Json if all_nodes => Ok(to_json(&snapshots)? + "\n"),
        MetricsFormat::Json => Ok(snapshots.iter().map(to_json).collect::<Result<Vec<_>, _>>()?.join("\n") + "\n"),
        MetricsFormat::Csv => {
            let rows = snapshots.iter().map(scalar_fields).collect::<Result<Vec<_>, _>>()?;
            let header = rows.first().map(|row| row.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>());
            let mut text = header.unwrap_or_default().join(",") + "\n";
            for row in rows {
                text += &(row.into_iter().map(|(_, value)| value).collect::<Vec<_>>().join(",") + "\n");
            }
            Ok(text)
        }
        MetricsFormat::Prometheus => Ok(prometheus::format_metrics(snapshots, ScrapeFormat::Text)),
        MetricsFormat::Table if all_nodes => Ok(metrics_table::render(snapshots)),
        MetricsFormat::Table => {
            let mut table = TextTable::new(&["metric", "value"]);
            for metrics in snapshots {
                let mut fields = scalar_fields(metrics)?;
                fields.retain(|(name, _)| metrics.members != 1 || !CLUSTER_COLUMNS.contains(&name.as_str()));
                fields.into_iter().for_each(|(name, value)| table.add_row(vec![name, value]));
            }
            Ok(table.render())
        }
    }
}
