//! How a node applies a predicate to its zones.
//!
//! A predicate is a DataFusion physical expression over the whole table. DataFusion evaluates it, here as anywhere
//! else, and prunes with it over our statistics; but where it is a [`RangePredicate`], plain comparisons do both.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, BooleanBufferBuilder, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::prep_null_mask_filter;
use arrow::datatypes::SchemaRef;
use datafusion::common::pruning::PruningStatistics;
use datafusion::error::{DataFusionError, Result};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};
use overlay_columnar::encoding::EncodeError;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::zone_rows::ZoneRows;

use super::run_predicate::RunPredicate;
use super::short_circuit;
use crate::functions::in_words;
use crate::message::ScanPath;
use crate::range_predicate::RangePredicate;
use crate::storage::zone_index::{ResolvedTerms, ZoneIndex};

/// An expression that cannot be evaluated for some row, such as a division by its zero: the query is at fault, not the
/// node.
#[derive(Debug, thiserror::Error)]
#[error("{expression} fails on a row: {cause}")]
pub struct EvaluationError {
    expression: String,
    cause: String,
}

impl EvaluationError {
    /// The error itself, if it is one of these; nodes wrap them on their way.
    pub fn find<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a EvaluationError> {
        let inner = match error.downcast_ref::<DataFusionError>() {
            Some(DataFusionError::External(inner)) => inner.as_ref(),
            Some(DataFusionError::Shared(shared)) => return EvaluationError::find(shared.as_ref()),
            _ => error,
        };
        inner.downcast_ref()
    }

    /// Of the conditions that all have to hold, the one that fails; or the error as it is, if no value is to blame for
    /// it.
    pub(super) fn of(predicate: &Arc<dyn PhysicalExpr>, rows: &RecordBatch, error: DataFusionError) -> DataFusionError {
        if matches!(error.find_root(), DataFusionError::Internal(_) | DataFusionError::ResourcesExhausted(_)) {
            return error;
        }
        let conditions = split_conjunction(predicate);
        let failing = conditions.into_iter().find(|condition| condition.evaluate(rows).is_err()).unwrap_or(predicate);
        let expression = in_words(failing);
        let cause = error.find_root().strip_backtrace();
        DataFusionError::External(Box::new(EvaluationError { expression, cause }))
    }
}

/// A predicate and projection, ready to be applied to zones.
pub struct ZoneFilter {
    predicate: Option<Arc<dyn PhysicalExpr>>,
    /// The same over only the columns that it asks about, which are these.
    predicate_of_columns: Option<(Arc<dyn PhysicalExpr>, Vec<usize>)>,
    /// The predicate as plain comparisons, where it is of that form and the path allows it.
    conjunction: Option<RangePredicate>,
    /// Of one that is not, where the path allows it.
    by_run: Option<RunPredicate>,
    /// Made when it is first asked for: plain comparisons do without.
    pruning: OnceLock<Option<PruningPredicate>>,
    schema: SchemaRef,
    projection: Vec<usize>,
    path: ScanPath,
}

impl ZoneFilter {
    /// Fails if the projection names a column that the table does not have.
    pub fn new(
        predicate: Option<Arc<dyn PhysicalExpr>>,
        projection: Vec<usize>,
        schema: &SchemaRef,
        path: ScanPath,
    ) -> Result<ZoneFilter> {
        if let Some(column) = projection.iter().find(|column| **column >= schema.fields().len()) {
            return Err(DataFusionError::Plan(format!("no column {column} in a table of {}", schema.fields().len())));
        }
        let conjunction = match (&predicate, path) {
            (_, ScanPath::Reference) => None,
            (None, _) => Some(RangePredicate::default()),
            (Some(predicate), _) => RangePredicate::of(predicate, schema),
        };
        let predicate_of_columns =
            predicate.as_ref().map(|predicate| over_own_columns(predicate, schema)).transpose()?;
        let evaluated = predicate.as_ref().filter(|_| conjunction.is_none() && path != ScanPath::Reference);
        let by_run = evaluated.and_then(|predicate| RunPredicate::of(predicate, schema));
        let pruning = OnceLock::new();
        Ok(ZoneFilter {
            predicate,
            predicate_of_columns,
            conjunction,
            by_run,
            pruning,
            schema: Arc::clone(schema),
            projection,
            path,
        })
    }

