//! `overlay site`: lists the sites of a table, and edits the name, position and status of one.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_air_quality::operations::site::{self, Edit, Problem, STATUSES, Site};
use overlay_air_quality::operations::tables::network_name;
use overlay_air_quality::reserved_names::has_views;
use overlay_client::Client;
use overlay_cluster::tables::TableEntry;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_output::{Column, tabulate};

use super::session::{Session, number, text};
use crate::cli::commands::table::fetch_entries;
use crate::cli::error::{CliError, Exit};

const COLUMNS: [Column<Site>; 7] = [
    ("site_id", |row| row.site_id.clone()),
    ("site_name", |row| text(&row.site_name)),
    ("latitude", |row| number(row.latitude)),
    ("longitude", |row| number(row.longitude)),
    ("site_status", |row| row.site_status.clone()),
    ("since_utc", |row| text(&row.since_utc)),
    ("last_seen", |row| text(&row.last_seen)),
];

#[derive(Debug, Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("edit").args(["name", "position", "status"]).multiple(true).requires("site"))]
#[command(group = clap::ArgGroup::new("change").args(["name", "position", "status", "reset"]).multiple(true))]
pub struct SiteArgs {
    table: String,
    /// The ID or the name of a site [default: list all]
    #[arg(allow_negative_numbers = true, value_parser = NonEmptyStringValueParser::new())]
    site: Option<String>,
    /// The new name
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// The new position, in degrees north and east
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true, value_parser = site::parse_position)]
    position: Option<[f64; 2]>,
    /// The new status; only outdoor sites are published
    #[arg(long, value_parser = STATUSES)]
    status: Option<String>,
    /// The date or time of a move; earlier readings keep their place [default: correct the present place]
    #[arg(long, value_name = "TIME", requires = "change")]
    from: Option<String>,
    /// Take SITE as an ID, even if it has no readings yet
    #[arg(long, requires = "edit")]
    add: bool,
    /// Remove the edits of the site, or with --from those of that time; a private site stays private
    #[arg(long, requires = "site", conflicts_with_all = ["edit", "add"])]
    reset: bool,
    /// The time zone of dates and times that state none
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
}

pub async fn run(client: &Client, args: SiteArgs) -> Result<Exit, CliError> {
    let SiteArgs { table, site, name, position, status, from, add, reset, time_zone } = args;
    let cluster = Session { client, time_zone, entries: fetch_entries(client).await? };
    let site = match site {
        Some(site) if !add => Some(cluster.run(site::resolve(&cluster, &table, &site)).await?),
        site => site,
    };
    if let Some(site) = &site {
        let edit = Edit { site_id: site.clone(), name, position, status, from };
        if reset {
            let count = cluster.run(site::reset(&cluster, &table, site, edit.from.as_deref())).await?;
            eprintln!("removed {} of site {site}", plural(count, "edit"));
        } else if !edit.is_empty() {
            cluster.run(edit.store(&cluster, &table)).await?;
            eprintln!("edited site {site}");
        }
    }
    let sites = cluster.run(site::list(&cluster, &table, site.as_deref())).await?;
    let count = sites.len();
    if count > 0 {
        print!("{}", tabulate(&sites, &COLUMNS).render());
    }
    if site.is_none() {
        eprintln!("{}", plural(count, "site"));
    }
    // A restricted token may read the views but not the tables behind them.
    for Problem { text, remedy } in site::problems(&cluster, &table).await.unwrap_or_default() {
        eprintln!("warning: {text}; {remedy}");
    }
    let is_partial = sites.iter().any(|site| site.is_partial);
    if is_partial {
        eprintln!("warning: some readings are lost, so sites or their times may be missing; see `overlay doctor`");
    }
    Ok(if is_partial && site.is_none() { Exit::PARTIAL } else { Exit::OK })
}

/// Returns the mistakes in all tables that describe sites, except in those that cannot be read.
pub async fn problems(client: &Client, entries: &[(String, TableEntry)]) -> Vec<Problem> {
    let cluster = Session { client, time_zone: TimeZone::default(), entries: entries.to_vec() };
    let mut problems = Vec::new();
    for (table, entry) in entries {
        if entry.current().is_some_and(|version| has_views(&version.schema)) && network_name(&cluster, table) == *table
        {
            problems.extend(site::problems(&cluster, table).await.unwrap_or_default());
        }
    }
    problems
}
