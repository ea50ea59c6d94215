//! Stores alerts, jobs, publications, public lists, networks and the settings of devices in the catalog, which is
//! replicated and backed up.
//!
//! An object is an entry with a reserved name and a JSON document, and has no partitions. Its history has only
//! what lost in a merge. Queries do not see it.
//!
//! Only an administrator may list or edit it as an entry, because a webhook's address is a secret. A network is
//! listed with its tables.

use std::sync::Arc;

use overlay_core::TableSchema;
use overlay_core::network::{ADDED_TABLES_MAX, Network};
use overlay_core::public_list::PublicList;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::error::TableError;
use super::merges::{Content, Overruled};
use super::names::{NETWORK_PREFIX, PUBLIC_LIST_PREFIX, PUBLICATION_PREFIX};
use super::receipt::ChangeSummary;
use super::successor::Author;
use super::version::TableVersion;
use crate::publications::Publication;

/// A kind of object in the catalog. One that overrides a method must be listed in `node::air::write::splits`.
pub trait Object: Serialize + DeserializeOwned + PartialEq {
    /// Precedes the name of the object in the name of its entry.
    const PREFIX: &'static str;

    /// Returns whether this object has everything that a user has set in `other`. The Leader's state does not count.
    fn includes(&self, other: &Self) -> bool {
        self == other
    }

    /// Combines two sides of a network split, of which a user has edited `later` last. `None` is a removal.
    ///
    /// By default, the later edit wins, and an edit beats a removal.
    fn merge(earlier: Option<Self>, later: Option<Self>) -> Option<Self> {
        later.or(earlier)
    }
}

/// An object of any kind that has no rules of its own.
impl Object for serde_json::Value {
    const PREFIX: &'static str = "";
}

impl Object for Network {
    const PREFIX: &'static str = NETWORK_PREFIX;

    /// Keeps the tables of either side, unless the other has removed them, which may have been to hide them.
    fn merge(earlier: Option<Network>, later: Option<Network>) -> Option<Network> {
        let Some(mut network) = later else { return earlier };
        let Some(earlier) = earlier else { return Some(network) };
        for table in &earlier.removed {
            network.remove(table);
        }
        for table in &earlier.added {
            if !network.removed.contains(table) && network.added.len() < ADDED_TABLES_MAX {
                network.add(table);
            }
        }
        network.rules = network.rules.or_choices_of(earlier.rules);
        Some(network)
    }
}

impl Object for PublicList {
    const PREFIX: &'static str = PUBLIC_LIST_PREFIX;

    fn includes(&self, other: &PublicList) -> bool {
        PublicList::includes(self, other)
    }

    fn merge(earlier: Option<PublicList>, later: Option<PublicList>) -> Option<PublicList> {
        [later, earlier].into_iter().flatten().reduce(PublicList::merge)
    }
}

impl Object for Publication {
    const PREFIX: &'static str = PUBLICATION_PREFIX;

    /// Shows no page, position or name that either side hides, and allows no embedder that either refuses.
    fn merge(earlier: Option<Publication>, later: Option<Publication>) -> Option<Publication> {
        let earlier = earlier?;
        let mut page = later?;
        page.grid_m = page.grid_m.max(earlier.grid_m);
        if page.embedders.iter().any(|origin| origin == "*") {
            page.embedders.clone_from(&earlier.embedders);
        }
        page.embedders.retain(|origin| earlier.embedders.iter().any(|other| other == origin || other == "*"));
        page.has_list |= earlier.has_list;
        page.shows_names &= earlier.shows_names;
        page.site_names.retain(|site, _| earlier.site_names.contains_key(site));
        Some(page)
    }
}

impl TableCatalog {
    /// Returns an object. If several sides of a network split have changed it, they are [merged](Object::merge).
    pub fn object<T: Object>(&self, name: &str) -> Option<T> {
        self.object_sides(&format!("{}{name}", T::PREFIX)).into_iter().map(document).reduce(T::merge)?
    }

