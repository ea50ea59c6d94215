//! `overlay site`: lists and accepts the sites of a table, and edits the name, position and status of one.

use std::io::IsTerminal;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_air_quality::operations::error::enumerate;
use overlay_air_quality::operations::site::{self, Edit, Listing, Problem, STATUSES, Site};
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

const COLUMNS: [Column<Site>; 8] = [
    ("site_id", |row| row.site_id.clone()),
    ("site_name", |row| text(&row.site_name)),
    ("latitude", |row| number(row.latitude)),
    ("longitude", |row| number(row.longitude)),
    ("site_status", |row| row.site_status.clone()),
    ("listing", |row| row.listing.map_or("", Listing::name).to_owned()),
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
    /// The new status; private takes the site off the public list, and outdoor puts it back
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
    /// Put the site, and any that are named here, on the public list [default: all that wait]
    #[arg(long, value_name = "SITE", num_args = 0.., conflicts_with = "reset")]
    accept: Option<Vec<String>>,
    /// The time zone of dates and times that state none
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
}

pub async fn run(client: &Client, args: SiteArgs) -> Result<Exit, CliError> {
    let SiteArgs { table, site, name, position, status, from, add, reset, accept, time_zone } = args;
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
    if let Some(names) = accept {
        let mut ids = Vec::from_iter(site.clone());
        for name in names {
            ids.push(cluster.run(site::resolve(&cluster, &table, &name)).await?);
        }
        if ids.is_empty() {
            ids = confirm_waiting(&cluster.run(site::list(&cluster, &table, None)).await?)?;
        }
        let count = ids.len();
        cluster.run(site::accept(&cluster, &table, ids)).await?;
        eprintln!("accepted {}", plural(count, "site"));
    }
    let sites = cluster.run(site::list(&cluster, &table, site.as_deref())).await?;
    let count = sites.len();
    if count > 0 {
        print!("{}", tabulate(&sites, &COLUMNS).render());
    }
    if site.is_none() {
        eprintln!("{}", plural(count, "site"));
    }
    note_waiting(&table, &sites);
    if let [only] = &sites[..]
        && only.listing == Some(Listing::Withdrawn)
        && !only.is_private
    {
        eprintln!("this site was private, and is not public until a caretaker or an administrator adds --accept");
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

/// Shows the waiting sites, and returns their IDs. On a terminal, the user must agree to make them public.
pub(super) fn confirm_waiting(sites: &[Site]) -> Result<Vec<String>, CliError> {
    let waiting = Vec::from_iter(sites.iter().filter(|site| site.listing == Some(Listing::Waiting)).cloned());
    if waiting.is_empty() {
        return Ok(Vec::new());
    }
    eprint!("these sites will be public:\n{}", tabulate(&waiting, &COLUMNS[..4]).render());
    if ask(&format!("Accept {}?", plural(waiting.len(), "site")))? == Some(false) {
        let hint = "hide a site with `overlay site TABLE SITE --status private`, or name some after --accept";
        return Err(CliError::new(Exit::FAILED, "no site was accepted").hint(hint));
    }
    Ok(waiting.into_iter().map(|site| site.site_id).collect())
}

/// Returns whether the user answers yes to `question`, or `None` without a terminal.
pub(super) fn ask(question: &str) -> Result<Option<bool>, CliError> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(CliError::failed)?;
    Ok(Some(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")))
}

/// Names the sites that wait, if others have been accepted.
pub(super) fn note_waiting(table: &str, sites: &[Site]) {
    let waiting = sites.iter().filter(|site| site.has_list && site.listing == Some(Listing::Waiting));
    let ids = Vec::from_iter(waiting.map(|site| site.site_id.replace(char::is_control, " ")));
    if !ids.is_empty() {
        eprintln!("not public until you run `overlay site {table} --accept`: {}", enumerate(&ids));
    }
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
