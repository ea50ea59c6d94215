//! Plans a view that reduces each series of some tables, such as hours to days.
//!
//! Conditions on the view are translated to the table, so that only the series and the time range in question are read.
//! The translation may be weaker than the condition, which is therefore applied to the view's rows too.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, Result, ScalarValue, ToDFSchema, internal_datafusion_err};
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown, TableScan, TableType, binary_expr, ident, lit,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::{create_physical_expr, expressions};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::union::UnionExec;
use futures::future::{BoxFuture, ready};
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::stats::unix_seconds;
use overlay_core::table::ColumnDef;
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::message::PartialStage;
use overlay_engine::segment::{BoundarySource, HOUR_S, Measure, Resolution, SegmentStage, Statistic};
use overlay_engine::series::LookupTarget;
use overlay_engine::series::reduction::{Margins, Normalizer, Reducer, ReductionInput, SeriesReduction};
use overlay_sql::time_ranges::{IN_LIST_LEN_MAX, to_time_ranges};
use overlay_sql::walk::{Walk, any_node};

use crate::tables::comparison::{Comparison, Pass};
use crate::tables::provider::{OverlayTable, scanned_provider};
use crate::tables::string_in_list::matching_strings;

/// The definition of such a view, or of a part of its rows.
#[derive(Debug)]
pub struct SeriesView {
    /// The inputs of `reducer`. Rows with equal keys are one series, whichever scan reads them.
    pub scans: Vec<SeriesScan>,
    pub reducer: Arc<dyn Reducer>,
    /// The other tables that the expressions use. The functions that do so must be volatile.
    pub lookups: Vec<Lookup>,
    /// The comparison of all series whose results the reducer uses, if any.
    pub comparison: Option<Box<Comparison>>,
}

/// The rows that a view reads from one table, which must have a time column. Expressions are not coerced.
#[derive(Debug)]
pub struct SeriesScan {
    pub table: Arc<OverlayTable>,
    /// The values that identify a series: at least one column, cast that keeps values apart, or constant. `copied` and
    /// `arguments` see them normalized, but a condition on the table does not, so `copied` must normalize them too.
    pub keys: Vec<(Expr, Option<Normalizer>)>,
    /// The column by which the reducer divides a series further, if any.
    pub inner_key: Option<InnerKey>,
    /// The conditions on the rows of the table that the view reads.
    pub conditions: Vec<Expr>,
    /// The columns of the view that the reducer does not compute, as expressions over a row of the table.
    pub copied: Vec<(&'static str, Expr)>,
    pub arguments: Vec<Expr>,
    /// The greatest distance between the time of a row of the view and that of a row it depends on, in seconds. It
    /// also bounds their distance from the row that it copies.
    pub margin_s: i64,
    /// The seconds by which a row that it depends on may be earlier still.
    pub look_back_s: i64,
    /// `None` if the reducer gets single rows.
    pub summaries: Option<SummaryScan>,
}

/// Makes a scan return [segments](overlay_engine::segment) of hours. In its expressions, a column of the table then has
/// the value of a segment's first row.
#[derive(Debug)]
pub struct SummaryScan {
    /// The other statistics that the expressions use, by their names.
    pub statistics: BTreeSet<Statistic>,
    /// It is asked after the lookups and surveys of the view have been loaded.
    pub boundaries: Arc<dyn BoundarySource>,
    pub survey: Option<Survey>,
}

/// An earlier scan of at least the same rows, which finds the properties on which the boundaries depend.
#[derive(Debug)]
pub struct Survey {
    /// The first values that `columns` use are added to its statistics.
    pub stage: SegmentStage,
    pub columns: Vec<Expr>,
    pub target: Arc<dyn LookupTarget>,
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

/// A view of one query's tables.
#[derive(Debug)]
pub(crate) struct SeriesViewProvider {
    pub parts: Vec<SeriesView>,
    pub schema: TableSchema,
}

impl SeriesView {
    /// Returns whether a condition on `column` would remove the same series from all scans. Removing the rows of only one
    /// scan would change the result for the others.
    fn is_uniform(&self, column: &str) -> bool {
        let [first, _, ..] = &self.scans[..] else { return true };
        if let Some(constant @ Expr::Literal(..)) = first.copied(column)
            && self.scans.iter().all(|scan| scan.copied(column) == Some(constant))
        {
            return true;
        }
        self.scans.iter().all(|scan| scan.is_key(column))
    }
}

impl SeriesScan {
    fn is_key(&self, column: &str) -> bool {
        self.inner_key.as_ref().is_some_and(|key| key.column == column)
            || self.keys.iter().any(|(key, _)| self.copied(column) == Some(key))
    }

