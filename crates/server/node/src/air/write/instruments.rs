//! Gives writes the mappings and instruments of the catalog, and reports what they have learned to the Leader.
//!
//! A node uses new bindings at once, and keeps them until the catalog has them. A reading therefore never depends on a
//! change of the catalog, and one without a new key causes none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::devices::StoredMapping;
use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::names::INSTRUMENTS_PREFIX;
use overlay_core::TableSchema;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_devices::declare::extension;
use overlay_devices::instrument::Instrument;
use overlay_devices::registry::{InstrumentId, Registry};
use overlay_devices::{Columns, Mapping};
use overlay_membership::context::NodeContext;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::ObjectRequest;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::stored_instruments::StoredInstruments;
use crate::write::entry::importer::leader_client;

/// How long a response waits for the report that its write has caused. Devices give up after about 5 s.
const REPORT_WAIT: Duration = Duration::from_secs(2);
/// The size of the instruments at which a report is complete.
const REPORT_BYTES: usize = 256 << 10;
/// The maximum number of a table's instruments that only this node knows. Bindings beyond it are not cached.
pub const UNSTORED_MAX: usize = 2000;

/// The content of a [`DeviceRequest::Record`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Findings {
    /// The `columns` are those of all instruments that a node knows, even if the catalog has no room for them.
    Readings { instruments: Registry, columns: Columns },
    /// The object in a backup, from `overlay restore`.
    Backup(StoredInstruments),
}

/// This node's copy of the mappings and instruments.
pub struct InstrumentCache {
    node: Arc<NodeContext>,
    connector: SharedConnector,
    key: ClusterKey,
    /// The users' mappings by name, each with the text from which it was parsed.
    mappings: Mutex<BTreeMap<String, (StoredMapping, Arc<Mapping>)>>,
    tables: Mutex<BTreeMap<String, TableState>>,
    /// Held during a report. The findings of the writes that wait for it go into one further report.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct TableState {
    /// The entry from which `stored` was parsed.
    source: Option<TableSchema>,
    stored: Registry,
    is_joining: bool,
    /// The instruments that know more than `stored`, and those of them that the Leader has not received.
    unstored: Registry,
    unreported: Registry,
    /// The number and the time of the last examined version. A table that is created again repeats numbers.
    examined: Option<(u32, u64)>,
    is_report_due: bool,
}

impl InstrumentCache {
    pub fn new(node: Arc<NodeContext>, connector: SharedConnector, key: ClusterKey) -> InstrumentCache {
        let turn = tokio::sync::Mutex::default();
        InstrumentCache { node, connector, key, mappings: Mutex::default(), tables: Mutex::default(), turn }
    }

    /// Returns the shipped or stored mapping of this name.
    pub fn mapping(&self, name: &str) -> Option<Arc<Mapping>> {
        let catalog = self.node.membership.catalog().current();
        let Some(stored) = catalog.object::<StoredMapping>(name) else { return Mapping::shipped(name).cloned() };
        let mut parsed = self.mappings.lock();
        if let Some((_, mapping)) = parsed.get(name).filter(|(source, _)| *source == stored) {
            return Some(Arc::clone(mapping));
        }
        let mapping = Arc::new(Mapping::load(&stored.toml).ok()?);
        parsed.retain(|name, _| catalog.object::<StoredMapping>(name).is_some());
        parsed.insert(name.to_owned(), (stored, Arc::clone(&mapping)));
        Some(mapping)
    }

    /// Returns an instrument with all that this node knows about it.
    pub fn get(&self, table: &str, id: &InstrumentId) -> Instrument {
        let state = self.state(table);
        match state.unstored.0.get(id) {
            Some(unstored) => Instrument::clone(unstored),
            None => state.stored.get(id),
        }
    }

    /// Takes the instruments that have `changed` in a write that stored rows. If there are any, or if the declaration
    /// lacks a column, reports to the Leader and waits briefly for the outcome.
    pub async fn record(self: &Arc<Self>, table: &str, changed: Vec<(InstrumentId, Instrument)>) {
        if !self.add(table, changed) {
            return;
        }
        let cache = Arc::clone(self);
        let table = table.to_owned();
        // The task outlives a cancelled request.
        let task = tokio::spawn(async move { cache.report(&table).await });
        let _ = tokio::time::timeout(REPORT_WAIT, task).await;
    }

