//! Records which tables form a network, and its rules. `docs/design/networks.md` explains the model.
//!
//! Invariants: a table is in at most one network, and an added table has no public page, flags or calibrations.

use std::sync::Arc;

use overlay_core::air_index::AirIndex;
use overlay_core::network::{ADDED_TABLES_MAX, Network};
use overlay_core::public_list::PublicList;
use overlay_core::supporting;
use serde_json::json;

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::error::{NAME_BYTES_MAX, NetworkError, TableError};
use super::names::{NETWORK_PREFIX, PUBLIC_LIST_PREFIX, PUBLICATION_PREFIX};
use super::objects::document;
use super::successor::Author;
use crate::publications::Publication;

/// Returns the network that the entry `name` stores, if it stores one.
pub fn stored_network(name: &str, entry: &TableEntry) -> Option<Network> {
    if !name.starts_with(NETWORK_PREFIX) {
        return None;
    }
    document(entry)
}

/// Returns the network of `table` according to a client's listing, or `None` if the table is alone and has no rules.
pub fn listed_network(entries: &[(String, TableEntry)], table: &str) -> Option<Network> {
    let stored = Vec::from_iter(entries.iter().filter_map(|(name, entry)| stored_network(name, entry)));
    Network::find(&stored, table).cloned()
}

impl Publication {
    /// Returns the page with the index of the chosen jurisdiction. Until there is one, a page keeps its first index.
    pub fn following(mut self, catalog: &TableCatalog) -> Publication {
        if let Some(chosen) = catalog.network_of(&self.table).rules.chosen {
            self.index = chosen.index();
        }
        self
    }

    /// Returns everything in the catalog that decides which sites the page shows: the network's tables and declarations, and
    /// the versions of its list, sites, flags and calibrations. Rows in a write-ahead log change it only once they are flushed.
    pub fn inputs(&self, catalog: &TableCatalog) -> String {
        let network = catalog.network_name(&self.table);
        let mut inputs = Vec::new();
        let mut names = Vec::from(supporting::KINDS.map(|kind| kind.table_name(&network)));
        names.push(format!("{PUBLIC_LIST_PREFIX}{network}"));
        for name in catalog.network_of(&self.table).tables() {
            let schema = catalog.current_version(name).map(|version| &version.schema);
            inputs.push(json!((name, schema.map(|schema| &schema.declaration))));
            names.extend(schema.and_then(|schema| schema.sites_table()).map(str::to_owned));
        }
        inputs.extend(names.iter().flat_map(|name| catalog.entries(name)).map(|entry| json!(entry.stamp)));
        json!(inputs).to_string()
    }

    /// Returns the index that a new or changed page of `table` gets.
    pub fn index_for(table: &str, catalog: &TableCatalog) -> AirIndex {
        match catalog.object::<Publication>(table) {
            Some(page) => page.following(catalog).index,
            None => catalog.network_of(table).rules.jurisdiction().index(),
        }
    }
}

impl Proposal {
    /// Returns whether the change stores or removes a network.
    pub fn changes_networks(&self) -> bool {
        self.0.iter().any(|(name, _)| name.starts_with(NETWORK_PREFIX))
    }
}

impl TableCatalog {
    /// Returns whether the public pages have the same settings and [inputs](Publication::inputs) as in `other`.
    pub fn has_same_pages(&self, other: &TableCatalog) -> bool {
        let pages: Vec<Publication> = self.objects();
        pages == other.objects::<Publication>() && pages.iter().all(|page| page.inputs(self) == page.inputs(other))
    }

    /// Returns the network of which `table` is the only, the first or an added table.
    pub fn network_of(&self, table: &str) -> Network {
        Network::find(&self.objects::<Network>(), table).cloned().unwrap_or_else(|| Network::alone(table))
    }

    /// Extends a `proposal`, which must not change `network` itself, so that it also stores that.
    ///
    /// # Errors
    /// Fails if the name is too long, or the catalog is full.
    pub fn amend_network(&self, proposal: &mut Proposal, network: Network, author: &Author) -> Result<(), TableError> {
        let name = network.name.clone();
        check_name(&name)?;
        let mut update = self.with_committed(proposal).put_object(&name, network.into_record().as_ref(), author)?;
        // The first receipt that is found counts, and only the table's has the numbers of rows.
        for (_, entry) in &mut update.0 {
            Arc::make_mut(entry).receipts.retain(|receipt| receipt.change != author.change);
        }
        proposal.append(&update);
        Ok(())
    }

