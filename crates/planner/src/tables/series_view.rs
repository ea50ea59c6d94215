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
use datafusion::common::{Column, Result, ScalarValue, ToDFSchema, internal_datafusion_err};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown, TableScan, TableType, ident, lit,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::{create_physical_expr, expressions};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::union::UnionExec;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::stats::unix_seconds;
use overlay_core::table::ColumnDef;
use overlay_engine::series::reduction::{LookupTarget, Normalizer, Reducer, SeriesReduction};
use overlay_sql::time_ranges::{IN_LIST_LEN_MAX, to_time_ranges};
use overlay_sql::walk::{Walk, any_node};

use crate::tables::provider::OverlayTable;
use crate::tables::string_in_list::matching_strings;

/// The name of the key of a table that has only one series.
const CONSTANT_KEY: &str = "only series";

/// The definition of such a view, or of a part of its rows. The view and the table must have a time column. Expressions
/// are not coerced.
#[derive(Debug)]
pub struct SeriesView {
    /// The columns of the table that identify a series. `copied` and `arguments` see them normalized, but a condition on
    /// the table does not, so an expression in `copied` must normalize them too.
    pub keys: Vec<(String, Option<Normalizer>)>,
    /// The column by which `reducer` divides a series further, if any.
    pub inner_key: Option<InnerKey>,
    /// The conditions on the rows of the table that the view reads.
    pub conditions: Vec<Expr>,
    /// The columns of the view that `reducer` does not compute, as expressions over a row of the table.
    pub copied: Vec<(&'static str, Expr)>,
    pub arguments: Vec<Expr>,
    pub reducer: Arc<dyn Reducer>,
    /// The greatest distance between the time of a row of the view and that of a row it depends on, in seconds.
    pub margin_s: i64,
    /// The seconds by which a row that it depends on may be earlier still.
    pub look_back_s: i64,
    /// The other tables that the expressions use. The functions that do so must be volatile.
    pub lookups: Vec<Lookup>,
}

/// A copied column of a view that is not a key, but whose conditions still limit the rows that are read.
#[derive(Debug)]
pub struct InnerKey {
    pub column: &'static str,
    /// The condition on `column` for the rows of the table on which any row of the view may depend. Apart from those, a
    /// row depends only on rows with its own value of `column`.
    pub companion: Option<Expr>,
}

/// A small table that is read completely before a view is computed. Coverage accounts for it as for any other.
#[derive(Debug, Clone)]
pub struct Lookup {
    pub table: Arc<OverlayTable>,
    /// The columns that `target` receives, as expressions over a row of `table`.
    pub columns: Vec<Expr>,
    pub target: Arc<dyn LookupTarget>,
}

/// A view of one query's table.
#[derive(Debug)]
pub(crate) struct SeriesViewProvider {
    pub parts: Vec<SeriesView>,
    pub schema: TableSchema,
    pub table: Arc<OverlayTable>,
}

impl SeriesView {
    fn copied(&self, column: &str) -> Option<&Expr> {
        self.copied.iter().find_map(|(name, expr)| (*name == column).then_some(expr))
    }
}

/// Applies `inspect` to the view that `scan` reads, if it reads one.
pub(crate) fn with_series_view<T>(scan: &TableScan, inspect: impl FnOnce(&SeriesViewProvider) -> T) -> Option<T> {
    source_as_provider(&scan.source).ok()?.as_ref().downcast_ref().map(inspect)
}

/// Returns whether `scan` reads a [`SeriesView`].
pub(crate) fn reads_series_view(scan: &TableScan) -> bool {
    with_series_view(scan, |_| ()).is_some()
}

/// Returns whether a plan or one of its subqueries reads a [`SeriesView`].
pub(crate) fn has_series_view(plan: &LogicalPlan) -> bool {
    any_node(plan, |node| Ok(matches!(node, LogicalPlan::TableScan(scan) if reads_series_view(scan)))).unwrap_or(true)
}

fn time_column(schema: &TableSchema) -> Option<&ColumnDef> {
    Some(&schema.columns[schema.time_column()?])
}

/// Scans the columns of `table` that `exprs` use.
async fn scan_columns(
    table: &OverlayTable,
    exprs: Vec<&Expr>,
    filters: &[Expr],
    state: &dyn Session,
) -> Result<Arc<dyn ExecutionPlan>> {
    let used = exprs.into_iter().flat_map(Expr::column_refs).map(|column| table.schema().index_of(column.name()));
    let used = Vec::from_iter(used.collect::<Result<BTreeSet<_>, _>>()?);
    table.scan(state, Some(&used), filters, None).await
}

async fn plan_lookup(lookup: &Lookup, state: &dyn Session) -> Result<Arc<dyn ExecutionPlan>> {
    let leaf = scan_columns(&lookup.table, lookup.columns.iter().collect(), &[], state).await?;
    let input = leaf.schema().to_dfschema()?;
    let mut columns = Vec::new();
    for (index, expr) in lookup.columns.iter().enumerate() {
        let physical = create_physical_expr(expr, &input, state.execution_props(), &Default::default())?;
        columns.push((physical, format!("lookup{index}")));
    }
    Ok(Arc::new(ProjectionExec::try_new(columns, leaf)?))
}

/// Appends the column [`CONSTANT_KEY`], which makes all rows one series.
fn with_constant_key(input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = input.schema();
    let columns =
        schema.fields().iter().map(|field| Ok((expressions::col(field.name(), &schema)?, field.name().clone())));
    let columns = columns.chain([Ok((expressions::lit(0), CONSTANT_KEY.to_owned()))]).collect::<Result<Vec<_>>>()?;
    Ok(Arc::new(ProjectionExec::try_new(columns, input)?))
}

impl SeriesViewProvider {
    /// Estimates the number of rows that all parts read from the table. Returns `None` if statistics are missing.
    pub fn estimate_scanned_rows(&self, filters: &[Expr]) -> Result<Option<f64>> {
        let estimate = |part| match self.table_filters(part, filters)? {
            Some(filters) => self.table.estimate_scan_rows(&filters, None),
            None => Ok(Some(0.0)),
        };
        self.parts.iter().map(estimate).sum()
    }

