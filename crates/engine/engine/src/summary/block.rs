//! Loads the statistics of a block from the cache, from its file or from the rows, and encodes that file.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, new_null_array};
use arrow::datatypes::{DataType, Int32Type};
use datafusion::error::{DataFusionError, Result};
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::stats::PartitionStats;
use overlay_storage::summary_file::{SummaryFile, SummaryWriter};

use super::cache::{Block, BlockId, HOUR_BLOCK_ZONES, Summaries, ZONE_BLOCK_ZONES};
use super::layout::{self, Layout, time_column};
use super::measures::{Columns, Measurer, derive, inputs_of};
use super::rows::{self, Rows, end_time_slice};
use crate::segment::{HOUR_S, Measure, Resolution, Statistic, is_series_column};
use crate::storage::store::PartitionStorage;

/// The fewest rows of a partition that has files of summaries. Those of a smaller one take a millisecond to compute.
pub const ROWS_MIN: u64 = 1 << 15;

/// The fewest rows of a partition in memory whose summaries are cached. The newest partitions of a live table are small,
/// and alerts and pages scan them many times a minute.
pub(super) const CACHED_ROWS_MIN: u64 = 1 << 11;

/// The fewest rows in the average segment of a summary. A segment costs about as much as this many rows.
const SEGMENT_ROWS_MIN: usize = 5;

/// The first values of a field are stored if it varies in at most one of this many segments, as a position does.
const SEGMENTS_PER_CHANGE_MIN: usize = 10;

/// The columns of a file that hold its layout.
const ROWS_COLUMN: &str = "Rows";
const STARTS_RUN_COLUMN: &str = "StartsRun";

/// Returns whether a partition may have several rows per series and hour. Statistics do not count the series, but hourly
/// data begins and ends on a quarter of an hour in every time zone. A wrong answer costs only time.
pub fn may_have_frequent_rows(stats: &PartitionStats, table: &TableSchema) -> bool {
    stats.time_bounds(table).is_some_and(|times| times.min % (HOUR_S / 4) != 0 || times.max % (HOUR_S / 4) != 0)
}

/// Gives access to one block.
pub struct BlockSource {
    pub(super) summaries: Arc<Summaries>,
    pub(super) partition: PartitionStorage,
    pub(super) table: TableSchema,
    pub(super) id: BlockId,
    zones: Range<usize>,
    /// The file and its layout if they are intact, once they have been looked for.
    file: Option<Option<(SummaryFile, Arc<Layout>)>>,
}

impl BlockSource {
    /// Lists the blocks of a partition of `table`, whose time column must be a timestamp.
    pub fn all(
        summaries: &Arc<Summaries>,
        partition: &PartitionStorage,
        table: &TableSchema,
        resolution: Resolution,
    ) -> Vec<BlockSource> {
        let step = if resolution == Resolution::Hour { HOUR_BLOCK_ZONES } else { ZONE_BLOCK_ZONES };
        let blocks = (0..partition.zone_count()).step_by(step).map(|first| BlockSource {
            summaries: Arc::clone(summaries),
            partition: partition.clone(),
            table: table.clone(),
            id: BlockId { partition: partition.id(), resolution, index: first / step },
            zones: first..partition.zone_count().min(first + step),
            file: None,
        });
        blocks.collect()
    }

    /// Returns another source of the same block.
    pub fn unopened(&self) -> BlockSource {
        BlockSource {
            summaries: Arc::clone(&self.summaries),
            partition: self.partition.clone(),
            table: self.table.clone(),
            id: self.id,
            zones: self.zones(),
            file: None,
        }
    }

    /// Returns the identity of the block.
    pub fn id(&self) -> BlockId {
        self.id
    }

    /// Returns the partition of the block.
    pub fn partition(&self) -> &PartitionStorage {
        &self.partition
    }

    /// Returns the number of segments, if the block has a summary in the cache.
    pub fn cached_segments(&self) -> Option<usize> {
        Some(self.summaries.get(&self.id)?.layout.as_ref()?.len())
    }

    /// Returns the zones that the block summarizes.
    pub fn zones(&self) -> Range<usize> {
        self.zones.clone()
    }

    /// Returns `false` if the block is known to be too small or too varied for a summary.
    pub fn may_have_summary(&self) -> bool {
        let rows_min = match self.partition {
            PartitionStorage::InMemory(_) => CACHED_ROWS_MIN,
            PartitionStorage::OnDisk(_) => ROWS_MIN,
        };
        self.partition.rows() >= rows_min && !self.summaries.sparse.lock().contains(&self.id)
    }

    /// Returns the rows of those `zones` that are not empty.
    pub(super) fn rows_of(&self, zones: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
        zones.map(|zone| self.partition.rows_of_zone(zone)).filter(|rows| !rows.is_empty()).collect()
    }

    fn all_rows(&self) -> Range<usize> {
        self.partition.rows_of_zone(self.zones.start).start..self.partition.rows_of_zone(self.zones.end - 1).end
    }

