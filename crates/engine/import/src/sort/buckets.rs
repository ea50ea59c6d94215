//! Sorts rows that may exceed memory: distributes them to buckets, then sorts and encodes each bucket by itself.
//!
//! Invariant: the rows of a bucket stay in input order until they are sorted, so the last of equal keys wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{concat, take};
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_core::upsert::UnstatedColumns;
use overlay_storage::rows::{concat_rows, sort_partial_rows};
use overlay_storage::{PARTITION_BYTES_MAX, PARTITION_ROWS_MAX, PartitionDirWriter, PartitionReplica};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::convert::{Tally, convert};
use crate::pipeline::map_in_order;
use crate::plan::Plan;
use crate::read::Inputs;
use crate::read::staged::{Slice, Staged};
use crate::rejects::RejectLog;
use crate::report::preview;
use crate::settings::Settings;
use crate::sort::missing_marks::Extremes;
use crate::sort::ranges::{Ranges, Size};
use crate::sort::repeats::{self, TimeSample};
use crate::spool::{Spool, Stored, data_bytes};
use crate::strings::{display_value, without_unused_values};
use crate::{Error, Options, Phase, Progress};

/// The number of pieces that are concatenated at a time. An array has an overhead that a small piece does not pay for.
const CONCAT_PIECES: usize = 64;

/// The memory that sorting needs for each row, besides its columns.
const SORT_ROW_BYTES: u64 = 32;

/// The number of rows that a dry run shows, and the number of characters that it shows of a value.
const FIRST_ROWS: usize = 10;
const FIRST_VALUE_CHARS_MAX: usize = 200;

/// The accepted rows.
pub struct Buckets {
    pub rows: u64,
    pub unstated: UnstatedColumns,
    /// The extremes of each column.
    pub extremes: Vec<Extremes>,
    /// See [`crate::Report::first_rows`].
    pub first_rows: Vec<Vec<Option<String>>>,
    /// In a dry run, the [`preview::ends`] of each column.
    pub ends: Vec<ArrayRef>,
    pub time_sample: TimeSample,
    ranges: Arc<Ranges>,
    /// The pieces of each bucket, in input order.
    pieces: Vec<Vec<Stored>>,
    /// The size of the input, for progress.
    input_bytes: u64,
}

/// The counts of [`Buckets::write`].
#[derive(Default)]
pub struct Written {
    pub partitions: u64,
    /// The rows that remain after removing duplicate keys.
    pub rows: u64,
}

impl Buckets {
    /// Converts all blocks, and logs the rows that are rejected.
    pub fn fill(
        staged: Staged,
        plan: &Arc<Plan>,
        ranges: Ranges,
        inputs: &Inputs,
        (settings, options): (&Arc<Settings>, &Options),
        spool: Spool,
        log: &mut RejectLog<'_>,
    ) -> Result<Buckets, Error> {
        let slices = staged.slices(plan.targets.len());
        let total_rows = staged.rows;
        drop(staged);
        let pieces = std::iter::repeat_with(Vec::new).take(ranges.bucket_count).collect();
        let mut buckets = Buckets {
            rows: 0,
            unstated: plan.unstated.clone(),
            extremes: vec![Extremes::default(); plan.targets.len()],
            first_rows: Vec::new(),
            ends: Vec::new(),
            time_sample: TimeSample::default(),
            ranges: Arc::new(ranges),
            pieces,
            input_bytes: inputs.bytes,
        };
        let job_plan = Arc::clone(plan);
        let ranges = Arc::clone(&buckets.ranges);
        let settings = Arc::clone(settings);
        let is_dry_run = options.dry_run;
        let samples_large_input = is_dry_run || inputs.files.len() > 1;
        let job = move |slice: Slice| {
            let converted = convert(&slice.load()?, &job_plan.targets, &settings)?;
            let mut rejects = [slice.rejects()?, converted.rejects].concat();
            rejects.sort_by_key(|reject| reject.line);
            let file = slice.file;
            drop(slice);
            let extremes = converted.columns.iter().map(Extremes::of).collect::<Result<Vec<_>, _>>()?;
            let pieces = split(&converted.columns, &ranges.buckets_of(&converted.columns)?)
                .map(|(bucket, columns)| Ok((bucket, spool.store(columns?)?)));
            let previewed: &[ArrayRef] = if is_dry_run { &converted.columns } else { &[] };
            let ends = previewed.iter().map(preview::ends).collect::<Result<Vec<_>, _>>()?;
            let sampled = repeats::select(&converted.columns, &job_plan, total_rows, samples_large_input)?;
            let observed = (extremes, first_rows(previewed), ends, sampled);
            Ok((file, pieces.collect::<Result<Vec<_>, Error>>()?, rejects, converted.tally, observed))
        };
        let mut tally = Tally::default();
        map_in_order(options, slices, job, |(file, pieces, rejects, block_tally, observed)| {
            let (extremes, first, mut ends, sampled) = observed;
            for (block, earlier) in ends.iter_mut().zip(&buckets.ends) {
                *block = preview::ends(&concat(&[block.as_ref(), earlier.as_ref()])?)?;
            }
            buckets.ends = ends;
            buckets.time_sample.add(file, sampled);
            for (bucket, piece) in pieces {
                buckets.rows += piece.rows as u64;
                buckets.pieces[bucket as usize].push(piece);
            }
            buckets.first_rows.extend(first);
            buckets.first_rows.truncate(FIRST_ROWS);
            tally.merge(block_tally);
            buckets.extremes.iter_mut().zip(&extremes).for_each(|(all, block)| all.merge(block));
            options.report_progress(progress(Phase::Converting, buckets.rows, total_rows, inputs.bytes));
            rejects.into_iter().try_for_each(|reject| log.add(&inputs.files[file].name, reject))
        })?;
        tally.check(&plan.targets)?;
        Ok(buckets)
    }

