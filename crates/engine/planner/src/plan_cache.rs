//! An LRU cache of optimized logical plans, so that repeated SQL is not planned and optimized again.
//!
//! The key is the statement's text and its options, such as the limit. A plan depends only on the schemas of its
//! tables, which are compared on every hit. Partitions, statistics and replicas come from the table provider, which
//! each query binds to its own copy of the plan (`bind_tables`). A cached plan therefore stays valid when the manifest
//! changes. The query of a stored view is a part of its schema.
//!
//! A plan that reads built-in views also depends on their definitions, on the tables that could shadow them, and on the
//! caller's grants, so those are compared too. Only such a plan may call `now()`; see `statement_time`. A plan is not
//! cached if one of its stored views reads a table that is hidden from the statement.
//!
//! The cache holds at most [`PLANS_MAX`] plans and [`PLANS_BYTES_MAX`] bytes, for statements of up to
//! [`CACHED_SQL_BYTES_MAX`] bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::datasource::provider_as_source;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::builder::LogicalTableSource;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan, TableSource};
use overlay_core::api::request::Dialect;
use overlay_core::time_zone::TimeZone;
use overlay_engine::storage::cache_metrics::{CacheMetrics, LookupCounters};
use overlay_sql::NamedSchema;
use overlay_sql::walk::{PlanWalk, Walk, any_expr, any_node};
use parking_lot::Mutex;

use crate::statement_time::{self, may_vary};
use crate::tables::query_tables::{Namespace, QueryTable, QueryTables, reads_stored_table};
use crate::tables::series_view::reads_series_view;
use crate::views::built_in::{self, ViewCall};
use crate::views::stored::ReadViews;

/// The maximum number of cached plans. A plan typically takes a few tens of kilobytes.
pub const PLANS_MAX: usize = 128;

/// The maximum length in bytes of a statement whose plan is cached. A list of ten thousand literals takes megabytes as
/// a plan and is rarely repeated.
pub(crate) const CACHED_SQL_BYTES_MAX: usize = 4 << 10;

/// The maximum total size of the cached plans. A short statement can have a large plan, because a WITH query is copied
/// at each reference.
pub const PLANS_BYTES_MAX: usize = 16 << 20;

/// The estimated size of one plan node or expression, including its names.
const NODE_BYTES: usize = 512;

/// The options that determine which rows a query returns and in which form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowSelection {
    /// The maximum number of rows to return.
    pub limit: Option<u64>,
    /// Whether to sort the result deterministically. See [`overlay_sql::deterministic_order`].
    pub fixed_order: bool,
    /// The session time zone.
    pub time_zone: TimeZone,
    /// Whether to return no rows and one column per parameter. See [`overlay_sql::parameter_types::describe`].
    pub parameters_only: bool,
    pub dialect: Dialect,
}

/// The key of a cached plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanKey {
    pub sql: String,
    pub selection: RowSelection,
}

#[derive(Debug)]
struct CachedPlan {
    key: PlanKey,
    /// The tables and views that the statement reads, including those that the optimizer has removed from the plan.
    tables: Vec<NamedSchema>,
    built_in: Vec<ViewCall>,
    /// `None` without built-in views.
    namespace: Option<Namespace>,
    plan: LogicalPlan,
    is_repeatable: bool,
    bytes: usize,
}

/// An optimized plan for one query.
pub(crate) struct BoundPlan {
    pub plan: LogicalPlan,
    /// See [`is_repeatable`].
    pub is_repeatable: bool,
}

impl CachedPlan {
    /// Returns the plan for a query of `tables` in `session`, or `None` if it is not valid for them.
    fn bind(&self, tables: &QueryTables, session: &SessionState) -> Option<BoundPlan> {
        let schemas = tables.schemas();
        let has_same_names = self.namespace.as_ref().is_none_or(|namespace| *namespace == tables.namespace());
        if !has_same_names || !self.tables.iter().all(|table| schemas.contains(table)) {
            return None;
        }
        let views = built_in::recreate(&self.built_in, tables, session)?;
        let bound = bind_tables(self.plan.clone(), |scan| {
            let name = scan.table_name.table();
            match views.iter().find(|(view, _)| view == name) {
                Some((_, view)) => Some(provider_as_source(Arc::clone(view))),
                None => tables.visible_or_hidden(name).map(QueryTable::source),
            }
        });
        let mut plan = bound.ok()?;
        if !self.is_repeatable {
            plan = statement_time::bind(plan, session).ok()?;
        }
        Some(BoundPlan { plan, is_repeatable: self.is_repeatable })
    }
}

/// The cached plans of one process, ordered from least to most recently used.
#[derive(Debug, Default)]
pub struct PlanCache {
    plans: Mutex<VecDeque<Arc<CachedPlan>>>,
    lookups: LookupCounters,
}

impl PlanCache {
    /// Returns the cached plan for `key`, bound to `tables` and to the time of `session`.
    pub(crate) fn get(&self, key: &PlanKey, tables: &QueryTables, session: &SessionState) -> Option<BoundPlan> {
        let plan = self.find(key).and_then(|cached| cached.bind(tables, session));
        match plan {
            Some(_) => self.lookups.record_hit(),
            None => self.lookups.record_miss(),
        }
        plan
    }

