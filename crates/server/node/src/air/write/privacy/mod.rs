//! Takes a site off the public list wherever its privacy is stated. `docs/design/networks.md` explains the design.
//!
//! A [`Review`] compares the catalog before and after a change, whichever command has made it:
//!
//! 1. A new row with the status `private` withdraws its site, be it a reading, an edit or a row of a table of sites.
//! 2. A table that comes under the name of another network takes its withdrawals and its site edits with it.
//! 3. If a network gets another first table, or another column as the site, the accepted IDs may mean other places, and
//!    wait again.
//!
//! The list changes first, in a commit of its own, so a failure can only hide a site. A review reads only the partitions
//! that differ, and only in tables that have a column of statuses.

mod statuses;

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_cluster::tables::{TableCatalog, TableEntry, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::declaration::Term;
use overlay_core::network::Network;
use overlay_core::public_list::PublicList;
use overlay_core::supporting::{SITE_EDITS, is_supporting};
use overlay_core::{PartitionId, TableSchema, site_edits};

use self::statuses::PrivateRows;
pub use self::statuses::StatusColumns;
use super::supporting::read_rows;
use crate::write::writer::{JobSize, TableWriter};

/// The purpose of a change, which a comparison of catalogs does not reveal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// Writes rows that a user has supplied.
    WriteRows,
    /// Moves the rows of one table to another.
    Move {
        from: &'a str,
        to: &'a str,
    },
    /// Keeps every status, and needs no review.
    KeepStatuses,
    Other,
}

/// A change of `table` that is about to be committed.
pub struct Review<'a> {
    pub writer: &'a TableWriter,
    pub table: &'a str,
    pub purpose: Purpose<'a>,
    pub before: &'a TableCatalog,
    pub after: &'a TableCatalog,
}

/// The changes of one network that must be committed before the reviewed one.
#[derive(Default)]
pub struct Precautions {
    pub network: String,
    /// The site edits of the networks from which tables come.
    pub edits: Vec<RecordBatch>,
    /// The public lists of those networks.
    other_lists: Vec<PublicList>,
    private_sites: BTreeSet<String>,
    has_other_ids: bool,
}

/// Partitions, each with the columns in which it states statuses.
type Parts = BTreeSet<(PartitionId, StatusColumns)>;

impl Precautions {
    /// Changes the network's public list. `id` identifies the withdrawals.
    pub fn apply(&self, list: &mut PublicList, id: u32) {
        self.other_lists.iter().for_each(|other| list.restrict_by(other));
        list.withdraw(self.private_sites.iter().map(|site| (site.as_str(), id)));
        if self.has_other_ids {
            list.forget_acceptances();
        }
    }

    fn is_empty(&self) -> bool {
        self.edits.is_empty() && self.other_lists.is_empty() && self.private_sites.is_empty() && !self.has_other_ids
    }
}