    /// Returns the most segments with which the block is worth a summary.
    pub(super) fn segments_max(&self) -> usize {
        self.all_rows().len().div_ceil(SEGMENT_ROWS_MIN)
    }

    /// Returns whether the block has a file, or all of `statistics` in the cache.
    pub(super) fn is_precomputed(&mut self, statistics: &BTreeSet<Statistic>) -> bool {
        let cached = self.summaries.get(&self.id);
        let is_cached = cached.is_some_and(|block| statistics.iter().all(|it| self.has(&block.columns, *it)));
        is_cached || self.file().is_some()
    }

    /// Returns the block with the statistics that are cached.
    pub(super) async fn open(&mut self) -> Result<Arc<Block>> {
        if !self.may_have_summary() {
            return Ok(Arc::default());
        }
        if let Some(block) = self.summaries.get(&self.id) {
            return Ok(block);
        }
        let layout = match self.file() {
            Some((_, layout)) => Some(Arc::clone(layout)),
            None => self.compute_layout().await?,
        };
        let block = Arc::new(Block { layout, ..Block::default() });
        self.summaries.insert(self.id, &block);
        Ok(block)
    }

    /// Adds those of `wanted` that `block` lacks, also in the cache.
    pub(super) async fn load(&mut self, block: &mut Arc<Block>, wanted: &BTreeSet<Statistic>) -> Result<()> {
        // Tables that share a partition may have added different columns to it.
        let missing = BTreeSet::from_iter(wanted.iter().copied().filter(|it| !self.has(&block.columns, *it)));
        if missing.is_empty() {
            return Ok(());
        }
        let Some(layout) = block.layout.clone() else { return Ok(()) };
        let mut inputs = block.columns.clone();
        let mut unknown = inputs_of(&missing);
        unknown.retain(|statistic| !self.has(&inputs, *statistic));
        inputs.extend(self.read_stored(&layout, &unknown));
        unknown.retain(|statistic| !self.has(&inputs, *statistic));
        inputs.extend(self.compute(&layout, &unknown).await?);
        let derived = missing.into_iter().map(|statistic| (statistic, derive(statistic, &inputs, &self.table)));
        Arc::make_mut(block).columns.extend(derived);
        self.summaries.insert(self.id, block);
        Ok(())
    }

    fn has(&self, columns: &Columns, statistic: Statistic) -> bool {
        columns.get(&statistic).is_some_and(|it| statistic.data_type(&self.table).as_ref() == Some(it.data_type()))
    }

    fn file(&mut self) -> Option<&(SummaryFile, Arc<Layout>)> {
        if self.file.is_none() && self.partition.rows() >= ROWS_MIN {
            let read = self.summaries.files.get()?.read_summary(&self.id.partition, &self.id.file_stem());
            let file = read.ok().and_then(|file| {
                let layout = self.read_layout(&file)?;
                Some((file, Arc::new(layout)))
            });
            if file.is_none() {
                self.summaries.mark_outdated(self.id, self.summaries.take_outdated(&self.id));
            }
            self.file = Some(file);
        }
        self.file.as_ref()?.as_ref()
    }

    /// Returns `None` unless the file divides exactly the zones of the block.
    fn read_layout(&self, file: &SummaryFile) -> Option<Layout> {
        let lengths = file.column(ROWS_COLUMN, &DataType::Int32).ok()??;
        let starts_run = file.column(STARTS_RUN_COLUMN, &DataType::Boolean).ok()??;
        let mut end = to_u32(self.all_rows().start);
        let mut offsets = Vec::with_capacity(lengths.len() + 1);
        offsets.push(end);
        for length in lengths.as_primitive::<Int32Type>().values() {
            end = end.checked_add(u32::try_from(*length).ok().filter(|length| *length > 0)?)?;
            offsets.push(end);
        }
        let runs = starts_run.as_boolean().values().set_indices();
        let run_starts: Vec<u32> = runs.map(|segment| offsets.get(segment).copied()).collect::<Option<_>>()?;
        let is_valid = end as usize == self.all_rows().end
            && self.rows_of(self.zones()).iter().all(|zone| run_starts.binary_search(&to_u32(zone.start)).is_ok());
        is_valid.then_some(Layout { offsets, run_starts })
    }

    /// Returns those of `statistics` that the file has for `layout`.
    fn read_stored(&mut self, layout: &Arc<Layout>, statistics: &BTreeSet<Statistic>) -> Columns {
        let mut columns = Columns::new();
        if statistics.is_empty() || self.file().is_none_or(|(_, stored)| stored != layout) {
            return columns;
        }
        let Some(Some((file, _))) = &self.file else { return columns };
        for statistic in statistics {
            let Some(data_type) = statistic.data_type(&self.table) else { continue };
            match file.column(&statistic.to_string(), &data_type) {
                Ok(Some(values)) if values.len() == layout.len() => drop(columns.insert(*statistic, values)),
                Ok(None) => {}
                _ => self.summaries.mark_outdated(self.id, Some(Arc::clone(layout))),
            }
        }
        columns
    }