    /// Adds changed instruments, and examines each version of the table once. Returns whether that calls for a report.
    fn add(&self, table: &str, changed: Vec<(InstrumentId, Instrument)>) -> bool {
        let mut state = self.state(table);
        let mut is_due = false;
        for (id, later) in changed {
            let known = state.unstored.0.get(&id).map(|unstored| Instrument::clone(unstored));
            // A gateway that invents sites must leave room for the first instrument of each other device.
            let is_full = state.unstored.0.len() >= UNSTORED_MAX;
            if known.is_none() && is_full && state.unstored.0.keys().any(|other| other.device == id.device) {
                continue;
            }
            let mut merged = known.unwrap_or_else(|| state.stored.get(&id));
            merged.merge(&later, self.mapping(&id.make).as_deref());
            let merged = Arc::new(merged);
            state.unreported.0.insert(id.clone(), Arc::clone(&merged));
            state.unstored.0.insert(id, merged);
            is_due = true;
        }
        if let Some(version) = self.node.membership.catalog().current().current_version(table) {
            let stamp = (version.number, version.created_at);
            let is_examined = state.examined.replace(stamp) == Some(stamp);
            if !is_examined && !is_due {
                is_due = state.is_joining
                    || !state.unreported.0.is_empty()
                    || extension(&version.schema, &self.columns(&state), None).is_some();
            }
        }
        state.is_report_due |= is_due;
        is_due
    }

    /// Sends the reports that are due. After a temporary failure, the next write tries again.
    async fn report(&self, table: &str) {
        let _turn = self.turn.lock().await;
        while let Some(findings) = self.take_findings(table) {
            let client = leader_client(&self.node, &self.connector, self.key.clone().into());
            let request =
                DeviceRequest::Record { table: table.to_owned(), findings: serde_json::json!(findings).to_string() };
            let Err(failure) = client.manage_objects(&ObjectRequest::Devices(request)).await else { continue };
            tracing::warn!(table, error = %failure, "cannot store the instruments of a table, or declare it");
            if failure.kind != FailureKind::InvalidArgument && failure.reason != Some(Reason::CatalogLimit) {
                let mut state = self.state(table);
                state.unreported = state.unstored.clone();
                state.examined = None;
                state.is_report_due = false;
            }
        }
    }

    fn take_findings(&self, table: &str) -> Option<Findings> {
        let mut state = self.state(table);
        if !state.is_report_due {
            return None;
        }
        let instruments = state.unreported.take(REPORT_BYTES);
        state.is_report_due = !state.unreported.0.is_empty();
        Some(Findings::Readings { instruments, columns: self.columns(&state) })
    }

    fn columns(&self, state: &TableState) -> Columns {
        [&state.stored, &state.unstored].iter().flat_map(|known| known.columns(&|make| self.mapping(make))).collect()
    }

    /// Locks the state of a table, and updates it if the catalog's instruments have changed. Those prevail.
    fn state(&self, table: &str) -> MappedMutexGuard<'_, TableState> {
        let mut state = MutexGuard::map(self.tables.lock(), |tables| tables.entry(table.to_owned()).or_default());
        let catalog = self.node.membership.catalog().current();
        let name = StoredInstruments::name(table);
        let source = catalog.object_entry(&format!("{INSTRUMENTS_PREFIX}{name}")).and_then(TableEntry::view);
        if state.source.as_ref() == source {
            return state;
        }
        state.source = source.cloned();
        let object: StoredInstruments = catalog.object(&name).unwrap_or_default();
        state.stored = object.instruments;
        state.is_joining = object.joining.contains(table);
        for (id, unstored) in std::mem::take(&mut state.unstored).0 {
            let mut merged = state.stored.get(&id);
            merged.merge(&unstored, self.mapping(&id.make).as_deref());
            if merged != state.stored.get(&id) {
                state.unstored.0.insert(id, Arc::new(merged));
            }
        }
        state
    }
}
