//! Plans a view that reduces each series of a table, such as hours to days.
//!
//! Conditions on the view are translated to the table, so that only the series and the time range in question are read.
//! The translation may be weaker than the condition, which is therefore applied to the view's rows too.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue, ToDFSchema, internal_datafusion_err};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown, TableScan, TableType, ident, lit,
};
use datafusion::physical_expr::create_physical_expr;
use datafusion::physical_plan::ExecutionPlan;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::stats::unix_seconds;
use overlay_core::table::ColumnDef;
use overlay_sql::time_ranges::{IN_LIST_LEN_MAX, to_time_ranges};
use overlay_sql::walk::{Walk, any_node};

use super::table::OverlayTable;
use crate::series::reduction::{Reducer, SeriesReduction};

/// The definition of such a view. The view and the table must have a time column. Expressions are not coerced.
#[derive(Debug)]
pub struct SeriesView {
    /// The columns of the table that identify a series.
    pub keys: Vec<&'static str>,
    /// The columns of the view that `reducer` does not compute, as expressions over a row of the table.
    pub copied: Vec<(&'static str, Expr)>,
    pub arguments: Vec<Expr>,
    pub reducer: Arc<dyn Reducer>,
    /// The greatest distance between the time of a row of the view and that of a row it depends on, in seconds.
    pub margin_s: i64,
}

/// A [`SeriesView`] of one query's table.
#[derive(Debug)]
pub(super) struct SeriesViewProvider {
    pub definition: SeriesView,
    pub schema: TableSchema,
    pub table: Arc<OverlayTable>,
}

/// Applies `inspect` to the view that `scan` reads, if it reads one.
pub(super) fn with_series_view<T>(scan: &TableScan, inspect: impl FnOnce(&SeriesViewProvider) -> T) -> Option<T> {
    source_as_provider(&scan.source).ok()?.as_ref().downcast_ref().map(inspect)
}

/// Returns whether `scan` reads a [`SeriesView`].
pub(super) fn reads_series_view(scan: &TableScan) -> bool {
    with_series_view(scan, |_| ()).is_some()
}

/// Returns whether a plan or one of its subqueries reads a [`SeriesView`].
pub(super) fn has_series_view(plan: &LogicalPlan) -> bool {
    any_node(plan, |node| Ok(matches!(node, LogicalPlan::TableScan(scan) if reads_series_view(scan)))).unwrap_or(true)
}

fn time_column(schema: &TableSchema) -> Option<&ColumnDef> {
    Some(&schema.columns[schema.time_column()?])
}

impl SeriesViewProvider {
    /// Returns conditions that keep all rows of the table on which the view's matching rows depend.
    pub fn table_filters(&self, filters: &[Expr]) -> Result<Vec<Expr>> {
        let columns = self.schema().to_dfschema()?;
        let mut translated = Vec::new();
        for filter in filters {
            translated.extend(self.translate(&to_time_ranges(unnormalize_col(filter.clone()), &columns)?));
        }
        Ok(translated)
    }

    fn translate(&self, filter: &Expr) -> Option<Expr> {
        self.series_condition(filter).or_else(|| match filter {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                self.translate(left).into_iter().chain(self.translate(right)).reduce(Expr::and)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                Some(self.translate(left)?.or(self.translate(right)?))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => self.time_condition(left, *op, right),
            Expr::InList(list) if !list.negated && list.list.len() <= IN_LIST_LEN_MAX => {
                let ranges = list.list.iter().map(|time| self.time_condition(&list.expr, Operator::Eq, time));
                disjunction(ranges.collect::<Option<Vec<_>>>()?)
            }
            _ => None,
        })
    }

    /// Translates a condition that keeps or removes whole series.
    fn series_condition(&self, filter: &Expr) -> Option<Expr> {
        let key = |name: &str| {
            self.copied(name)
                .filter(|expr| expr.try_as_col().is_some_and(|key| self.definition.keys.contains(&key.name())))
        };
        if !filter.column_refs().iter().all(|column| key(&column.name).is_some()) {
            return None;
        }
        let substituted = filter.clone().transform_up(|expr| {
            let key = expr.try_as_col().and_then(|column| key(&column.name)).cloned();
            Ok(key.map_or(Transformed::no(expr), Transformed::yes))
        });
        substituted.data().ok().filter(|condition| self.table.is_pushable(condition))
    }

    /// Translates a comparison of the view's time with a constant.
    fn time_condition(&self, column: &Expr, op: Operator, constant: &Expr) -> Option<Expr> {
        let view_time = time_column(&self.schema)?;
        let table_time = time_column(&self.table.pinned().schema)?;
        column.try_as_col().filter(|column| column.name == view_time.name)?;
        let constant = constant.as_literal()?.to_array().ok()?;
        let seconds = unix_seconds(ordered::keys(&constant)?.iter().next()??, constant.data_type());
        let shifted = |offset: i64| {
            let time = ScalarValue::TimestampSecond(Some(seconds.checked_add(offset)?), Some("UTC".into()));
            time.cast_to(&table_time.data_type).ok().map(lit)
        };
        let from = ident(&table_time.name).gt_eq(shifted(-self.definition.margin_s)?);
        let to = ident(&table_time.name).lt_eq(shifted(self.definition.margin_s)?);
        match op {
            Operator::Eq => Some(from.and(to)),
            Operator::Gt | Operator::GtEq => Some(from),
            Operator::Lt | Operator::LtEq => Some(to),
            _ => None,
        }
    }

    fn copied(&self, column: &str) -> Option<&Expr> {
        self.definition.copied.iter().find_map(|(name, expr)| (*name == column).then_some(expr))
    }
}

#[async_trait]
impl TableProvider for SeriesViewProvider {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.schema.arrow())
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let SeriesView { keys, arguments, reducer, .. } = &self.definition;
        let table = &self.table.pinned().schema;
        let time = time_column(table).ok_or_else(|| internal_datafusion_err!("the table has no time column"))?;
        let schema = datafusion::common::project_schema(self.schema.arrow(), projection)?;
        let copied: Vec<_> = schema.fields().iter().map(|field| self.copied(field.name())).collect();

        let used = arguments.iter().chain(copied.iter().flatten().copied()).flat_map(Expr::column_refs);
        let used = used.map(|column| column.name()).chain(keys.iter().copied()).chain([time.name.as_str()]);
        let used = used.map(|name| table.arrow().index_of(name)).collect::<Result<BTreeSet<_>, _>>()?;
        let leaf = self.table.scan(state, Some(&Vec::from_iter(used)), &self.table_filters(filters)?, None).await?;

        let input = leaf.schema().to_dfschema()?;
        let physical = |expr| create_physical_expr(expr, &input, state.execution_props(), &Default::default());
        let reduction = SeriesReduction {
            reducer: Arc::clone(reducer),
            time: input.inner().index_of(&time.name)?,
            arguments: arguments.iter().map(physical).collect::<Result<_>>()?,
            copied: copied.into_iter().map(|expr| expr.map(physical).transpose()).collect::<Result<_>>()?,
            schema,
        };
        let keys = keys.iter().map(|key| input.inner().index_of(key)).collect::<Result<Vec<_>, _>>()?;
        Ok(reduction.into_plan(leaf, &keys, state.config().target_partitions()))
    }
}
