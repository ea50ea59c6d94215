//! The DataFusion table provider. It prunes partitions, accepts pushed-down filters, projections and limits, and
//! creates the plan's leaf.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DFSchema, ToDFSchema};
use datafusion::datasource::DefaultTableSource;
use datafusion::error::Result;
use datafusion::execution::context::ExecutionProps;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableScan, TableType};
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt, create_physical_expr};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::{BoxFuture, ready};
use overlay_cluster::routing::TableId;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_engine::exchange::leaf_reader::{LeafSpec, QueryContext};
use overlay_engine::execution::estimate::{LeafFilter, estimate_matching_rows};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::message::{ScanPath, ZoneScan};
use overlay_engine::range_predicate::RangePredicate;
use overlay_engine::scan::predicate;
use overlay_engine::storage::statistics::PartitionBounds;
use overlay_engine::summary::may_have_frequent_rows;
use overlay_engine::wire_predicate::{self, WirePredicate};
use overlay_sql::time_ranges::to_time_ranges;
use overlay_sql::walk::Walk;

use crate::tables::string_in_list::to_in_list;

/// The function that, as a condition of a scan, omits the table's [lost](PinnedTable::lost) partitions.
pub const SKIP_LOST: &str = "skip_lost";

/// A table as seen by one query.
#[derive(Debug)]
pub struct OverlayTable {
    context: Arc<QueryContext>,
    table_id: TableId,
    pinned: PinnedTable,
    schema: SchemaRef,
    df_schema: DFSchema,
    /// The id for the next leaf. All tables of the query share this counter.
    next_leaf_id: Arc<AtomicU32>,
}

/// Returns the provider of the table that `scan` reads, if it is a `T`.
pub(crate) fn scanned_provider<T: TableProvider>(scan: &TableScan) -> Option<&T> {
    scan.source.as_ref().downcast_ref::<DefaultTableSource>()?.table_provider.as_ref().downcast_ref()
}

impl OverlayTable {
    /// Creates a table over the partitions that the query has pinned.
    pub fn try_new(
        context: &Arc<QueryContext>,
        table_id: TableId,
        pinned: &PinnedTable,
        next_leaf_id: &Arc<AtomicU32>,
    ) -> Result<OverlayTable> {
        let schema = Arc::clone(pinned.schema.arrow());
        let df_schema = Arc::clone(&schema).to_dfschema()?;
        let context = Arc::clone(context);
        let next_leaf_id = Arc::clone(next_leaf_id);
        Ok(OverlayTable { context, table_id, pinned: pinned.clone(), schema, df_schema, next_leaf_id })
    }

    /// Returns the version of the table that the query has pinned.
    pub fn pinned(&self) -> &PinnedTable {
        &self.pinned
    }

    pub(super) fn context(&self) -> &Arc<QueryContext> {
        &self.context
    }

    /// Returns whether every node can evaluate the filter: it depends only on the current row and can be serialized.
    pub(crate) fn is_pushable(&self, filter: &Expr) -> bool {
        let needs_context = |expr: &Expr| {
            matches!(
                expr,
                Expr::ScalarSubquery(_)
                    | Expr::InSubquery(_)
                    | Expr::Exists(_)
                    | Expr::SetComparison(_)
                    | Expr::OuterReferenceColumn(..)
                    | Expr::Placeholder(_)
                    | Expr::ScalarVariable(..)
                    | Expr::AggregateFunction(_)
                    | Expr::WindowFunction(_)
            )
        };
        let is_row_wise = !filter.is_volatile() && !filter.exists(|expr| Ok(needs_context(expr))).unwrap_or(true);
        is_row_wise && self.is_serializable(filter)
    }

    pub(crate) fn to_physical(&self, filter: &Expr) -> Result<Arc<dyn PhysicalExpr>> {
        // The optimizer passes qualified names such as `observations.utc`, but the table's schema has only `utc`.
        let filter = &self.with_time_ranges(unnormalize_col(filter.clone()))?;
        create_physical_expr(filter, &self.df_schema, &ExecutionProps::new(), &PhysicalPlanningContext::default())
    }

    fn with_time_ranges(&self, filter: Expr) -> Result<Expr> {
        if self.context.scan_path == ScanPath::Reference { Ok(filter) } else { to_time_ranges(filter, &self.df_schema) }
    }

    fn is_serializable(&self, filter: &Expr) -> bool {
        let Ok(physical) = self.to_physical(filter) else { return false };
        wire_predicate::encode(&physical)
            .and_then(|bytes| wire_predicate::decode(&bytes, &self.context.relay.functions, &self.schema))
            .is_ok()
    }

    /// Estimates the number of rows that a scan returns. Returns `None` if no row counts are available.
    pub fn estimate_scan_rows(&self, filters: &[Expr], fetch: Option<usize>) -> Result<Option<f64>> {
        let filters = filters.iter().map(|filter| self.to_physical(filter)).collect::<Result<Vec<_>>>()?;
        let leaf_filter = LeafFilter::new(&filters, &self.schema);
        let rows = estimate_matching_rows(&self.pinned.partitions, &leaf_filter, &self.pinned.schema);
        Ok(rows.map(|rows| fetch.map_or(rows, |fetch| rows.min(fetch as f64))))
    }

