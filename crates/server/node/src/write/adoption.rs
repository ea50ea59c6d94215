//! Decides how a write treats the name of a configured table.
//!
//! The first write to a configured table *adopts* it: its partitions become version 1 in the catalog, and from then on
//! it is like any other table. Until then, it *hides* an imported table of the same name from queries.

use std::sync::Arc;

use overlay_cluster::routing::inventory::TableId;
use overlay_cluster::tables::{Author, ChangeId, TableCatalog};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_membership::context::NodeContext;
use overlay_membership::table_partitions::TablePartitions;

/// The table that a change refers to if the configuration has one of that name. `keeps_rows` is false if the change
/// discards the existing rows.
#[derive(Clone, Copy)]
pub enum Target {
    /// The catalog's entry, even if it is hidden. Nothing is adopted.
    Entry,
    /// None: the change is rejected.
    NotConfigured,
    /// The table that queries see, which is adopted. The change is rejected if that table hides another.
    Visible { keeps_rows: bool },
    /// The hidden table if there is one, so that it can be renamed or removed. Otherwise the configured one is adopted.
    Hidden { keeps_rows: bool },
}

impl Target {
    /// Returns the catalog against which a change of `name` is planned.
    pub fn resolve(
        self,
        node: &NodeContext,
        catalog: Arc<TableCatalog>,
        name: &str,
        author: &Author,
    ) -> Result<Arc<TableCatalog>, Failure> {
        match self {
            Target::Entry => Ok(catalog),
            Target::Visible { keeps_rows } | Target::Hidden { keeps_rows } if catalog.is_absent(name) => {
                with_adopted(node, catalog, name, keeps_rows, author)
            }
            Target::Hidden { .. } => Ok(catalog),
            Target::NotConfigured | Target::Visible { .. } => {
                check_not_configured(node, &catalog, name)?;
                Ok(catalog)
            }
        }
    }
}

/// Returns the configured table of this name if queries still read its files.
pub fn configured_table(
    node: &NodeContext,
    catalog: &TableCatalog,
    snapshot: &CatalogSnapshot,
    name: &str,
) -> Option<TableId> {
    let config = node.membership.config();
    let (table_id, _) = TableId::enumerate(&config.datasets).find(|(_, dataset)| dataset.table == name)?;
    let is_placeholder =
        config.has_only_placeholder_dataset() && table_id.get_in(snapshot.partitions_by_table())?.partitions.is_empty();
    (!is_placeholder && !catalog.is_adopted(name)).then_some(table_id)
}

/// Returns whether queries read the files of a configured table under this name.
pub fn is_configured(node: &NodeContext, catalog: &TableCatalog, name: &str) -> bool {
    // Every write asks this, and a snapshot may have to be built first.
    node.membership.config().datasets.iter().any(|dataset| dataset.table == name)
        && configured_table(node, catalog, &node.membership.catalog().snapshot(), name).is_some()
}

/// Fails if an imported table of this name would be hidden, so that no query would see a write to it.
pub fn check_not_configured(node: &NodeContext, catalog: &TableCatalog, name: &str) -> Result<(), Failure> {
    if !is_configured(node, catalog, name) {
        return Ok(());
    }
    let message = format!(
        "the name {name:?} belongs to a dataset in the configuration file; give the imported table another name"
    );
    Err(node.fail(Reason::InvalidTableRequest, message))
}

/// Returns the author of an entry that describes a configured table, and is never committed.
pub fn configuration_author(node: &NodeContext) -> Author {
    Author::new(node.me().clone(), "configuration".into(), ChangeId(0), 0)
}

/// Adds the configured table `name`, if there is one, to a catalog that has no table of that name.
fn with_adopted(
    node: &NodeContext,
    catalog: Arc<TableCatalog>,
    name: &str,
    keeps_rows: bool,
    author: &Author,
) -> Result<Arc<TableCatalog>, Failure> {
    let snapshot = node.membership.catalog().snapshot();
    let Some(table_id) = configured_table(node, &catalog, &snapshot, name) else { return Ok(catalog) };
    let version = snapshot.configured_version(table_id, author.unix_ms);
    // A partition that is unknown now would be missing from the table for good.
    let is_known = |table_partitions: &TablePartitions| {
        table_partitions.unreported_nodes.is_empty() && table_partitions.conflicts.is_empty()
    };
    let is_loaded = version.partitions.iter().all(|partition| partition.metadata.stats.is_some());
    if !is_loaded || !table_id.get_in(snapshot.partitions_by_table()).is_some_and(is_known) {
        let message = format!(
            "nothing was changed: not all nodes have loaded the same files of table {name:?}; see `overlay status`"
        );
        return Err(node.fail(Reason::NotSynchronized, message));
    }
    let unassigned = table_id
        .get_in(snapshot.partitions_by_table())
        .map(|table_partitions| table_partitions.unassigned_days.dates());
    if keeps_rows && unassigned.is_some_and(|mut dates| dates.next().is_some()) {
        let message = format!(
            "nothing was changed: some days of table {name:?} are stored by no team, and would be left out of it \
             permanently; `overlay doctor` lists them and the remedy"
        );
        return Err(node.fail(Reason::InvalidTableRequest, message));
    }
    Ok(Arc::new(catalog.with_adopted(name, version, author)))
}
