//! Optimised logical plans of SQL that was asked before, so that asking again costs neither parsing nor optimising.
//!
//! A plan is kept by the statement's text and the limit put on it. What it knows of the data is the table's schema,
//! which is one for all queries of a process; partitions, their statistics and holders come in with the table, which
//! each query puts into its own copy ([`over`]). So a kept plan is as right for the next manifest as for the one it was
//! made over. What depends on the moment of asking, as `now()`, is folded into a plan while it is optimised: such plans
//! are not kept.
//!
//! Bounded: [`PLANS_MAX`] plans of texts of [`SQL_KEPT_MAX`] bytes, and [`PLANS_BYTES_MAX`] for all; the one that was
//! not asked for longest goes first.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::TableReference;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::builder::LogicalTableSource;
use datafusion::logical_expr::{Expr, LogicalPlan, TableSource, Volatility};
use overlay_core::time_zone::TimeZone;
use parking_lot::Mutex;

use super::query_tables::{QueryTable, QueryTables, reads_observations};
use crate::storage::cache_metrics::{CacheFigures, Lookups};

/// Plans that are kept. More serve more different statements; each takes some ten kilobytes, seldom more.
pub const PLANS_MAX: usize = 128;

/// The longest text whose plan is kept, in bytes. A list of ten thousand literals takes megabytes as a plan, and is
/// seldom asked twice.
const SQL_KEPT_MAX: usize = 4 << 10;

/// What kept plans may take together. A short text can make a large plan: a query of WITH is copied wherever it is
/// named.
pub const PLANS_BYTES_MAX: usize = 16 << 20;

/// What a node or an expression of a plan counts as: itself, and names that it holds.
const NODE_BYTES: usize = 512;

/// Which of the rows are wanted, and how.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowSelection {
    pub limit: Option<u64>,
    /// See [`super::deterministic_order`].
    pub fixed_order: bool,
    /// The session time zone.
    pub time_zone: TimeZone,
    /// No rows, and a column for each parameter: see [`super::parameter_types::describe`].
    pub parameters_only: bool,
}

/// What a plan is kept under.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanKey {
    pub sql: String,
    pub wanted: RowSelection,
}

#[derive(Debug)]
struct CachedPlan {
    key: PlanKey,
    plan: LogicalPlan,
    bytes: usize,
}

/// The plans of one process, those asked last at the end.
#[derive(Debug, Default)]
pub struct PlanCache {
    plans: Mutex<VecDeque<CachedPlan>>,
    lookups: Lookups,
}

impl PlanCache {
    /// The plan over these tables, if it is kept.
    pub fn get(&self, asked: &PlanKey, tables: &QueryTables) -> Option<LogicalPlan> {
        let source = |name: &TableReference| tables.named(name).map(QueryTable::source);
        let plan = self.find(asked).and_then(|kept| over(kept, source).ok());
        match plan {
            Some(_) => self.lookups.hit(),
            None => self.lookups.miss(),
        }
        plan
    }

    fn find(&self, asked: &PlanKey) -> Option<LogicalPlan> {
        let mut plans = self.plans.lock();
        let place = plans.iter().position(|kept| kept.key == *asked)?;
        let found = plans.remove(place)?;
        let plan = found.plan.clone();
        plans.push_back(found);
        Some(plan)
    }

    /// Keeps a plan that was optimised, if it may be kept; `before` is the same before that.
    pub fn keep(&self, asked: PlanKey, before: &LogicalPlan, optimised: &LogicalPlan, schema: &SchemaRef) {
        if asked.sql.len() > SQL_KEPT_MAX || !is_repeatable(before) {
            return;
        }
        // A table without data: nothing of the query that the plan was made for stays behind.
        let empty: Arc<dyn TableSource> = Arc::new(LogicalTableSource::new(Arc::clone(schema)));
        let Ok(plan) = over(optimised.clone(), |_| Some(Arc::clone(&empty))) else { return };
        let bytes = bytes_of(&plan) + asked.sql.len();
        if bytes > PLANS_BYTES_MAX {
            return;
        }
        let mut plans = self.plans.lock();
        plans.retain(|kept| kept.key != asked);
        while plans.len() >= PLANS_MAX || total(&plans) + bytes > PLANS_BYTES_MAX {
            plans.pop_front();
        }
        plans.push_back(CachedPlan { key: asked, plan, bytes });
    }

    /// How it is used, and about how many bytes the plans take.
    pub fn figures(&self) -> CacheFigures {
        let plans = self.plans.lock();
        self.lookups.figures(plans.len() as u64, total(&plans) as u64)
    }
}

fn total(plans: &VecDeque<CachedPlan>) -> usize {
    plans.iter().map(|kept| kept.bytes).sum()
}

/// About what a plan takes: its nodes and expressions, and the texts that were written into it or computed while
/// planning.
fn bytes_of(plan: &LogicalPlan) -> usize {
    let mut bytes = 0;
    let walk = plan.apply_with_subqueries(|node| {
        bytes += NODE_BYTES;
        node.apply_expressions(|expr| {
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

/// The plan with every scan reading from what is now the table of that name.
fn over(plan: LogicalPlan, table: impl Fn(&TableReference) -> Option<Arc<dyn TableSource>>) -> Result<LogicalPlan> {
    let replaced = plan.transform_up_with_subqueries(|node| {
        Ok(match node {
            LogicalPlan::TableScan(mut scan) => {
                let unknown = || DataFusionError::Plan(format!("there is no table {}", scan.table_name));
                scan.source = table(&scan.table_name).ok_or_else(unknown)?;
                Transformed::yes(LogicalPlan::TableScan(scan))
            }
            other => Transformed::no(other),
        })
    });
    Ok(replaced?.data)
}

/// Whether every scan can be had again by the name of its table.
fn reads_only_observations(plan: &LogicalPlan) -> bool {
    let mut only = true;
    let walk = plan.apply_with_subqueries(|node| {
        only &= !matches!(node, LogicalPlan::TableScan(scan) if !reads_observations(scan));
        Ok(if only { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    walk.is_ok() && only
}

/// Whether the answer of a plan that is not optimised yet depends on the data alone.
pub fn is_repeatable(plan: &LogicalPlan) -> bool {
    is_timeless(plan)
        && reads_only_observations(plan)
        && !matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_))
}

/// Whether every function gives the same for the same arguments whenever it is asked.
fn is_timeless(plan: &LogicalPlan) -> bool {
    let mut timeless = true;
    let walk = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                if let Expr::ScalarFunction(function) = expr {
                    timeless &= function.func.signature().volatility == Volatility::Immutable;
                }
                Ok(if timeless { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
            })
        })
    });
    walk.is_ok() && timeless
}
