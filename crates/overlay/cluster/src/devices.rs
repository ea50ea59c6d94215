//! Defines the stored settings of devices: the grant in a device's token, subscriptions to brokers, and users' mappings.

use serde::{Deserialize, Serialize};

use crate::tables::names::{MAPPING_PREFIX, SUBSCRIPTION_PREFIX};
use crate::tables::objects::Object;

/// The kind of a device that has no mapping, and writes line protocol.
pub const LINE_PROTOCOL: &str = "line-protocol";
/// The kind of Home Assistant. It writes line protocol too, with a measurement for each unit.
pub const HOME_ASSISTANT: &str = "home-assistant";

/// Confines a token to the readings of one device.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceGrant {
    /// The table that gets all its readings.
    pub table: String,
    /// `None` for a gateway, whose messages name the sites.
    pub site: Option<String>,
    /// The name of a shipped or stored mapping, or [`HOME_ASSISTANT`]. `None` for plain line protocol.
    pub mapping: Option<String>,
}

impl DeviceGrant {
    /// Returns the kind of the device, as `overlay device add` takes it.
    pub fn kind(&self) -> &str {
        self.mapping.as_deref().unwrap_or(LINE_PROTOCOL)
    }
}

/// A subscription to an MQTT broker. It has no `Debug`, because its URL is a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The name of the object: that of the device in lower case, with `_` for `-`.
    pub name: String,
    /// `mqtt[s]://[USER:PASSWORD@]HOST[:PORT]`.
    pub url: String,
    /// The topic filter.
    pub topic: String,
    /// The messages are written as the valid token of this name.
    pub token_name: String,
    /// Whether a caretaker has set `url`, which must then not lead to the node's own host or network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_public_only: bool,
}

impl Object for Subscription {
    const PREFIX: &'static str = SUBSCRIPTION_PREFIX;
}

/// A user's mapping file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMapping {
    pub toml: String,
}

impl Object for StoredMapping {
    const PREFIX: &'static str = MAPPING_PREFIX;
}
