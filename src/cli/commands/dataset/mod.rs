//! `overlay dataset`: data sets that are added, changed and taken back while the overlay runs.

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
use crate::cli::arguments::{Common, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{TextTable, bytes, grouped};
use crate::cli::target;

/// Data sets with what is known of each.
type NamedEntries = Vec<(String, DatasetEntry)>;

/// Does what was typed.
pub fn run(common: &Common, command: DatasetCommand) -> Result<Exit, CliError> {
    let runtime = target::runtime()?;
    let client = target::leader(common, &runtime)?;
    let asked = async {
        match command {
            DatasetCommand::Add(arguments) => add::run(common, &client, arguments).await,
            DatasetCommand::Export { name, output, csv } => export::run(&client, &name, &output, csv).await,
            DatasetCommand::List { tags, format } => {
                let entries = entries(&client).await?;
                let has_all = |entry: &DatasetEntry| tags.iter().all(|tag| entry.tags.contains(tag));
                let meant = entries.into_iter().filter(|(_, entry)| has_all(entry)).collect();
                let none = match tags.is_empty() {
                    true => "none; add one: overlay dataset add NAME FOLDER",
                    false => "none has these tags",
                };
                list(&meant, format.unwrap_or(ListFormat::Table), none)
            }
            DatasetCommand::Conflicts { format } => {
                let all = entries(&client).await?;
                let is_several = |name: &String| all.iter().filter(|(other, _)| other == name).count() > 1;
                let meant = all.iter().filter(|(name, _)| is_several(name)).cloned().collect();
                list(&meant, format.unwrap_or(ListFormat::Table), "none")
            }
            DatasetCommand::Show { name, format } => show(&client, &name, format).await,
            DatasetCommand::Remove { name } => edit(&client, &name, DatasetEdit::Remove, "removed").await,
            DatasetCommand::Rename { name, to } => {
                let what = format!("is {to} from now on");
                edit(&client, &name, DatasetEdit::Rename(to), &what).await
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
    runtime.block_on(asked)
}

fn failed(client: &Client) -> impl Fn(Failure) -> CliError + '_ {
    |failure| CliError::from_failure(&failure, client.address())
}

async fn entries(client: &Client) -> Result<NamedEntries, CliError> {
    client.at_leader(async |node| node.datasets().list().await).await.map_err(failed(client))
}

async fn edit(client: &Client, name: &str, edit: DatasetEdit, what: &str) -> Result<Exit, CliError> {
    let change = new_change_id().map_err(failed(client))?;
    let nodes = client.edit_dataset(name, &edit, change).await.map_err(failed(client))?;
    println!("{name} {what}; {} {} of it", plural(nodes, "node"), agree(nodes, "knows", "know"));
    Ok(Exit::OK)
}

/// The one entry of a name, to be shown or exported.
async fn entry(client: &Client, name: &str) -> Result<DatasetEntry, CliError> {
    let mut entries = entries(client).await?;
    let known: Vec<String> = entries.iter().map(|(name, _)| name.clone()).collect();
    entries.retain(|(other, _)| other == name);
    match entries.len() {
        1 => Ok(entries.remove(0).1),
        0 => {
            let known =
                if known.is_empty() { "there is none".to_owned() } else { format!("there are {}", known.join(", ")) };
            Err(CliError::new(Exit::USAGE, format!("no data set {name:?} was added; {known}")))
        }
        _ => Err(CliError::new(Exit::FAILED, format!("data set {name:?} was changed on both sides of a split"))
            .hint("look with `overlay dataset conflicts`, then decide with `overlay dataset resolve`")),
    }
}

/// `20200810 to 20200924`, or the one day.
fn days(version: &DatasetVersion) -> String {
    match version.dates() {
        Some((from, to)) if from != to => format!("{from} to {to}"),
        Some((only, _)) => only.to_string(),
        None => String::new(),
    }
}

fn joined(tags: &BTreeSet<String>) -> String {
    tags.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

/// What a program is told of an entry.
fn as_json((name, entry): &(String, DatasetEntry)) -> Value {
    let version = |version: &DatasetVersion| {
        let partition = |partition: &overlay_cluster::datasets::DatasetPartition| {
            let known = &partition.known;
            let rows = known.stats.as_ref().map(|stats| stats.rows);
            json!({ "date": known.id.date.to_string(), "partition": known.id.to_string(), "rows": rows,
                "csv_bytes": known.csv_bytes })
        };
        json!({ "version": version.number, "made_at_ms": version.made_at, "rows": version.rows(),
            "partitions": version.partitions.iter().map(partition).collect::<Vec<_>>() })
    };
    json!({ "name": name, "tags": entry.tags, "changed_by": entry.changed_by.to_string(),
        "changed_at_ms": entry.changed_at, "versions": entry.versions.iter().map(version).collect::<Vec<_>>() })
}

fn print_json(value: &Value) -> Result<Exit, CliError> {
    let text = serde_json::to_string_pretty(value);
    println!("{}", text.map_err(|error| CliError::caused(Exit::FAILED, "no JSON could be made", &error))?);
    Ok(Exit::OK)
}

/// `none` is said to people where there is nothing to show.
fn list(entries: &NamedEntries, format: ListFormat, none: &str) -> Result<Exit, CliError> {
    if format == ListFormat::Json {
        return print_json(&Value::Array(entries.iter().map(as_json).collect()));
    }
    let is_several = |name: &String| entries.iter().filter(|(other, _)| other == name).count() > 1;
    let mut table = TextTable::new(&["name", ">days", "dates", ">rows", ">csv", ">version", "tags"]);
    if format == ListFormat::Csv {
        println!("name,days,from,to,rows,csv_bytes,version,tags,changed_by");
    }
    let datasets = entries.chunk_by(|one, next| one.0 == next.0);
    let sides = datasets.flat_map(|entries| side_names(entries.iter().map(|(_, entry)| entry)));
    for ((name, entry), side) in entries.iter().zip(sides) {
        let by = &entry.changed_by;
        let Some(version) = entry.current() else {
            table.row(vec![
                format!("{name}@{side}"),
                "removed".into(),
                String::new(),
                String::new(),
                String::new(),
                String::new(),
                String::new(),
            ]);
            continue;
        };
        let shown = if is_several(name) { format!("{name}@{side}") } else { name.clone() };
        let count = version.partitions.len();
        if format == ListFormat::Csv {
            let (from, to) =
                version.dates().map_or_else(Default::default, |(from, to)| (from.to_string(), to.to_string()));
            let (rows, csv, tags) = (version.rows(), version.csv_bytes(), joined(&entry.tags));
            println!("{shown},{count},{from},{to},{rows},{csv},{},{tags},{by}", version.number);
            continue;
        }
        table.row(vec![
            shown,
            count.to_string(),
            days(version),
            grouped(version.rows()),
            bytes(version.csv_bytes()),
            version.number.to_string(),
            joined(&entry.tags),
        ]);
    }
    match (format, entries.is_empty()) {
        (ListFormat::Table, true) => eprintln!("{none}"),
        (ListFormat::Table, false) => print!("{}", table.render()),
        _ => {}
    }
    Ok(Exit::OK)
}

async fn show(client: &Client, name: &str, format: Option<ListFormat>) -> Result<Exit, CliError> {
    let entry = entry(client, name).await?;
    if format == Some(ListFormat::Json) {
        return print_json(&as_json(&(name.to_owned(), entry)));
    }
    let mut table = TextTable::new(&["table", ">version", ">days", "dates", ">rows", ">csv"]);
    for (age, version) in entry.versions.iter().rev().enumerate() {
        // As SQL names it.
        let named = if age == 0 { name.to_owned() } else { format!("\"{name}@{}\"", version.number) };
        let (rows, csv) = (grouped(version.rows()), bytes(version.csv_bytes()));
        let number = version.number.to_string();
        table.row(vec![named, number, version.partitions.len().to_string(), days(version), rows, csv]);
    }
    print!("{}", table.render());
    if !entry.tags.is_empty() {
        println!("tags: {}", joined(&entry.tags));
    }
    Ok(Exit::OK)
}