    /// For each container whether it may hold a matching row.
    pub fn may_match(&self, statistics: &dyn PruningStatistics) -> Vec<bool> {
        let pruning =
            self.pruning.get_or_init(|| self.predicate.as_ref().and_then(|predicate| pruning(predicate, &self.schema)));
        prune(pruning.as_ref(), statistics)
    }

    /// The predicate as it reads in this partition, if plain comparisons decide it there.
    pub fn resolve<'a>(&self, zones: &'a ZoneIndex) -> Option<ResolvedTerms<'a>> {
        zones.resolve(self.conjunction.as_ref()?)
    }

    /// The columns that the predicate asks about, by position, ascending; none without one.
    pub fn predicate_columns(&self) -> &[usize] {
        self.predicate_of_columns.as_ref().map_or(&[], |(_, columns)| columns)
    }

    /// The columns that are wanted, by position.
    pub fn projection(&self) -> &[usize] {
        &self.projection
    }

    /// Whether every row matches.
    pub fn takes_all(&self) -> bool {
        self.predicate.is_none()
    }

    /// Whether only the number of rows is wanted.
    pub fn counts_only(&self) -> bool {
        self.projection.is_empty()
    }

    /// Whether counts that were kept beside the rows may answer.
    pub fn may_use_index(&self) -> bool {
        self.path == ScanPath::Any
    }

    /// The rows of a zone that match, evaluated by DataFusion over the columns that it asks about.
    pub fn apply(&self, zone: &ZoneRows) -> Result<Matches> {
        let Some((predicate, columns)) = &self.predicate_of_columns else { return Ok(Matches::all(zone)) };
        if let Some(mask) = self.by_run.as_ref().and_then(|predicate| predicate.mask(zone)) {
            return Ok(Matches::of(mask));
        }
        let batch = zone.select(columns, None)?;
        let mask = short_circuit::evaluate(predicate, &batch);
        let mask = mask.map_err(|error| EvaluationError::of(predicate, &batch, error))?;
        let mask = if mask.null_count() > 0 { prep_null_mask_filter(&mask) } else { mask };
        Ok(Matches::of(mask.values().clone()))
    }

    /// The same by plain comparisons of the conditions that the zone's bounds left open. Where only their number is
    /// wanted, it is not said which rows they are.
    pub fn apply_typed(&self, zone: &ZoneRows, terms: &ResolvedTerms<'_>, open: &[usize]) -> Result<Matches> {
        if self.counts_only()
            && let Some(rows) = terms.count_by_comparing(zone, open)
        {
            return Ok(Matches { rows: rows as usize, kept: None });
        }
        match terms.mask(zone, open) {
            Some(mask) => Ok(Matches::of(mask)),
            None => self.apply(zone),
        }
    }

    /// The first `count` matching rows, projected.
    pub fn take(&self, zone: &ZoneRows, matches: &Matches, count: usize) -> Result<RecordBatch> {
        let all = zone.select(&self.projection, matches.kept.as_ref())?;
        Ok(if count < all.num_rows() { all.slice(0, count) } else { all })
    }

    /// All matching rows, projected, as a block.
    pub fn pack(&self, zone: &ZoneRows, matches: &Matches) -> Result<RowBlock, EncodeError> {
        zone.pack(&self.projection, matches.kept.as_ref())
    }

    /// Columns that the predicate or the projection touches, by position.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        let mut columns = self.projection.clone();
        if let Some(predicate) = &self.predicate {
            columns.extend(collect_columns(predicate).iter().map(|column| column.index()));
        }
        columns.sort_unstable();
        columns.dedup();
        columns.into_iter()
    }
}

