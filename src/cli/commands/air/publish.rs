//! `overlay publish`: starts, changes, lists and stops the public pages of tables.

use std::time::Duration;

use clap::Args;
use overlay_air_quality::operations::site;
use overlay_air_quality::operations::tables::network_name;
use overlay_client::Client;
use overlay_cluster::publications::{Publication, StreetMap};
use overlay_config::tile_origin;
use overlay_core::api::failure::Failure;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::time_zone::TimeZone;
use overlay_transport::objects::{ListChange, ObjectRequest, RulesChoice};

use super::network::choose;
use super::session::Session;
use super::site::{ask, confirm_waiting, note_waiting};
use crate::cli::arguments::GlobalArgs;
use crate::cli::commands::table::fetch_entries;
use crate::cli::commands::{call_leader, console, with_leader};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::target::Target;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The URL and the credit that OpenStreetMap's tile usage policy prescribes.
const OPENSTREETMAP_URL: &str = "https://tile.openstreetmap.org/{z}/{x}/{y}.png";
const OPENSTREETMAP_ATTRIBUTION: &str = "© OpenStreetMap contributors";

#[derive(Debug, Args)]
pub struct PublishArgs {
    /// A table with air-quality views; omit it to list the public pages
    table: Option<String>,
    /// The heading of the page [default: Air quality]
    #[arg(long, value_name = "TEXT", requires = "table")]
    title: Option<String>,
    /// Plain text for the page, such as who runs the sensors; a blank line starts a paragraph, and '' removes the text
    #[arg(long, value_name = "TEXT", requires = "table")]
    text: Option<String>,
    /// Show streets from OpenStreetMap or another tile server, which then sees the visitors' requests
    #[arg(long, value_name = "URL", requires = "table", num_args = 0..=1, default_missing_value = OPENSTREETMAP_URL)]
    street_map: Option<String>,
    /// The credit that the provider of the street map requires [default: © OpenStreetMap contributors]
    #[arg(long, value_name = "TEXT", requires = "street_map")]
    attribution: Option<String>,
    /// Stop showing the street map
    #[arg(long, requires = "table", conflicts_with_all = ["street_map", "attribution", "remove"])]
    no_street_map: bool,
    /// Move each site to the centre of a cell of this size; 0 shows exact positions [default: 500]
    #[arg(long, value_name = "METRES", requires = "table")]
    grid: Option<u32>,
    /// Show the names of the sites, or their IDs if they have none
    #[arg(long, requires = "table")]
    names: bool,
    /// Stop showing the names
    #[arg(long, requires = "table", conflicts_with_all = ["names", "remove"])]
    no_names: bool,
    /// Show one site under a public name, even without --names; an empty name removes it; can be repeated
    #[arg(long, value_name = "ID=NAME", requires = "table", conflicts_with = "remove", value_parser = parse_site_name)]
    site_name: Vec<(String, String)>,
    /// Set the jurisdiction, and so the index, as in `overlay network`: us, eu, eu-2030, uk, canada, india or who
    #[arg(long, alias = "jurisdiction", value_name = "NAME", requires = "table")]
    index: Option<Jurisdiction>,
    /// Let pages of this site embed the map, such as https://example.org, or * for all; can be repeated
    #[arg(long, value_name = "ORIGIN", requires = "table")]
    embed: Vec<String>,
    /// Let no site embed the map
    #[arg(long, requires = "table", conflicts_with_all = ["embed", "remove"])]
    no_embed: bool,
    /// Stop publishing the table
    #[arg(long, requires = "table", conflicts_with_all = ["title", "text", "street_map", "grid", "names", "index", "embed"])]
    remove: bool,
}

impl PublishArgs {
    /// Returns `page` with the options that were given.
    fn apply(&self, mut page: Publication) -> Publication {
        page.title = self.title.clone().unwrap_or(page.title);
        page.text = self.text.clone().or(page.text).filter(|text| !text.trim().is_empty());
        page.grid_m = self.grid.unwrap_or(page.grid_m);
        page.shows_names = self.names || (page.shows_names && !self.no_names);
        page.site_names.extend(self.site_name.iter().cloned());
        page.site_names.retain(|_, name| !name.is_empty());
        if self.no_embed || !self.embed.is_empty() {
            page.embedders.clone_from(&self.embed);
        }
        if let Some(tile_url) = self.street_map.clone() {
            // A credit belongs to its provider.
            let kept = page.map.take().filter(|map| map.tile_url == tile_url).map(|map| map.attribution);
            let attribution = self.attribution.clone().or(kept).unwrap_or_else(|| OPENSTREETMAP_ATTRIBUTION.to_owned());
            page.map = Some(StreetMap { tile_url, attribution });
        } else if self.no_street_map {
            page.map = None;
        }
        page
    }
}

fn parse_site_name(text: &str) -> Result<(String, String), &'static str> {
    let (id, name) = text.split_once('=').ok_or("write the ID of the site, = and the name, such as s1=Library")?;
    Ok((id.to_owned(), name.trim().to_owned()))
}

