//! `overlay table list`, `show` and `conflicts`: print catalog entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use overlay_cluster::tables::networks::listed_network;
use overlay_cluster::tables::{Origin, TableEntry, TableVersion, side_names};
use overlay_columnar::row_writer::{RowFormat, RowWriter};
use overlay_columnar::sql_type::sql_type;
use overlay_core::TableSchema;
use overlay_core::network::Network;
use overlay_output::table::{TextTable, format_bytes, format_count};
use overlay_planner::views::stored::with_built_in;
use overlay_sql::NamedSchema;
use serde_json::{Value, json};

use super::{NamedEntries, PAUSE_CAUSE};
use crate::cli::arguments::ListFormat;
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

/// The properties of a column that [`describe_columns`] returns.
const COLUMN_HEADINGS: [&str; 3] = ["column", "type", "role"];

/// Formats the version's date range, such as `2020-08-10 to 2020-09-24`, or its only date.
fn format_dates(version: &TableVersion) -> String {
    match version.dates() {
        Some((from, to)) if from != to => format!("{from} to {to}"),
        Some((date, _)) => date.to_string(),
        None => String::new(),
    }
}

fn format_tags(tags: &BTreeSet<String>) -> String {
    tags.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

/// Returns the stored and built-in views, without those that have a conflict.
fn views(entries: &NamedEntries) -> Vec<NamedSchema> {
    let single = entries.chunk_by(|previous, next| previous.0 == next.0).filter(|sides| sides.len() == 1).flatten();
    let tables = single.filter_map(|(name, entry)| Some((name.as_str().into(), entry.current()?.schema.clone())));
    let all = with_built_in(tables.collect(), &overlay_air_quality::extension());
    all.into_iter().filter(|(_, schema)| schema.is_view()).collect()
}

/// Returns the schema of the stored or built-in view `name`.
pub fn find_view(entries: &NamedEntries, name: &str) -> Option<TableSchema> {
    views(entries).into_iter().find(|(view, _)| **view == *name).map(|(_, schema)| schema)
}

/// Returns the names of the built-in views of `table`.
fn built_in_names<'a>(views: &'a [NamedSchema], table: &str) -> Vec<&'a str> {
    let names = views.iter().filter(|(_, schema)| schema.view_sql().is_none()).map(|(name, _)| &**name);
    names.filter(|name| name.rsplit_once('_').is_some_and(|(base, _)| base == table)).collect()
}

fn origin_name(origin: Origin) -> &'static str {
    match origin {
        Origin::Configured => "configured",
        Origin::Imported | Origin::Adopted => "imported",
        Origin::Hidden => "hidden",
    }
}

/// Converts a catalog entry for `--format json`.
fn table_json((name, entry): &(String, TableEntry), network: Option<Network>) -> Value {
    let version = |version: &TableVersion| {
        let partition = |partition: &overlay_cluster::tables::TablePartition| {
            let info = &partition.metadata;
            let rows = info.stats.as_ref().map(|stats| stats.rows);
            json!({ "date": version.schema.granularity.map(|_| info.id.date.to_string()), "partition": info.id.to_string(), "rows": rows,
                "csv_bytes": info.csv_bytes })
        };
        let column = |[name, sql_type, role]: [String; 3]| json!({ "name": name, "type": sql_type, "role": role });
        json!({ "version": version.number, "made_at_ms": version.created_at, "rows": version.rows(),
            "columns": describe_columns(&version.schema).into_iter().map(column).collect::<Vec<_>>(),
            "key": key_names(&version.schema), "granularity": version.schema.granularity,
            "partitions": version.partitions.iter().map(partition).collect::<Vec<_>>() })
    };
    json!({ "name": name, "origin": origin_name(entry.origin), "tags": entry.tags, "network": network,
        "changed_by": entry.changed_by.to_string(), "retention_hours": entry.retention,
        "retention_paused": entry.paused_retention().is_some(),
        "type": if entry.view().is_some() { "view" } else { "table" }, "definition": entry.view().and_then(|view| view.view_sql()),
        "changed_at_ms": entry.changed_at, "versions": entry.version.iter().map(version).collect::<Vec<_>>() })
}

