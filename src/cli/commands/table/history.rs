//! `overlay table history`, `undo` and `purge`.

use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::history::format_time;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::{Change, Origin, TableEntry};
use overlay_core::plural::plural;
use overlay_output::footer::warn_if_stale;
use overlay_output::table::{TextTable, format_count};
use overlay_transport::services::TableEdit;
use serde_json::{Value, json};

use super::describe::{print_csv, print_json};
use super::{edit, find_entry, not_found};
use crate::cli::arguments::ListFormat;
use crate::cli::error::{CliError, Exit, to_cli_error};

const HEADINGS: [&str; 10] =
    [">version", "time", "user", "change", ">inserted", ">updated", ">deleted", ">rows", ">before", ">undone_by"];

/// Prints the retained changes of a table, newest first.
pub async fn list(client: &Client, name: &str, format: ListFormat) -> Result<Exit, CliError> {
    let history = fetch(client, name).await?.history;
    let undone = history.undone();
    let headings = HEADINGS.map(|heading| heading.trim_start_matches('>'));
    let values = history.changes.iter().rev().map(|change| {
        let Change { version, user, inserted, updated, deleted, rows, .. } = &**change;
        let before = change.before.as_ref().map(|before| before.number);
        json!({ "version": version, "time": format_time(change.ended_at), "user": user, "change": change.operation(),
            "inserted": inserted, "updated": updated, "deleted": deleted, "rows": rows, "before": before,
            "undone_by": undone.get(version) })
    });
    let cell = |value: &Value| match value {
        Value::Null => String::new(),
        value => value.as_str().map_or_else(|| value.to_string(), str::to_owned),
    };
    let rows: Vec<_> = values.clone().map(|row| headings.map(|heading| cell(&row[heading]))).collect();
    match format {
        ListFormat::Json => drop(print_json(&values.collect())?),
        ListFormat::Csv => print_csv(headings, &rows)?,
        ListFormat::Table if rows.is_empty() => eprintln!("{name} has no retained changes"),
        ListFormat::Table => print!("{}", TextTable::new(&HEADINGS).with_rows(rows).render()),
    }
    for change in &history.changes {
        if let Some(description) = &change.overrules {
            eprintln!("note: version {} ended a network split. {description}", change.version);
        }
    }
    history.truncation.iter().for_each(|truncation| eprintln!("note: {truncation}"));
    Ok(Exit::OK)
}

/// Reverts the change that created `version`, and describes the effect.
pub async fn undo(client: &Client, name: &str, version: Option<u32>) -> Result<Exit, CliError> {
    let id = new_change_id().map_err(to_cli_error(client))?;
    client.edit_table(name, &TableEdit::Undo(version), id).await.map_err(to_cli_error(client))?;
    // The change is committed, so a failure to describe it is not an error.
    let changes = fetch(client, name).await.map(|entry| entry.history.changes).unwrap_or_default();
    let Some(change) = changes.iter().find(|change| change.id == id && !is_object_name(name)) else {
        println!("undid the change of {name}");
        return Ok(Exit::OK);
    };
    let target = changes.iter().find(|target| Some(target.version) == change.undoes);
    let target = target.map_or("the change".to_owned(), |it| format!("version {} ({})", it.version, it.operation()));
    let [inserted, updated, deleted] = [change.inserted, change.updated, change.deleted].map(format_count);
    let outcome =
        change.rows.map_or("removed the table".to_owned(), |it| format!("has {}", plural(format_count(it), "row")));
    println!(
        "undid {target} of {name}: {inserted} inserted, {updated} updated, {deleted} deleted; version {} {outcome}",
        change.version
    );
    Ok(Exit::OK)
}

/// Drops the history of a table.
pub async fn purge(client: &Client, name: &str) -> Result<Exit, CliError> {
    let entry = fetch(client, name).await?;
    if entry.origin == Origin::Configured {
        println!("{name} has no history");
        return Ok(Exit::OK);
    }
    edit(client, name, TableEdit::Purge, &format!("purged of {}", plural(entry.history.changes.len(), "change"))).await
}

/// Returns the entry of a table with its history, even if the table was removed.
async fn fetch(client: &Client, name: &str) -> Result<TableEntry, CliError> {
    let (entries, stale) = client.list_histories().await.map_err(to_cli_error(client))?;
    warn_if_stale(stale.as_deref());
    find_entry(&entries, name)?.cloned().ok_or_else(|| not_found(&entries, name))
}