impl Review<'_> {
    /// Returns what must precede the change.
    ///
    /// # Errors
    /// Fails if no view would read the site edits that it writes, or if those that it moves are unavailable.
    pub async fn precautions(&self) -> Result<Vec<Precautions>, Failure> {
        let (old_name, new_name) = self.names();
        if let Some(network) = new_name.strip_suffix(site_edits::SUFFIX)
            && self.purpose == Purpose::WriteRows
        {
            self.before.check_not_added(network)?;
        }
        let mut all = Vec::new();
        for (network, origins) in self.affected_networks() {
            let mut precautions = Precautions::default();
            // The list of a backup is restored first, and accounts for the rows of that backup.
            if !old_name.starts_with(RESTORING_PREFIX) {
                precautions.private_sites = self.private_sites(&network, &origins).await?;
                precautions.has_other_ids = network == new_name && old_name != new_name;
            }
            precautions.has_other_ids |= self.declares_other_site() && network == self.after.network_name(new_name);
            for origin in &origins {
                precautions.other_lists.extend(self.before.object(origin));
                // The change holds the lock of its own table.
                if site_edits::table_name(&network) != self.table {
                    precautions.edits.extend(self.edits_of(origin).await?);
                }
            }
            if !precautions.is_empty() {
                all.push(Precautions { network, ..precautions });
            }
        }
        Ok(all)
    }

    /// Returns the old and the new name of the changed table.
    fn names(&self) -> (&str, &str) {
        match self.purpose {
            Purpose::Move { from, to } => (from, to),
            _ => (self.table, self.table),
        }
    }

    /// Returns the networks that the change can affect, each with the others from which it gets a table.
    fn affected_networks(&self) -> BTreeMap<String, BTreeSet<String>> {
        let (old_name, new_name) = self.names();
        let mut tables = BTreeSet::from_iter(new_name.strip_suffix(site_edits::SUFFIX));
        tables.extend(described_by(self.after, new_name).into_iter().map(|(name, _)| name));
        let before: Vec<Network> = self.before.objects();
        let after: Vec<Network> = self.after.objects();
        for network in before.iter().chain(&after) {
            if before.contains(network) != after.contains(network) {
                tables.extend(network.tables());
            }
        }
        let mut affected = BTreeMap::<String, BTreeSet<String>>::new();
        for (old, new) in tables.into_iter().map(|table| (table, table)).chain([(old_name, new_name)]) {
            let from = self.before.network_name(old);
            let to = self.after.network_name(new);
            let origin = (from != to).then_some(from);
            affected.entry(to).or_default().extend(origin);
        }
        affected.retain(|network, _| !network.starts_with(RESTORING_PREFIX));
        affected
    }

    /// Returns the sites that the first rule withdraws.
    async fn private_sites(&self, network: &str, origins: &BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
        let before = parts_of(self.before, network);
        let after = parts_of(self.after, network);
        let moved = Parts::from_iter(origins.iter().flat_map(|origin| parts_of(self.before, origin)));
        let added = self.read(&(&after - &before) - &moved).await?;
        let removed = self.read(&before - &after).await?;
        let mut sites = added.sites_beyond(&removed);

        // A row that was stored before release 0.4.0 has not been reviewed, so no list may know its site.
        let mut unreviewed = removed.sites_beyond(&added);
        unreviewed.extend(self.read(moved).await?.sites());
        if !unreviewed.is_empty() {
            for name in origins.iter().map(String::as_str).chain([network]) {
                let list: PublicList = self.before.object(name).unwrap_or_default();
                unreviewed.retain(|site| !list.accepted.contains(site) && !list.is_withdrawn(site));
            }
        }
        sites.extend(unreviewed);
        Ok(sites)
    }

    /// Reads the site edits of a network, if it has any.
    async fn edits_of(&self, network: &str) -> Result<Option<RecordBatch>, Failure> {
        let name = site_edits::table_name(network);
        match self.before.get(&name)?.and_then(TableEntry::current) {
            Some(version) if is_supporting(&name, &version.schema) && version.rows() > 0 => {
                read_rows(self.writer, SITE_EDITS, &name, version).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns whether the table gets another column as its site than it had last.
    fn declares_other_site(&self) -> bool {
        let (old_name, new_name) = self.names();
        let declaration = self.after.current_version(new_name).and_then(|version| version.schema.declaration.as_ref());
        let Some(declaration) = declaration else { return false };
        let entries = [old_name, new_name].into_iter().flat_map(|name| self.before.entries(name));
        entries.filter_map(|entry| last_site(entry)).any(|site| *site != declaration.site)
    }

    /// Reads the private rows of `parts`. It skips unavailable partitions, because removing or replacing a table is the
    /// remedy for a lost file. A page shows nothing while it lacks statuses.
    async fn read(&self, parts: Parts) -> Result<PrivateRows, Failure> {
        let mut private = PrivateRows::default();
        for (id, columns) in parts {
            let Ok(replica) = self.writer.read(id).await else {
                tracing::warn!(table = self.table, partition = %id, "cannot read the statuses of sites");
                continue;
            };
            let collect = move || {
                columns.collect(&replica.rows()?, &mut private)?;
                Ok(private)
            };
            private = self.writer.run_job(None, JobSize::Large, collect).await?;
        }
        Ok(private)
    }
}

/// Applies the first rule to rows of `table` that are about to be logged.
///
/// # Errors
/// Fails if the rows are invalid.
pub fn review_live_rows(
    catalog: &TableCatalog,
    table: &str,
    schema: &TableSchema,
    batches: &[RecordBatch],
) -> Result<Vec<Precautions>, ArrowError> {
    let mut readers = vec![(table, StatusColumns::of_readings(schema))];
    if schema.declaration.is_none() {
        for (name, readings) in described_by(catalog, table) {
            readers.push((name, StatusColumns::of_sites(schema, readings)));
        }
    }
    let mut all = Vec::new();
    for (name, columns) in readers {
        let Some(columns) = columns else { continue };
        let mut private = PrivateRows::default();
        for rows in batches {
            columns.collect(rows, &mut private)?;
        }
        let mut private_sites = private.sites();
        if !private_sites.is_empty() {
            // A device repeats its status in every reading.
            let list = catalog.public_list(name).unwrap_or_default();
            private_sites.retain(|site| !list.is_withdrawn(site));
        }
        if !private_sites.is_empty() {
            all.push(Precautions { network: catalog.network_name(name), private_sites, ..Precautions::default() });
        }
    }
    Ok(all)
}

/// Returns the tables that declare `sites` as their table of sites.
fn described_by<'a>(catalog: &'a TableCatalog, sites: &str) -> Vec<(&'a str, &'a TableSchema)> {
    let mut tables = Vec::new();
    for (name, entries) in catalog.iter() {
        let schemas = entries.iter().filter_map(|entry| Some(&entry.current()?.schema));
        tables.extend(schemas.filter(|schema| schema.sites_table() == Some(sites)).map(|schema| (name, schema)));
    }
    tables
}

/// Returns the partitions that state the statuses of the network `name`.
fn parts_of(catalog: &TableCatalog, name: &str) -> Parts {
    let network = catalog.object(name).unwrap_or_else(|| Network::alone(name));
    let mut found = Parts::new();
    let mut add = |version: &TableVersion, columns: Option<StatusColumns>| {
        let Some(columns) = columns else { return };
        found.extend(version.partitions.iter().map(|partition| (partition.metadata.id, columns.clone())));
    };
    for readings in network.tables().flat_map(|table| versions(catalog, table)) {
        add(readings, StatusColumns::of_readings(&readings.schema));
        let Some(sites_table) = readings.schema.sites_table() else { continue };
        for sites in versions(catalog, sites_table) {
            add(sites, StatusColumns::of_sites(&sites.schema, &readings.schema));
        }
    }
    for edits in versions(catalog, &site_edits::table_name(name)) {
        add(edits, StatusColumns::of_edits(&edits.schema));
    }
    found
}

/// Returns the current version of a table, or that of each side of its conflict.
fn versions<'a>(catalog: &'a TableCatalog, name: &str) -> Vec<&'a TableVersion> {
    catalog.entries(name).iter().filter_map(|entry| entry.current()).collect()
}

/// Returns the site of the latest declaration in the history of a table.
fn last_site(entry: &TableEntry) -> Option<&Term> {
    entry.schemas().find_map(|schema| Some(&schema.declaration.as_ref()?.site))
}