pub fn print_json(value: &Value) -> Result<Exit, CliError> {
    println!("{}", to_json(value)?);
    Ok(Exit::OK)
}

/// Prints some `entries` of a `listing`. In table format, prints `empty_message` instead if there are none.
pub fn list(
    entries: &NamedEntries,
    listing: &NamedEntries,
    format: ListFormat,
    empty_message: &str,
) -> Result<Exit, CliError> {
    let views = views(entries);
    if format == ListFormat::Json {
        let with_views = |entry: &(String, TableEntry)| {
            let mut table = table_json(entry, listed_network(listing, &entry.0));
            table["views"] = json!(built_in_names(&views, &entry.0));
            table
        };
        return print_json(&Value::Array(entries.iter().map(with_views).collect()));
    }
    let has_conflict = |name: &String| entries.iter().filter(|(other, _)| other == name).count() > 1;
    let mut table = TextTable::new(&["name", ">partitions", "dates", ">rows", ">csv", ">version", "origin", "tags"]);
    if format == ListFormat::Csv {
        println!("name,days,from,to,rows,csv_bytes,version,tags,changed_by,partitions,origin");
    }
    let tables = entries.chunk_by(|previous, next| previous.0 == next.0);
    let sides = tables.flat_map(|entries| side_names(entries.iter().map(|(_, entry)| entry)));
    for ((name, entry), side) in entries.iter().zip(sides) {
        let changed_by = &entry.changed_by;
        let Some(version) = entry.current() else {
            let mut cells = vec![format!("{name}@{side}"), "removed".into()];
            cells.resize(8, String::new());
            table.add_row(cells);
            continue;
        };
        let label = if has_conflict(name) { format!("{name}@{side}") } else { name.clone() };
        let count = version.partitions.len();
        let origin = if version.schema.is_view() { "view" } else { origin_name(entry.origin) };
        if format == ListFormat::Csv {
            let (from, to) =
                version.dates().map_or_else(Default::default, |(from, to)| (from.to_string(), to.to_string()));
            let rows = version.rows();
            let csv = version.csv_bytes();
            let tags = format_tags(&entry.tags);
            let days = version.dates().map_or(0, |_| version.days().len());
            let number = version.number;
            println!("{label},{days},{from},{to},{rows},{csv},{number},{tags},{changed_by},{count},{origin}");
            continue;
        }
        let view_row = |name: &str, version: &str, origin: &str, tags: &str| {
            [name, "", "", "", "", version, origin, tags].map(str::to_owned).to_vec()
        };
        if version.schema.is_view() {
            table.add_row(view_row(&label, &version.number.to_string(), origin, &format_tags(&entry.tags)));
            continue;
        }
        table.add_row(vec![
            label,
            count.to_string(),
            format_dates(version),
            format_count(version.rows()),
            format_bytes(version.csv_bytes()),
            version.number.to_string(),
            match listed_network(listing, name) {
                Some(network) if !network.is_alone() => format!("{origin}, in network {}", network.name),
                _ => origin.to_owned(),
            },
            format_tags(&entry.tags),
        ]);
        for view in built_in_names(&views, name) {
            table.add_row(view_row(view, "", "built-in view", ""));
        }
    }
    match (format, entries.is_empty()) {
        (ListFormat::Table, true) => eprintln!("{empty_message}"),
        (ListFormat::Table, false) => print!("{}", table.render()),
        _ => {}
    }
    Ok(Exit::OK)
}

