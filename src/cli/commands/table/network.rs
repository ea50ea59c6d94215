//! `overlay network`: lists and changes the tables from which a network takes its readings.

use clap::Args;
use overlay_air_quality::reserved_names::has_views;
use overlay_client::Client;
use overlay_cluster::tables::networks::listed_network;
use overlay_output::table::TextTable;
use overlay_transport::objects::ObjectRequest;

use super::{fetch_entries, find_schema, to_cli_error};
use crate::cli::error::{CliError, Exit};

#[derive(Debug, Args)]
pub struct NetworkArgs {
    /// A table with air-quality views; omit it to list all networks
    name: Option<String>,
    /// Show the readings of these tables in the views of NAME
    #[arg(long, value_name = "TABLE", requires = "name", value_delimiter = ',')]
    add: Vec<String>,
    /// Take these tables out of the network; they keep their rows
    #[arg(long, value_name = "TABLE", requires = "name", value_delimiter = ',')]
    remove: Vec<String>,
}

/// Runs `overlay network`.
pub async fn run(client: &Client, NetworkArgs { name, add, remove }: NetworkArgs) -> Result<Exit, CliError> {
    if let Some(network) = &name {
        for table in remove {
            remove_table(client, network, &table).await?;
        }
        for table in add {
            let request = ObjectRequest::AddToNetwork { network: network.clone(), table: table.clone() };
            client.manage_objects(&request).await.map_err(to_cli_error(client))?;
            eprintln!("the views, the report and any public page of {network} now include {table}");
        }
    }
    list(client, name.as_deref()).await
}

/// Takes `table` out of the network to which it has been added, if there is one.
pub(super) async fn leave(client: &Client, table: &str) -> Result<(), CliError> {
    let entries = client.list_for_write().await.map_err(to_cli_error(client))?;
    match listed_network(&entries, table) {
        Some(network) if network.name != table => remove_table(client, &network.name, table).await,
        _ => Ok(()),
    }
}

async fn remove_table(client: &Client, network: &str, table: &str) -> Result<(), CliError> {
    let request = ObjectRequest::RemoveFromNetwork { network: network.to_owned(), table: table.to_owned() };
    client.manage_objects(&request).await.map_err(to_cli_error(client))?;
    eprintln!("{table} has left the network {network}");
    Ok(())
}

/// Prints all networks, or that of the table `wanted`.
async fn list(client: &Client, wanted: Option<&str>) -> Result<Exit, CliError> {
    let entries = fetch_entries(client).await?;
    if let Some(table) = wanted {
        find_schema(&entries, table)?;
    }
    let mut rows = Vec::new();
    for (table, entry) in entries.iter().filter(|(table, _)| wanted.is_none_or(|wanted| wanted == table)) {
        if let Some(network) = listed_network(&entries, table) {
            rows.push([network.name.clone(), Vec::from_iter(network.tables()).join(", ")]);
        } else if entry.current().is_some_and(|version| has_views(&version.schema)) {
            rows.push([table.clone(), table.clone()]);
        }
    }
    rows.sort();
    rows.dedup();
    if rows.is_empty() {
        eprintln!("no network; a table needs air-quality views, which `overlay table declare` gives it");
    } else {
        print!("{}", TextTable::new(&["network", "tables"]).with_rows(rows).render());
    }
    Ok(Exit::OK)
}
