//! Stores the private statuses in the readings of release 0.2.0 as site edits, once, on a single node.
//!
//! Later releases do that before they store a reading. From then on, the loss of readings cannot publish a private site.

use std::collections::BTreeMap;

use overlay_cluster::tables::{TableCatalog, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_membership::Membership;

use super::privacy::statuses::{StatusColumns, Statuses, private_edits};
use crate::write::transaction::add_site_edits;
use crate::write::writer::{JobSize, TableWriter};

/// The journal that exists once all statuses are recorded.
const RECORDED_FILE: &str = "statuses_recorded";

/// The progress of recording.
pub struct EarlierStatuses {
    /// The tables that are left, each with the log that it had at the start. `None` once the journal exists.
    pending: Option<BTreeMap<String, Option<u64>>>,
}

impl EarlierStatuses {
    /// Finds the tables to read. Call it when the node starts.
    pub fn new(membership: &Membership) -> EarlierStatuses {
        if matches!(membership.state_dir().load_value::<bool>(RECORDED_FILE), Ok(Some(true))) {
            return EarlierStatuses { pending: None };
        }
        EarlierStatuses { pending: Some(tables_with_statuses(&membership.catalog().current())) }
    }

    /// Returns whether the site edits have every private status in the readings of a table.
    pub fn are_recorded(&self, table: &str) -> bool {
        self.pending.as_ref().is_none_or(|pending| !pending.contains_key(table))
    }

    /// Records the statuses of the tables whose earlier readings are all in intact partitions.
    pub async fn record(&mut self, writer: &TableWriter) -> Result<(), Failure> {
        let membership = &writer.node.membership;
        let Some(pending) = &mut self.pending else { return Ok(()) };
        if membership.topology().members.len() > 1 {
            return Ok(());
        }
        let catalog = membership.catalog().current();
        for (name, first_log) in pending.clone() {
            if let Some(entry) = catalog.entry(&name) {
                let is_flushed = first_log.is_none_or(|id| entry.log_with_id(id).is_none());
                let is_intact =
                    entry.current_partitions().iter().all(|it| writer.has_intact_partition(&it.metadata.id));
                if !is_flushed || !is_intact || entry.gaps().next().is_some() {
                    continue;
                }
                record_table(writer, &catalog.network_name(&name), entry).await?;
            }
            pending.remove(&name);
        }
        let state = membership.state_dir();
        if pending.is_empty()
            && !tables_with_statuses(&catalog).is_empty()
            && !state.disk().is_full()
            && state.store_value(RECORDED_FILE, &true).is_ok()
        {
            self.pending = None;
        }
        Ok(())
    }
}

/// Returns the tables whose readings can have a status, each with its open log.
fn tables_with_statuses(catalog: &TableCatalog) -> BTreeMap<String, Option<u64>> {
    let mut tables = BTreeMap::new();
    for (name, entry) in catalog.existing_tables() {
        if status_columns(entry).is_some() {
            tables.insert(name.to_owned(), entry.log.as_ref().map(|log| log.id));
        }
    }
    tables
}

fn status_columns(entry: &TableEntry) -> Option<StatusColumns> {
    StatusColumns::of_readings(&entry.current()?.schema)
}

async fn record_table(writer: &TableWriter, network: &str, entry: &TableEntry) -> Result<(), Failure> {
    let Some(columns) = status_columns(entry) else { return Ok(()) };
    let mut statuses = Statuses::default();
    for partition in entry.current_partitions() {
        let replica = writer.read(partition.metadata.id).await?;
        let columns = columns.clone();
        let collect = move || {
            columns.collect(&replica.rows()?, &mut statuses)?;
            Ok(statuses)
        };
        statuses = writer.run_job(None, JobSize::Large, collect).await?;
    }
    if statuses.private.is_empty() {
        return Ok(());
    }
    add_site_edits(writer, network, private_edits(&statuses.private)).await
}
