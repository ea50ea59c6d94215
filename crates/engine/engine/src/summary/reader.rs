//! Answers a request from a block, and from the rows of those segments that cross one of its boundaries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, MutableArrayData, make_array};
use datafusion::error::Result;
use overlay_core::lengths::to_u32;
use overlay_storage::rows::concat_columns;

use super::block::{BlockSource, ROWS_MIN};
use super::cache::Block;
use super::layout::{self, Layout, ranges_between, time_column};
use super::measures::{Measurer, derive, inputs_of, integers};
use super::request::SegmentRequest;
use super::rows::{self, Rows, read_error};
use crate::aggregation::encode_as_integers;
use crate::segment::{Measure, Resolution, Statistic};
use crate::storage::store::PartitionStorage;
use crate::storage::zone_index::Verdict;

/// The number of segments that must cross recurring boundaries before a block of hours adopts those. Reading the rows of
/// fewer takes about as long as reading the block.
const REFINED_SEGMENTS_MIN: usize = 2;

/// The number of crossing segments from which a scan of a few zones in memory refines their block. It is higher,
/// because refining reads all rows of the block.
const NARROW_REFINED_SEGMENTS_MIN: usize = 64;

/// The most segments per zone that a block at [`Resolution::Zone`] may adopt. Every list of the series reads them all.
const ADOPTED_PER_ZONE_MAX: usize = 128;

/// The segments that a request selects in a block, in the order of their rows.
#[derive(Debug, Default)]
pub struct Segments {
    /// The statistics of the request. It may be empty if there is no segment.
    pub columns: BTreeMap<Statistic, ArrayRef>,
    /// The first row of each segment in the partition.
    pub first_rows: Vec<u32>,
    /// The zones of which some rows were read, in ascending order.
    pub read_zones: Vec<usize>,
}

/// The segments of a block that a request selects.
#[derive(Default)]
struct Selection {
    ranges: Vec<Range<usize>>,
    /// See [`SegmentRequest::crossing`].
    crossing: Vec<usize>,
    recurring: usize,
}

/// Consecutive segments of a result: from the summary if `is_split` is false, and otherwise from the rows.
struct Piece {
    is_split: bool,
    range: Range<usize>,
}

impl BlockSource {
    /// Returns those of `zones` in which `request` may select a row, as far as that is known without reading a file.
    pub fn candidates(&self, request: &SegmentRequest, zones: &[usize]) -> Vec<usize> {
        let mut zones = zones.to_vec();
        if let PartitionStorage::InMemory(partition) = &self.partition
            && let Some(terms) = partition.index.resolve(&request.terms)
        {
            zones.retain(|zone| terms.verdict(*zone) != Verdict::NoRow);
        }
        zones
    }

    /// Returns whether a request for a few `zones` would first have to summarize the rows of the whole block.
    pub fn would_summarize_other_zones(&mut self, request: &SegmentRequest, zones: &[usize]) -> bool {
        self.is_narrow_scan(zones) && !self.is_precomputed(&request.statistics)
    }

    /// Returns whether `zones` are in memory, and fewer than half of the block.
    fn is_narrow_scan(&self, zones: &[usize]) -> bool {
        matches!(self.partition, PartitionStorage::InMemory(_)) && 2 * zones.len() < self.zones().len()
    }