    /// Returns the rows of the largest time range, or as many of them as fill a partition.
    pub fn sample(&self, plan: &Plan) -> Result<Option<Vec<ArrayRef>>, Error> {
        let Some((range, bucket)) = self.ranges.largest().filter(|_| plan.time.is_some()) else { return Ok(None) };
        let columns = plan.targets.iter().map(|t| ColumnDef::new(&t.name, t.data_type.clone(), ColumnRole::Field));
        let unsorted = TableSchema::new(TableDefinition { columns: columns.collect(), ..TableDefinition::default() });
        let unsorted = unsorted.map_err(|error| Error::input(format!("cannot create the table: {error}")))?;
        let pieces = &self.pieces[bucket];
        let Some(count) = cuts(pieces, true).first().copied() else { return Ok(None) };
        let rows = gather(&unsorted, &self.unstated, pieces[..count].iter().map(Stored::load))?;
        let mut parts: Vec<_> = split(rows.columns(), &self.ranges.ranges_of(rows.columns())).collect();
        let position = parts.iter().position(|(other, _)| *other == range).unwrap_or(0);
        parts.swap_remove(position).1.map(Some)
    }

    /// Adds the partitions to a directory. `origin` distinguishes the import from all others into the table.
    pub fn write(
        self,
        schema: &TableSchema,
        origin: u128,
        builder: &mut PartitionDirWriter,
        options: &Options,
    ) -> Result<Written, Error> {
        let mut groups: Vec<Vec<Stored>> = Vec::new();
        for pieces in self.pieces.into_iter().filter(|pieces| !pieces.is_empty()) {
            let counts =
                if schema.has_unique_key { vec![pieces.len()] } else { cuts(&pieces, schema.granularity.is_some()) };
            let mut pieces = pieces.into_iter();
            groups.extend(counts.into_iter().map(|count| pieces.by_ref().take(count).collect()));
        }
        let jobs = groups.into_iter().enumerate().map(|(ordinal, pieces)| {
            let size = size_of_pieces(&pieces);
            ((2 * size.bytes + SORT_ROW_BYTES * size.rows) as usize, (ordinal as u64, pieces))
        });
        let ranges = self.ranges;
        let job_schema = schema.clone();
        let job = move |(ordinal, pieces): (u64, Vec<Stored>)| {
            let rows = size_of_pieces(&pieces).rows;
            let origin = xxh3_128_with_seed(&origin.to_le_bytes(), ordinal);
            Ok((rows, encode(&job_schema, &self.unstated, &ranges, pieces, origin)?))
        };
        let mut written = Written::default();
        let mut done = 0;
        options.report_progress(progress(Phase::Writing, done, self.rows, self.input_bytes));
        map_in_order(options, jobs, job, |(rows, replicas)| {
            for replica in replicas {
                builder.add(&replica).map_err(Error::storage)?;
                (written.partitions, written.rows) = (written.partitions + 1, written.rows + replica.entry().rows);
            }
            done += rows;
            options.report_progress(progress(Phase::Writing, done, self.rows, self.input_bytes));
            Ok(())
        })?;
        Ok(written)
    }
}

/// Formats the first rows of a block.
fn first_rows(columns: &[ArrayRef]) -> Vec<Vec<Option<String>>> {
    let cell = |column: &dyn Array, row: usize| -> Option<String> {
        let is_valid = column.slice(row, 1).logical_null_count() == 0;
        is_valid.then(|| display_value(column, row).chars().take(FIRST_VALUE_CHARS_MAX).collect())
    };
    let rows = columns.first().map_or(0, |column| column.len().min(FIRST_ROWS));
    (0..rows).map(|row| columns.iter().map(|column| cell(column.as_ref(), row)).collect()).collect()
}