    /// Returns `None` if the block is not worth a summary.
    async fn compute_layout(&self) -> Result<Option<Arc<Layout>>> {
        let mut layout = Layout::default();
        let mut add_zone = |rows: Rows| {
            if layout.offsets.len() <= self.segments_max() {
                let runs = layout::runs(&rows, &self.table)?;
                let starts = layout::segment_starts(&rows, &runs, self.id.resolution, &self.table)?;
                layout.offsets.extend(starts.into_iter().map(|row| to_u32(rows.position(row))));
                layout.run_starts.extend(runs.iter().map(|run| to_u32(rows.position(run.start))));
            }
            Ok(())
        };
        let columns = layout::dividing_columns(&self.table);
        rows::read(&self.partition, &self.table, &self.rows_of(self.zones()), &columns, &mut add_zone).await?;
        layout.offsets.push(to_u32(self.all_rows().end));
        layout.offsets.shrink_to_fit();
        if layout.len() > self.segments_max() {
            self.summaries.sparse.lock().insert(self.id);
            return Ok(None);
        }
        Ok(Some(Arc::new(layout)))
    }

    async fn compute(&self, layout: &Layout, statistics: &BTreeSet<Statistic>) -> Result<Columns> {
        let width = self.partition.schema().columns.len();
        let (stored, added): (BTreeSet<_>, BTreeSet<_>) = statistics.iter().partition(|it| it.column < width);
        let mut measurer = Measurer::new(&self.table, &stored);
        if !stored.is_empty() {
            let segments = Vec::from_iter((0..layout.len()).map(|segment| layout.rows(segment)));
            let columns = measurer.columns();
            let mut add_zone = |rows: Rows| measurer.add(&rows, &rows.ranges);
            rows::read(&self.partition, &self.table, &segments, &columns, &mut add_zone).await?;
        }
        let mut columns = measurer.finish()?;
        for statistic in added {
            columns.insert(statistic, of_nulls(statistic, &self.table, layout.len())?);
        }
        Ok(columns)
    }

    /// Computes the file of the block, or returns `None` if it is not worth a summary. The table must be the partition's
    /// own schema. Only one column is in memory at a time.
    ///
    /// # Errors
    /// Fails if the partition cannot be read.
    pub async fn encode(self) -> Result<Option<Vec<u8>>> {
        let layout = match self.summaries.take_outdated(&self.id) {
            None => self.compute_layout().await?,
            refined => refined,
        };
        let Some(layout) = layout else { return Ok(None) };
        let lengths = Int32Array::from_iter_values((0..layout.len()).map(|segment| layout.rows(segment).len() as i32));
        let starts_run = layout.offsets[..layout.len()].iter().map(|row| layout.run_starts.binary_search(row).is_ok());
        let mut file = SummaryWriter::new(&self.id.partition, &self.id.file_stem());
        file.add(ROWS_COLUMN, &lengths).map_err(external)?;
        file.add(STARTS_RUN_COLUMN, &BooleanArray::new(starts_run.collect(), None)).map_err(external)?;
        for column in 0..self.table.columns.len() {
            let mut columns = self.compute(&layout, &self.stored_statistics(column)).await?;
            let changes = columns.get(&Measure::Varies.of(column)).map_or(0, |it| it.as_boolean().true_count());
            if changes * SEGMENTS_PER_CHANGE_MIN > layout.len() {
                columns.remove(&Measure::First.of(column));
            }
            for (statistic, values) in columns {
                file.add(&statistic.to_string(), &values).map_err(external)?;
            }
            end_time_slice().await;
        }
        Ok(Some(file.finish()))
    }

    fn stored_statistics(&self, column: usize) -> BTreeSet<Statistic> {
        use Measure::{Count, First, LastTime, Max, Mean, Min, Seconds, SumHigh, SumInexact, SumLow, Varies};
        let times = if self.id.resolution == Resolution::Hour { Seconds } else { LastTime };
        let measures: &[Measure] = if column == time_column(&self.table) {
            &[First, Max, Count, times]
        } else if is_series_column(&self.table, column) {
            &[First]
        } else if Mean.of(column).data_type(&self.table).is_some() {
            &[First, Varies, Count, Min, Max, SumHigh, SumLow, SumInexact, times]
        } else {
            &[First, Varies, Count]
        };
        measures.iter().map(|measure| measure.of(column)).collect()
    }
}

/// Returns a statistic of a column that was added after the partition was written.
fn of_nulls(statistic: Statistic, table: &TableSchema, segments: usize) -> Result<ArrayRef> {
    let data_type = statistic.data_type(table).unwrap_or(DataType::Null);
    match statistic.measure {
        Measure::Varies | Measure::Count | Measure::SumHigh | Measure::SumLow | Measure::SumInexact => {
            Ok(arrow::compute::cast(&Int32Array::from_value(0, segments), &data_type)?)
        }
        _ => Ok(new_null_array(&data_type, segments)),
    }
}

fn external(error: overlay_storage::Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