/// Publishes a table, sets any jurisdiction, accepts sites, and returns all pages. Restores the page if the jurisdiction
/// is refused.
async fn publish(
    client: &Client,
    table: String,
    site_ids: Vec<String>,
    args: &PublishArgs,
) -> Result<Vec<Publication>, Failure> {
    let before = client.manage_objects(&ObjectRequest::List).await?.publications;
    let previous = before.iter().find(|page| page.table == table).cloned();
    let page = args.apply(Publication::current_or_default(before, &table));
    client.manage_objects(&ObjectRequest::Publish(page)).await?;
    if let Err(failure) = choose(client, &table, RulesChoice { jurisdiction: args.index, limits: None }).await {
        let undo = previous.map_or(ObjectRequest::Unpublish { table }, ObjectRequest::Publish);
        if client.manage_objects(&undo).await.is_err() {
            eprintln!("the page may remain published with the new options; see `overlay publish`");
        }
        return Err(failure);
    }
    let last = if site_ids.is_empty() {
        ObjectRequest::List
    } else {
        ObjectRequest::ChangePublicList { table, list: ListChange::Accept(site_ids) }
    };
    Ok(client.manage_objects(&last).await?.publications)
}

/// Returns the sites that publishing `table` accepts: those that wait, unless its public list has been started.
async fn first_sites(client: &Client, table: &str) -> Result<Vec<String>, CliError> {
    let pages = client.manage_objects(&ObjectRequest::List).await.map_err(to_cli_error(client))?.publications;
    let cluster = Session { client, time_zone: TimeZone::default(), entries: fetch_entries(client).await? };
    // The Leader explains what is wrong with a table, and the sites of a damaged one can be accepted later.
    let sites = site::list(&cluster, table, None).await.unwrap_or_default();
    let is_network = network_name(&cluster, table) == table;
    if is_network && sites.iter().all(|site| !site.has_list) && pages.iter().all(|page| page.table != table) {
        return confirm_waiting(&sites);
    }
    note_waiting(table, &sites);
    Ok(Vec::new())
}

/// Runs `overlay publish`.
pub fn run(global: &GlobalArgs, mut args: PublishArgs) -> Result<Exit, CliError> {
    let site_ids = match &args.table {
        Some(table) if !args.remove => with_leader(global, async |client| first_sites(client, table).await)?,
        _ => Vec::new(),
    };
    let target = Target::read(global).ok().filter(|_| global.leader.is_empty());
    let has_own_map = target.as_ref().is_some_and(|target| target.config.map.is_some());
    let is_first = !site_ids.is_empty();
    let has_chosen = has_own_map || args.street_map.is_some() || args.no_street_map;
    let question = "Show streets? OpenStreetMap then sees each visitor's IP address and the area in view.";
    if is_first && !has_chosen && ask(question)? == Some(true) {
        args.street_map = Some(OPENSTREETMAP_URL.to_owned());
    }
    let (mut pages, status, uses_tls) = call_leader(global, async |client| {
        let pages = match args.table.clone() {
            None => client.manage_objects(&ObjectRequest::List).await?.publications,
            Some(table) if args.remove => {
                client.manage_objects(&ObjectRequest::Unpublish { table }).await?.publications
            }
            Some(table) => publish(client, table, site_ids, &args).await?,
        };
        Ok((pages, client.status(STATUS_TIMEOUT).await?, client.uses_tls()))
    })?;
    let PublishArgs { table, remove, .. } = args;
    match &table {
        Some(table) if remove => println!("{table} is no longer published"),
        None if pages.is_empty() => eprintln!("no table is published"),
        _ => {}
    }
    pages.retain(|page| table.as_ref().is_none_or(|table| page.table == *table));
    let root = console::url(target.as_ref(), &status, uses_tls).unwrap_or_else(|| "/".to_owned());
    if !pages.is_empty() {
        console::warn_if_not_built("visitors see no map");
    }
    for Publication { table, title, text, map, grid_m, shows_names, site_names, index, embedders, .. } in pages {
        println!("{root}public/{table}");
        match text {
            Some(text) => eprintln!("the title is {title:?}, and the text is {text:?}"),
            None => eprintln!("the title is {title:?}, and there is no text"),
        }
        let positions =
            if grid_m == 0 { "exact positions".to_owned() } else { format!("positions on a {grid_m} m grid") };
        let names = if shows_names { "with" } else { "without" };
        let embedders = if embedders.is_empty() { "no site".to_owned() } else { embedders.join(" ") };
        let label = index.scale().label;
        eprintln!(
            "anyone can see the pollutants and the {label} of {table}, at {positions}, {names} names; {embedders} may embed it"
        );
        for (id, name) in site_names {
            eprintln!("the public name of {id} is {name:?}");
        }
        match map.and_then(|map| tile_origin(&map.tile_url)) {
            Some(origin) => eprintln!(
                "the street map comes from {origin}, which sees each visitor's IP address and the area in view; observe its terms of use"
            ),
            None if has_own_map => {}
            None => eprintln!(
                "for a street map, publish again with --street-map; OpenStreetMap then sees each visitor's IP address and the area in view"
            ),
        }
    }
    Ok(Exit::OK)
}
