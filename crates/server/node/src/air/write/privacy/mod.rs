//! Keeps private sites private across every change of the catalog. `docs/design/networks.md` explains the design.
//!
//! A [`Review`] compares the catalog before and after a change, whichever command has made it:
//!
//! 1. The site edits lose a private row only by `UPDATE`, or by `DELETE` with a condition.
//! 2. A private status in readings becomes an edit. So does one in a table of sites that would stop counting, or that
//!    counts for several tables, each of which can be restored alone.
//! 3. A table that comes under the name of another network takes the edits with it. Where two networks meet, the edits
//!    of one publish no private site of the other.
//! 4. If another column is declared as the site, the rows of private sites make their new sites private.
//!
//! After a network split, a site that one side has made private stays so, whatever status the other has given it.
//!
//! It reads only the partitions that differ, and only in tables that have a column of statuses.

pub mod statuses;

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_cluster::tables::{TableCatalog, TableEntry, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::declaration::Term;
use overlay_core::network::Network;
use overlay_core::supporting::{SITE_EDITS, is_supporting};
use overlay_core::{PartitionId, site_edits};
use overlay_storage::PartitionReplica;

use self::statuses::{SiteId, StatusColumns, StatusRow, Statuses, private_edits};
use super::supporting::read_rows;
use crate::write::writer::{JobSize, TableWriter};

/// The purpose of a change, which a comparison of catalogs does not reveal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// Writes rows that a user has supplied, which may give another status to a row of a table of sites.
    WriteRows,
    /// Changes rows that a user has selected, which may also be private site edits.
    CorrectRows,
    /// Moves the rows of one table to another.
    Move { from: &'a str, to: &'a str },
    /// Merges the sides of a network split, each of which has reviewed its own changes.
    Merge,
    /// Keeps every status, and needs no review.
    KeepStatuses,
    /// Must not make any site public.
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

/// Partitions, each with the columns in which it states statuses.
type Parts = BTreeSet<(PartitionId, StatusColumns)>;

/// The partitions that state the statuses of one network.
#[derive(Default)]
struct Sources {
    readings: Parts,
    sites: Parts,
    edits: Parts,
}

impl Review<'_> {
    /// Returns the site edits that must be stored before the change, each batch with the name of its network.
    ///
    /// # Errors
    /// Fails if the change would remove a private edit, or if the statuses of a published network cannot be read.
    pub async fn required_edits(&self) -> Result<Vec<(String, RecordBatch)>, Failure> {
        if let Some(network) = self.table.strip_suffix(site_edits::SUFFIX) {
            self.check_edits_kept(network).await?;
        }
        let mut edits = Vec::new();
        for (from, to) in self.network_moves() {
            if from != to {
                edits.push((to.clone(), private_edits(&self.contested_sites(&from, &to).await?)));
                edits.push((to.clone(), private_edits(&self.contested_sites(&to, &from).await?)));
            }
            let name = site_edits::table_name(&from);
            if from != to
                && let Some(version) = self.before.get(&name)?.and_then(TableEntry::current)
                && is_supporting(&name, &version.schema)
            {
                edits.push((to.clone(), read_rows(self.writer, SITE_EDITS, &name, version).await?));
            }
            let private = self.statuses_to_record(&from, &to).await?;
            edits.push((to, private_edits(&private)));
        }
        edits.push(self.edits_for_new_ids().await?);
        edits.retain(|(_, rows)| rows.num_rows() > 0);
        Ok(edits)
    }

    /// Applies the first rule.
    async fn check_edits_kept(&self, network: &str) -> Result<(), Failure> {
        let is_in_conflict = self.before.is_in_conflict(self.table);
        if matches!(self.purpose, Purpose::WriteRows | Purpose::CorrectRows) {
            // No view would read the rows.
            self.before.check_not_added(network)?;
        }
        // A conflict must be resolvable even if its sides cannot be merged.
        if matches!(self.purpose, Purpose::CorrectRows | Purpose::Merge)
            || (is_in_conflict && !self.is_published(network))
        {
            return Ok(());
        }
        let before = Sources::of(self.before, network).edits;
        let after = Sources::of(self.after, network).edits;
        let removed = self.read(network, &before - &after).await?.private;
        if removed.is_empty() {
            return Ok(());
        }
        let kept = self.read(network, after).await?.private;
        let Some(StatusRow { site, .. }) = removed.difference(&kept).next() else { return Ok(()) };
        let table = self.table;
        let remedy = if is_in_conflict {
            format!("first run `overlay publish {network} --remove`")
        } else {
            format!("use `overlay site {network} SITE --status outdoor`, or DELETE with a WHERE clause")
        };
        Err(self
            .writer
            .invalid_request(format!("{table} would lose a row that makes the site {site:?} private; {remedy}")))
    }

    /// Returns the old and the new name of the changed table.
    fn names(&self) -> (&str, &str) {
        match self.purpose {
            Purpose::Move { from, to } => (from, to),
            _ => (self.table, self.table),
        }
    }

    /// Returns pairs of a network before the change and one that must have its statuses afterwards.
    fn network_moves(&self) -> BTreeSet<(String, String)> {
        let mut tables = BTreeSet::from([self.table]);
        for (name, entry) in self.before.existing_tables() {
            if entry.current().is_some_and(|version| version.schema.sites_table() == Some(self.table)) {
                tables.insert(name);
            }
        }
        let before: Vec<Network> = self.before.objects();
        let after: Vec<Network> = self.after.objects();
        for network in before.iter().chain(&after) {
            if before.contains(network) != after.contains(network) {
                tables.extend(network.tables());
            }
        }
        let (old_name, new_name) = self.names();
        let mut moves = BTreeSet::from([(self.before.network_name(old_name), self.after.network_name(new_name))]);
        for table in tables {
            moves.insert((self.before.network_name(table), self.after.network_name(table)));
        }
        moves.retain(|(_, to)| !to.starts_with(RESTORING_PREFIX));
        moves
    }

    /// Applies the second rule.
    async fn statuses_to_record(&self, from: &str, to: &str) -> Result<BTreeSet<StatusRow>, Failure> {
        let before = Sources::of(self.before, from);
        let after = Sources::of(self.after, to);
        // Removed readings count too, because an earlier release may have stored them.
        let mut private = self.read(to, &before.readings ^ &after.readings).await?.private;
        let mut at_risk = self.read(to, &before.sites - &after.sites).await?.private;
        if !at_risk.is_empty() {
            at_risk = &at_risk - &self.read(to, after.sites.clone()).await?.private;
            if matches!(self.purpose, Purpose::WriteRows | Purpose::CorrectRows) {
                at_risk = &at_risk - &self.read(to, &after.sites - &before.sites).await?.others;
            }
        }
        if !self.after.network_of(to).is_alone() && (from != to || before.sites != after.sites) {
            at_risk.extend(self.read(to, after.sites).await?.private);
        }
        for row in at_risk {
            // The first row of a site is in force before its start.
            private.insert(StatusRow { start_us: row.start_us.min(Some(self.now_us())), ..row });
        }
        Ok(private)
    }

    /// Applies the third rule to the private sites of `own`, if that is a network.
    async fn contested_sites(&self, own: &str, other: &str) -> Result<BTreeSet<StatusRow>, Failure> {
        let is_network = !self.before.is_absent(own) && self.before.network_name(own) == own;
        if !is_network || own.starts_with(RESTORING_PREFIX) {
            return Ok(BTreeSet::new());
        }
        self.contested(own, Sources::of(self.before, own).all(), Sources::of(self.before, other).descriptions()).await
    }

    /// Returns the edits that the third rule requires if the site edits `incoming` are added to those of `network`.
    pub async fn edits_for_merge(&self, network: &str, incoming: &TableVersion) -> Result<RecordBatch, Failure> {
        let incoming = parts(incoming, StatusColumns::of_edits(&incoming.schema));
        let existing = Sources::of(self.before, network);
        let mut rows = self.contested(network, incoming.clone(), existing.descriptions()).await?;
        rows.extend(self.contested(network, existing.all(), incoming).await?);
        Ok(private_edits(&rows))
    }

    /// Returns the edits that keep private the sites that one side of the site edits of `network` has made so.
    pub async fn edits_for_split(&self, network: &str) -> Result<RecordBatch, Failure> {
        let sides = versions(self.before, self.table).into_iter();
        let sides = Vec::from_iter(sides.map(|side| parts(side, StatusColumns::of_edits(&side.schema))));
        let mut rows = BTreeSet::new();
        for own in &sides {
            for other in sides.iter().filter(|other| *other != own) {
                let known = self.read(network, other.clone()).await?.private;
                let new = &self.read(network, own.clone()).await?.private - &known;
                let contested = self.contested(network, own.clone(), other.clone()).await?;
                rows.extend(contested.into_iter().filter(|row| new.iter().any(|new| new.site == row.site)));
            }
        }
        Ok(private_edits(&rows))
    }

    /// Returns those site edits of `network` that make a site private.
    pub async fn private_edits_of(&self, network: &str) -> Result<RecordBatch, Failure> {
        Ok(private_edits(&self.read(network, Sources::of(self.before, network).edits).await?.private))
    }

    /// Returns a new edit for each site that may be private in `own`, and that a row of `other` could publish.
    async fn contested(&self, network: &str, own: Parts, other: Parts) -> Result<BTreeSet<StatusRow>, Failure> {
        let mut contested = BTreeSet::new();
        let foreign = self.read(network, other).await?.others;
        if foreign.is_empty() {
            return Ok(contested);
        }
        let statuses = self.read(network, own).await?;
        let private = statuses.possibly_private(self.now_us());
        for row in foreign.difference(&statuses.others).filter(|row| private.contains(&row.site)) {
            // The other clock may be ahead.
            let edited_us = Some(self.now_us()).max(row.edited_us.map(|edited_us| edited_us.saturating_add(1)));
            contested.insert(StatusRow { site: row.site.clone(), start_us: None, edited_us });
        }
        Ok(contested)
    }

    /// Applies the fourth rule.
    async fn edits_for_new_ids(&self) -> Result<(String, RecordBatch), Failure> {
        let (old_name, new_name) = self.names();
        let network = self.after.network_name(new_name);
        let mut rows = BTreeSet::new();
        for entry in BTreeSet::from([old_name, new_name]).into_iter().flat_map(|name| self.before.entries(name)) {
            if let Some(version) = self.after.current_version(new_name)
                && let Some(declaration) = &version.schema.declaration
                && let Some(new) = SiteId::new(&declaration.site, &version.schema)
                && let Some(old) = last_site(entry).and_then(|site| SiteId::new(site, &version.schema))
                && old != new
            {
                let sites = self.new_private_ids(&network, version, old, new).await?;
                let edited_us = Some(self.now_us());
                rows.extend(sites.into_iter().map(|site| StatusRow { site, start_us: None, edited_us }));
            }
        }
        Ok((network, private_edits(&rows)))
    }

    /// Returns the `new` IDs in the rows of `version` whose `old` ID may be private.
    async fn new_private_ids(
        &self,
        network: &str,
        version: &TableVersion,
        old: SiteId,
        new: SiteId,
    ) -> Result<BTreeSet<String>, Failure> {
        let private =
            self.read(network, Sources::of(self.before, network).all()).await?.possibly_private(self.now_us());
        let mut found = BTreeSet::new();
        if private.is_empty() {
            return Ok(found);
        }
        for partition in &version.partitions {
            let replica = self.writer.read(partition.metadata.id).await?;
            let ids = [old.clone(), new.clone()];
            let private = private.clone();
            found.extend(self.writer.run_job(None, JobSize::Large, move || translate(&replica, &ids, &private)).await?);
        }
        Ok(found)
    }

    /// Reads statuses that concern `network`. Unless that is published, it skips unavailable partitions, because
    /// removing or replacing a table is the remedy for a lost file.
    async fn read(&self, network: &str, parts: Parts) -> Result<Statuses, Failure> {
        let mut statuses = Statuses::default();
        for (id, columns) in parts {
            let replica = match self.writer.read(id).await {
                Ok(replica) => replica,
                Err(failure) if self.is_published(network) => {
                    let message = format!(
                        "{}; they may make a site private, so recover them, or first run `overlay publish {network} --remove`",
                        failure.message
                    );
                    return Err(Failure { message, ..failure });
                }
                Err(_) => {
                    tracing::warn!(network, partition = %id, "cannot read statuses; check the sites before publishing");
                    continue;
                }
            };
            let collect = move || {
                columns.collect(&replica.rows()?, &mut statuses)?;
                Ok(statuses)
            };
            statuses = self.writer.run_job(None, JobSize::Large, collect).await?;
        }
        Ok(statuses)
    }

    fn is_published(&self, network: &str) -> bool {
        self.before.object::<Publication>(network).is_some()
    }

    fn now_us(&self) -> i64 {
        self.writer.node.membership.unix_ms().cast_signed().saturating_mul(1000)
    }
}

