//! `overlay alert`: adds, lists, tests, pauses and removes alerts.

use clap::{ArgGroup, Args, Subcommand};
use overlay_air_quality::operations::calibration::parse_time;
use overlay_cluster::alerts::{AlertRule, Template};
use overlay_cluster::tables::history::format_time;
use overlay_core::air_index::AirIndex;
use overlay_core::duration::parse_duration;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_output::table::TextTable;
use overlay_transport::objects::{AlertState, AlertStatus, InstanceStatus, NewAlert, ObjectRequest, Pause};

use super::session::Session;
use crate::cli::arguments::GlobalArgs;
use crate::cli::commands::{call_leader, with_leader};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Add an alert, or replace the one of this name
    ///
    /// Each row that the statement returns is a firing instance, which its text columns identify. The templates
    /// need a table with air-quality views.
    #[command(after_help = r#"Examples:
  overlay alert add silent --table air --silent 30m --webhook https://example.org/hook
  overlay alert add smoke --table air --aqi 151
  overlay alert add school --table air --aqi 101 --site s7 --site Library
  overlay alert add sensors --table air --health
  overlay alert add hot --sql "SELECT DISTINCT sensor FROM air WHERE temp > 60 AND time > now() - INTERVAL '10 min'""#)]
    Add(Box<AddArgs>),
    /// List the alerts, their states and their firing rows
    List {
        /// Print JSON, which includes the statements
        #[arg(long)]
        json: bool,
    },
    /// Send a test message, with the rows that fire now, to an alert's webhook or e-mail addresses
    ///
    /// The Leader sends it once. The exit code is 1 unless the receiver accepts it. It needs the role caretaker or admin.
    Test { name: String },
    /// Send no messages about an alert for some time
    ///
    /// The alert is still evaluated. After the pause, one message announces what is firing and what has ended.
    #[command(group = ArgGroup::new("end").args(["until", "duration"]).required(true))]
    Pause {
        name: String,
        /// The end of the pause, such as '2026-06-02 18:00'
        #[arg(long, value_name = "TIME")]
        until: Option<String>,
        /// The length of the pause, such as 8h
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        duration: Option<u32>,
        /// The time zone of a time that states none
        #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
        time_zone: TimeZone,
    },
    /// End the pause of an alert now
    Resume { name: String },
    /// Remove an alert, without sending a message
    Remove { name: String },
}

#[derive(Debug, Args)]
#[group(skip)]
#[command(group = ArgGroup::new("condition").args(["sql", "silent", "aqi", "stuck", "health"]).required(true))]
pub struct AddArgs {
    name: String,
    /// The name that messages and the console show, such as "Smoke warning" [default: NAME]
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// The table of a template; with --sql, the only table that must be fresh [default: all that it reads]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Fire for each site without a reading for this long, such as 30m
    #[arg(long, value_name = "DURATION", requires = "table", value_parser = parse_duration)]
    silent: Option<u32>,
    /// Fire for each site and pollutant whose current index, or that of its latest readings, is at least this
    #[arg(long, value_name = "VALUE", requires = "table")]
    aqi: Option<u32>,
    /// The index of --aqi: us, eu, uk, india or canada [default: that of the table's jurisdiction]
    #[arg(long, value_name = "NAME", requires = "aqi")]
    index: Option<AirIndex>,
    /// Fire for each site and parameter whose value has not changed for this many hours, such as 6h
    #[arg(long, value_name = "DURATION", requires = "table", value_parser = parse_duration)]
    stuck: Option<u32>,
    /// Fire for each sensor that cannot be trusted, with the reason
    #[arg(long, requires = "table")]
    health: bool,
    /// Limit a template to the site with this ID or name; can be repeated [default: all sites]
    #[arg(long = "site", value_name = "SITE", conflicts_with = "sql")]
    sites: Vec<String>,
    /// Fire for each row of this statement, which should return the worst rows first
    #[arg(long, value_name = "SELECT")]
    sql: Option<String>,
    /// The time between evaluations [default: 1m, or 15m with --health]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    every: Option<u32>,
    /// Report no data if a table has no row from this period; 0s turns the check off [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stale_after: Option<u32>,
    /// Post one message to this address when instances start, worsen or end; needs the role caretaker, or admin if it is local
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Mail that message to these addresses, separated by commas; `overlay notify set` names the mail server
    #[arg(long, value_name = "ADDRESSES", conflicts_with = "webhook")]
    email: Option<String>,
}