    /// Returns conditions that keep all rows of the table on which the matching rows of `part` depend, or `None` if it
    /// has no such rows.
    fn table_filters(&self, part: &SeriesView, filters: &[Expr]) -> Result<Option<Vec<Expr>>> {
        let columns = self.schema().to_dfschema()?;
        let mut translated = part.conditions.clone();
        for filter in filters {
            match self.translate(part, &to_time_ranges(unnormalize_col(filter.clone()), &columns)?) {
                Some(Expr::Literal(ScalarValue::Boolean(Some(true)), _)) => {}
                Some(Expr::Literal(..)) => return Ok(None),
                condition => translated.extend(condition),
            }
        }
        Ok(Some(translated))
    }

    fn translate(&self, part: &SeriesView, filter: &Expr) -> Option<Expr> {
        self.series_condition(part, filter).or_else(|| match filter {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                self.translate(part, left).into_iter().chain(self.translate(part, right)).reduce(Expr::and)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                Some(self.translate(part, left)?.or(self.translate(part, right)?))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => self.time_condition(part, left, *op, right),
            Expr::InList(list) if !list.negated && list.list.len() <= IN_LIST_LEN_MAX => {
                let ranges = list.list.iter().map(|time| self.time_condition(part, &list.expr, Operator::Eq, time));
                disjunction(ranges.collect::<Option<Vec<_>>>()?)
            }
            _ => None,
        })
    }

    /// Translates a condition that keeps or removes whole series, or their parts with one value of the inner key.
    fn series_condition(&self, part: &SeriesView, filter: &Expr) -> Option<Expr> {
        let inner_key =
            part.inner_key.as_ref().filter(|key| filter.column_refs().iter().all(|column| column.name == key.column));
        let widened = inner_key.and_then(|key| Some(filter.clone().or(key.companion.clone()?)));
        let filter = widened.as_ref().unwrap_or(filter);
        let is_key = |column: &&Column| inner_key.is_some() || part.keys.iter().any(|(key, _)| *key == column.name);
        let of_series = |name: &str| part.copied(name).filter(|expr| expr.column_refs().iter().all(is_key));
        let sources = filter.column_refs().iter().map(|column| of_series(&column.name)).collect::<Option<Vec<_>>>()?;
        let substituted = filter.clone().transform_up(|expr| {
            let source = expr.try_as_col().and_then(|column| of_series(&column.name)).cloned();
            Ok(source.map_or(Transformed::no(expr), Transformed::yes))
        });
        let condition = substituted.data().ok().filter(|condition| self.table.is_pushable(condition))?;
        if sources.iter().all(|source| source.try_as_col().is_some()) {
            return Some(condition);
        }
        // Constants and casts would keep the condition from pruning.
        let context = SimplifyContext::builder().with_schema(self.table.schema().to_dfschema_ref().ok()?).build();
        let condition = ExprSimplifier::new(context).simplify(condition).ok()?;
        Some(self.as_list(filter, &condition).unwrap_or(condition))
            .filter(|condition| self.table.is_pushable(condition))
    }