    /// Returns the name under which `table` has its flags, calibrations and site edits.
    pub fn network_name(&self, table: &str) -> String {
        self.network_of(table).name
    }

    /// Returns the public list of the network of `table`, if one is stored.
    pub fn public_list(&self, table: &str) -> Option<PublicList> {
        self.object(&self.network_name(table))
    }

    /// Returns whether `table` has been added to the network `name`.
    pub fn is_added(&self, name: &str, table: &str) -> bool {
        name != table && self.object::<Network>(name).is_some_and(|network| network.contains(table))
    }

    /// Returns the network `name` as it would be with `table`.
    ///
    /// # Errors
    /// Fails if that would break an invariant or a limit.
    pub fn network_with(&self, name: &str, table: &str) -> Result<Network, TableError> {
        if name == table {
            return Err(NetworkError::SameTable(table.to_owned()).into());
        }
        check_name(name)?;
        self.check_not_added(name)?;
        self.check_not_in_network(table)?;
        self.check_not_published(table)?;
        let mut network = self.network_of(name);
        if network.added.len() >= ADDED_TABLES_MAX {
            return Err(NetworkError::Full(network.name).into());
        }
        network.add(table);
        if network.rules.implied.is_none() && self.check_not_published(name).is_ok() {
            let brought = self.network_of(table).rules;
            network.rules.implied = brought.chosen.or(brought.implied);
        }
        Ok(network)
    }

    /// Returns the network `name` as it would be without the added `table`, or `None` if it would need no record.
    ///
    /// # Errors
    /// Fails unless `table` has been added.
    pub fn network_without(&self, name: &str, table: &str) -> Result<Option<Network>, TableError> {
        match self.object::<Network>(name) {
            Some(mut network) if self.is_added(name, table) => {
                network.remove(table);
                Ok(network.into_record())
            }
            _ => Err(NetworkError::NotAdded { table: table.to_owned(), network: name.to_owned() }.into()),
        }
    }

    /// Fails if `table` has been added to a network.
    pub fn check_not_added(&self, table: &str) -> Result<(), TableError> {
        let network = self.network_name(table);
        if network != table {
            return Err(NetworkError::IsAdded { table: table.to_owned(), network }.into());
        }
        Ok(())
    }

    /// Fails if `table` is in a network of several tables.
    pub(super) fn check_not_in_network(&self, table: &str) -> Result<(), TableError> {
        let network = self.network_of(table);
        if network.is_alone() {
            return Ok(());
        }
        let added = if network.name == table { network.added.join(",") } else { table.to_owned() };
        Err(NetworkError::InNetwork { table: table.to_owned(), network: network.name, added }.into())
    }

    /// Extends the `proposal` that renames a table to its network, if it has one.
    pub(super) fn rename_in_network(
        &self,
        mut proposal: Proposal,
        name: &str,
        new_name: &str,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        for mut network in self.objects::<Network>().into_iter().filter(|network| network.contains(name)) {
            self.check_not_in_network(new_name)?;
            if let Some(added) = network.added.iter_mut().find(|added| *added == name) {
                self.check_not_published(new_name)?;
                new_name.clone_into(added);
                network.add(new_name);
                network.remove(name);
            } else {
                check_name(new_name)?;
                new_name.clone_into(&mut network.name);
                // The choices for a removed table stay with its name, as its page and alerts do.
                network.rules = network.rules.or_choices_of(self.network_of(new_name).rules);
                let removal = self.with_committed(&proposal).put_object::<Network>(name, None, author)?;
                proposal.0.extend(removal.0);
            }
            let update = self.with_committed(&proposal).put_object(&network.name, Some(&network), author)?;
            proposal.0.extend(update.0);
        }
        Ok(proposal)
    }

    fn check_not_published(&self, table: &str) -> Result<(), NetworkError> {
        if self.is_absent(&format!("{PUBLICATION_PREFIX}{table}")) {
            return Ok(());
        }
        Err(NetworkError::Published(table.to_owned()))
    }
}