    /// Returns the entries of an object in the order in which they are merged: the latest edit by a user comes last.
    fn object_sides(&self, entry_name: &str) -> Vec<&TableEntry> {
        let mut sides = Vec::from_iter(self.entries(entry_name).iter().map(Arc::as_ref));
        let is_edited = |side: &TableEntry| self.is_edited(entry_name, side);
        // The Leader's state is no edit, and so does not beat a removal.
        if sides.iter().any(|side| is_edited(side) && side.version.is_none()) {
            sides.retain(|side| is_edited(side));
        }
        let edited_at = |side: &TableEntry| side.current().map_or(side.changed_at, |version| version.created_at);
        sides.sort_by_key(|side| (is_edited(side), edited_at(side), side.changed_at));
        sides
    }

    /// Returns whether a user has changed one side of an object since the split.
    fn is_edited(&self, entry_name: &str, side: &TableEntry) -> bool {
        self.entries(entry_name).iter().any(|other| !other.clock.includes(side.last_write()))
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
        let entry_name = format!("{}{name}", T::PREFIX);
        // Otherwise the history would lack what lost.
        if self.is_in_conflict(&entry_name)
            && let Some(merge) = self.resolve_object::<T>(&entry_name, author)
        {
            return self.with_committed(&merge).put_object(name, object, author);
        }
        let name = entry_name;
        if self.latest(&name).is_some_and(|entry| entry.version.is_some() && entry.view().is_none()) {
            return Err(TableError::AlreadyExists(name));
        }
        let schema = object.map(|object| TableSchema::of_document(serde_json::json!(object))).transpose();
        let schema = schema.map_err(|error| TableError::LimitExceeded(error.0))?;
        let unedited = self.latest(&name).filter(|parent| have_same_settings(document(parent).as_ref(), object));
        let created_at = unedited.and_then(TableEntry::current).map_or(author.unix_ms, |version| version.created_at);
        let number = self.next_version(&name);
        let mut entry = self.tombstone(&name, author);
        entry.version = schema.map(|schema| TableVersion { number, created_at, schema, partitions: Vec::new() });
        entry.last_changes.write = unedited.map(|parent| parent.last_write().clone());
        if entry.version.is_some() {
            self.check_limits(&name, &entry)?;
        }
        Ok(self.build_proposal([(&*name, entry)], author, ChangeSummary::default()))
    }

    /// Proposes to end the conflict of an entry with the object that [`Self::object`] returns, if it is of this kind.
    pub fn resolve_object<T: Object>(&self, entry_name: &str, author: &Author) -> Option<Proposal> {
        let merged: Option<T> = self.object(entry_name.strip_prefix(T::PREFIX)?);
        let sides = self.object_sides(entry_name);
        let content = |schema: &TableSchema| Content { schema: schema.clone(), partitions: Vec::new() };
        let is_removed = merged.is_none() && sides.iter().any(|side| side.version.is_none());
        let schema = merged.as_ref().and_then(|merged| TableSchema::of_document(serde_json::json!(merged)).ok());
        // The union of the sides may be too large, or a later release may have written them.
        let latest = sides.iter().rev().find_map(|side| side.view());
        let result = if is_removed { None } else { schema.as_ref().or(latest).map(content) };

        let mut overruled = None;
        let mut winner = None;
        for side in &sides {
            let own: Option<T> = document(side);
            if have_same_settings(merged.as_ref(), own.as_ref()) {
                winner = Some(side);
            } else if self.is_edited(entry_name, side)
                && merged.as_ref().zip(own).is_none_or(|(all, own)| !all.includes(&own))
            {
                let change = if side.version.is_some() { "A change" } else { "Its removal" };
                let description = format!("{change} on node {} was overruled.", side.changed_by);
                let content = side.view().map(content).or(result.clone());
                overruled = content.map(|content| Overruled { description, content, updated: 0 });
            }
        }
        let mut proposal = self.resolve(entry_name, &sides, result, overruled, author);
        if let Some(winner) = winner {
            proposal.mark_as_copy_of(winner);
        }
        Some(proposal)
    }
}

