//! Stores alerts, jobs, publications, networks and the settings of devices in the catalog, which is replicated and backed up.
//!
//! An object is an entry with a reserved name and a JSON document, and has no partitions or history. Queries do not see
//! it. Only an administrator may list or edit it as an entry, because a webhook's address is a secret. A network is
//! listed with its tables.

use std::sync::Arc;

use overlay_core::TableSchema;
use overlay_core::network::Network;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::error::TableError;
use super::history::History;
use super::names::{NETWORK_PREFIX, PUBLICATION_PREFIX};
use super::receipt::ChangeSummary;
use super::successor::Author;
use super::version::TableVersion;
use crate::publications::Publication;

/// A kind of object in the catalog.
pub trait Object: Serialize + DeserializeOwned {
    /// Precedes the name of the object in the name of its entry.
    const PREFIX: &'static str;

    /// Combines the changes of two sides of a network split. `None` is a removal. By default, the later change wins.
    fn merge(_earlier: Option<Self>, later: Option<Self>) -> Option<Self> {
        later
    }
}

impl Object for Network {
    const PREFIX: &'static str = NETWORK_PREFIX;

    /// Keeps only the tables of both sides. A table outside the network has its private sites in edits of its own.
    fn merge(earlier: Option<Network>, later: Option<Network>) -> Option<Network> {
        let mut network = later?;
        network.added.retain(|table| earlier.as_ref().is_some_and(|earlier| earlier.contains(table)));
        network.into_record()
    }
}

impl Object for Publication {
    const PREFIX: &'static str = PUBLICATION_PREFIX;

    /// Shows no page, position or name that either side hides.
    fn merge(earlier: Option<Publication>, later: Option<Publication>) -> Option<Publication> {
        let earlier = earlier?;
        let mut page = later?;
        page.grid_m = page.grid_m.max(earlier.grid_m);
        page.shows_names &= earlier.shows_names;
        page.site_names.retain(|site, _| earlier.site_names.contains_key(site));
        Some(page)
    }
}

impl TableCatalog {
    /// Returns an object. If several sides of a network split have changed it, they are [merged](Object::merge).
    pub fn object<T: Object>(&self, name: &str) -> Option<T> {
        let mut sides = Vec::from_iter(self.entries(&format!("{}{name}", T::PREFIX)));
        sides.sort_by_key(|side| side.changed_at);
        sides.into_iter().map(|side| document(side)).reduce(T::merge)?
    }

    /// Returns the entry with the latest change of an object, even during a conflict. It may be a tombstone.
    pub fn object_entry(&self, entry_name: &str) -> Option<&TableEntry> {
        self.entries(entry_name).iter().map(Arc::as_ref).max_by_key(|side| side.changed_at)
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

    /// Proposes to end the conflict of an object's entry with the object that [`Self::object`] returns.
    pub fn resolve_object(&self, entry_name: &str, author: &Author) -> Result<Proposal, TableError> {
        if let Some(name) = entry_name.strip_prefix(Network::PREFIX) {
            return self.put_object(name, self.object::<Network>(name).as_ref(), author);
        }
        if let Some(name) = entry_name.strip_prefix(Publication::PREFIX) {
            return self.put_object(name, self.object::<Publication>(name).as_ref(), author);
        }
        self.replace_object(entry_name, self.object_entry(entry_name).and_then(TableEntry::view).cloned(), author)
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

/// Returns the object that an entry stores, or `None` for a tombstone or an object of another kind.
pub(super) fn document<T: Object>(entry: &TableEntry) -> Option<T> {
    T::deserialize(entry.view()?.view.as_ref()?.document.as_ref()?).ok()
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use overlay_core::jurisdiction::Jurisdiction;

    use super::super::tests::Replica;
    use super::*;
    use crate::jobs::{BackupTask, Job};

    /// Changes an object on both sides of a split, and returns it after they have met. Asserts that neither the order of
    /// the nodes nor the resolution changes the result.
    fn after_split<T: Object + PartialEq + Debug>(before: &T, earlier: Option<&T>, later: Option<&T>) -> Option<T> {
        let [first, second] = [["A", "B"], ["B", "A"]].map(|nodes| {
            let [mut one, mut other] = nodes.map(Replica::new);
            one.commit(|catalog, author| catalog.put_object("air", Some(before), author)).unwrap();
            one.sync(&mut other);
            one.author.unix_ms = 1;
            one.commit(|catalog, author| catalog.put_object("air", earlier, author)).unwrap();
            other.author.unix_ms = 2;
            other.commit(|catalog, author| catalog.put_object("air", later, author)).unwrap();
            one.sync(&mut other);

            let entry_name = format!("{}air", T::PREFIX);
            assert!(one.catalog.is_in_conflict(&entry_name));
            let during_conflict = other.catalog.object::<T>("air");
            one.commit(|catalog, author| catalog.resolve_object(&entry_name, author)).unwrap();
            assert!(!one.catalog.is_in_conflict(&entry_name));
            assert_eq!(one.catalog.object("air"), during_conflict);
            during_conflict
        });
        assert_eq!(first, second);
        first
    }

    #[test]
    fn later_change_of_an_object_wins() {
        let task = BackupTask { location: "/backup".to_owned(), keep: 1.try_into().unwrap() };
        let [before, earlier, later] =
            [60, 61, 62].map(|interval_s| Job { spec: task.clone().every(interval_s), progress: Default::default() });
        assert_eq!(after_split(&before, Some(&earlier), Some(&later)).as_ref(), Some(&later));
        assert_eq!(after_split(&before, None, Some(&later)).as_ref(), Some(&later));
        assert_eq!(after_split(&before, Some(&earlier), None), None);
    }

    #[test]
    fn later_change_of_a_page_shows_nothing_that_the_other_side_hides() {
        let site_names = [("7".to_owned(), "School".to_owned())].into();
        let before =
            Publication { shows_names: true, site_names, ..Publication::current_or_default(Vec::new(), "air") };
        let [earlier, later] = ["one", "two"].map(|title| Publication { title: title.to_owned(), ..before.clone() });
        assert_eq!(after_split(&before, Some(&earlier), Some(&later)).as_ref(), Some(&later));
        assert_eq!(after_split(&before, None, Some(&later)), None);
        let coarser = Publication { grid_m: 2000, ..before.clone() };
        let nameless = Publication { shows_names: false, site_names: [].into(), ..before.clone() };
        let both = Some(Publication { grid_m: 2000, ..nameless.clone() });
        assert_eq!(after_split(&before, Some(&coarser), Some(&nameless)), both);
        assert_eq!(after_split(&before, Some(&nameless), Some(&coarser)), both);
    }

    #[test]
    fn later_change_of_a_network_does_not_bring_back_a_table() {
        let before = Network { added: vec!["old".to_owned(), "lent".to_owned()], ..Network::alone("air") };
        let mut later = before.clone();
        later.rules.chosen = Some(Jurisdiction::Eu);
        assert_eq!(after_split(&before, Some(&before), Some(&later)).as_ref(), Some(&later));
        later.added.retain(|table| table != "old");
        let earlier = Network { added: vec!["old".to_owned()], ..before.clone() };
        assert_eq!(after_split(&before, Some(&earlier), Some(&later)), Some(Network { added: Vec::new(), ..later }));
    }
}