    fn copied(&self, column: &str) -> Option<&Expr> {
        self.copied.iter().find_map(|(name, expr)| (*name == column).then_some(expr))
    }

    /// Returns a range of Unix times that has the rows of the table that meet `filters`, apart from the look-back.
    fn selected_times(&self, filters: &[Expr]) -> Range<i64> {
        let Some(time) = time_column(&self.table.pinned().schema) else { return ALL_TIMES };
        let times = filters.iter().map(|filter| time_range(filter, &time.name)).fold(ALL_TIMES, intersection);
        times.start.saturating_add(self.look_back_s)..times.end
    }
}

const ALL_TIMES: Range<i64> = i64::MIN..i64::MAX;

/// Returns a range of Unix times outside of which the column `time` cannot meet `filter`.
fn time_range(filter: &Expr, time: &str) -> Range<i64> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return ALL_TIMES };
    let is_time = left.try_as_col().is_some_and(|column| column.name == time);
    let seconds = if is_time { literal_seconds(right) } else { None };
    match (op, seconds) {
        (Operator::And, _) => intersection(time_range(left, time), time_range(right, time)),
        (Operator::Or, _) => hull(time_range(left, time), time_range(right, time)),
        (Operator::Gt | Operator::GtEq, Some(seconds)) => seconds..i64::MAX,
        (Operator::Lt | Operator::LtEq, Some(seconds)) => i64::MIN..seconds.saturating_add(1),
        _ => ALL_TIMES,
    }
}

fn intersection(a: Range<i64>, b: Range<i64>) -> Range<i64> {
    a.start.max(b.start)..a.end.min(b.end)
}

fn hull(a: Range<i64>, b: Range<i64>) -> Range<i64> {
    a.start.min(b.start)..a.end.max(b.end)
}

/// Converts a constant time or date to Unix seconds, rounding down.
fn literal_seconds(constant: &Expr) -> Option<i64> {
    let constant = constant.as_literal()?.to_array().ok()?;
    let key = ordered::keys(&constant)?.iter().next()??;
    Some(unix_seconds(key, constant.data_type()))
}

fn instant(unix_s: i64) -> ScalarValue {
    ScalarValue::TimestampSecond(Some(unix_s), Some("UTC".into()))
}

/// Returns whether `scan` reads a [`SeriesView`].
pub(crate) fn reads_series_view(scan: &TableScan) -> bool {
    scanned_provider::<SeriesViewProvider>(scan).is_some()
}

/// Returns whether a plan or one of its subqueries reads a [`SeriesView`].
pub(crate) fn has_series_view(plan: &LogicalPlan) -> bool {
    any_node(plan, |node| Ok(matches!(node, LogicalPlan::TableScan(scan) if reads_series_view(scan)))).unwrap_or(true)
}

fn time_column(schema: &TableSchema) -> Option<&ColumnDef> {
    Some(&schema.columns[schema.time_column()?])
}

/// Scans the columns of `table` that `exprs` use, and returns the segments of `stage` if there is one.
fn scan_columns(
    table: &OverlayTable,
    exprs: Vec<&Expr>,
    filters: &[Expr],
    stage: Option<SegmentStage>,
    state: &dyn Session,
) -> Result<OverlayScanExec> {
    let names = exprs.into_iter().flat_map(Expr::column_refs).map(Column::name);
    let mut used = BTreeSet::from_iter(names.filter_map(|name| Some(table.schema().fields().find(name)?.0)));
    let Some(mut stage) = stage else { return table.leaf(state, Some(&Vec::from_iter(used)), filters, None) };
    stage.statistics.extend(used.iter().map(|column| Measure::First.of(*column)));
    used.extend(stage.statistics.iter().map(|statistic| statistic.column));
    table.leaf(state, Some(&Vec::from_iter(used)), filters, None)?.with_stage(PartialStage::Segments(Box::new(stage)))
}

