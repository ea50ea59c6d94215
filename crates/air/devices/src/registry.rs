//! Holds the instruments of a table in one document of bounded size. Instruments that are alike are stored once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::instrument::Instrument;
use crate::mapping::{Columns, Mapping};

/// The size up to which readings extend a registry. An object of the catalog has 256 KiB; assignments may use the rest.
pub const REGISTRY_BYTES_MAX: usize = 224 << 10;
/// The size above which no unbound keys are added, so that they leave room for bindings.
const LISTING_BYTES_MAX: usize = 160 << 10;

/// Finds the mapping of a make. Line protocol has none.
pub type MappingOf<'a> = &'a dyn Fn(&str) -> Option<Arc<Mapping>>;

/// Identifies an instrument.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct InstrumentId {
    /// Identifies the token, so a device that is added again starts afresh.
    pub device: String,
    pub site: String,
    /// The name of the mapping, or of line protocol.
    pub make: String,
}

/// A set of instruments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Group>", into = "Vec<Group>")]
pub struct Registry(pub BTreeMap<InstrumentId, Arc<Instrument>>);

/// Instruments that are alike.
#[derive(Debug, Serialize, Deserialize)]
pub struct Group {
    pub make: String,
    pub instrument: Arc<Instrument>,
    /// The sites of each device.
    pub sites: BTreeMap<String, Vec<String>>,
}

impl Registry {
    /// Returns a copy of an instrument, which has no keys if it is new.
    pub fn get(&self, id: &InstrumentId) -> Instrument {
        self.0.get(id).map(|instrument| Instrument::clone(instrument)).unwrap_or_default()
    }

    /// Merges `learned` into this registry, as far as [`REGISTRY_BYTES_MAX`] allows. Returns whether everything fitted.
    pub fn merge(&mut self, learned: &Registry, mapping_of: MappingOf) -> bool {
        let mut bytes = json_bytes(self);
        let mut known = BTreeSet::from_iter(self.groups().into_iter().map(|group| (group.make, group.instrument)));
        let mut is_complete = true;
        for (id, later) in &learned.0 {
            let mut later = Instrument::clone(later);
            if bytes > LISTING_BYTES_MAX {
                later.forget_unbound_keys();
                is_complete = false;
            }
            let mut merged = self.get(id);
            merged.merge(&later, mapping_of(&id.make).as_deref());
            let merged = Arc::new(merged);
            let group = (id.make.clone(), Arc::clone(&merged));
            let added_bytes = json_bytes(id) + if known.contains(&group) { 0 } else { json_bytes(&group) };
            if bytes + added_bytes > REGISTRY_BYTES_MAX {
                is_complete = false;
                continue;
            }
            bytes += added_bytes;
            known.insert(group);
            self.0.insert(id.clone(), merged);
        }
        is_complete
    }

    /// Removes instruments until they exceed `bytes` as JSON, and returns them.
    pub fn take(&mut self, bytes: usize) -> Registry {
        let mut taken = Registry::default();
        let mut taken_bytes = 0;
        while taken_bytes <= bytes
            && let Some((id, instrument)) = self.0.pop_first()
        {
            taken_bytes += json_bytes(&id) + json_bytes(&instrument);
            taken.0.insert(id, instrument);
        }
        taken
    }

    /// Returns the meanings of the columns that the instruments write.
    pub fn columns(&self, mapping_of: MappingOf) -> Columns {
        let groups = self.groups().into_iter();
        groups.flat_map(|group| group.instrument.columns(mapping_of(&group.make).as_deref())).collect()
    }

    /// Groups the instruments that are alike.
    pub fn groups(&self) -> Vec<Group> {
        let mut groups = BTreeMap::new();
        for (id, instrument) in &self.0 {
            let group = groups.entry((&id.make, instrument)).or_insert_with(|| Group {
                make: id.make.clone(),
                instrument: Arc::clone(instrument),
                sites: BTreeMap::new(),
            });
            group.sites.entry(id.device.clone()).or_default().push(id.site.clone());
        }
        groups.into_values().collect()
    }
}

impl From<Registry> for Vec<Group> {
    fn from(registry: Registry) -> Vec<Group> {
        registry.groups()
    }
}

impl From<Vec<Group>> for Registry {
    fn from(groups: Vec<Group>) -> Registry {
        let mut registry = Registry::default();
        for Group { make, instrument, sites } in groups {
            for (device, sites) in sites {
                for site in sites {
                    let id = InstrumentId { device: device.clone(), site, make: make.clone() };
                    registry.0.insert(id, Arc::clone(&instrument));
                }
            }
        }
        registry
    }
}

fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).expect("instruments have only plain values").len()
}
