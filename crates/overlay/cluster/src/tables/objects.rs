//! Stores alerts, jobs, publications, networks and the settings of devices in the catalog, which is replicated and backed up.
//!
//! An object is an entry with a reserved name and a JSON document, and has no partitions or history. Queries do not see
//! it. Only an administrator may list or edit it as an entry, because a webhook's address is a secret. A network is
//! listed with its tables.

use overlay_core::TableSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::catalog::{Proposal, TableCatalog};
use super::entry::{ChangeSummary, TableEntry, TableVersion};
use super::history::History;
use super::writes::{Author, TableError};

pub(crate) const ALERT_PREFIX: &str = "overlay_alert_";
pub(crate) const JOB_PREFIX: &str = "overlay_job_";
pub(crate) const PUBLICATION_PREFIX: &str = "overlay_public_";
pub(crate) const NETWORK_PREFIX: &str = "overlay_network_";
pub(crate) const SUBSCRIPTION_PREFIX: &str = "overlay_broker_";
pub(crate) const NOTIFICATION_PREFIX: &str = "overlay_notify_";
pub(crate) const MAPPING_PREFIX: &str = "overlay_mapping_";
/// Starts the name of the object that has the instruments of a table's devices.
pub const INSTRUMENTS_PREFIX: &str = "overlay_instruments_";

/// A kind of object in the catalog.
pub trait Object: Serialize + DeserializeOwned {
    /// Precedes the name of the object in the name of its entry.
    const PREFIX: &'static str;
}

/// Returns whether the name of an entry is reserved for an object.
pub fn is_object_name(name: &str) -> bool {
    [
        ALERT_PREFIX,
        JOB_PREFIX,
        PUBLICATION_PREFIX,
        NETWORK_PREFIX,
        SUBSCRIPTION_PREFIX,
        NOTIFICATION_PREFIX,
        MAPPING_PREFIX,
        INSTRUMENTS_PREFIX,
    ]
    .iter()
    .any(|prefix| name.starts_with(prefix))
}

impl TableCatalog {
    /// Returns an object. If both sides of a network split have changed it, the later change wins.
    pub fn object<T: Object>(&self, name: &str) -> Option<T> {
        let view = self.latest(&format!("{}{name}", T::PREFIX))?.view()?.view.as_ref()?;
        T::deserialize(view.document.as_ref()?).ok()
    }

    /// Returns all objects of a kind, ordered by name.
    pub fn objects<T: Object>(&self) -> Vec<T> {
        self.iter().filter_map(|(name, _)| self.object(name.strip_prefix(T::PREFIX)?)).collect()
    }

    /// Proposes to store an object, or to remove it if `object` is `None`.
    ///
    /// # Errors
    /// Fails if the object or the catalog would be too large, or if a table has the entry's name.
    pub fn put_object<T: Object>(
        &self,
        name: &str,
        object: Option<&T>,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        let name = format!("{}{name}", T::PREFIX);
        if self.latest(&name).is_some_and(|entry| entry.version.is_some() && entry.view().is_none()) {
            return Err(TableError::AlreadyExists(name));
        }
        let schema = object.map(|object| TableSchema::of_document(serde_json::json!(object))).transpose();
        self.replace_object(&name, schema.map_err(|error| TableError::LimitExceeded(error.0))?, author)
    }

    /// Proposes to end the conflict of an object's entry in favour of the change that [`Self::object`] returns.
    pub fn resolve_object(&self, entry_name: &str, author: &Author) -> Result<Proposal, TableError> {
        self.replace_object(entry_name, self.latest(entry_name).and_then(TableEntry::view).cloned(), author)
    }

    fn replace_object(&self, name: &str, schema: Option<TableSchema>, author: &Author) -> Result<Proposal, TableError> {
        let number = self.next_version(name);
        let version =
            schema.map(|schema| TableVersion { number, created_at: author.unix_ms, schema, partitions: Vec::new() });
        let entry = TableEntry { version, history: History::default(), ..self.tombstone(name, author) };
        if entry.version.is_some() {
            self.check_limits(name, &entry)?;
        }
        Ok(self.build_proposal([(name, entry)], author, ChangeSummary::default()))
    }
}