    /// Converts `condition` to a list of the stored spellings that meet it, if statistics have them. `filter`, from which
    /// it was translated, must only compare with constants, because anything else may be too expensive for planning.
    fn as_list(&self, filter: &Expr, condition: &Expr) -> Option<Expr> {
        let is_costly = |expr: &Expr| match expr {
            Expr::BinaryExpr(BinaryExpr { op, .. }) => Ok(!matches!(op, Operator::Eq | Operator::Or)),
            expr => Ok(!matches!(expr, Expr::Column(_) | Expr::Literal(..) | Expr::InList(_))),
        };
        if filter.exists(is_costly).ok()? {
            return None;
        }
        let table = self.table.pinned();
        let physical = self.table.to_physical(condition).ok()?;
        let (column, strings) = matching_strings(&physical, &table.partitions, table.schema.arrow())?;
        Some(ident(&table.schema.columns[column].name).in_list(strings.into_iter().map(lit).collect(), false))
    }

    /// Translates a comparison of the view's time with a constant.
    fn time_condition(&self, part: &SeriesView, column: &Expr, op: Operator, constant: &Expr) -> Option<Expr> {
        let view_time = time_column(&self.schema)?;
        let table_time = time_column(&self.table.pinned().schema)?;
        column.try_as_col().filter(|column| column.name == view_time.name)?;
        let constant = constant.as_literal()?.to_array().ok()?;
        let seconds = unix_seconds(ordered::keys(&constant)?.iter().next()??, constant.data_type());
        let shifted = |offset: i64| {
            let time = ScalarValue::TimestampSecond(Some(seconds.checked_add(offset)?), Some("UTC".into()));
            time.cast_to(&table_time.data_type).ok().map(lit)
        };
        let from = ident(&table_time.name).gt_eq(shifted(-part.margin_s - part.look_back_s)?);
        let to = ident(&table_time.name).lt_eq(shifted(part.margin_s)?);
        match op {
            Operator::Eq => Some(from.and(to)),
            Operator::Gt | Operator::GtEq => Some(from),
            Operator::Lt | Operator::LtEq => Some(to),
            _ => None,
        }
    }

    async fn plan_part(
        &self,
        part: &SeriesView,
        schema: SchemaRef,
        filters: &[Expr],
        state: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let SeriesView { keys, arguments, reducer, lookups, .. } = part;
        let table = &self.table.pinned().schema;
        let time = time_column(table).ok_or_else(|| internal_datafusion_err!("the table has no time column"))?;
        let copied: Vec<_> = schema.fields().iter().map(|field| part.copied(field.name())).collect();

        let sorted_by: Vec<Expr> = keys.iter().map(|(key, _)| key).chain([&time.name]).map(ident).collect();
        let used = arguments.iter().chain(copied.iter().flatten().copied()).chain(&sorted_by).collect();
        let mut leaf = scan_columns(&self.table, used, filters, state).await?;
        let mut keys = keys.clone();
        if keys.is_empty() {
            leaf = with_constant_key(leaf)?;
            keys.push((CONSTANT_KEY.to_owned(), None));
        }
        let mut lookup_plans = Vec::new();
        for lookup in lookups {
            lookup_plans.push(plan_lookup(lookup, state).await?);
        }

        let input = leaf.schema().to_dfschema()?;
        let physical = |expr| create_physical_expr(expr, &input, state.execution_props(), &Default::default());
        let reduction = SeriesReduction {
            reducer: Arc::clone(reducer),
            time: input.inner().index_of(&time.name)?,
            arguments: arguments.iter().map(physical).collect::<Result<_>>()?,
            copied: copied.into_iter().map(|expr| expr.map(physical).transpose()).collect::<Result<_>>()?,
            schema,
            lookups: lookups.iter().map(|lookup| Arc::clone(&lookup.target)).collect(),
        };
        let keys = keys.iter().map(|(key, normalizer)| Ok((input.inner().index_of(key)?, *normalizer)));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        Ok(reduction.into_plan(leaf, &keys, lookup_plans, state.config().target_partitions()))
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
        let schema = datafusion::common::project_schema(self.schema.arrow(), projection)?;
        let mut plans = Vec::new();
        for part in &self.parts {
            if let Some(filters) = self.table_filters(part, filters)? {
                plans.push(self.plan_part(part, Arc::clone(&schema), &filters, state).await?);
            }
        }
        if plans.is_empty() { Ok(Arc::new(EmptyExec::new(schema))) } else { UnionExec::try_new(plans) }
    }
}