    /// Returns whether the query may use data that is derived from the rows, such as summaries.
    pub fn may_use_summaries(&self) -> bool {
        self.context.scan_path == ScanPath::Any
    }

    /// Returns the number of rows in a partition, or 0 if they are known to be too far apart for summaries of hours.
    pub fn frequent_rows(&self, partition: &PinnedPartition) -> u64 {
        let Some(stats) = &partition.stats else { return 0 };
        let is_frequent = may_have_frequent_rows(stats, &self.pinned.schema)
            && !self.context.relay.summaries.is_sparse(partition.id, stats.rows);
        if is_frequent { stats.rows } else { 0 }
    }

    /// Creates the leaf of [`TableProvider::scan`].
    pub(crate) fn leaf(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<OverlayScanExec> {
        let skips_lost = filters.iter().any(is_skip_lost);
        let filters = filters
            .iter()
            .filter(|filter| !is_skip_lost(filter))
            .map(|filter| state.create_physical_expr(self.with_time_ranges(filter.clone())?, &self.df_schema))
            .collect::<Result<Vec<_>>>()?;
        let predicate = conjunction_opt(filters.iter().map(|filter| {
            let list = to_in_list(filter, &self.pinned.partitions, &self.schema);
            list.filter(|_| self.context.scan_path != ScanPath::Reference).unwrap_or_else(|| Arc::clone(filter))
        }));
        let projection = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let (mut partitions, mut pruned) = self.prune(&self.pinned.partitions, predicate.as_ref());
        if skips_lost {
            pruned.extend(partitions.extract_if(.., |partition| self.pinned.lost.contains(&partition.id)));
        }
        let schema = Arc::new(self.schema.project(&projection)?);
        let scan = ZoneScan {
            table: self.pinned.schema.clone(),
            leaf: self.next_leaf_id.fetch_add(1, Ordering::Relaxed),
            projection,
            predicate: WirePredicate::from_expression(predicate.as_ref(), &self.schema)?,
            stage: None,
            scan_path: self.context.scan_path,
            needs_only_latest: false,
        };
        let leaf = scan.leaf;
        let limit = limit.map(|limit| limit as u64);
        let spec = LeafSpec { scan: Arc::new(scan), table_id: self.table_id, partitions, schema, limit };
        if !self.pinned.unassigned_days.is_empty() {
            let (unassigned, _) = self.prune(&self.pinned.unassigned_days, conjunction_opt(filters).as_ref());
            self.context
                .coverage
                .record_unassigned_days(leaf, unassigned.iter().map(|partition| partition.id.date).collect());
        }
        let pruned = pruned.into_iter().map(|partition| partition.id).collect();
        Ok(OverlayScanExec::new(Arc::clone(&self.context), spec, predicate, pruned))
    }

    /// Splits partitions into those that may match and those that cannot.
    fn prune(
        &self,
        partitions: &[PinnedPartition],
        predicate: Option<&Arc<dyn PhysicalExpr>>,
    ) -> (Vec<PinnedPartition>, Vec<PinnedPartition>) {
        let candidates = partitions.iter();
        let Some(predicate) = predicate else { return (candidates.cloned().collect(), Vec::new()) };
        let ranges = RangePredicate::from_expr(predicate, &self.schema);
        if let Some(ranges) = ranges.filter(|_| self.context.scan_path != ScanPath::Reference) {
            return candidates.cloned().partition(|partition| ranges.may_match_partition(partition));
        }
        let partitions = candidates.clone().map(|partition| partition.stats.as_ref()).collect();
        let bounds = PartitionBounds { schema: &self.schema, partitions };
        let pruning = predicate::build_pruning_predicate(predicate, &self.schema);
        let may_match = predicate::prune(pruning.as_ref(), &bounds);
        let (retained, pruned): (Vec<_>, Vec<_>) = candidates.zip(may_match).partition(|(_, may_match)| *may_match);
        let to_partitions =
            |list: Vec<(&PinnedPartition, bool)>| list.into_iter().map(|(partition, _)| partition.clone()).collect();
        (to_partitions(retained), to_partitions(pruned))
    }
}

fn is_skip_lost(filter: &Expr) -> bool {
    matches!(filter, Expr::ScalarFunction(call) if call.name() == SKIP_LOST)
}

impl TableProvider for OverlayTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        use TableProviderFilterPushDown::{Exact, Unsupported};
        Ok(filters.iter().map(|filter| if self.is_pushable(filter) { Exact } else { Unsupported }).collect())
    }

    // See the crate root for why this is not an `async fn`.
    fn scan<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'f, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(ready(self.leaf(state, projection, filters, limit).map(|leaf| Arc::new(leaf) as _)))
    }
}
