//! `overlay table`: lists, edits and removes the tables of a running cluster.
//!
//! - [`describe`] prints catalog entries.
//! - [`history`] lists, reverts and erases changes.
//! - [`export`] downloads a table and writes it to files.

pub(super) mod describe;
pub(super) mod export;
mod history;

use std::collections::BTreeSet;

use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::merges::SET_ASIDE_TAG;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::networks::{listed_network, stored_network};
use overlay_cluster::tables::{Origin, Retention, TableEntry, TableVersion};
use overlay_core::TableSchema;
use overlay_core::pinned_table::is_listed;
use overlay_core::plural::{agree, plural};
use overlay_core::view::not_a_table_message;
use overlay_transport::services::TableEdit;

use self::describe::{find_view, list, show, show_view};
pub use self::export::ExportFormat;
use overlay_output::footer::warn_if_stale;
use overlay_output::table::format_count;

use super::TableCommand;
use super::air::{declare, network};
use crate::cli::arguments::{GlobalArgs, ListFormat};
use crate::cli::error::{CliError, Exit, to_cli_error};

/// Catalog entries with their table names. A table that was changed on both sides of a network split has one entry
/// per side.
pub(crate) type NamedEntries = Vec<(String, TableEntry)>;

/// Explains why the retention of a table is paused.
pub(super) const PAUSE_CAUSE: &str = "the clock has advanced further than the elapsed time explains";

/// Runs a `table` subcommand.
pub fn run(global: &GlobalArgs, command: TableCommand) -> Result<Exit, CliError> {
    super::with_leader(global, async |client| match command {
        TableCommand::Export { name, output, format, csv } => {
            export::run(client, &name, &output, if csv { ExportFormat::Csv } else { format }).await
        }
        TableCommand::List { tags, format } => {
            let mut entries = fetch_entries(client).await?;
            entries.retain(|(name, entry)| entry.current().is_none_or(|version| is_listed(name, &version.schema)));
            let has_all_tags = |entry: &TableEntry| tags.iter().all(|tag| entry.tags.contains(tag));
            let matching =
                entries.iter().filter(|(name, entry)| !is_object_name(name) && has_all_tags(entry)).cloned().collect();
            let empty_message = match tags.is_empty() {
                true => "no tables; create one with `overlay import FILE`",
                false => "no table has all of these tags",
            };
            list(&matching, &entries, format.unwrap_or(ListFormat::Table), empty_message)
        }
        TableCommand::Conflicts { format } => {
            let all_entries = fetch_entries(client).await?;
            let has_conflict = |name: &String| all_entries.iter().filter(|(other, _)| other == name).count() > 1;
            let mut conflicts = all_entries.clone();
            conflicts.retain(|(name, entry)| has_conflict(name) || entry.tags.contains(SET_ASIDE_TAG));
            list(&conflicts, &all_entries, format.unwrap_or(ListFormat::Table), "no conflicts")
        }
        TableCommand::Show { name, format } => {
            let entries = fetch_entries(client).await?;
            let format = format.unwrap_or(ListFormat::Table);
            match find_view(&entries, &name) {
                Some(view) => show_view(&name, &view, format),
                None => show(name.clone(), find_table(&entries, &name)?, listed_network(&entries, &name), format),
            }
        }
        TableCommand::Declare(args) => declare::run(client, *args).await,
        TableCommand::Network(_) => unreachable!("these commands make their own clients"),
        TableCommand::Remove { name } => {
            network::leave(client, &name).await?;
            edit(client, &name, TableEdit::Remove, "removed").await
        }
        TableCommand::History { name, format } => {
            history::list(client, &name, format.unwrap_or(ListFormat::Table)).await
        }
        TableCommand::Undo { name, number } => history::undo(client, &name, number).await,
        TableCommand::Purge { name } => history::purge(client, &name).await,
        TableCommand::Retain { name, period } => retain(client, &name, &period).await,
        TableCommand::Rename { name, to } => {
            let outcome = format!("renamed to {to}");
            edit(client, &name, TableEdit::Rename(to), &outcome).await
        }
        TableCommand::Tag { name, tags } => {
            let added = tags.into_iter().collect();
            let removed = BTreeSet::new();
            edit(client, &name, TableEdit::Tag { added, removed }, "tagged").await
        }
        TableCommand::Untag { name, tags } => {
            let added = BTreeSet::new();
            let removed = tags.into_iter().collect();
            edit(client, &name, TableEdit::Tag { added, removed }, "untagged").await
        }
        TableCommand::Resolve { name, keep, abandon_log: true, .. } => {
            edit(client, &name, TableEdit::AbandonLog { keep }, "no longer waits for the rows of its logs").await
        }
        TableCommand::Resolve { name, keep, .. } => edit(client, &name, TableEdit::Resolve { keep }, "resolved").await,
    })
}

pub(crate) async fn fetch_entries(client: &Client) -> Result<NamedEntries, CliError> {
    Ok(fetch_listing(client).await?.0)
}