/// Fails if a network of this name cannot be stored.
pub fn check_name(name: &str) -> Result<(), NetworkError> {
    if name.len() > NAME_BYTES_MAX { Err(NetworkError::LongName(name.to_owned())) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use overlay_core::flags;
    use overlay_core::jurisdiction::Jurisdiction;

    use super::super::tests::{Replica, day};
    use super::*;
    use crate::publications::Publication;

    fn join(replica: &mut Replica, name: &str, table: &str) -> Result<(), NetworkError> {
        match replica.commit(|catalog, author| catalog.add_to_network(name, table, author)) {
            Ok(_) => Ok(()),
            Err(TableError::Network(error)) => Err(error),
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns a replica in which `old`, which had flags, is added to `air`.
    fn joined() -> Replica {
        let mut replica = Replica::new("A");
        replica.add("air", vec![day(1, 1)]).unwrap();
        replica.add("old", vec![day(1, 2)]).unwrap();
        replica.commit(|catalog, author| catalog.create("old_flags", flags::table(), author)).unwrap();
        join(&mut replica, "air", "old").unwrap();
        replica
    }

    #[test]
    fn networks_neither_overlap_nor_nest() {
        let mut replica = joined();
        std::assert_matches!(join(&mut replica, "air", "air"), Err(NetworkError::SameTable(_)));
        std::assert_matches!(join(&mut replica, "other", "old"), Err(NetworkError::InNetwork { .. }));
        std::assert_matches!(join(&mut replica, "other", "air"), Err(NetworkError::InNetwork { .. }));
        std::assert_matches!(join(&mut replica, "old", "other"), Err(NetworkError::IsAdded { .. }));
        assert_eq!(["air", "old@2", "other"].map(|table| replica.catalog.network_name(table)), ["air", "air", "other"]);
    }

    #[test]
    fn added_table_has_no_page_and_no_flags() {
        let mut replica = joined();
        assert!(replica.catalog.is_absent("old_flags"));
        let page = Publication::current_or_default(Vec::new(), "town");
        replica.commit(|catalog, author| catalog.put_object("town", Some(&page), author)).unwrap();
        std::assert_matches!(join(&mut replica, "air", "town"), Err(NetworkError::Published(_)));
        assert!(replica.commit(|catalog, author| catalog.rename("old", "town", author)).is_err());
    }

    #[test]
    fn rules_follow_renames_and_outlast_a_membership() {
        let mut replica = Replica::new("A");
        for (name, digest, chosen) in [("air", 1, Jurisdiction::Uk), ("old", 2, Jurisdiction::India)] {
            replica.add(name, vec![day(1, digest)]).unwrap();
            let mut network = Network::alone(name);
            network.rules.chosen = Some(chosen);
            replica.commit(|catalog, author| catalog.put_object(name, Some(&network), author)).unwrap();
        }
        join(&mut replica, "air", "old").unwrap();
        for (name, new_name) in [("air", "town"), ("old", "past")] {
            replica.commit(|catalog, author| catalog.rename(name, new_name, author)).unwrap();
        }
        assert_eq!(replica.catalog.network_of("past").rules.jurisdiction(), Jurisdiction::Uk);
        let rest = replica.catalog.network_without("town", "past").unwrap();
        replica.commit(|catalog, author| catalog.put_object("town", rest.as_ref(), author)).unwrap();
        replica.commit(|catalog, author| catalog.remove("town", author)).unwrap();
        let chosen = ["air", "town", "past"].map(|table| replica.catalog.network_of(table).rules.chosen);
        assert_eq!(chosen, [None, Some(Jurisdiction::Uk), Some(Jurisdiction::India)]);
    }

    #[test]
    fn tables_and_name_are_bounded() {
        let mut replica = Replica::new("A");
        let name = "n".repeat(NAME_BYTES_MAX);
        for index in 0..ADDED_TABLES_MAX {
            join(&mut replica, &name, &format!("t{index}")).unwrap();
        }
        std::assert_matches!(join(&mut replica, &name, "last"), Err(NetworkError::Full(_)));
        std::assert_matches!(join(&mut replica, &format!("{name}n"), "last"), Err(NetworkError::LongName(_)));
    }

    #[test]
    fn network_follows_renames_and_prevents_removals() {
        let mut replica = joined();
        for (name, new_name) in [("air", "town"), ("old", "past")] {
            replica.commit(|catalog, author| catalog.rename(name, new_name, author)).unwrap();
            let removal = replica.commit(|catalog, author| catalog.remove(new_name, author));
            std::assert_matches!(removal, Err(TableError::Network(_)));
        }
        let catalog = replica.restarted("A", 1).catalog;
        assert_eq!(
            catalog.objects::<Network>(),
            [Network { added: vec!["past".into()], removed: vec!["old".into()], ..Network::alone("town") }]
        );
        let rest = Network { removed: vec!["old".into(), "past".into()], ..Network::alone("town") };
        assert_eq!(catalog.network_without("town", "past"), Ok(Some(rest)));
        assert!(catalog.network_without("town", "town").is_err());
    }
}