/// The matching rows of one zone, before they are copied out.
pub struct Matches {
    /// Rows that match.
    pub rows: usize,
    /// Which; `None`: all, or nobody asks.
    kept: Option<BooleanBuffer>,
}

impl Matches {
    /// Every row.
    pub fn all(zone: &ZoneRows) -> Matches {
        Matches { rows: zone.len(), kept: None }
    }

    /// Those of one zone and of the next, as of one.
    pub fn joined(self, zone: &ZoneRows, next: Matches, next_zone: &ZoneRows) -> Matches {
        let rows = self.rows + next.rows;
        if self.kept.is_none() && next.kept.is_none() {
            return Matches { rows, kept: None };
        }
        let mut both = BooleanBufferBuilder::new(zone.len() + next_zone.len());
        self.append_to(zone.len(), &mut both);
        next.append_to(next_zone.len(), &mut both);
        Matches { rows, kept: Some(both.finish()) }
    }

    /// Which rows they are; `None`: all, or nobody asked.
    pub fn kept(&self) -> Option<&BooleanBuffer> {
        self.kept.as_ref()
    }

    /// Calls `f` for each span of rows that follow each other, in order.
    pub fn each_span(&self, zone: &ZoneRows, mut f: impl FnMut(Range<usize>)) {
        match &self.kept {
            Some(kept) => kept.set_slices().for_each(|(start, end)| f(start..end)),
            None => f(0..zone.len()),
        }
    }

    /// Adds to a mask which of so many rows these are.
    pub fn append_to(&self, rows: usize, mask: &mut BooleanBufferBuilder) {
        match &self.kept {
            Some(kept) => mask.append_buffer(kept),
            None => mask.append_n(rows, true),
        }
    }

    /// No row.
    pub fn none(zone: &ZoneRows) -> Matches {
        Matches::of(BooleanBuffer::new_unset(zone.len()))
    }

    /// Those of a mask.
    pub fn of(mask: BooleanBuffer) -> Matches {
        Matches { rows: mask.count_set_bits(), kept: Some(mask) }
    }
}

/// A predicate over the table as one over only the columns that it asks about, with their places in the table.
pub(crate) fn over_own_columns(
    predicate: &Arc<dyn PhysicalExpr>,
    schema: &SchemaRef,
) -> Result<(Arc<dyn PhysicalExpr>, Vec<usize>)> {
    let mut columns: Vec<usize> = collect_columns(predicate).iter().map(|column| column.index()).collect();
    columns.sort_unstable();
    columns.dedup();
    let own = reassign_expr_columns(Arc::clone(predicate), &schema.project(&columns)?)?;
    Ok((own, columns))
}

/// What can be pruned with, or nothing for a predicate that no statistics can decide.
pub fn pruning(predicate: &Arc<dyn PhysicalExpr>, schema: &SchemaRef) -> Option<PruningPredicate> {
    let pruning =
        PruningPredicateBuilder::new().with_file_schema(Arc::clone(schema)).try_build(Arc::clone(predicate)).ok()?;
    (!pruning.always_true()).then_some(pruning)
}

/// For each container whether it may hold a matching row; a predicate that cannot be decided prunes nothing.
pub fn prune(pruning: Option<&PruningPredicate>, statistics: &dyn PruningStatistics) -> Vec<bool> {
    pruning
        .and_then(|pruning| pruning.prune(statistics).ok())
        .unwrap_or_else(|| vec![true; statistics.num_containers()])
}

#[cfg(test)]
mod tests {
    use datafusion::common::ToDFSchema;
    use datafusion::prelude::SessionContext;
    use overlay_core::DateRange;
    use overlay_core::api::request::{BoundingBox, RangeFilter};
    use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
    use overlay_ingest::schema::observations;

    use super::*;
    use crate::exchange::leaf_reader::PinnedPartition;
    use crate::storage::statistics::PartitionBounds;