fn progress(phase: Phase, rows: u64, total_rows: u64, bytes: u64) -> Progress {
    let bytes_done = (u128::from(bytes) * u128::from(rows) / u128::from(total_rows.max(1))) as u64;
    Progress { phase, bytes_done, bytes_total: Some(bytes), rows }
}

fn size_of_pieces(pieces: &[Stored]) -> Size {
    let mut size = Size::default();
    pieces.iter().for_each(|piece| size += Size { rows: piece.rows as u64, bytes: piece.bytes as u64 });
    size
}

fn size_of_rows(rows: &RecordBatch) -> Size {
    Size { rows: rows.num_rows() as u64, bytes: data_bytes(rows.columns()) as u64 }
}

/// Divides a bucket into groups of similar size that each fill a partition. Returns the number of pieces in each.
fn cuts(pieces: &[Stored], is_time_range: bool) -> Vec<usize> {
    let total = size_of_pieces(pieces);
    let count = total.partitions(is_time_range) as u64;
    let mut before = Size::default();
    let groups = pieces.iter().map(|piece| {
        let group = (before.rows * count / total.rows, before.bytes * count / total.bytes.max(1));
        before += size_of_pieces(std::slice::from_ref(piece));
        // If rows differ much in size, cutting by their number alone would exceed the limit on bytes.
        if total.bytes / count > PARTITION_BYTES_MAX as u64 / 2 { group.1 } else { group.0 }
    });
    groups.collect::<Vec<_>>().chunk_by(|a, b| a == b).map(<[_]>::len).collect()
}

/// Returns the rows of each group in order, given the group of each row.
fn split<'a>(
    columns: &'a [ArrayRef],
    groups: &[u32],
) -> impl Iterator<Item = (u32, Result<Vec<ArrayRef>, Error>)> + use<'a> {
    let mut rows_by_group = BTreeMap::<u32, Vec<u32>>::new();
    let mut start = 0;
    for run in groups.chunk_by(|a, b| a == b) {
        rows_by_group.entry(run[0]).or_default().extend(start..start + run.len() as u32);
        start += run.len() as u32;
    }
    let is_whole = rows_by_group.len() == 1;
    rows_by_group.into_iter().map(move |(group, rows)| {
        let rows = UInt32Array::from(rows);
        let part = |column: &ArrayRef| Ok(without_unused_values(take(column, &rows, None)?)?);
        (group, if is_whole { Ok(columns.to_vec()) } else { columns.iter().map(part).collect() })
    })
}

/// Concatenates pieces. Only duplicate keys can make them much larger than a partition, so those are then removed.
fn gather(
    schema: &TableSchema,
    unstated: &UnstatedColumns,
    pieces: impl Iterator<Item = Result<Vec<ArrayRef>, Error>>,
) -> Result<RecordBatch, Error> {
    let mut batches = Vec::new();
    let mut pending = 0;
    let mut added = Size::default();
    for columns in pieces {
        let batch = RecordBatch::try_new(Arc::clone(schema.arrow()), columns?)?;
        added += size_of_rows(&batch);
        batches.push(batch);
        pending += 1;
        if schema.has_unique_key && !added.fits_partition() {
            (batches, pending, added) = (vec![sort_partial_rows(schema, &batches, unstated)?], 0, Size::default());
        } else if pending == CONCAT_PIECES {
            let joined = concat_rows(schema, &batches.split_off(batches.len() - pending))?;
            batches.push(joined);
            pending = 0;
        }
    }
    Ok(concat_rows(schema, &batches)?)
}

/// Sorts and encodes the partitions of a bucket, or of a part of one.
fn encode(
    schema: &TableSchema,
    unstated: &UnstatedColumns,
    ranges: &Ranges,
    pieces: Vec<Stored>,
    origin: u128,
) -> Result<Vec<PartitionReplica>, Error> {
    let rows = gather(schema, unstated, pieces.into_iter().map(|piece| piece.load()))?;
    let parts: Vec<_> = split(rows.columns(), &ranges.ranges_of(rows.columns())).collect();
    drop(rows);
    let mut replicas = Vec::new();
    for (_, columns) in parts {
        let sorted =
            sort_partial_rows(schema, &[RecordBatch::try_new(Arc::clone(schema.arrow()), columns?)?], unstated)?;
        // The size of a bucket was an estimate, so the limits are enforced here.
        let size = size_of_rows(&sorted);
        let total = sorted.num_rows();
        let step = total.div_ceil(size.partitions(true)).min(PARTITION_ROWS_MAX);
        for start in (0..total).step_by(step) {
            let rows = sorted.slice(start, step.min(total - start));
            let rows = if step < total { concat_rows(schema, &[rows])? } else { rows };
            let replica = PartitionReplica::from_rows(schema, &rows, origin.wrapping_add(replicas.len() as u128));
            replicas.push(replica.map_err(|error| Error::input(format!("cannot write a partition: {error}")))?);
        }
    }
    Ok(replicas)
}
