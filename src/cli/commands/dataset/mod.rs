//! `overlay dataset`: adds, lists, edits and removes datasets in a running cluster.
//!
//! - [`add`] uploads a directory.
//! - [`watch`] detects finished files for `add --watch`.
//! - [`export`] downloads a dataset.

mod add;
mod export;
mod watch;

use std::collections::BTreeSet;

use overlay_client::Client;
use overlay_client::datasets::new_change_id;
use overlay_cluster::datasets::{DatasetEntry, DatasetVersion, side_names};
use overlay_core::api::failure::Failure;
use overlay_core::plural::{agree, plural};
use overlay_transport::services::DatasetEdit;
use serde_json::{Value, json};

use super::DatasetCommand;
use crate::cli::arguments::{GlobalArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{TextTable, format_bytes, format_count};
use crate::cli::output::to_json;
use crate::cli::target;

/// Catalog entries with their dataset names. A dataset that was changed on both sides of a network split has one entry
/// per side.
type NamedEntries = Vec<(String, DatasetEntry)>;

/// Runs a `dataset` subcommand.
pub fn run(global: &GlobalArgs, command: DatasetCommand) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global, &runtime)?;
    let task = async {
        match command {
            DatasetCommand::Add(arguments) => add::run(global, &client, arguments).await,
            DatasetCommand::Export { name, output, csv } => export::run(&client, &name, &output, csv).await,
            DatasetCommand::List { tags, format } => {
                let entries = fetch_entries(&client).await?;
                let has_all_tags = |entry: &DatasetEntry| tags.iter().all(|tag| entry.tags.contains(tag));
                let matching = entries.into_iter().filter(|(_, entry)| has_all_tags(entry)).collect();
                let empty_message = match tags.is_empty() {
                    true => "no datasets; add one with `overlay dataset add NAME DIR`",
                    false => "no dataset has all of these tags",
                };
                list(&matching, format.unwrap_or(ListFormat::Table), empty_message)
            }
            DatasetCommand::Conflicts { format } => {
                let all_entries = fetch_entries(&client).await?;
                let has_conflict = |name: &String| all_entries.iter().filter(|(other, _)| other == name).count() > 1;
                let conflicts = all_entries.iter().filter(|(name, _)| has_conflict(name)).cloned().collect();
                list(&conflicts, format.unwrap_or(ListFormat::Table), "no conflicts")
            }
            DatasetCommand::Show { name, format } => show(&client, &name, format).await,
            DatasetCommand::Remove { name } => edit(&client, &name, DatasetEdit::Remove, "removed").await,
            DatasetCommand::Rename { name, to } => {
                let outcome = format!("renamed to {to}");
                edit(&client, &name, DatasetEdit::Rename(to), &outcome).await
            }
            DatasetCommand::Tag { name, tags } => {
                let (added, removed) = (tags.into_iter().collect(), BTreeSet::new());
                edit(&client, &name, DatasetEdit::Tag { added, removed }, "tagged").await
            }
            DatasetCommand::Untag { name, tags } => {
                let (added, removed) = (BTreeSet::new(), tags.into_iter().collect());
                edit(&client, &name, DatasetEdit::Tag { added, removed }, "untagged").await
            }
            DatasetCommand::Resolve { name, keep, replace } => {
                edit(&client, &name, DatasetEdit::Resolve { keep, replace }, "resolved").await
            }
        }
    };
    runtime.block_on(task)
}

fn to_cli_error(client: &Client) -> impl Fn(Failure) -> CliError + '_ {
    |failure| CliError::from_failure(&failure, client.address())
}

async fn fetch_entries(client: &Client) -> Result<NamedEntries, CliError> {
    client.call_leader(async |node| node.datasets().list().await).await.map_err(to_cli_error(client))
}

async fn edit(client: &Client, name: &str, edit: DatasetEdit, outcome: &str) -> Result<Exit, CliError> {
    let change = new_change_id().map_err(to_cli_error(client))?;
    let nodes = client.edit_dataset(name, &edit, change).await.map_err(to_cli_error(client))?;
    println!("{name} {outcome}; {} {} the change", plural(nodes, "node"), agree(nodes, "has", "have"));
    Ok(Exit::OK)
}

/// Returns the catalog entry of a dataset. Fails if the dataset does not exist or has a conflict.
async fn fetch_entry(client: &Client, name: &str) -> Result<DatasetEntry, CliError> {
    let mut entries = fetch_entries(client).await?;
    let names: Vec<String> = entries.iter().map(|(name, _)| name.clone()).collect();
    entries.retain(|(other, _)| other == name);
    match entries.len() {
        1 => Ok(entries.remove(0).1),
        0 => {
            let available = if names.is_empty() {
                "no datasets have been added".to_owned()
            } else {
                format!("added datasets: {}", names.join(", "))
            };
            Err(CliError::new(Exit::USAGE, format!("dataset {name:?} not found; {available}")))
        }
        _ => Err(CliError::new(Exit::FAILED, format!("dataset {name:?} was changed on both sides of a network split"))
            .hint("list the sides with `overlay dataset conflicts`, then run `overlay dataset resolve`")),
    }
}