/// Runs an `overlay alert` subcommand.
pub fn run(global: &GlobalArgs, command: AlertCommand) -> Result<Exit, CliError> {
    let manage = |request| call_leader(global, async |client| Ok(client.manage_objects(&request).await?.alerts));
    match command {
        AlertCommand::Add(arguments) => {
            let AddArgs {
                name,
                title,
                table,
                silent,
                aqi,
                index,
                stuck,
                health,
                sites,
                sql,
                every,
                stale_after,
                webhook,
                email,
            } = *arguments;
            let alert = NewAlert {
                title,
                keeps_webhook: false,
                sql,
                table,
                silent_s: silent,
                aqi,
                index,
                stuck_s: stuck,
                health,
                sites,
                interval_s: every,
                stale_after_s: stale_after,
                webhook: webhook.or(email.map(|addresses| format!("mailto:{addresses}"))),
            };
            let alerts = manage(ObjectRequest::AddAlert { name: name.clone(), alert })?;
            for AlertStatus { rule, .. } in alerts.iter().filter(|alert| alert.rule.name == name) {
                let receiver =
                    rule.webhook.as_ref().map_or("has no destination".to_owned(), |url| format!("notifies {url}"));
                println!("{name} is evaluated every {} s, and {receiver}; see `overlay alert list`", rule.interval_s);
                if let Some(Template::Aqi { index, lowest }) = rule.template {
                    eprintln!("it fires at {} {lowest} or more", index.scale().label);
                }
                if let Some(pause) = describe_pause(rule) {
                    eprintln!("it is {pause}");
                }
            }
        }
        AlertCommand::List { json: true } => println!("{}", to_json(&manage(ObjectRequest::List)?)?),
        AlertCommand::List { json: false } => print_list(&manage(ObjectRequest::List)?),
        AlertCommand::Test { name } => test(global, name)?,
        AlertCommand::Pause { name, until, duration, time_zone } => {
            let pause = match duration {
                Some(seconds) => Pause::ForS(seconds),
                None => Pause::Until(unix_ms(global, until.as_deref(), time_zone)?),
            };
            let alerts = manage(ObjectRequest::PauseAlert { name: name.clone(), pause: Some(pause) })?;
            let alert = alerts.iter().find(|alert| alert.rule.name == name);
            if let Some(pause) = alert.and_then(|alert| describe_pause(&alert.rule)) {
                println!("{name} is {pause}");
            }
        }
        AlertCommand::Resume { name } => {
            manage(ObjectRequest::PauseAlert { name: name.clone(), pause: None })?;
            println!("resumed {name}");
        }
        AlertCommand::Remove { name } => {
            manage(ObjectRequest::RemoveAlert { name: name.clone() })?;
            println!("removed {name}");
        }
    }
    Ok(Exit::OK)
}

/// Lets the Leader convert a time to Unix milliseconds, so that it has the formats of SQL.
fn unix_ms(global: &GlobalArgs, time: Option<&str>, time_zone: TimeZone) -> Result<u64, CliError> {
    let seconds = with_leader(global, async |client| {
        let session = Session { client, time_zone, entries: Vec::new() };
        session.run(parse_time(&session, time)).await
    })?;
    Ok(seconds.unwrap_or(0).max(0).unsigned_abs() * 1000)
}

fn describe_pause(rule: &AlertRule) -> Option<String> {
    Some(format!("paused until {}", format_time(rule.paused_until?)))
}

/// Prints the text of the test message, and fails unless the receiver accepted it.
fn test(global: &GlobalArgs, name: String) -> Result<(), CliError> {
    let request = ObjectRequest::TestAlert { name };
    let delivery = call_leader(global, async |client| Ok(client.manage_objects(&request).await?.test))?;
    let delivery = delivery.ok_or_else(|| CliError::new(Exit::FAILED, "the Leader did not report on the test"))?;
    if !delivery.is_accepted {
        let error = CliError::new(Exit::FAILED, format!("the test message was not delivered: {}", delivery.outcome));
        return Err(error.hint("check the alert's webhook or mail server, and that the Leader can reach it"));
    }
    println!("{}\n\n{}", delivery.text, delivery.outcome);
    Ok(())
}

fn print_list(alerts: &[AlertStatus]) {
    if alerts.is_empty() {
        return eprintln!("no alerts; see `overlay alert add --help`");
    }
    let mut table = TextTable::new(&["name", "state", ">firing", ">every", "webhook"]);
    let mut details = Vec::new();
    for AlertStatus { rule, state, message, firing, instances, undelivered, dropped, delivery_error, .. } in alerts {
        let state = match state {
            _ if rule.paused_until.is_some() => "paused",
            AlertState::Pending => "pending",
            AlertState::Ok => "ok",
            AlertState::Firing => "firing",
            AlertState::NoData => "no data",
            AlertState::Error => "error",
        };
        let firing = instances.len().max(*firing);
        let every = format!("{} s", rule.interval_s);
        let webhook = rule.webhook.clone().unwrap_or_default();
        table.add_row(vec![rule.name.clone(), state.to_owned(), firing.to_string(), every, webhook]);
        let waiting =
            delivery_error.iter().map(|error| format!("{} waiting: {error}", plural(*undelivered, "notification")));
        let given_up = (*dropped > 0).then(|| format!("gave up {}", plural(*dropped, "notification")));
        let rows = instances.iter().map(
            |InstanceStatus { summary, is_ending, .. }| {
                if *is_ending { format!("{summary} (ending)") } else { summary.clone() }
            },
        );
        let sites = (!rule.sites.is_empty()).then(|| format!("limited to {}", rule.sites.join(", ")));
        let more = (firing > instances.len()).then(|| format!("and {} more", firing - instances.len()));
        let settings = describe_pause(rule).into_iter().chain(sites);
        let lines = settings.chain(message.clone()).chain(waiting).chain(given_up).chain(rows).chain(more);
        // Devices choose the labels, which must not control the terminal.
        details.extend(lines.map(|line| format!("{}: {}", rule.name, line.replace(char::is_control, " "))));
    }
    print!("{}", table.render());
    if !details.is_empty() {
        println!("\n{}", details.join("\n"));
    }
}