    fn physical(filter: &RangeFilter, partitions: &[PinnedPartition]) -> Arc<dyn PhysicalExpr> {
        let schema = Arc::clone(&observations()).to_dfschema().unwrap();
        let expr =
            crate::planning::range_filter::filter_expr(&filter, partitions, Default::default()).unwrap().unwrap();
        SessionContext::new().create_physical_expr(expr, &schema).unwrap()
    }

    fn partition(day: u8, parameters: &[&str], concentration: (f64, f64)) -> PinnedPartition {
        let date = overlay_core::Date::new(2020, 8, day).unwrap();
        let stats = PartitionStats::from_keys(
            10,
            [
                ("parameters", Some(ColumnStats::Texts(parameters.iter().map(|name| (*name).to_owned()).collect()))),
                (
                    "utc",
                    Some(ColumnStats::Integers(Bounds { min: date.unix_seconds(), max: date.unix_seconds() + 82_800 })),
                ),
                ("concentration", Some(ColumnStats::Floats(Bounds { min: concentration.0, max: concentration.1 }))),
            ],
        );
        PinnedPartition { id: overlay_core::PartitionId { date, digest: 0 }, stats: Some(stats) }
    }

    #[test]
    fn statistics_rule_partitions_out() {
        let mut partitions = vec![
            partition(10, &["CO", "PM2.5"], (0.0, 20.0)),
            partition(14, &["CO", "pm2.5"], (0.0, 90.0)),
            partition(15, &["CO"], (0.0, 90.0)),
        ];
        let check = |filter: &RangeFilter, partitions: &[PinnedPartition], expected: &[bool]| {
            let predicate = physical(filter, partitions);
            let schema = observations();
            let pruning = pruning(&predicate, &schema).expect("statistics can decide this");
            let partitions = partitions.iter().map(|partition| partition.stats.as_ref()).collect();
            let bounds = PartitionBounds { schema: &schema, partitions };
            assert_eq!(pruning.prune(&bounds).unwrap(), expected, "{predicate}");
        };
        let range = |min, max| RangeFilter { min: Some(min), max: Some(max), ..RangeFilter::default() };
        check(&range(30.0, 40.0), &partitions, &[false, true, true]);
        check(&range(20.0, 20.0), &partitions, &[true, true, true]);
        check(&range(95.0, 99.0), &partitions, &[false, false, false]);
        let parameter = RangeFilter { parameter: Some("Pm2.5".into()), ..RangeFilter::default() };
        check(&parameter, &partitions, &[true, true, false]);
        let day = |text: &str| text.parse().unwrap();
        let dates = DateRange { from: day("20200814"), to: day("20200814") };
        check(&RangeFilter { dates: Some(dates), ..RangeFilter::default() }, &partitions, &[false, true, false]);
        partitions[0].stats = None;
        check(&range(95.0, 99.0), &partitions, &[true, false, false]);
    }

    #[test]
    fn a_box_across_180_degrees_keeps_both_sides() {
        let partitions = [(165.0, 179.0), (-180.0, -170.0), (-124.5, -67.0), (-124.5, 178.0)].map(|(min, max)| {
            let mut partition = partition(10, &["CO"], (0.0, 20.0));
            let known = partition.stats.take().unwrap();
            let kept = ["parameters", "utc", "concentration"].map(|key| (key, known.get(key).cloned()));
            let longitude = ("longitude", Some(ColumnStats::Floats(Bounds { min, max })));
            partition.stats = Some(PartitionStats::from_keys(known.rows, kept.into_iter().chain([longitude])));
            partition
        });
        let bbox = BoundingBox { south: 50.0, west: 170.0, north: 55.0, east: -170.0 };
        let predicate = physical(&RangeFilter { bbox: Some(bbox), ..RangeFilter::default() }, &partitions);
        let schema = observations();
        let partitions = partitions.iter().map(|partition| partition.stats.as_ref()).collect();
        let bounds = PartitionBounds { schema: &schema, partitions };
        let pruning = pruning(&predicate, &schema).expect("statistics can decide this");
        assert_eq!(pruning.prune(&bounds).unwrap(), [true, true, false, true], "{predicate}");
    }
}