/// Prints a table's current version, columns and layout. CSV has only the columns.
pub fn show(name: String, entry: TableEntry, network: Option<Network>, format: ListFormat) -> Result<Exit, CliError> {
    if format == ListFormat::Json {
        return print_json(&table_json(&(name, entry), network));
    }
    let columns = entry.current().map(|version| describe_columns(&version.schema)).unwrap_or_default();
    if format == ListFormat::Csv {
        return print_csv(COLUMN_HEADINGS, &columns).map(|()| Exit::OK);
    }
    let mut table = TextTable::new(&["table", ">version", ">partitions", "dates", ">rows", ">csv"]);
    if let Some(version) = entry.current() {
        let rows = format_count(version.rows());
        let csv = format_bytes(version.csv_bytes());
        let number = version.number.to_string();
        table.add_row(vec![
            name.clone(),
            number,
            version.partitions.len().to_string(),
            format_dates(version),
            rows,
            csv,
        ]);
    }
    print!("{}", table.render());
    if !entry.tags.is_empty() {
        println!("tags: {}", format_tags(&entry.tags));
    }
    if let Some(network) = network {
        if !network.is_alone() {
            println!("network: {}, with the tables {}", network.name, Vec::from_iter(network.tables()).join(", "));
        }
        println!("jurisdiction: {}", network.rules.jurisdiction());
    }
    if let Some(retention) = entry.retention {
        println!("retention: {retention}");
    }
    if let Some(retention) = entry.paused_retention() {
        println!("retention is paused: {PAUSE_CAUSE}");
        println!("if the clocks are right, run `overlay table retain {name} {retention}`");
    }
    if entry.origin == Origin::Configured {
        println!("configured: it follows its directory until it is first changed");
    }
    let Some(TableVersion { schema, .. }) = entry.current() else { return Ok(Exit::OK) };
    print!("\n{}", TextTable::new(&COLUMN_HEADINGS).with_rows(columns).render());
    println!("key: {}", if schema.has_unique_key { key_names(schema).join(", ") } else { "none".to_owned() });
    println!("partitioned by: {}", schema.granularity.map_or("size".to_owned(), |unit| unit.to_string()));
    if let Some(declaration) = &schema.declaration {
        println!("declared by: overlay {}", overlay_air_quality::operations::declare::command(&name, declaration));
    }
    Ok(Exit::OK)
}

/// Prints a view's columns and its query. CSV has only the columns.
pub fn show_view(name: &str, view: &TableSchema, format: ListFormat) -> Result<Exit, CliError> {
    let columns = describe_columns(view);
    if format == ListFormat::Json {
        let columns: Vec<_> =
            columns.iter().map(|[name, sql_type, _]| json!({ "name": name, "type": sql_type })).collect();
        return print_json(&json!({ "name": name, "type": "view", "definition": view.view_sql(), "columns": columns }));
    }
    if format == ListFormat::Csv {
        return print_csv(COLUMN_HEADINGS, &columns).map(|()| Exit::OK);
    }
    let mut table = TextTable::new(&COLUMN_HEADINGS[..2]);
    columns.iter().for_each(|column| table.add_row(column[..2].to_vec()));
    print!("{}", table.render());
    println!("\n{}", view.view_sql().map_or("built-in view".to_owned(), |sql| format!("view of:\n{sql}")));
    Ok(Exit::OK)
}

/// Returns the name, SQL type and role of each column.
fn describe_columns(schema: &TableSchema) -> Vec<[String; 3]> {
    let described = schema.columns.iter().map(|column| {
        let type_name = sql_type(&column.data_type).map_or_else(|| column.data_type.to_string(), str::to_owned);
        [column.name.clone(), type_name, format!("{:?}", column.role).to_lowercase()]
    });
    described.collect()
}

/// Returns the columns of the unique key, including the time. Empty if there is no key.
fn key_names(schema: &TableSchema) -> Vec<&str> {
    let key = schema.sort_columns().into_iter().filter(|_| schema.has_unique_key);
    key.map(|column| schema.columns[column].name.as_str()).collect()
}

/// Prints rows as CSV. Their cells may contain any character.
pub fn print_csv<const N: usize>(headings: [&str; N], rows: &[[String; N]]) -> Result<(), CliError> {
    print!("{}", to_csv(headings, rows).map_err(CliError::failed)?);
    Ok(())
}

fn to_csv<const N: usize>(headings: [&str; N], rows: &[[String; N]]) -> Result<String, arrow::error::ArrowError> {
    let cells = |index: usize| {
        Arc::new(StringArray::from_iter(rows.iter().map(|row| Some(&row[index]).filter(|it| !it.is_empty()))))
            as ArrayRef
    };
    let batch = RecordBatch::try_from_iter(headings.into_iter().zip((0..).map(cells)))?;
    let mut writer = RowWriter::new(RowFormat::Csv, Vec::new(), &batch.schema())?;
    writer.write(&batch)?;
    Ok(String::from_utf8_lossy(&writer.finish()?).into_owned())
}