    fn find(&self, key: &PlanKey) -> Option<Arc<CachedPlan>> {
        let mut plans = self.plans.lock();
        let index = plans.iter().position(|cached| cached.key == *key)?;
        let entry = plans.remove(index)?;
        plans.push_back(Arc::clone(&entry));
        Some(entry)
    }

    /// Caches a plan for which [`is_cacheable`] holds. It must have been `optimized` without the time of the statement.
    pub(crate) fn insert(
        &self,
        key: PlanKey,
        unoptimized: &LogicalPlan,
        optimized: &LogicalPlan,
        tables: &QueryTables,
        views: ReadViews,
    ) {
        // Bind to an empty table, so that the cache retains no state of the current query.
        let empty = |scan: &TableScan| Some(Arc::new(LogicalTableSource::new(scan.source.schema())) as _);
        let Ok(plan) = bind_tables(optimized.clone(), empty) else { return };
        let mut read_tables = views.stored;
        let walk = unoptimized.apply_deep(|node| {
            if let LogicalPlan::TableScan(scan) = node {
                read_tables.extend(tables.by_name(&scan.table_name).map(QueryTable::named_schema));
            }
            Ok(TreeNodeRecursion::Continue)
        });
        let bytes = estimate_bytes(&plan) + key.sql.len();
        if walk.is_err() || bytes > PLANS_BYTES_MAX {
            return;
        }
        let built_in = views.built_in;
        let namespace = if built_in.is_empty() { None } else { Some(tables.namespace()) };
        let is_repeatable = is_repeatable(unoptimized);
        let mut plans = self.plans.lock();
        plans.retain(|cached| cached.key != key);
        while plans.len() >= PLANS_MAX || total_bytes(&plans) + bytes > PLANS_BYTES_MAX {
            plans.pop_front();
        }
        plans.push_back(Arc::new(CachedPlan {
            key,
            tables: read_tables,
            built_in,
            namespace,
            plan,
            is_repeatable,
            bytes,
        }));
    }

    /// Counts a query that was planned from a template as a hit.
    pub(crate) fn record_hit(&self) {
        self.lookups.record_hit();
    }

    /// Returns the cache's usage metrics and approximate size in bytes.
    pub fn metrics(&self) -> CacheMetrics {
        let plans = self.plans.lock();
        self.lookups.metrics(plans.len() as u64, total_bytes(&plans) as u64)
    }
}

/// Returns whether the plan of a statement that reads `views` may be cached.
pub(crate) fn is_cacheable(key: &PlanKey, unoptimized: &LogicalPlan, views: &ReadViews) -> bool {
    if key.sql.len() > CACHED_SQL_BYTES_MAX || views.has_hidden {
        return false;
    }
    if is_repeatable(unoptimized) {
        return true;
    }
    !views.built_in.is_empty() && reads_only_stored_tables(unoptimized) && statement_time::can_defer(unoptimized)
}

fn total_bytes(plans: &VecDeque<Arc<CachedPlan>>) -> usize {
    plans.iter().map(|cached| cached.bytes).sum()
}

/// Estimates the size of a plan from its nodes, its expressions and its literals, including those computed during
/// planning.
pub(crate) fn estimate_bytes(plan: &LogicalPlan) -> usize {
    let mut bytes = 0;
    let walk = plan.apply_deep(|node| {
        bytes += NODE_BYTES;
        node.apply_exprs(|expr| {
            expr.apply(|expr| {
                bytes += NODE_BYTES;
                if let Expr::Literal(value, _) = expr {
                    bytes += value.size();
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    if walk.is_ok() { bytes } else { usize::MAX }
}

/// Rebinds every scan in `plan` to the source that `source_for` returns for it.
fn bind_tables(
    plan: LogicalPlan,
    source_for: impl Fn(&TableScan) -> Option<Arc<dyn TableSource>>,
) -> Result<LogicalPlan> {
    let rebound = plan.transform_up_deep(|node| {
        Ok(match node {
            LogicalPlan::TableScan(mut scan) => {
                let unknown = || DataFusionError::Plan(format!("table {} does not exist", scan.table_name));
                scan.source = source_for(&scan).ok_or_else(unknown)?;
                Transformed::yes(LogicalPlan::TableScan(scan))
            }
            other => Transformed::no(other),
        })
    });
    Ok(rebound?.data)
}

/// Returns whether every scan reads a stored table, directly or through a view.
fn reads_only_stored_tables(plan: &LogicalPlan) -> bool {
    let reads_other = |node: &LogicalPlan| {
        Ok(matches!(node, LogicalPlan::TableScan(scan) if !reads_stored_table(scan) && !reads_series_view(scan)))
    };
    !any_node(plan, reads_other).unwrap_or(true)
}

/// Returns whether the result of an unoptimized plan depends only on the data.
pub fn is_repeatable(plan: &LogicalPlan) -> bool {
    is_immutable(plan)
        && reads_only_stored_tables(plan)
        && !matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_))
}

/// Returns whether every scalar function in `plan` is immutable.
fn is_immutable(plan: &LogicalPlan) -> bool {
    !any_node(plan, |node| any_expr(node, may_vary)).unwrap_or(true)
}