fn plan_survey(
    table: &OverlayTable,
    survey: &Survey,
    filters: &[Expr],
    state: &dyn Session,
) -> Result<Arc<dyn ExecutionPlan>> {
    let mut leaf = scan_columns(table, survey.columns.iter().collect(), filters, Some(survey.stage.clone()), state)?;
    // A limit on the time would split the segments of zones, for which their rows are read.
    if survey.stage.resolution == Resolution::Zone {
        leaf = leaf.without_time_conditions()?;
    }
    project(leaf, &survey.columns, state)
}

fn project(leaf: OverlayScanExec, exprs: &[Expr], state: &dyn Session) -> Result<Arc<dyn ExecutionPlan>> {
    let input = leaf.schema().to_dfschema()?;
    let mut columns = Vec::new();
    for (index, expr) in exprs.iter().enumerate() {
        let physical = create_physical_expr(expr, &input, state.execution_props(), &Default::default())?;
        columns.push((physical, format!("lookup{index}")));
    }
    Ok(Arc::new(ProjectionExec::try_new(columns, Arc::new(leaf))?))
}

/// Returns the index of the column that has `key`, and appends that column to `plan` if it is computed.
fn key_column(plan: &mut Arc<dyn ExecutionPlan>, key: &Expr, state: &dyn Session) -> Result<usize> {
    let schema = plan.schema();
    if let Some(column) = key.try_as_col() {
        return Ok(schema.index_of(column.name())?);
    }
    let mut columns = Vec::new();
    for field in schema.fields() {
        columns.push((expressions::col(field.name(), &schema)?, field.name().clone()));
    }
    let index = columns.len();
    let physical = create_physical_expr(key, &schema.to_dfschema()?, state.execution_props(), &Default::default())?;
    columns.push((physical, format!("series key {index}")));
    *plan = Arc::new(ProjectionExec::try_new(columns, Arc::clone(plan))?);
    Ok(index)
}

/// Plans one input of a reduction whose output has `schema`.
fn plan_scan(
    scan: &SeriesScan,
    schema: &SchemaRef,
    filters: &[Expr],
    state: &dyn Session,
) -> Result<(Arc<dyn ExecutionPlan>, ReductionInput)> {
    let table = &scan.table.pinned().schema;
    let time = time_column(table).ok_or_else(|| internal_datafusion_err!("the table has no time column"))?;
    let copied: Vec<_> = schema.fields().iter().map(|field| scan.copied(field.name())).collect();
    let sorted_by: Vec<Expr> = scan.keys.iter().map(|(key, _)| key.clone()).chain([ident(&time.name)]).collect();
    let used = scan.arguments.iter().chain(copied.iter().flatten().copied()).chain(&sorted_by).collect();
    let mut plan: Arc<dyn ExecutionPlan> = Arc::new(match &scan.summaries {
        None => scan_columns(&scan.table, used, filters, None, state)?,
        Some(SummaryScan { statistics, boundaries, .. }) => {
            let statistics = statistics.clone();
            let stage = SegmentStage { resolution: Resolution::Hour, statistics, boundaries: Default::default() };
            scan_columns(&scan.table, used, filters, Some(stage), state)?.with_late_boundaries(Arc::clone(boundaries))
        }
    });
    let mut keys = Vec::new();
    for (key, normalizer) in &scan.keys {
        keys.push((key_column(&mut plan, key, state)?, *normalizer));
    }
    let columns = plan.schema().to_dfschema()?;
    let physical = |expr| create_physical_expr(expr, &columns, state.execution_props(), &Default::default());
    let input = ReductionInput {
        keys,
        time: columns.inner().index_of(&time.name)?,
        arguments: scan.arguments.iter().map(physical).collect::<Result<_>>()?,
        copied: copied.into_iter().map(|expr| expr.map(physical).transpose()).collect::<Result<_>>()?,
    };
    Ok((plan, input))
}

/// Plans the rows that one pass compares. Returns `None` if there can be none.
fn plan_pass(comparison: &Comparison, pass: &Pass, state: &dyn Session) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Comparison { input, schema, .. } = comparison;
    let time = time_column(schema).ok_or_else(|| internal_datafusion_err!("the comparison has no time column"))?;
    let mut filters = comparison.conditions.clone();
    filters.push(ident(&time.name).gt_eq(lit(instant(pass.times.start))));
    filters.push(ident(&time.name).lt_eq(lit(instant(pass.times.end - 1))));
    let view = SeriesViewProvider { parts: Vec::new(), schema: schema.clone() };
    view.plan_part(input, Arc::clone(schema.arrow()), &filters, state)
}

