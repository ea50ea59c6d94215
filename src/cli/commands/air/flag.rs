//! `overlay flag`: lists, adds and removes the rules that exclude or confirm readings in the air-quality views.

use clap::Args;
use overlay_air_quality::operations::flag::{Matching, Rule};
use overlay_air_quality::operations::remedy::Repair;
use overlay_client::Client;
use overlay_core::flags::CONFIRM;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_output::{Column, tabulate};

use super::session::{Session, text};
use crate::cli::commands::table::fetch_entries;
use crate::cli::error::{CliError, Exit};

const COLUMNS: [Column<Rule>; 7] = [
    ("site_id", |row| text(&row.site_id)),
    ("parameter", |row| text(&row.parameter)),
    ("from_utc", |row| text(&row.from_utc)),
    ("to_utc", |row| text(&row.to_utc)),
    ("reason", |row| text(&row.reason)),
    ("channel", |row| text(&row.channel)),
    ("action", |row| text(&row.action)),
];

#[derive(Debug, Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("action").args(["reason", "list", "remove"]).multiple(true))]
pub struct FlagArgs {
    table: String,
    /// The site, by its site_id or its name
    #[arg(long, value_name = "SITE", requires = "action", allow_hyphen_values = true)]
    site: Option<String>,
    /// The parameter, such as PM2.5, or a declared value [default: all]
    #[arg(long, value_name = "NAME", requires = "action")]
    parameter: Option<String>,
    /// One channel or instrument, as variant or monitor_id in TABLE_hourly [default: all]
    #[arg(long, value_name = "NAME", requires = "action", allow_hyphen_values = true)]
    channel: Option<String>,
    /// The first date or time [default: no limit]
    #[arg(long, value_name = "TIME", requires = "action")]
    from: Option<String>,
    /// The last date, or the first time that is not flagged [default: no limit]
    #[arg(long, value_name = "TIME", requires = "action")]
    to: Option<String>,
    /// Why the readings are flagged
    #[arg(long, value_name = "TEXT", requires = "site")]
    reason: Option<String>,
    /// Keep the readings although their neighbours contradict them, instead of excluding them
    #[arg(long, requires = "action", conflicts_with = "channel")]
    confirm: bool,
    /// Note a repair at --from or now, with the reason as its text, and end the site's flags that have no end
    #[arg(long, requires = "reason", conflicts_with_all = ["parameter", "channel", "to", "confirm", "list", "remove"])]
    repaired: bool,
    /// List the rules that have the given values
    #[arg(long)]
    list: bool,
    /// Remove the rules that have the given values
    #[arg(long, requires = "site", conflicts_with = "list")]
    remove: bool,
    /// The time zone of dates and times that state none
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
}

pub async fn run(client: &Client, args: FlagArgs) -> Result<Exit, CliError> {
    let FlagArgs { table, site, parameter, channel, from, to, reason, confirm, repaired, list, remove, time_zone } =
        args;
    let cluster = Session { client, time_zone, entries: fetch_entries(client).await? };
    let action = confirm.then(|| CONFIRM.to_owned());
    let rule = Rule { site_id: site, parameter, channel, from_utc: from, to_utc: to, reason, action };
    let rule = cluster.run(rule.resolve(&cluster, &table)).await?;
    if repaired {
        let repair =
            Repair { site_id: text(&rule.site_id), note: text(&rule.reason), at: rule.from_utc, keeps_flags: false };
        let ended = cluster.run(repair.store(&cluster, &table)).await?;
        println!("noted the repair of site {}, and ended {}", repair.site_id, plural(ended, "flag"));
        return Ok(Exit::OK);
    }
    if rule.reason.is_some() && !list && !remove {
        let added = cluster.run(rule.add(&cluster, &table)).await?;
        println!("{}", added.message);
        added.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        return Ok(Exit::OK);
    }
    let rules = if remove {
        cluster.run(rule.remove(&cluster, &table, Matching::GivenValues)).await?
    } else {
        cluster.run(rule.list(&cluster, &table, Matching::GivenValues)).await?
    };
    let summary = format!("{}{}", if remove { "removed " } else { "" }, plural(rules.len(), "rule"));
    if !rules.is_empty() {
        print!("{}", tabulate(&rules, &COLUMNS).render());
    }
    eprintln!("{summary}");
    Ok(Exit::OK)
}