    /// Returns the segments of `zones`, which must be ascending zones of the block. Returns `None` if the block has no
    /// summary, or if most of the selected rows would have to be read.
    ///
    /// # Errors
    /// Fails if the partition cannot be read. A damaged summary is not an error.
    pub async fn read_summary(&mut self, request: &SegmentRequest, zones: &[usize]) -> Result<Option<Segments>> {
        let mut block = self.open().await?;
        let mut selection = self.select(&mut block, request, zones).await?;
        let recurring_min = match self.id.resolution {
            Resolution::Hour if self.is_narrow_scan(zones) => NARROW_REFINED_SEGMENTS_MIN,
            Resolution::Hour => REFINED_SEGMENTS_MIN,
            Resolution::Zone => 1,
        };
        // A small partition has no file that could keep a finer layout.
        if selection.recurring >= recurring_min
            && self.partition.rows() >= ROWS_MIN
            && request.boundaries.are_recurring
            && !self.summaries.saturated.lock().contains(&self.id)
        {
            self.refine(&mut block, &request.recurring()).await?;
            selection = self.select(&mut block, request, zones).await?;
        }
        let Some(layout) = block.layout.clone() else { return Ok(None) };
        if selection.ranges.is_empty() {
            return Ok(Some(Segments::default()));
        }
        if 2 * selection.crossing.len() > selection.ranges.iter().map(Range::len).sum() {
            return Ok(None);
        }
        self.load(&mut block, &request.statistics).await?;
        let crossing_rows = Vec::from_iter(selection.crossing.iter().map(|segment| layout.rows(*segment)));
        let split = self.split(request, &crossing_rows, request.tags()).await?;
        let pieces = selection.pieces(&layout, &split.first_rows);
        let mut segments = Segments { read_zones: split.read_zones, ..Segments::default() };
        for Piece { is_split, range } in &pieces {
            let first_rows = if *is_split { &split.first_rows } else { &layout.offsets };
            segments.first_rows.extend_from_slice(&first_rows[range.clone()]);
        }
        for statistic in &request.statistics {
            let values = join(&block.columns[statistic], split.columns.get(statistic), &pieces)?;
            segments.columns.insert(*statistic, values);
        }
        Ok(Some(segments))
    }

    /// Computes the segments of `zones` from their rows.
    ///
    /// # Errors
    /// Fails if the partition cannot be read.
    pub async fn read_rows(&self, request: &SegmentRequest, zones: &[usize]) -> Result<Segments> {
        let mut zones = zones.to_vec();
        if let PartitionStorage::OnDisk(stored) = &self.partition {
            let file = stored.open().map_err(|error| read_error(stored, error))?;
            for term in &request.terms.terms {
                let mut decisions = file.decide(term, &zones).into_iter();
                zones.retain(|_| decisions.next() != Some(Some(false)));
            }
        }
        self.split(request, &self.rows_of(zones.into_iter()), layout::dividing_columns(&self.table)).await
    }

    async fn select(&mut self, block: &mut Arc<Block>, request: &SegmentRequest, zones: &[usize]) -> Result<Selection> {
        let Some(layout) = block.layout.clone() else { return Ok(Selection::default()) };
        let zone_rows = self.partition.zone_rows();
        let mut runs = layout.runs();
        runs.retain(|run| zones.binary_search(&(layout.rows(run.start).start / zone_rows)).is_ok());
        self.load(block, &request.tags().into_iter().map(|tag| Measure::First.of(tag)).collect()).await?;
        let mut runs = request.select_series(runs, &|tag| &block.columns[&Measure::First.of(tag)])?;
        if runs.is_empty() {
            return Ok(Selection::default());
        }
        self.load(block, &request.deciding_statistics()).await?;
        let time = time_column(&self.table);
        let first = encode_as_integers(&block.columns[&Measure::First.of(time)])?;
        request.select_times(&mut runs, first.values(), integers(&block.columns, Measure::Max.of(time)));
        let (crossing, recurring) = request.crossing(&runs, &layout, &block.columns)?;
        Ok(Selection { ranges: runs.into_iter().map(|(run, _)| run).collect(), crossing, recurring })
    }

    /// Splits the segments of the whole block at the boundaries of `request`, unless they would become too short.
    async fn refine(&mut self, block: &mut Arc<Block>, request: &SegmentRequest) -> Result<()> {
        let selection = self.select(block, request, &Vec::from_iter(self.zones())).await?;
        let Some(mut layout) = block.layout.as_deref().cloned() else { return Ok(()) };
        let rows = Vec::from_iter(selection.crossing.iter().map(|segment| layout.rows(*segment)));
        layout.offsets.extend(self.split(request, &rows, request.tags()).await?.first_rows);
        layout.offsets.sort();
        layout.offsets.dedup();
        layout.offsets.shrink_to_fit();
        let has_many_parts = layout.len() > layout.run_starts.len() + ADOPTED_PER_ZONE_MAX * self.zones().len();
        if layout.len() > self.segments_max() || (self.id.resolution == Resolution::Zone && has_many_parts) {
            self.summaries.saturated.lock().insert(self.id);
        } else {
            *block = Arc::new(Block { layout: Some(Arc::new(layout)), ..Block::default() });
            self.summaries.mark_outdated(self.id, block.layout.clone());
        }
        self.summaries.insert(self.id, block);
        Ok(())
    }

