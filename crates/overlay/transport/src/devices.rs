//! The requests that manage devices. They travel as an [`crate::objects::ObjectRequest`], and need the role `admin`.

use std::collections::BTreeMap;

use overlay_core::NodeId;
use overlay_core::api::write_report::{LastWrite, Refusal};
use serde::{Deserialize, Serialize};

/// A request about devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceRequest {
    List,
    /// The secret is made of `random_digits`, which the sender chooses so that it can repeat the request.
    Add {
        name: String,
        device: Box<NewDevice>,
        random_digits: String,
    },
    Remove {
        name: String,
    },
    Assign {
        name: String,
        assignment: KeyAssignment,
    },
    /// Stores what a node has learned from the readings of a table, and extends the table's declaration.
    Record {
        table: String,
        /// The new instruments and the columns in use, as JSON. Only nodes read it.
        findings: String,
    },
}

/// The meaning that an operator gives to a key. `overlay device assign --help` explains the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyAssignment {
    pub key: String,
    /// `PARAMETER[:UNIT]`.
    pub meaning: String,
    /// If empty, all sites of the device that have the key.
    #[serde(default)]
    pub sites: Vec<String>,
}

/// A device as a user describes it. `overlay device add --help` explains the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewDevice {
    pub kind: String,
    /// The text of a mapping file, which replaces `kind`.
    pub mapping: Option<String>,
    pub table: Option<String>,
    pub team: Option<String>,
    /// The name of the site, which may be any text. Its ID is the name of the device.
    pub site_name: Option<String>,
    pub position: Option<String>,
    pub status: Option<String>,
    pub gateway: bool,
    pub broker: Option<String>,
    pub topic: Option<String>,
}

/// The response to a [`DeviceRequest`]. Each request fills in only its own fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceReply {
    /// The devices with a valid token, ordered by name.
    pub devices: Vec<DeviceStatus>,
    /// The built-in kinds.
    pub kinds: Vec<DeviceKind>,
    /// The members whose writes and refusals are missing.
    pub unreachable: Vec<NodeId>,
    /// The settings to enter in a new device, including its secret.
    pub settings: String,
    /// The address, path or token in `settings` that has the secret.
    #[serde(default)]
    pub credential: String,
    /// Warnings and next steps after a change.
    pub notes: Vec<String>,
}

impl DeviceReply {
    /// Returns the table, the site and the kind of each instrument of the listed devices.
    pub fn instruments(&self) -> Vec<[String; 3]> {
        let mut all = Vec::new();
        for device in &self.devices {
            for site in device.instruments.iter().flat_map(|alike| &alike.sites) {
                all.push([device.table.clone(), site.clone(), device.kind.clone()]);
            }
        }
        all
    }
}

/// A built-in kind of device, with the properties that decide which settings apply to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceKind {
    pub name: String,
    pub title: String,
    /// The default topic filter, if it can publish to an MQTT broker.
    pub topic: Option<String>,
    /// Whether it usually forwards many sensors.
    pub is_gateway: bool,
    pub sends_position: bool,
}

/// A device, and what the nodes have received from it since they started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceStatus {
    pub name: String,
    pub kind: String,
    pub table: String,
    /// `None` for a gateway.
    pub site: Option<String>,
    /// The broker's host and the topic filter, without credentials.
    pub subscription: Option<String>,
    pub last_write: Option<LastWrite>,
    pub last_refusal: Option<Refusal>,
    pub instruments: Vec<InstrumentStatus>,
}

/// The keys of those instruments of a device that are alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstrumentStatus {
    pub sites: Vec<String>,
    /// The keys that reach the views, each with its meaning, such as `PM2.5:UG/M3 in pm25`.
    pub used: BTreeMap<String, String>,
    /// The keys whose numbers are only stored.
    pub unused: Vec<String>,
}
