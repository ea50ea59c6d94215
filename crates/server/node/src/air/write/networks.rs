//! Adds tables to networks.

use overlay_air_quality::monitoring::check_views;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{ChangeId, TableCatalog, TableError};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::network::Network;
use overlay_core::supporting::MOVING_KINDS;
use overlay_transport::principal::Principal;

use crate::write::adoption::Target;
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Plan, Transaction, outcome_of};
use crate::write::writer::TableWriter;

/// A request to add `table` to the network of the name `network`.
pub struct Addition<'a> {
    pub writer: &'a TableWriter,
    pub network: &'a str,
    pub table: &'a str,
    pub caller: &'a Principal,
}

/// Adds a table that has neither flags nor calibrations to a network, unless it has been added.
pub async fn add_table(
    writer: &TableWriter,
    network: &str,
    table: &str,
    id: ChangeId,
    caller: &Principal,
) -> Result<(), Failure> {
    let catalog = writer.current_catalog();
    let has_rules = MOVING_KINDS.iter().any(|kind| !catalog.is_absent(&kind.table_name(table)));
    if has_rules && !catalog.is_added(network, table) {
        let reason = format!("{table} has flags or calibrations; run `overlay network {network} --add {table}`");
        return Err(writer.invalid_request(reason));
    }
    Addition { writer, network, table, caller }.commit(id, &catalog).await
}

impl Addition<'_> {
    /// Fails unless both tables have views, the network can take the table, and the caller may reveal its readings.
    pub fn check(&self, catalog: &TableCatalog) -> Result<(), Failure> {
        let Addition { writer, network, table, caller } = *self;
        if caller.role() < AccessRole::Write || caller.is_restricted() {
            return Err(caller.deny(&format!("add {table} to {network}")));
        }
        if caller.role() < AccessRole::Admin && catalog.object::<Publication>(network).is_some() {
            return Err(caller.deny(&format!("add {table} to {network}, which is published")));
        }
        let snapshot = writer.node.membership.catalog().snapshot();
        for name in [network, table] {
            let pinned = snapshot.tables().iter().find(|pinned| pinned.is_current_table() && *pinned.name == *name);
            let pinned = pinned.ok_or_else(|| TableError::Unknown(name.to_owned()))?;
            check_views(name, &pinned.schema).map_err(|error| writer.invalid_request(error.to_string()))?;
        }
        catalog.network_with(network, table)?;
        Ok(())
    }

    /// Adds the table, and removes its flags and calibrations. The network must have those that it has in `copied`.
    pub async fn commit(&self, id: ChangeId, copied: &TableCatalog) -> Result<(), Failure> {
        let Addition { writer, network, table, caller } = *self;
        let entry_name = format!("{}{network}", Network::PREFIX);
        let change = Change::requested(id, caller, &entry_name, Target::Entry);
        let Some(transaction) = Transaction::begin(writer, change).await? else {
            return outcome_of(writer, id).await.map(drop);
        };
        if transaction.catalog().is_added(network, table) {
            return Ok(());
        }
        let plan = Plan::new(|catalog, author| {
            self.check(catalog)?;
            for name in MOVING_KINDS.map(|kind| kind.table_name(table)) {
                if !catalog.is_unchanged_since(copied, &name) {
                    return Err(changed_meanwhile(&name));
                }
            }
            catalog.add_to_network(network, table, author).map_err(Failure::from)
        });
        transaction.commit(plan).await.map(drop)
    }
}