/// Returns the entries of tables and networks, and the reason why they are possibly stale, which it also prints.
pub(crate) async fn fetch_listing(client: &Client) -> Result<(NamedEntries, Option<String>), CliError> {
    let (mut entries, stale) = client.list_tables().await.map_err(to_cli_error(client))?;
    entries.retain(|(name, entry)| !is_object_name(name) || stored_network(name, entry).is_some());
    warn_if_stale(stale.as_deref());
    Ok((entries, stale))
}

pub(crate) async fn edit(client: &Client, name: &str, edit: TableEdit, outcome: &str) -> Result<Exit, CliError> {
    let entries = client.list_for_write().await.map_err(to_cli_error(client))?;
    let change = new_change_id().map_err(to_cli_error(client))?;
    let nodes = client.edit_table(name, &edit, change).await.map_err(to_cli_error(client))?;
    println!("{name} {outcome}; {} {} the change", plural(nodes, "node"), agree(nodes, "has", "have"));
    if entries.iter().any(|(other, entry)| other == name && entry.origin == Origin::Configured) {
        let note = match &edit {
            TableEdit::Remove => format!("note: the files of {name} are untouched; only its replicas are deleted"),
            TableEdit::Rename(to) => adoption_note(to),
            _ => adoption_note(name),
        };
        eprintln!("{note}");
    }
    Ok(Exit::OK)
}

async fn retain(client: &Client, name: &str, period: &str) -> Result<Exit, CliError> {
    let retention = (period != "off").then(|| period.parse::<Retention>()).transpose();
    let retention = retention.map_err(|message| CliError::new(Exit::USAGE, message))?;
    let entry = fetch_entry(client, name).await?;
    let outcome = retention.map_or("keeps all rows".to_owned(), |period| format!("keeps rows for {period}"));
    // An edit would adopt the table for nothing.
    if retention.is_none() && entry.origin == Origin::Configured {
        println!("{name} {outcome}");
        return Ok(Exit::OK);
    }
    edit(client, name, TableEdit::Retain(retention), &outcome).await?;
    // The change is committed, so a failure to describe it is not an error.
    if retention.is_some()
        && let Ok(after) = fetch_entry(client, name).await
    {
        let rows = |entry: &TableEntry| format_count(entry.current().map_or(0, TableVersion::rows));
        println!("{name} had {} and now has {}", plural(rows(&entry), "row"), rows(&after));
        if after.has_expired_rows(after.expiry.unix_ms) {
            eprintln!(
                "warning: some expired rows remain until their partitions can be rewritten; see `overlay doctor`"
            );
        }
    }
    if retention.is_some() && entry.origin != Origin::Imported {
        eprintln!("note: retention deletes the replicas of {name}, but no files in its configured directory");
    }
    Ok(Exit::OK)
}

/// Returns the note that follows the first change to a configured table.
pub(super) fn adoption_note(name: &str) -> String {
    format!(
        "note: {name} no longer follows its configured directory; add new files with `overlay import --table {name}`"
    )
}

/// Explains an entry whose origin is [`Origin::Hidden`].
fn hidden_table_message(name: &str) -> String {
    format!(
        "a configured and an imported table are both named {name}; rename the imported one with \
         `overlay table rename {name} NEW_NAME`"
    )
}

/// Returns the catalog entry of a table. Fails if the table does not exist, is a view, is hidden or has a conflict.
async fn fetch_entry(client: &Client, name: &str) -> Result<TableEntry, CliError> {
    find_table(&fetch_entries(client).await?, name)
}

fn find_table(entries: &NamedEntries, name: &str) -> Result<TableEntry, CliError> {
    if find_view(entries, name).is_some() {
        return Err(CliError::new(Exit::USAGE, not_a_table_message(name)));
    }
    find_entry(entries, name)?.cloned().ok_or_else(|| not_found(entries, name))
}

pub(crate) fn find_schema<'a>(entries: &'a NamedEntries, name: &str) -> Result<&'a TableSchema, CliError> {
    let version = find_entry(entries, name)?.and_then(TableEntry::current);
    version.map(|version| &version.schema).ok_or_else(|| not_found(entries, name))
}

fn not_found(entries: &NamedEntries, name: &str) -> CliError {
    let names: Vec<&str> = entries.iter().map(|(name, _)| name.as_str()).filter(|name| !is_object_name(name)).collect();
    let available =
        if names.is_empty() { "there are none".to_owned() } else { format!("tables: {}", names.join(", ")) };
    CliError::new(Exit::USAGE, format!("table {name:?} not found; {available}"))
}

/// Returns the entry of a table if it exists. Fails if it is hidden or has a conflict.
pub(super) fn find_entry<'a>(entries: &'a NamedEntries, name: &str) -> Result<Option<&'a TableEntry>, CliError> {
    let mut sides = entries.iter().filter(|(other, _)| other == name).map(|(_, entry)| entry);
    match (sides.next(), sides.next()) {
        (Some(entry), None) if entry.origin == Origin::Hidden => {
            Err(CliError::new(Exit::USAGE, hidden_table_message(name)))
        }
        (entry, None) => Ok(entry),
        _ => Err(CliError::new(Exit::FAILED, format!("table {name:?} was changed on both sides of a network split"))
            .hint("the Leader is merging them; if this persists, start all nodes and run `overlay table resolve`")),
    }
}
