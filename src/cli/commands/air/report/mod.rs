//! `overlay report`: writes a month or a year as a page that needs no other file.
//!
//! [`calibration`] is the page of `overlay calibrate -o`.

pub(super) mod calibration;

use std::path::PathBuf;

use clap::Args;
use overlay_air_quality::html::outline::TITLE;
use overlay_air_quality::html::{monthly, yearly};
use overlay_air_quality::operations::report::{DailyLimit, Month, Request};
use overlay_client::Client;
use overlay_core::api::request::Circle;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::time_zone::TimeZone;
use overlay_transport::objects::ObjectRequest;

use super::session::Session;
use crate::cli::commands::table::fetch_listing;
use crate::cli::error::{CliError, Exit};
use crate::cli::page::{parse_html_path, write};

#[derive(Debug, Args)]
pub struct ReportArgs {
    /// A table that has air-quality views
    table: String,
    /// The month, in the local time of the sites [default: the last past one with a complete day, or else this one]
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<Month>,
    /// Report on a year: limits, trends and sources [default: the last full one]
    #[arg(long, value_name = "YYYY", conflicts_with = "month")]
    year: Option<Option<u16>>,
    /// The parameter [default: every pollutant that has a limit]
    #[arg(long, value_name = "NAME")]
    parameter: Option<String>,
    /// The rules and limits: us, eu, eu-2030, uk, canada, india or who [default: those of the network]
    #[arg(long, value_name = "NAME")]
    jurisdiction: Option<Jurisdiction>,
    /// With --year, take the wind from this site, by name or ID
    #[arg(long, value_name = "SITE", allow_hyphen_values = true, requires = "year", conflicts_with = "month")]
    wind: Option<String>,
    /// Only this site, by name or ID; can be repeated
    #[arg(long = "site", value_name = "SITE", allow_hyphen_values = true)]
    sites: Vec<String>,
    /// Only sites near this position, in degrees; omits sites without coordinates
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true, requires = "within")]
    near: Option<String>,
    /// Greatest distance from --near, in kilometres or with a unit, such as 500m or 10mi
    #[arg(long, value_name = "DISTANCE", requires = "near")]
    within: Option<String>,
    /// A limit for daily values, in their commonest unit; can be repeated [default: those of the jurisdiction, and for a month also WHO's]
    #[arg(long = "limit", value_name = "[NAME=]NUMBER", allow_negative_numbers = true)]
    limits: Vec<DailyLimit>,
    /// The heading of the page
    #[arg(long, value_name = "TEXT", default_value = TITLE)]
    title: String,
    /// Number the sites instead of naming them, and withhold the reasons of flags
    #[arg(long)]
    anonymous: bool,
    /// Include indoor, retired, private and waiting sites
    #[arg(long)]
    all_sites: bool,
    /// The HTML file to write [default: TABLE-YYYY-MM.html or TABLE-YYYY.html]
    #[arg(short, long, value_name = "FILE", value_parser = parse_html_path)]
    output: Option<PathBuf>,
}

pub async fn run(client: &Client, args: ReportArgs) -> Result<Exit, CliError> {
    let within = args.within.map(|text| if text.parse::<f64>().is_ok() { format!("{text}km") } else { text });
    let near = args.near.zip(within.as_deref()).map(|(centre, radius)| Circle::parse(&centre, radius));
    let near = near.transpose().map_err(|message| CliError::new(Exit::USAGE, message))?;
    let scope = describe_scope(!args.sites.is_empty(), within.as_deref());
    let (entries, stale) = fetch_listing(client).await?;
    let cluster = Session { client, time_zone: TimeZone::default(), entries };
    let request = Request {
        table: args.table.clone(),
        parameter: args.parameter.unwrap_or_default(),
        sites: args.sites,
        near,
        month: args.month,
        limits: args.limits,
        has_all_sites: args.all_sites,
        is_anonymous: args.anonymous,
        jurisdiction: args.jurisdiction,
        pages: client.manage_objects(&ObjectRequest::List).await.ok().map(|objects| objects.publications),
        ..Request::default()
    };
    let (period, mut outline) = if let Some(year) = args.year {
        let report = cluster.run(Box::pin(request.run_year(&cluster, year, args.wind.as_deref()))).await?;
        (report.year.to_string(), yearly::outline(&report))
    } else {
        let report = cluster.run(Box::pin(request.run(&cluster))).await?;
        (report.month.to_string(), monthly::outline(&report))
    };
    outline.notices.extend(scope);
    outline.is_stale = stale.is_some();
    let path = args.output.unwrap_or_else(|| PathBuf::from(format!("{}-{period}.html", args.table)));
    write(&path, &outline.render(&args.title, overlay_console::FILES))?;
    for line in outline.summary() {
        // A device chooses the name of its site, which must not control the terminal.
        println!("{}", line.replace(char::is_control, " "));
    }
    for note in outline.caveats().into_iter().chain(outline.hints.iter().map(String::as_str)) {
        eprintln!("note: {note}");
    }
    if outline.is_internal && !args.all_sites {
        eprintln!("to share it, first accept its sites with `overlay site {} --accept`", args.table);
    }
    let naming = if args.anonymous { "" } else { "; it names each site, unless you pass --anonymous" };
    println!("wrote {}: {}{naming}", path.display(), outline.subject());
    Ok(Exit::OK)
}

/// Says how the sites were chosen, if they were. It omits the centre, which may be a home.
fn describe_scope(has_sites: bool, within: Option<&str>) -> Option<String> {
    let sites = if has_sites { "a selection of the sites" } else { "the sites" };
    match within {
        Some(distance) => Some(format!("This report is limited to {sites} within {distance} of a chosen point.")),
        None => has_sites.then(|| format!("This report is limited to {sites}.")),
    }
}