/// Translates conditions on a view to the table of one scan.
struct Translator<'a> {
    schema: &'a TableSchema,
    part: &'a SeriesView,
    scan: &'a SeriesScan,
}

impl Translator<'_> {
    /// Returns conditions that keep all rows of the table on which the matching rows of the part depend, or `None` if it
    /// has no such rows.
    fn table_filters(&self, filters: &[Expr]) -> Result<Option<Vec<Expr>>> {
        let columns = Arc::clone(self.schema.arrow()).to_dfschema()?;
        let mut translated = self.scan.conditions.clone();
        for filter in filters {
            match self.translate(&to_time_ranges(unnormalize_col(filter.clone()), &columns)?) {
                Some(Expr::Literal(ScalarValue::Boolean(Some(true)), _)) => {}
                Some(Expr::Literal(..)) => return Ok(None),
                condition => translated.extend(condition),
            }
        }
        Ok(Some(translated))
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

    /// Translates a condition that keeps or removes whole series, or their parts with one value of the inner key.
    fn series_condition(&self, filter: &Expr) -> Option<Expr> {
        if !filter.column_refs().iter().all(|column| self.part.is_uniform(&column.name)) {
            return None;
        }
        let inner_key = self
            .scan
            .inner_key
            .as_ref()
            .filter(|key| filter.column_refs().iter().all(|column| column.name == key.column));
        let widened = inner_key.and_then(|key| Some(filter.clone().or(key.companion.clone()?)));
        let filter = widened.as_ref().unwrap_or(filter);
        let is_key = |column: &&Column| {
            inner_key.is_some() || self.scan.keys.iter().any(|(key, _)| key.column_refs().contains(column))
        };
        let of_series = |name: &str| self.scan.copied(name).filter(|expr| expr.column_refs().iter().all(is_key));
        let sources = filter.column_refs().iter().map(|column| of_series(&column.name)).collect::<Option<Vec<_>>>()?;
        let substituted = filter.clone().transform_up(|expr| {
            let source = expr.try_as_col().and_then(|column| of_series(&column.name)).cloned();
            Ok(source.map_or(Transformed::no(expr), Transformed::yes))
        });
        let condition = substituted.data().ok().filter(|condition| self.scan.table.is_pushable(condition))?;
        if sources.iter().all(|source| source.try_as_col().is_some()) {
            return Some(condition);
        }
        // Constants and casts would keep the condition from pruning.
        let context = SimplifyContext::builder().with_schema(self.scan.table.schema().to_dfschema_ref().ok()?).build();
        let condition = ExprSimplifier::new(context).simplify(condition).ok()?;
        Some(self.as_list(filter, &condition).unwrap_or(condition))
            .filter(|condition| self.scan.table.is_pushable(condition))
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
        let table = self.scan.table.pinned();
        let physical = self.scan.table.to_physical(condition).ok()?;
        let (column, strings) = matching_strings(&physical, &table.partitions, table.schema.arrow())?;
        Some(ident(&table.schema.columns[column].name).in_list(strings.into_iter().map(lit).collect(), false))
    }

    /// Translates a comparison of the view's time with a constant.
    fn time_condition(&self, column: &Expr, op: Operator, constant: &Expr) -> Option<Expr> {
        let view_time = time_column(self.schema)?;
        let table_time = time_column(&self.scan.table.pinned().schema)?;
        column.try_as_col().filter(|column| column.name == view_time.name)?;
        let seconds = literal_seconds(constant)?;
        let mut first = seconds.checked_sub(self.scan.margin_s + self.scan.look_back_s)?;
        let mut last = seconds.checked_add(self.scan.margin_s)?;
        let mut until = Operator::LtEq;
        // Whole hours need no rows to be read.
        if self.scan.summaries.is_some() {
            first = first.checked_sub(first.rem_euclid(HOUR_S))?;
            last = last.checked_add(HOUR_S - last.rem_euclid(HOUR_S))?;
            until = Operator::Lt;
        }
        let [first, last] = [first, last].map(|seconds| instant(seconds).cast_to(&table_time.data_type).ok());
        let from = ident(&table_time.name).gt_eq(lit(first?));
        let to = binary_expr(ident(&table_time.name), until, lit(last?));
        match op {
            Operator::Eq => Some(from.and(to)),
            Operator::Gt | Operator::GtEq => Some(from),
            Operator::Lt | Operator::LtEq => Some(to),
            _ => None,
        }
    }
}

