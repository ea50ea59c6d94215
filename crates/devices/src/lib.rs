//! Converts the messages of air sensors to line protocol. `docs/reference/mappings.md` specifies the format.
//!
//! - `mapping` parses the files, of which `mappings/` has the shipped ones.
//! - `message` flattens a body to keys and values, and `convert` makes a line of them.
//! - `declare` gives the columns their parameters and checks.
//!
//! Invariant: a message yields at most one line, and chooses neither its table nor the names of its columns.
//!
//! ```
//! use overlay_devices::{Mapping, Message};
//!
//! let message = Message { topic: "porch/sensor/pm2_5/state", body: b"7.5", received_ns: 1000 };
//! let line = Mapping::shipped("esphome").unwrap().convert(&message, "air", None).unwrap();
//! assert_eq!(line.unwrap(), "air,sensor=porch pm25=7.5 1000\n");
//! ```

mod convert;
mod declare;
mod mapping;
mod message;

pub use declare::declaration;
pub use mapping::{Mapping, MappingError, NUMBER_COLUMNS};
pub use message::{BODY_BYTES_MAX, Message, MessageError};
pub use overlay_core::declaration::STATUS_COLUMN;

/// The tag that holds the ID of a site.
pub const SITE_TAG: &str = "sensor";
/// The columns of strings that all mappings share.
pub const TEXT_COLUMNS: [&str; 3] = [STATUS_COLUMN, OTHER_COLUMN, SENDER_COLUMN];

const POSITION_COLUMNS: [&str; 2] = ["latitude", "longitude"];
/// Holds the numbers that have no column, as a JSON object. A column for each would let one device fill a shared table.
const OTHER_COLUMN: &str = "other_values";
/// Holds the site that a gateway has named, if a token for one site has replaced it. It tells merged devices apart.
const SENDER_COLUMN: &str = "sender";
/// The standard column that needs EPA's correction, as do its channels.
const UNCORRECTED_COLUMN: &str = "pm25_atm";
/// The endings of the columns of two channels.
const CHANNEL_SUFFIXES: [&str; 2] = ["_a", "_b"];
