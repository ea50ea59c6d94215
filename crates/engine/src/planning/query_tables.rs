//! The tables that a query can refer to.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, TableScan, TableSource};
use overlay_cluster::routing::TableId;
use overlay_sql::NamedSchema;
use overlay_sql::walk::PlanWalk;

use super::series_view::with_series_view;
use super::table::OverlayTable;
use crate::exchange::leaf_reader::QueryContext;

/// The tables of one query, ordered by id, and the stored views, which only its names and schemas include.
pub struct QueryTables(Vec<QueryTable>, Vec<NamedSchema>);

/// A table of one query.
pub struct QueryTable {
    pub name: Arc<str>,
    pub table: Arc<OverlayTable>,
    table_id: TableId,
}

impl QueryTable {
    /// Returns the name and the schema.
    pub fn named_schema(&self) -> NamedSchema {
        (Arc::clone(&self.name), self.table.pinned().schema.clone())
    }

    /// Returns the table as a source for logical plans.
    pub fn source(&self) -> Arc<dyn TableSource> {
        provider_as_source(Arc::clone(&self.table) as Arc<dyn TableProvider>)
    }
}

/// Returns whether `scan` reads a stored table, as opposed to a description or a generated series that has the
/// same name.
pub fn reads_stored_table(scan: &TableScan) -> bool {
    let provider = source_as_provider(&scan.source);
    provider.is_ok_and(|provider| provider.as_ref().downcast_ref::<OverlayTable>().is_some())
}

impl QueryTables {
    /// Creates the tables over the partitions that the query is pinned to.
    pub fn try_new(context: &Arc<QueryContext>) -> Result<QueryTables> {
        let next_leaf_id = Arc::new(AtomicU32::new(0));
        let views = context.tables.iter().filter(|pinned| pinned.schema.is_view());
        let views = views.map(|view| (Arc::clone(&view.name), view.schema.clone())).collect();
        let stored =
            TableId::enumerate(&context.tables).filter(|(_, pinned)| !pinned.is_hidden() && !pinned.schema.is_view());
        let tables = stored.map(|(table_id, pinned)| {
            let table = Arc::new(OverlayTable::try_new(context, table_id, pinned, &next_leaf_id)?);
            Ok(QueryTable { name: Arc::clone(&pinned.name), table, table_id })
        });
        Ok(QueryTables(tables.collect::<Result<_>>()?, views))
    }

    /// Returns an iterator over the tables.
    pub fn iter(&self) -> impl Iterator<Item = &QueryTable> {
        self.0.iter()
    }

    /// Returns the names of the tables and stored views.
    pub fn names(&self) -> Vec<String> {
        self.schemas().iter().map(|(name, _)| name.to_string()).collect()
    }

    /// Returns the name and schema of each table and stored view.
    pub fn schemas(&self) -> Vec<NamedSchema> {
        self.0.iter().map(QueryTable::named_schema).chain(self.1.iter().cloned()).collect()
    }

    /// Returns the table with this id.
    pub fn by_id(&self, table_id: TableId) -> Option<&QueryTable> {
        self.0.iter().find(|table| table.table_id == table_id)
    }

    /// Returns the table that a plan refers to by `name`.
    pub fn by_name(&self, name: &TableReference) -> Option<&QueryTable> {
        self.0.iter().find(|table| *table.name == *name.table())
    }

    /// Estimates the total number of rows that the scans of `plan` return. Returns `None` if statistics are missing.
    pub fn estimate_scanned_rows(&self, plan: &LogicalPlan) -> Option<f64> {
        let mut total_rows = Some(0.0);
        let walk = plan.apply_deep(|node| {
            let LogicalPlan::TableScan(scan) = node else { return Ok(TreeNodeRecursion::Continue) };
            let rows = match self.by_name(&scan.table_name).filter(|_| reads_stored_table(scan)) {
                Some(entry) => Some(entry.table.estimate_scan_rows(&scan.filters, scan.fetch)),
                None => with_series_view(scan, |view| {
                    view.table.estimate_scan_rows(&view.table_filters(&scan.filters)?, None)
                }),
            };
            if let Some(rows) = rows {
                total_rows = total_rows.zip(rows?).map(|(total, rows)| total + rows);
            }
            Ok(TreeNodeRecursion::Continue)
        });
        walk.ok().and(total_rows)
    }
}
