//! The commands of the air-quality application: the group "Sensors" of the help, and `overlay table declare`.
//!
//! Each module is one command, except that `session` connects their operations to the Leader. Doc comments on the clap
//! types are the `--help` text.

pub(crate) mod alert;
mod calibrate;
mod calibrate_network;
pub(super) mod declare;
mod device;
mod flag;
pub(crate) mod network;
mod publish;
mod report;
mod session;
pub(crate) mod site;

use clap::Subcommand;

use super::{get, with_leader};
use crate::cli::arguments::{GetArgs, GlobalArgs};
use crate::cli::error::{CliError, Exit};

const FLAG_EXAMPLES: &str = "Examples:
  overlay flag air --site s7 --from 2024-06-02 --to 2024-06-03 --reason 'stuck at 999'
  overlay flag air                       # list the rules
  overlay flag air --site s7 --remove";

const SITE_EXAMPLES: &str = "Examples:
  overlay site air                       # list the sites
  overlay site air s7 --name Library --position 42.1,-122.7
  overlay site air Library --status indoor
  overlay site air --accept              # make the waiting sites public
  overlay site air s7 --name Freeway --position 42.3,-122.7 --from 2024-06-15";

const NETWORK_EXAMPLES: &str = "Examples:
  overlay network air --jurisdiction uk
  overlay network air --add monitors
  overlay network air --remove monitors
  overlay network                        # list the networks";

const PUBLISH_EXAMPLES: &str = "Examples:
  overlay publish air --title 'Air in Springfield' --embed https://example.org
  overlay publish air --street-map --text 'Run by the Springfield Library.'
  overlay publish air --no-names         # omitted options keep their values
  overlay publish                        # list the public pages
  overlay publish air --remove";

const CALIBRATE_EXAMPLES: &str = "Examples:
  overlay calibrate air --site s7        # compare with the nearest monitor
  overlay calibrate air --site s7 --reference airnow:060670010 --from 2024-06-01 --humidity --apply
  overlay calibrate air --site s7 -o s7.html
  overlay calibrate air --network --apply  # all sensors, daily
  overlay calibrate air                  # list the calibrations";

const REPORT_EXAMPLES: &str = "Examples:
  overlay report air                     # the last past month
  overlay report air --year              # limits, trends and sources
  overlay report air --month 2026-12 -o report.html --title 'Air in Springfield'
  overlay report air --near 38.57,-121.49 --within 25km
  overlay report air --parameter PM10 --limit 'EU limit=50' --anonymous";

const GET_EXAMPLES: &str = "Examples:
  overlay get --key 840060670010 840410390060
  overlay get --prefix 84006 -o california.parquet";

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// Connect a sensor, or list or remove devices
    #[command(subcommand)]
    Device(device::DeviceCommand),
    /// Choose a country's rules, or combine tables in one map
    ///
    /// Combined tables share their sites, flags, calibrations and rules. Adding to a published table needs the role admin.
    #[command(after_help = NETWORK_EXAMPLES)]
    Network(network::NetworkArgs),
    /// Exclude readings from the checked values, or list such rules
    ///
    /// A rule is a row of the table TABLE_flags. It changes no stored value, and also covers readings that arrive later.
    #[command(after_help = FLAG_EXAMPLES)]
    Flag(flag::FlagArgs),
    /// Serve a public map of a table's current air quality
    ///
    /// Visitors need no token, and see only the pollutants of this table. It needs the role caretaker or admin.
    /// The first time, it shows the outdoor sites and accepts them. Later sites wait for `overlay site --accept`.
    #[command(after_help = PUBLISH_EXAMPLES)]
    Publish(publish::PublishArgs),
    /// List or accept sites, or edit the name, position or status of one
    ///
    /// An edit is a row of the table TABLE_site_edits. It takes precedence over the readings and a declared table of sites.
    #[command(after_help = SITE_EXAMPLES)]
    Site(site::SiteArgs),
    /// Compare a sensor with a reference monitor, and correct it
    ///
    /// Fits a line to the first part of the period, tests it on the rest, and prints EPA's metrics. A calibration is a
    /// row of the table TABLE_calibrations, and changes no stored value.
    ///
    /// Exit codes: 0 success, 1 --apply was refused, 2 the data allow no fit.
    #[command(after_help = CALIBRATE_EXAMPLES)]
    Calibrate(Box<calibrate::CalibrateArgs>),
    /// Write a month's or a year's air quality as a page
    ///
    /// The page is one HTML file with a summary, a calendar, the days above limits, a ranking, patterns, completeness and
    /// the excluded readings. It uses checked values of outdoor sites, and shows no positions.
    ///
    /// With --year, it says whether a limit was broken, whether the air is getting better, and where pollution comes from.
    #[command(after_help = REPORT_EXAMPLES)]
    Report(report::ReportArgs),
    /// Fetch observations by site id or prefix, or fetch all of them
    #[command(after_help = GET_EXAMPLES)]
    Get(GetArgs),
}

/// Runs a command on the sites and readings of a table.
pub fn run(common: &GlobalArgs, command: NetworkCommand) -> Result<Exit, CliError> {
    match command {
        NetworkCommand::Device(command) => device::run(common, command),
        NetworkCommand::Publish(args) => publish::run(common, args),
        NetworkCommand::Get(args) => get::run(common, args),
        NetworkCommand::Flag(args) => with_leader(common, async |client| flag::run(client, args).await),
        NetworkCommand::Network(args) => with_leader(common, async |client| network::run(client, args).await),
        NetworkCommand::Site(args) => with_leader(common, async |client| site::run(client, args).await),
        NetworkCommand::Report(args) => with_leader(common, async |client| report::run(client, args).await),
        NetworkCommand::Calibrate(args) => with_leader(common, async |client| calibrate::run(client, *args).await),
    }
}