    /// Computes the segments in `ranges` of rows. `columns` must have the tags of the request, and those that change
    /// within a range.
    async fn split(
        &self,
        request: &SegmentRequest,
        ranges: &[Range<usize>],
        mut columns: BTreeSet<usize>,
    ) -> Result<Segments> {
        let mut result = Segments::default();
        if ranges.is_empty() {
            return Ok(result);
        }
        let mut measurer = Measurer::new(&self.table, &inputs_of(&request.statistics));
        columns.extend(measurer.columns());
        columns.extend(request.deciding_statistics().iter().map(|statistic| statistic.column));
        let mut add_zone = |rows: Rows| {
            let segments = self.divide(request, &rows)?;
            result.read_zones.push(rows.zone);
            result.first_rows.extend(segments.iter().map(|segment| to_u32(rows.position(segment.start))));
            if segments.is_empty() { Ok(()) } else { measurer.add(&rows, &segments) }
        };
        rows::read(&self.partition, &self.table, ranges, &columns, &mut add_zone).await?;
        let inputs = measurer.finish()?;
        result.columns = request.statistics.iter().map(|it| (*it, derive(*it, &inputs, &self.table))).collect();
        Ok(result)
    }

    /// Returns the segments of `rows` that `request` selects.
    fn divide(&self, request: &SegmentRequest, rows: &Rows) -> Result<Vec<Range<usize>>> {
        let times = encode_as_integers(&rows.columns[&time_column(&self.table)])?;
        let mut runs = request.select_series(layout::runs(rows, &self.table)?, &|tag| &rows.columns[&tag])?;
        request.select_times(&mut runs, times.values(), times.values());
        let selected = Vec::from_iter(runs.iter().map(|(run, _)| run.clone()));
        let mut starts = layout::segment_starts(rows, &selected, self.id.resolution, &self.table)?;
        starts.extend(selected.iter().map(|run| run.end));
        request.add_starts(rows, &runs, &mut starts)?;
        let mut segments = ranges_between(starts, rows.len());
        segments.retain(|segment| {
            let run = selected.get(selected.partition_point(|run| run.end <= segment.start));
            run.is_some_and(|run| run.start <= segment.start)
        });
        Ok(segments)
    }
}

impl Selection {
    /// Lists the selected segments, with each crossing one replaced by those that start at some of `split_rows`.
    fn pieces(&self, layout: &Layout, split_rows: &[u32]) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut crossing = self.crossing.iter().copied().peekable();
        let mut next_split = 0;
        for range in &self.ranges {
            let mut start = range.start;
            while let Some(segment) = crossing.next_if(|segment| *segment < range.end) {
                let split_end = split_rows.partition_point(|row| *row < layout.offsets[segment + 1]);
                append(&mut pieces, Piece { is_split: false, range: start..segment });
                append(&mut pieces, Piece { is_split: true, range: next_split..split_end });
                start = segment + 1;
                next_split = split_end;
            }
            append(&mut pieces, Piece { is_split: false, range: start..range.end });
        }
        pieces
    }
}

fn append(pieces: &mut Vec<Piece>, next: Piece) {
    match pieces.last_mut() {
        _ if next.range.is_empty() => {}
        Some(last) if last.is_split == next.is_split && last.range.end == next.range.start => {
            last.range.end = next.range.end;
        }
        _ => pieces.push(next),
    }
}

/// Concatenates the `pieces` of one statistic. A part of the summary is copied, so that it does not retain the whole.
fn join(summary: &ArrayRef, split: Option<&ArrayRef>, pieces: &[Piece]) -> Result<ArrayRef> {
    if matches!(pieces, [Piece { is_split: false, range }] if range.len() == summary.len()) {
        return Ok(Arc::clone(summary));
    }
    let sources = Vec::from_iter([summary].into_iter().chain(split).map(Array::to_data));
    let length = pieces.iter().map(|piece| piece.range.len()).sum();
    let mut joined = MutableArrayData::new(sources.iter().collect(), false, length);
    for Piece { is_split, range } in pieces {
        joined.try_extend(usize::from(*is_split), range.start, range.end)?;
    }
    let joined = make_array(joined.freeze());
    // The dictionaries of the two sources have the same strings, and readers take different keys for different values.
    if split.is_some() { Ok(concat_columns(summary.data_type(), &[joined])?) } else { Ok(joined) }
}
