//! The requests that manage devices. They travel as an [`crate::objects::ObjectRequest`], and need the role `admin`.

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
    /// Extends the declaration of a table to the columns that a device of this kind has written.
    Declare {
        table: String,
        kind: String,
    },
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
    /// The name and the title of each built-in kind.
    pub kinds: Vec<(String, String)>,
    /// The members whose writes and refusals are missing.
    pub unreachable: Vec<NodeId>,
    /// The settings to enter in a new device, including its secret.
    pub settings: String,
    /// Warnings and next steps for a new device.
    pub notes: Vec<String>,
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
}
