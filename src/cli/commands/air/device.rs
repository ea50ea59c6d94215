//! `overlay device`: manages devices and their keys. The Leader does the work, as it does for the console.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clap::{Args, Subcommand};
use overlay_air_quality::operations::site::STATUSES;
use overlay_core::ids::join_ids;
use overlay_output::table::TextTable;
use overlay_runtime::key_file;
use overlay_transport::devices::{DeviceReply, DeviceRequest, DeviceStatus, KeyAssignment, NewDevice};
use overlay_transport::objects::ObjectRequest;

use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::commands::call_leader;
use crate::cli::commands::table::describe::print_csv;
use crate::cli::commands::writes::format_time;
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

const COLUMNS: [&str; 7] = ["name", "kind", "table", "site", "subscription", "last reading", "last refusal"];

#[derive(Debug, Subcommand)]
pub enum DeviceCommand {
    /// Create a device's token and site, and print the settings to enter
    ///
    /// The token writes only that site and table. The first reading creates and declares the table.
    #[command(after_help = "Examples:
  overlay device add airgradient library --position 42.19,-122.71
  overlay device add purpleair library school park > devices.txt
  overlay device add chirpstack town --gateway
  overlay device add zigbee2mqtt home --broker mqtt://overlay:PASSWORD@192.0.2.9
  overlay device add my-sensor.toml roof")]
    Add(AddArgs),
    /// List the devices, each with its last reading and refusal since the nodes started, and its used and unused keys
    List(ListArgs),
    /// Give a key of a device its parameter and unit, also in the stored readings
    ///
    /// It replaces the key that had this parameter, from the hour of its own first number. A field of line protocol
    /// gets the meaning for all devices of its table.
    #[command(after_help = "Examples:
  overlay device assign mast o3=OZONE:PPM
  overlay device assign porch temperature=TEMP:F
  overlay device assign town dust=PM2.5:UG/M3 --site park")]
    Assign {
        name: String,
        /// The key or its last levels, and the unit in which the device sends it
        #[arg(value_name = "KEY=PARAMETER[:UNIT]")]
        assignment: String,
        /// A site of a gateway; repeatable [default: all that have the key]
        #[arg(long = "site", value_name = "ID")]
        sites: Vec<String>,
    },
    /// Revoke a device's token and end its subscription; its readings stay
    Remove { name: String },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// airgradient, chirpstack, ecowitt, esphome, purpleair, sensor-community, tasmota, things-stack, zigbee2mqtt,
    /// line-protocol, home-assistant, or the path of a mapping file
    kind: String,
    /// The name of the token, and the ID of the site; each further name adds another device
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// The table for the readings [default: air, or home_assistant]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// The position of the site, in degrees north and east
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true)]
    position: Option<String>,
    /// The status of the site; only outdoor sites can be published
    #[arg(long, value_parser = STATUSES)]
    status: Option<String>,
    /// Take the sites from the messages, for a source that forwards many sensors; needs the role admin
    #[arg(long, conflicts_with_all = ["position", "status"])]
    gateway: bool,
    /// Subscribe to this MQTT broker, such as mqtt://USER:PASSWORD@HOST or mqtts://HOST:8883
    #[arg(long, value_name = "URL")]
    broker: Option<String>,
    /// The topic filter; a wildcard implies --gateway, unless the site is described [default: the mapping's]
    #[arg(long, value_name = "FILTER", requires = "broker")]
    topic: Option<String>,
    /// The team that is billed for the writes [default: the first]
    #[arg(long)]
    team: Option<String>,
}

/// Runs `overlay device`.
pub fn run(global: &GlobalArgs, command: DeviceCommand) -> Result<Exit, CliError> {
    match command {
        DeviceCommand::Add(args) => add(global, args)?,
        DeviceCommand::List(ListArgs { format }) => return list(global, format.unwrap_or(ListFormat::Table)),
        DeviceCommand::Assign { name, assignment, sites } => {
            let Some((key, meaning)) = assignment.rsplit_once('=') else {
                return Err(CliError::new(Exit::USAGE, format!("{assignment:?} is not KEY=PARAMETER[:UNIT]")));
            };
            let assignment = KeyAssignment { key: key.to_owned(), meaning: meaning.to_owned(), sites };
            println!("{}", send(global, DeviceRequest::Assign { name, assignment })?.notes.join("\n"));
        }
        DeviceCommand::Remove { name } => {
            send(global, DeviceRequest::Remove { name: name.clone() })?;
            println!("removed {name} and revoked its token; its readings stay");
        }
    }
    Ok(Exit::OK)
}

