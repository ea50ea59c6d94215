//! The tables that a query can name, one for each data set.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, TableScan, TableSource};
use overlay_cluster::routing::DatasetId;

use super::table::OverlayTable;
use crate::exchange::leaf_reader::QueryContext;

/// The tables of one query, in the order of their data sets.
pub struct QueryTables(Vec<QueryTable>);

/// One of them.
pub struct QueryTable {
    pub name: Arc<str>,
    pub table: Arc<OverlayTable>,
    dataset: DatasetId,
}

impl QueryTable {
    /// As plans refer to it.
    pub fn source(&self) -> Arc<dyn TableSource> {
        provider_as_source(Arc::clone(&self.table) as Arc<dyn TableProvider>)
    }
}

/// Whether a scan reads one of them, and not what only has its name: a description, the hours of a day.
pub fn reads_observations(scan: &TableScan) -> bool {
    let provider = source_as_provider(&scan.source);
    provider.is_ok_and(|provider| provider.as_ref().downcast_ref::<OverlayTable>().is_some())
}

impl QueryTables {
    /// Over the partitions that the query is pinned to.
    pub fn try_new(context: &Arc<QueryContext>) -> Result<QueryTables> {
        let leaves = Arc::new(AtomicU32::new(0));
        let tables =
            DatasetId::each(&context.tables).filter(|(_, pinned)| !pinned.is_hidden()).map(|(dataset, pinned)| {
                let table = Arc::new(OverlayTable::try_new(context, dataset, pinned, &leaves)?);
                Ok(QueryTable { name: Arc::clone(&pinned.name), table, dataset })
            });
        Ok(QueryTables(tables.collect::<Result<_>>()?))
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = &QueryTable> {
        self.0.iter()
    }

    /// What they are called.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().map(|table| table.name.to_string()).collect()
    }

    /// That of the data set.
    pub fn of(&self, dataset: DatasetId) -> Option<&QueryTable> {
        self.0.iter().find(|table| table.dataset == dataset)
    }

    /// That of the name in a plan.
    pub fn named(&self, name: &TableReference) -> Option<&QueryTable> {
        self.0.iter().find(|table| *table.name == *name.table())
    }

    /// The rows that all scans of a plan will give together, at a guess; `None` where nobody has counted.
    pub fn rows_expected(&self, plan: &LogicalPlan) -> Option<f64> {
        let mut expected = Some(0.0);
        let walk = plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(scan) = node
                && reads_observations(scan)
            {
                let rows = self.named(&scan.table_name).map(|named| named.table.rows_expected(scan)).transpose()?;
                expected = expected.zip(rows.flatten()).map(|(before, rows)| before + rows);
            }
            Ok(TreeNodeRecursion::Continue)
        });
        walk.ok().and(expected)
    }
}
