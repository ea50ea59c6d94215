//! The names of entries that are reserved, and that a user cannot give to a table.

pub(crate) const ALERT_PREFIX: &str = "overlay_alert_";
pub(crate) const JOB_PREFIX: &str = "overlay_job_";
pub(crate) const PUBLICATION_PREFIX: &str = "overlay_public_";
pub(crate) const PUBLIC_LIST_PREFIX: &str = "overlay_list_";
pub(crate) const NETWORK_PREFIX: &str = "overlay_network_";
pub(crate) const SUBSCRIPTION_PREFIX: &str = "overlay_broker_";
pub(crate) const NOTIFICATION_PREFIX: &str = "overlay_notify_";
pub(crate) const HELD_PREFIX: &str = "overlay_held_";
pub(crate) const MAPPING_PREFIX: &str = "overlay_mapping_";
/// Starts the name of the object that has the instruments of a table's devices.
pub const INSTRUMENTS_PREFIX: &str = "overlay_instruments_";

/// The start of the name of a table that is being restored. It is not compacted, because an interrupted restore
/// continues by comparing the ids of partitions.
pub const RESTORING_PREFIX: &str = "restoring_";

/// Returns whether the name of an entry is reserved for an object.
pub fn is_object_name(name: &str) -> bool {
    [
        ALERT_PREFIX,
        JOB_PREFIX,
        PUBLICATION_PREFIX,
        PUBLIC_LIST_PREFIX,
        NETWORK_PREFIX,
        SUBSCRIPTION_PREFIX,
        NOTIFICATION_PREFIX,
        HELD_PREFIX,
        MAPPING_PREFIX,
        INSTRUMENTS_PREFIX,
    ]
    .iter()
    .any(|prefix| name.starts_with(prefix))
}
