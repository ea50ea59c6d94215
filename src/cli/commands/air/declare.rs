//! `overlay table declare`: shows, sets or removes the declaration of a table's air-quality columns.

use clap::Args;
use overlay_air_quality::operations::declare::{self, CheckOptions, Options};
use overlay_air_quality::operations::site::Edit;
use overlay_air_quality::reserved_names::{is_measurement, owner};
use overlay_client::Client;
use overlay_cluster::tables::TableEntry;
use overlay_core::duration::parse_duration;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::time_zone::TimeZone;
use overlay_import::Stamp;
use overlay_transport::objects::RulesChoice;
use overlay_transport::services::TableEdit;

use super::network::choose;
use super::session::Session;
use crate::cli::commands::table::{edit, fetch_entries, find_schema};
use crate::cli::empty_result::{QueryExecutor, check_codes, measures, sample};
use crate::cli::error::{CliError, Exit, to_cli_error};

#[derive(Debug, Args)]
pub struct DeclareArgs {
    name: String,
    /// A column of measurements: COLUMN[=PARAMETER[:UNIT]]; repeat it for a wide table
    ///
    /// It can also be SQL over a row: 'EXPRESSION [AS NAME]=PARAMETER[:UNIT]'.
    #[arg(long = "value", value_name = "COLUMN=…", allow_hyphen_values = true)]
    values: Vec<String>,
    /// The column of site IDs [default: one site, named like the table]
    #[arg(long, value_name = "COLUMN", requires = "values")]
    site: Option<String>,
    /// The column of parameters, in a long table
    #[arg(long, value_name = "COLUMN", requires = "values")]
    parameter: Option<String>,
    /// The column of units, in a long table
    #[arg(long, value_name = "COLUMN", requires = "values")]
    unit: Option<String>,
    /// The column that tells the instruments of a site apart
    #[arg(long, value_name = "COLUMN", requires = "values")]
    monitor: Option<String>,
    /// The table that has the names and coordinates of the sites, and its column of site IDs
    #[arg(long, value_name = "TABLE[.COLUMN]", requires = "site")]
    sites: Option<String>,
    /// The column of site names
    #[arg(long, value_name = "COLUMN", requires = "values")]
    site_name: Option<String>,
    /// The column that says whether a site is outdoor, indoor, private or retired
    #[arg(long, value_name = "COLUMN", requires = "values")]
    site_status: Option<String>,
    /// The column of degrees north, or a number if there is one site; coordinates determine a site's time zone
    #[arg(long, value_name = "COLUMN", requires_all = ["values", "longitude"], allow_negative_numbers = true)]
    latitude: Option<String>,
    /// The column of degrees east, or a number
    #[arg(long, value_name = "COLUMN", requires = "latitude", allow_negative_numbers = true)]
    longitude: Option<String>,
    /// The time zone of sites without coordinates; it moves no reading [default: that of the import, or UTC]
    #[arg(long, value_name = "ZONE", requires = "values", allow_hyphen_values = true)]
    time_zone: Option<String>,
    /// The length of a reading, such as 15m, 1h or 1d [default: a day for dates, otherwise an instant]
    #[arg(long, requires = "values", value_parser = parse_duration)]
    duration: Option<u32>,
    /// Whether a time is the start or the end of its reading [default: start]
    #[arg(long, value_name = "start|end", requires = "values")]
    stamp: Option<Stamp>,
    /// The time from one reading to the next, such as 2m; it decides whether an hour is complete [default: inferred]
    #[arg(long, value_name = "DURATION", requires = "values", value_parser = parse_duration)]
    interval: Option<u32>,
    /// The valid readings of a value or a parameter, such as PM2.5=0:1000
    #[arg(long = "range", value_name = "[VALUE=]MIN:MAX", requires = "values", allow_hyphen_values = true)]
    ranges: Vec<String>,
    /// A reading that means an error, such as -999 or PM2.5=999.9; repeat it for several
    #[arg(long = "error-value", value_name = "[VALUE=]NUMBER", requires = "values", allow_hyphen_values = true)]
    error_values: Vec<String>,
    /// Two values that are the channels of one instrument, or none [default: by names such as pm25_a and pm25_b]
    #[arg(long, value_name = "A,B", requires = "values")]
    channels: Vec<String>,
    /// Correct PM2.5 from PurpleAir or AirGradient sensors as EPA does; it needs a value for the humidity
    #[arg(long = "correction", value_name = "[VALUE=]epa", requires = "values")]
    corrections: Vec<String>,
    /// An agency has validated the readings, so only flags remove any
    #[arg(long, requires = "values", conflicts_with_all = ["ranges", "error_values", "corrections"])]
    checked: bool,
    /// The rules for the index, days and limits, as in `overlay network`: us, eu, eu-2030, uk, canada, india or who
    #[arg(long, value_name = "NAME", conflicts_with = "remove")]
    jurisdiction: Option<Jurisdiction>,
    /// Remove the declaration and the views; the next reading of a device declares its table again
    #[arg(long, conflicts_with = "values")]
    remove: bool,
}