/// Formats the version's date range, such as `20200810 to 20200924`, or its only date.
fn format_dates(version: &DatasetVersion) -> String {
    match version.dates() {
        Some((from, to)) if from != to => format!("{from} to {to}"),
        Some((date, _)) => date.to_string(),
        None => String::new(),
    }
}

fn format_tags(tags: &BTreeSet<String>) -> String {
    tags.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

/// Converts a catalog entry for `--format json`.
fn dataset_json((name, entry): &(String, DatasetEntry)) -> Value {
    let version = |version: &DatasetVersion| {
        let partition = |partition: &overlay_cluster::datasets::DatasetPartition| {
            let info = &partition.metadata;
            let rows = info.stats.as_ref().map(|stats| stats.rows);
            json!({ "date": info.id.date.to_string(), "partition": info.id.to_string(), "rows": rows,
                "csv_bytes": info.csv_bytes })
        };
        json!({ "version": version.number, "made_at_ms": version.created_at, "rows": version.rows(),
            "partitions": version.partitions.iter().map(partition).collect::<Vec<_>>() })
    };
    json!({ "name": name, "tags": entry.tags, "changed_by": entry.changed_by.to_string(),
        "changed_at_ms": entry.changed_at, "versions": entry.versions.iter().map(version).collect::<Vec<_>>() })
}

fn print_json(value: &Value) -> Result<Exit, CliError> {
    println!("{}", to_json(value)?);
    Ok(Exit::OK)
}

/// Prints the entries. In table format, prints `empty_message` instead if there are none.
fn list(entries: &NamedEntries, format: ListFormat, empty_message: &str) -> Result<Exit, CliError> {
    if format == ListFormat::Json {
        return print_json(&Value::Array(entries.iter().map(dataset_json).collect()));
    }
    let has_conflict = |name: &String| entries.iter().filter(|(other, _)| other == name).count() > 1;
    let mut table = TextTable::new(&["name", ">days", "dates", ">rows", ">csv", ">version", "tags"]);
    if format == ListFormat::Csv {
        println!("name,days,from,to,rows,csv_bytes,version,tags,changed_by");
    }
    let datasets = entries.chunk_by(|previous, next| previous.0 == next.0);
    let sides = datasets.flat_map(|entries| side_names(entries.iter().map(|(_, entry)| entry)));
    for ((name, entry), side) in entries.iter().zip(sides) {
        let changed_by = &entry.changed_by;
        let Some(version) = entry.current() else {
            let mut cells = vec![format!("{name}@{side}"), "removed".into()];
            cells.resize(7, String::new());
            table.add_row(cells);
            continue;
        };
        let label = if has_conflict(name) { format!("{name}@{side}") } else { name.clone() };
        let count = version.partitions.len();
        if format == ListFormat::Csv {
            let (from, to) =
                version.dates().map_or_else(Default::default, |(from, to)| (from.to_string(), to.to_string()));
            let (rows, csv, tags) = (version.rows(), version.csv_bytes(), format_tags(&entry.tags));
            println!("{label},{count},{from},{to},{rows},{csv},{},{tags},{changed_by}", version.number);
            continue;
        }
        table.add_row(vec![
            label,
            count.to_string(),
            format_dates(version),
            format_count(version.rows()),
            format_bytes(version.csv_bytes()),
            version.number.to_string(),
            format_tags(&entry.tags),
        ]);
    }
    match (format, entries.is_empty()) {
        (ListFormat::Table, true) => eprintln!("{empty_message}"),
        (ListFormat::Table, false) => print!("{}", table.render()),
        _ => {}
    }
    Ok(Exit::OK)
}

async fn show(client: &Client, name: &str, format: Option<ListFormat>) -> Result<Exit, CliError> {
    let entry = fetch_entry(client, name).await?;
    if format == Some(ListFormat::Json) {
        return print_json(&dataset_json(&(name.to_owned(), entry)));
    }
    let mut table = TextTable::new(&["table", ">version", ">days", "dates", ">rows", ">csv"]);
    for (age, version) in entry.versions.iter().rev().enumerate() {
        // The table name to use in SQL.
        let table_name = if age == 0 { name.to_owned() } else { format!("\"{name}@{}\"", version.number) };
        let (rows, csv) = (format_count(version.rows()), format_bytes(version.csv_bytes()));
        let number = version.number.to_string();
        table.add_row(vec![table_name, number, version.partitions.len().to_string(), format_dates(version), rows, csv]);
    }
    print!("{}", table.render());
    if !entry.tags.is_empty() {
        println!("tags: {}", format_tags(&entry.tags));
    }
    Ok(Exit::OK)
}
