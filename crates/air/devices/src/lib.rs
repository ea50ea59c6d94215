//! Converts the messages of air sensors to line protocol. `docs/reference/mappings.md` specifies the format.
//!
//! - `mapping` parses the files, of which `mappings/` has the shipped ones.
//! - [`vocabulary`] gives the names of fields and imported columns the meanings that mappings give to keys.
//! - `message` flattens a body to keys and values.
//! - [`instrument`] binds each key of a sender to a column, and [`assign`] lets an operator do so.
//! - [`registry`] holds the instruments of a table.
//! - `convert` writes the bound values as lines.
//! - [`declare`] gives the columns their parameters and checks.
//! - [`clocks`] decides whether a device or the node has the wrong time, and [`budget`] limits what a device writes.
//! - `lead` remembers the error of a fast clock.
//!
//! Invariant: a message has one site, and chooses neither its table nor the names of its columns.
//!
//! To add a kind of device, put a file in `mappings/` and its requests in the repository's `tests/devices/requests/`,
//! and describe it in `docs/analyse/sensors.md`.
//!
//! ```
//! use overlay_devices::instrument::Instrument;
//! use overlay_devices::{Mapping, Message};
//!
//! let message = Message { topic: "porch/sensor/pm2_5/state", body: b"7.5", received_ns: 1000 };
//! let readings = Mapping::shipped("esphome").unwrap().read(&message, None).unwrap().unwrap();
//! let lines = readings.to_lines(&mut Instrument::default(), "air").unwrap();
//! assert_eq!(lines, ["air,sensor=porch pm25=7.5 1000\n"]);
//! ```

pub mod assign;
pub mod budget;
pub mod clocks;
mod convert;
pub mod declare;
pub mod instrument;
mod lead;
mod mapping;
mod message;
pub mod registry;
pub mod vocabulary;

pub use convert::{Readings, SITE_BYTES_MAX};
pub use lead::Lead;
pub use mapping::{Column, Columns, Mapping, MappingError, NUMBER_COLUMNS, Placement};
pub use message::{BODY_BYTES_MAX, Message, MessageError};
pub use overlay_core::declaration::STATUS_COLUMN;

/// The tag that holds the ID of a site.
pub const SITE_TAG: &str = "sensor";
/// The columns of strings that all mappings share.
pub const TEXT_COLUMNS: [&str; 4] = [STATUS_COLUMN, OTHER_COLUMN, SENDER_COLUMN, UNDATED_COLUMN];
/// Holds the arrival by the node's clock, if the reading was late or one of the clocks was wrong.
pub const ARRIVAL_COLUMN: &str = "_arrival";
/// Holds the time that the device has stated, if it was replaced.
pub const DEVICE_TIME_COLUMN: &str = "_device_time";

const POSITION_COLUMNS: [&str; 2] = ["latitude", "longitude"];
/// Holds the numbers that have no column, as a JSON object. A column for each would let one device fill a shared table.
const OTHER_COLUMN: &str = "other_values";
/// Holds the numbers of a reading of unknown age, as a JSON object. No view reads it.
pub const UNDATED_COLUMN: &str = "_undated";
/// Holds the site that a gateway has named, if a token for one site has replaced it. It tells merged devices apart.
const SENDER_COLUMN: &str = "sender";
/// The standard column that needs EPA's correction, as do its channels.
const UNCORRECTED_COLUMN: &str = "pm25_atm";
/// The endings of the columns of two channels.
const CHANNEL_SUFFIXES: [&str; 2] = ["_a", "_b"];

/// Removes the suffix of a channel from the name of a column.
fn base_name(column: &str) -> &str {
    CHANNEL_SUFFIXES.iter().find_map(|suffix| column.strip_suffix(suffix)).unwrap_or(column)
}