pub async fn run(client: &Client, args: DeclareArgs) -> Result<Exit, CliError> {
    let DeclareArgs { name, values, site, parameter, unit, monitor, sites, site_name, latitude, longitude, .. } = args;
    let entries = fetch_entries(client).await?;
    let schema = find_schema(&entries, &name)?;
    let current = entries.iter().find(|(other, _)| *other == name).and_then(|(_, entry)| entry.current());
    let rows = current.map_or(0, |version| version.rows());
    let rules = RulesChoice { jurisdiction: args.jurisdiction, limits: None };
    if values.is_empty() && rules.jurisdiction.is_some() {
        choose(client, &name, rules).await.map_err(to_cli_error(client))?;
        return Ok(Exit::OK);
    }
    if values.is_empty() {
        return match &schema.declaration {
            Some(_) if args.remove => edit(client, &name, TableEdit::Declare(None), "is no longer declared").await,
            Some(declaration) => {
                println!("overlay {}", declare::command(&name, declaration));
                Ok(Exit::OK)
            }
            None => Err(CliError::new(Exit::USAGE, format!("table {name} has no declaration")).hint(declare::advice(
                &name,
                schema,
                &sample(client, &name, schema, rows).await,
            ))),
        };
    }
    let mut options = Options {
        site,
        values,
        parameter,
        unit,
        monitor,
        site_name,
        latitude,
        longitude,
        sites,
        time_zone: args.time_zone,
        duration_s: args.duration,
        is_end_stamped: args.stamp == Some(Stamp::End),
        site_status: args.site_status,
        interval_s: args.interval,
        is_checked: args.checked,
        checks: CheckOptions {
            ranges: args.ranges,
            error_values: args.error_values,
            channels: args.channels,
            corrections: args.corrections,
        },
    };
    let sites = options.sites_table().map(|sites| find_schema(&entries, sites)).transpose()?;
    let position =
        options.take_position(&name, schema).map_err(|error| CliError::new(Exit::USAGE, error.to_string()))?;
    let declaration =
        options.declare(&name, schema, sites).map_err(|error| CliError::new(Exit::USAGE, error.to_string()))?;
    if declaration.site.column().is_none() {
        declare::check_site(&declaration, schema, &sample(client, &name, schema, rows).await)
            .map_err(|error| CliError::new(Exit::USAGE, error.to_string()))?;
    }
    let assumptions = declare::assumptions(&declaration, schema, position.is_some());
    let mut notes = declare::twin_notes(&name, &declaration.values);
    if !declaration.is_checked {
        notes.push(format!(
            "The readings are checked as a sensor's, and hours that fail are left out; see status in {name}_checked. \
             For a reference monitor, add --checked."
        ));
    }
    let executor = QueryExecutor::Leader(client, TimeZone::default());
    if let Some(column) = declaration.values.iter().find_map(|value| value.parameter.column()) {
        notes.extend(check_codes(executor, &name, column).await);
    }
    for measure in measures(executor, &name, &declaration).await {
        notes.extend(measure.averaging());
        let Some(problem) = measure.unknown_unit() else { continue };
        notes.push(match measure.remedy(&name) {
            Some(remedy) => format!("Warning: {problem}; {remedy}."),
            None => format!("Note: {problem}."),
        });
    }
    notes.push(format!("For limits, trends and sources, run `overlay report {name} --year`."));
    let outcome = format!("has the views {name}_sites, {name}_hourly, {name}_checked, {name}_daily and {name}_annual");
    let sites_table = declaration.sites.as_ref().map(|sites| sites.table.clone());
    edit(client, &name, TableEdit::Declare(Some(Box::new(declaration))), &outcome).await?;
    rename_measurements(client, &name, sites_table.as_deref()).await?;
    if position.is_some() {
        let cluster = Session { client, time_zone: TimeZone::default(), entries: fetch_entries(client).await? };
        cluster.run(Edit { site_id: name.clone(), position, ..Edit::default() }.store(&cluster, &name)).await?;
        eprintln!("The position is stored as an edit of the site; see `overlay site {name}`.");
    }
    choose(client, &name, rules).await.map_err(to_cli_error(client))?;
    eprintln!("{assumptions}");
    notes.iter().for_each(|note| eprintln!("{note}"));
    Ok(Exit::OK)
}

/// Renames the tables that devices have created under the names of the views or supporting tables of `declared`. Call it
/// after declaring that table, when devices can no longer create them.
async fn rename_measurements(client: &Client, declared: &str, sites_table: Option<&str>) -> Result<(), CliError> {
    let entries = fetch_entries(client).await?;
    let is_measured = |entry: &TableEntry| entry.current().is_some_and(|version| is_measurement(&version.schema));
    for (name, entry) in &entries {
        if owner(name) != Some(declared) || sites_table == Some(name.as_str()) || !is_measured(entry) {
            continue;
        }
        let mut candidates = (1..=entries.len()).map(|number| format!("{name}_{number}"));
        let Some(new_name) = candidates.find(|free| entries.iter().all(|(taken, _)| taken != free)) else { continue };
        let outcome = format!("is renamed to {new_name}, because the views of {declared} need its name");
        edit(client, name, TableEdit::Rename(new_name), &outcome).await?;
    }
    Ok(())
}