impl SeriesViewProvider {
    fn plan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let schema = datafusion::common::project_schema(self.schema.arrow(), projection)?;
        let mut plans = Vec::new();
        for part in &self.parts {
            plans.extend(self.plan_part(part, Arc::clone(&schema), filters, state)?);
        }
        if plans.is_empty() { Ok(Arc::new(EmptyExec::new(schema))) } else { UnionExec::try_new(plans) }
    }

    /// Estimates the number of rows that all parts read from their tables. Returns `None` if statistics are missing.
    pub fn estimate_scanned_rows(&self, filters: &[Expr]) -> Result<Option<f64>> {
        let mut total = 0.0;
        for part in &self.parts {
            for (scan, filters) in part.scans.iter().zip(self.scan_filters(part, filters)?) {
                let Some(filters) = filters else { continue };
                let Some(rows) = scan.table.estimate_scan_rows(&filters, None)? else { return Ok(None) };
                total += rows;
            }
        }
        Ok(Some(total))
    }

    /// Returns the result of [`Translator::table_filters`] for each scan of `part`.
    fn scan_filters(&self, part: &SeriesView, filters: &[Expr]) -> Result<Vec<Option<Vec<Expr>>>> {
        part.scans.iter().map(|scan| Translator { schema: &self.schema, part, scan }.table_filters(filters)).collect()
    }

    /// Returns `None` if no row of `part` can meet `filters`.
    fn plan_part(
        &self,
        part: &SeriesView,
        schema: SchemaRef,
        filters: &[Expr],
        state: &dyn Session,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let scan_filters = self.scan_filters(part, filters)?;
        let scans = part.scans.iter().zip(&scan_filters);
        let times = scans.filter_map(|(scan, filters)| Some(scan.selected_times(filters.as_ref()?)));
        let Some(times) = times.reduce(hull) else { return Ok(None) };
        let mut plans = Vec::new();
        let mut inputs = Vec::new();
        let mut lookups = Vec::new();
        let mut lookup_plans = Vec::new();
        let mut margins = Margins { before_s: 0, after_s: 0 };
        for (scan, filters) in part.scans.iter().zip(scan_filters) {
            let filters = filters.unwrap_or_else(|| vec![lit(false)]);
            let (plan, input) = plan_scan(scan, &schema, &filters, state)?;
            plans.push(plan);
            inputs.push(input);
            if let Some(SummaryScan { survey: Some(survey), .. }) = &scan.summaries {
                lookup_plans.push(plan_survey(&scan.table, survey, &filters, state)?);
                lookups.push(Arc::clone(&survey.target));
            }
            // The stored times of two tables may be shifted in opposite directions, so their margins add up.
            margins.before_s += scan.margin_s + scan.look_back_s;
            margins.after_s += scan.margin_s;
        }
        for Lookup { table, columns, target } in &part.lookups {
            lookup_plans.push(project(
                scan_columns(table, columns.iter().collect(), &[], None, state)?,
                columns,
                state,
            )?);
            lookups.push(Arc::clone(target));
        }
        if let Some(comparison) = &part.comparison {
            for pass in comparison.prepare(&times, state.runtime_env().memory_pool.memory_limit()) {
                let Some(plan) = plan_pass(comparison, &pass, state)? else { continue };
                lookup_plans.push(plan);
                lookups.push(Arc::new(pass) as Arc<dyn LookupTarget>);
            }
        }
        let margins = self.schema.time_column().and(Some(margins));
        let reduction = SeriesReduction { reducer: Arc::clone(&part.reducer), inputs, schema, lookups, margins };
        Ok(Some(reduction.into_plan(plans, lookup_plans, state.config().target_partitions())))
    }
}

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

    // See the crate root for why this is not an `async fn`.
    fn scan<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        _limit: Option<usize>,
    ) -> BoxFuture<'f, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(ready(self.plan(state, projection, filters)))
    }
}