impl Sources {
    /// Returns the parts that prevail over readings.
    fn descriptions(&self) -> Parts {
        &self.sites | &self.edits
    }

    fn all(self) -> Parts {
        self.readings.into_iter().chain(self.sites).chain(self.edits).collect()
    }

    fn of(catalog: &TableCatalog, name: &str) -> Sources {
        let network = catalog.object(name).unwrap_or_else(|| Network::alone(name));
        let mut sources = Sources::default();
        for readings in network.tables().flat_map(|table| versions(catalog, table)) {
            sources.readings.extend(parts(readings, StatusColumns::of_readings(&readings.schema)));
            let Some(sites_table) = readings.schema.sites_table() else { continue };
            for sites in versions(catalog, sites_table) {
                sources.sites.extend(parts(sites, StatusColumns::of_sites(&sites.schema, &readings.schema)));
            }
        }
        for edits in versions(catalog, &site_edits::table_name(name)) {
            sources.edits.extend(parts(edits, StatusColumns::of_edits(&edits.schema)));
        }
        sources
    }
}

/// Returns the current version of a table, or that of each side of its conflict.
fn versions<'a>(catalog: &'a TableCatalog, name: &str) -> Vec<&'a TableVersion> {
    catalog.entries(name).iter().filter_map(|entry| entry.current()).collect()
}

fn parts(version: &TableVersion, columns: Option<StatusColumns>) -> Parts {
    let Some(columns) = columns else { return Parts::new() };
    version.partitions.iter().map(|partition| (partition.metadata.id, columns.clone())).collect()
}

/// Returns the site of the latest declaration in the history of a table.
fn last_site(entry: &TableEntry) -> Option<&Term> {
    entry.schemas().find_map(|schema| Some(&schema.declaration.as_ref()?.site))
}

/// Returns the `new` IDs of the rows whose `old` ID is one of `sites`.
fn translate(
    replica: &PartitionReplica,
    [old, new]: &[SiteId; 2],
    sites: &BTreeSet<String>,
) -> Result<Vec<String>, overlay_storage::Error> {
    let rows = replica.rows()?;
    let old_ids = old.values(&rows)?;
    let new_ids = new.values(&rows)?;
    let mut found = BTreeSet::new();
    for (old_id, new_id) in old_ids.iter().zip(&new_ids) {
        if old_id.is_some_and(|id| sites.contains(id)) {
            found.extend(new_id);
        }
    }
    Ok(found.into_iter().map(str::to_owned).collect())
}
