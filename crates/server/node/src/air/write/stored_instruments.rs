//! Defines the object of the catalog that has the instruments of a table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_cluster::tables::names::INSTRUMENTS_PREFIX;
use overlay_cluster::tables::objects::Object;
use overlay_devices::registry::Registry;
use serde::{Deserialize, Serialize};

/// The number of characters that the name of an entry, which has at most 63, leaves for that of a table.
const TABLE_CHARACTERS: usize = 63 - INSTRUMENTS_PREFIX.len();

/// The instruments of a table. Like the tokens, it stays with the name if the table is renamed or removed.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredInstruments {
    pub instruments: Registry,
    /// If the table was chosen for the devices of another, its name. It then joins the network of that other table.
    pub companions: BTreeSet<String>,
    /// Those of them that have yet to join.
    pub joining: BTreeSet<String>,
    /// The caretaker of each site whose last device a caretaker has added. Tokens cannot record that: a node of 0.3.0
    /// would drop the field, and never agree with the others about the tokens. The name is empty if an administrator
    /// has taken the site over.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub caretakers: BTreeMap<String, String>,
}

impl Object for StoredInstruments {
    const PREFIX: &'static str = INSTRUMENTS_PREFIX;

    fn includes(&self, other: &StoredInstruments) -> bool {
        other.instruments.0.iter().all(|(id, theirs)| !theirs.has_assignment_unknown_to(&self.instruments.get(id)))
    }

    /// Keeps the instruments of both sides. Of two with the same id, an operator's assignment decides.
    fn merge(earlier: Option<StoredInstruments>, later: Option<StoredInstruments>) -> Option<StoredInstruments> {
        let Some(mut merged) = later else { return earlier };
        let earlier = earlier.unwrap_or_default();
        for (id, theirs) in earlier.instruments.0 {
            let own = merged.instruments.0.entry(id).or_insert_with(|| Arc::clone(&theirs));
            if theirs.has_assignment_unknown_to(own) && !own.has_assignment_unknown_to(&theirs) {
                *own = theirs;
            }
        }
        merged.companions.extend(earlier.companions);
        merged.joining.extend(earlier.joining);
        for (site, theirs) in earlier.caretakers {
            let own = merged.caretakers.entry(site).or_insert_with(|| theirs.clone());
            if *own != theirs {
                own.clear();
            }
        }
        Some(merged)
    }
}

impl StoredInstruments {
    /// Returns the name of a table's object. Tables with very long names may share one.
    pub fn name(table: &str) -> String {
        format!("{table:.TABLE_CHARACTERS$}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_leaves_a_disputed_site_to_the_administrators() {
        let side = |owners: &[(&str, &str)]| {
            let caretakers = owners.iter().map(|(site, name)| ((*site).to_owned(), (*name).to_owned())).collect();
            StoredInstruments { caretakers, ..StoredInstruments::default() }
        };
        let one = side(&[("farm", "Ana"), ("park", ""), ("yard", "Ana")]);
        let other = side(&[("farm", "Bo"), ("park", "Ana")]);
        let expected = side(&[("farm", ""), ("park", ""), ("yard", "Ana")]).caretakers;
        for (earlier, later) in [(one.clone(), other.clone()), (other, one)] {
            assert_eq!(StoredInstruments::merge(Some(earlier), Some(later)).unwrap().caretakers, expected);
        }
    }
}