/// Returns whether two objects differ at most in the Leader's state.
fn have_same_settings<T: Object>(left: Option<&T>, right: Option<&T>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => left.includes(right) && right.includes(left),
        _ => left.is_none() && right.is_none(),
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
    use crate::jobs::{BackupTask, Job, Progress};

    /// Changes an object on both sides of a split, and returns it after they have met, with the one that an undo restores.
    /// Asserts that neither the order of the nodes nor the resolution changes the result.
    fn merge<T: Object + Debug>(before: &T, earlier: Option<&T>, later: Option<&T>) -> (Option<T>, Option<T>) {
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
            one.commit(|catalog, author| Ok(catalog.resolve_object::<T>(&entry_name, author).unwrap())).unwrap();
            assert!(!one.catalog.is_in_conflict(&entry_name));
            assert_eq!(one.catalog.object("air"), during_conflict);
            let undo = one.catalog.find_undo(&entry_name, None).ok();
            let overruled = undo.and_then(|undo| undo.before?.schema.view.clone()?.document);
            (during_conflict, overruled.map(|document| T::deserialize(document).unwrap()))
        });
        assert_eq!(first, second);
        first
    }

    fn after_split<T: Object + Debug>(before: &T, earlier: Option<&T>, later: Option<&T>) -> Option<T> {
        merge(before, earlier, later).0
    }

    fn job(interval_s: u32, succeeded_at: Option<u64>) -> Job {
        let task = BackupTask { location: "/backup".to_owned(), keep: 1.try_into().unwrap() };
        Job { spec: task.every(interval_s), progress: Progress { succeeded_at, ..Progress::default() } }
    }

    #[test]
    fn later_edit_wins_and_beats_a_removal() {
        let [before, earlier, later] = [60, 61, 62].map(|interval_s| job(interval_s, None));
        assert_eq!(merge(&before, Some(&earlier), Some(&later)), (Some(later.clone()), Some(earlier.clone())));
        assert_eq!(merge(&before, None, Some(&later)), (Some(later.clone()), Some(later)));
        assert_eq!(merge(&before, Some(&earlier), None), (Some(earlier.clone()), Some(earlier)));
    }

    #[test]
    fn state_of_the_leader_overrules_nothing() {
        let before = job(60, None);
        let edited = job(61, None);
        let [earlier, later] = [1, 2].map(|time| job(60, Some(time)));
        assert_eq!(merge(&before, Some(&edited), Some(&later)), (Some(edited), None));
        assert_eq!(merge(&before, None, Some(&later)), (None, None));
        let (merged, overruled) = merge(&before, Some(&earlier), Some(&later));
        assert_eq!((merged, overruled), (Some(later), None));
    }

    #[test]
    fn later_change_of_a_page_shows_nothing_that_the_other_side_hides() {
        let site_names = [("7".to_owned(), "School".to_owned())].into();
        let before =
            Publication { shows_names: true, site_names, ..Publication::current_or_default(Vec::new(), "air") };
        let [earlier, later] = ["one", "two"].map(|title| Publication { title: title.to_owned(), ..before.clone() });
        assert_eq!(after_split(&before, Some(&earlier), Some(&later)).as_ref(), Some(&later));
        assert_eq!(merge(&before, None, Some(&later)), (None, Some(later)));
        let [one, any] = ["https://a.example", "*"]
            .map(|origin| Publication { embedders: vec![origin.to_owned()], ..before.clone() });
        assert_eq!(after_split(&before, Some(&one), Some(&any)).as_ref(), Some(&one));
        assert_eq!(after_split(&before, Some(&any), Some(&one)), Some(one));
        let coarser = Publication { grid_m: 2000, ..before.clone() };
        let nameless = Publication { shows_names: false, site_names: [].into(), ..before.clone() };
        let both = Some(Publication { grid_m: 2000, ..nameless.clone() });
        assert_eq!(after_split(&before, Some(&coarser), Some(&nameless)), both);
        assert_eq!(after_split(&before, Some(&nameless), Some(&coarser)), both);
    }

    #[test]
    fn network_gains_the_tables_of_either_side_and_loses_those_that_either_has_removed() {
        let before = Network { added: vec!["old".to_owned(), "lent".to_owned()], ..Network::alone("air") };
        let [mut one, mut other] = [before.clone(), before.clone()];
        one.add("air_devices");
        one.remove("lent");
        other.rules.chosen = Some(Jurisdiction::Eu);
        other.remove("old");
        for (earlier, later) in [(&one, &other), (&other, &one)] {
            let merged = after_split(&before, Some(earlier), Some(later)).unwrap();
            assert_eq!((merged.added, merged.rules), (vec!["air_devices".to_owned()], other.rules.clone()));
        }
        (0..99).for_each(|number| one.remove(&number.to_string()));
        assert_eq!(one.removed.len(), 2 * ADDED_TABLES_MAX);
    }
}
