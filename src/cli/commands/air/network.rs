//! `overlay network`: lists and changes the tables from which a network takes its readings, and its rules.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use overlay_air_quality::reserved_names::has_views;
use overlay_client::Client;
use overlay_cluster::alerts::Template;
use overlay_cluster::tables::networks::listed_network;
use overlay_core::api::failure::Failure;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::network::{LIMITS_BYTES_MAX, Network, Rules};
use overlay_output::table::TextTable;
use overlay_transport::objects::{AlertStatus, ObjectRequest, RulesChange, RulesChoice};

use crate::cli::commands::table::{fetch_entries, find_schema};
use crate::cli::error::{CliError, Exit, to_cli_error};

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
    /// The rules for the index, days and limits: us, eu, eu-2030, uk, canada, india or who [default: the agency's, or us]
    #[arg(long, value_name = "NAME", requires = "name")]
    jurisdiction: Option<Jurisdiction>,
    /// Also compare with the limits in this CSV file, which replaces any earlier one
    #[arg(long, value_name = "FILE", requires = "name")]
    limits: Option<PathBuf>,
    /// Remove those limits
    #[arg(long, requires = "name", conflicts_with = "limits")]
    no_limits: bool,
}

/// Runs `overlay network`.
pub async fn run(client: &Client, args: NetworkArgs) -> Result<Exit, CliError> {
    let NetworkArgs { name, add, remove, jurisdiction, limits, no_limits } = args;
    let limits = if no_limits { Some(String::new()) } else { limits.as_deref().map(read_limits).transpose()? };
    if let Some(network) = &name {
        choose(client, network, RulesChoice { jurisdiction, limits }).await.map_err(to_cli_error(client))?;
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

/// Stores the rules that `choice` names, if any, for the network of `table`, and says what follows from them.
pub async fn choose(client: &Client, table: &str, choice: RulesChoice) -> Result<(), Failure> {
    let jurisdiction = choice.jurisdiction;
    if jurisdiction.is_none() && choice.limits.is_none() {
        return Ok(());
    }
    let request = ObjectRequest::SetRules { table: table.to_owned(), rules: RulesChange::Choose(choice) };
    let alerts = client.manage_objects(&request).await?.alerts;
    let Some(jurisdiction) = jurisdiction else { return Ok(()) };
    let label = jurisdiction.index().scale().label;
    eprintln!("the views, reports and any public page of {table} follow the rules of {jurisdiction}, with the {label}");
    for AlertStatus { rule, .. } in alerts {
        if let Some(Template::Aqi { index, lowest }) = rule.template
            && index != jurisdiction.index()
            && rule.table.as_deref() == Some(table)
        {
            let kept = index.scale().label;
            eprintln!("the alert {} still fires at {kept} {lowest}; add it again to use the {label}", rule.name);
        }
    }
    Ok(())
}

/// Returns the jurisdiction that is in force and the reason, such as `uk (implied)`.
pub fn describe_jurisdiction(rules: &Rules) -> String {
    let origin = match (rules.chosen, rules.implied) {
        (Some(_), _) => "chosen",
        (None, Some(_)) => "implied",
        (None, None) => "default",
    };
    format!("{} ({origin})", rules.jurisdiction())
}

fn read_limits(path: &Path) -> Result<String, CliError> {
    let mut csv = String::new();
    let read = File::open(path).and_then(|file| file.take(LIMITS_BYTES_MAX as u64 + 1).read_to_string(&mut csv));
    let message = match read {
        Ok(bytes) if bytes <= LIMITS_BYTES_MAX => return Ok(csv),
        Ok(_) => format!("{} has more than {LIMITS_BYTES_MAX} bytes; remove some limits", path.display()),
        Err(error) => format!("cannot read {} as CSV in UTF-8: {error}", path.display()),
    };
    Err(CliError::new(Exit::USAGE, message))
}

/// Takes `table` out of the network to which it has been added, if there is one.
pub(crate) async fn leave(client: &Client, table: &str) -> Result<(), CliError> {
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
        let network = listed_network(&entries, table).unwrap_or_else(|| Network::alone(table));
        if !network.is_alone() || entry.current().is_some_and(|version| has_views(&version.schema)) {
            let tables = Vec::from_iter(network.tables()).join(", ");
            rows.push([network.name, tables, describe_jurisdiction(&network.rules)]);
        }
    }
    rows.sort();
    rows.dedup();
    if rows.is_empty() {
        eprintln!("no network; a table needs air-quality views, which `overlay table declare` gives it");
    } else {
        print!("{}", TextTable::new(&["network", "tables", "jurisdiction"]).with_rows(rows).render());
    }
    if let Some(network) = wanted.and_then(|table| listed_network(&entries, table))
        && !network.rules.limits.is_empty()
    {
        println!("\nown limits:");
        for line in network.rules.limits.lines() {
            println!("{}", line.replace(char::is_control, " "));
        }
    }
    Ok(Exit::OK)
}