fn send(global: &GlobalArgs, request: DeviceRequest) -> Result<DeviceReply, CliError> {
    let request = ObjectRequest::Devices(request);
    Ok(call_leader(global, async |client| client.manage_objects(&request).await)?.devices)
}

fn add(global: &GlobalArgs, args: AddArgs) -> Result<(), CliError> {
    let AddArgs { kind, names, table, position, status, gateway, broker, topic, team } = args;
    let has_several = names.len() > 1;
    if has_several && (position.is_some() || broker.is_some()) {
        let message = format!("--position and --broker describe one device, but there are {} names", names.len());
        return Err(CliError::new(Exit::USAGE, message).hint("add each device with its own command"));
    }
    let path = Path::new(&kind);
    let mut mapping = None;
    if path.components().count() > 1 || path.extension().is_some_and(|extension| extension == "toml") {
        let unreadable = |error| CliError::new(Exit::USAGE, format!("cannot read the mapping {kind}: {error}"));
        mapping = Some(std::fs::read_to_string(path).map_err(unreadable)?);
    }
    let device =
        Box::new(NewDevice { kind, mapping, table, team, site_name: None, position, status, gateway, broker, topic });
    let mut printed_notes = BTreeSet::new();
    for name in names {
        let random_digits = key_file::generate().map_err(CliError::failed)?;
        let reply = send(global, DeviceRequest::Add { name: name.clone(), device: device.clone(), random_digits })?;
        // A token is shown only once, so print it before the next device can fail.
        if has_several {
            println!("== {name}\n{}\n", reply.settings.trim_end());
        } else {
            println!("{}", reply.settings.trim_end());
        }
        // A note about the listener is the same for every device.
        for note in reply.notes {
            if printed_notes.insert(note.clone()) {
                eprintln!("{note}");
            }
        }
    }
    Ok(())
}

fn list(global: &GlobalArgs, format: ListFormat) -> Result<Exit, CliError> {
    let DeviceReply { devices, unreachable, .. } = send(global, DeviceRequest::List)?;
    let rows: Vec<_> = devices.iter().map(cells).collect();
    match format {
        ListFormat::Table if devices.is_empty() => eprintln!("there are no devices; see `overlay device add --help`"),
        ListFormat::Table => {
            print!("{}", TextTable::new(&COLUMNS).with_rows(rows).render());
            print_keys(&devices);
        }
        ListFormat::Csv => print_csv(COLUMNS, &rows)?,
        ListFormat::Json => println!("{}", to_json(&devices)?),
    }
    if unreachable.is_empty() {
        return Ok(Exit::OK);
    }
    eprintln!("warning: no response from {}, whose readings and refusals are missing", join_ids(&unreachable, ", "));
    Ok(Exit::PARTIAL)
}

/// Prints the used and the unused keys, once for all instruments that are alike.
fn print_keys(devices: &[DeviceStatus]) {
    let mut senders = BTreeMap::<_, Vec<String>>::new();
    for device in devices {
        for instrument in device.instruments.iter().filter(|it| !it.used.is_empty() || !it.unused.is_empty()) {
            let sites =
                if device.site.is_some() { String::new() } else { format!(" ({})", instrument.sites.join(", ")) };
            let sender = format!("{}{}", device.name, sites.replace(char::is_control, " "));
            senders.entry((&instrument.used, &instrument.unused)).or_default().push(sender);
        }
    }
    for ((used, unused), names) in &senders {
        println!("\nkeys of {}", names.join(", "));
        for (key, meaning) in *used {
            println!("  {key}: {meaning}");
        }
        if !unused.is_empty() {
            println!("  unused: {}", unused.join(", "));
        }
    }
    if senders.keys().any(|(_, unused)| !unused.is_empty()) {
        eprintln!("\nthe numbers of unused keys are stored; to use one, see `overlay device assign --help`");
    }
}

fn cells(device: &DeviceStatus) -> [String; 7] {
    let refusal = device.last_refusal.as_ref();
    [
        device.name.clone(),
        device.kind.clone(),
        device.table.clone(),
        device.site.clone().unwrap_or_else(|| "(gateway)".to_owned()),
        device.subscription.clone().unwrap_or_default(),
        device.last_write.map_or_else(|| "none since the start".to_owned(), |write| format_time(write.time_ms)),
        refusal.map(|refusal| format!("{} {}", format_time(refusal.time_ms), refusal.message)).unwrap_or_default(),
    ]
}
