//! Measures the rows of each time range, chooses the granularity, and assigns ranges to buckets.
//!
//! A *bucket* is the unit of the external sort. Neighbouring small ranges share one, so the number of buckets depends on
//! the size of the input and not on the number of partitions. A range that exceeds the limits of a partition has
//! several buckets if the table has a key; otherwise its one bucket is cut when it is written. Several buckets
//! take consecutive hours if those are small, so that the rows of a series and hour stay together.

use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, Rows, SortField};
use overlay_core::memory::scaled_partition;
use overlay_core::table::Granularity;
use overlay_storage::{PARTITION_BYTES_MAX, PARTITION_ROWS_MAX};
use xxhash_rust::xxh3::xxh3_64;

use crate::convert::{TIME_RANGE, seconds};
use crate::pipeline::map_in_order;
use crate::plan::Plan;
use crate::read::staged::{Loaded, Slice, Staged};
use crate::settings::Settings;
use crate::spool::data_bytes;
use crate::strings::as_text;
use crate::{Error, Options};

/// The size that partitions should have.
const TARGET: Size = Size { rows: 1_000_000, bytes: PARTITION_BYTES_MAX as u64 * 3 / 4 };

/// The number of time ranges in one import.
const RANGES_MAX: usize = 100_000;

/// The number of buckets that small ranges are spread over, unless they would become too small or too large.
const SHARED_BUCKETS: f64 = 64.0;

/// The most [load](Size::load) of an hour with which its range is divided by time. Otherwise keys are hashed.
const HOUR_LOAD_MAX: f64 = 0.1;

/// An amount of rows.
#[derive(Debug, Clone, Copy, Default)]
pub struct Size {
    pub rows: u64,
    pub bytes: u64,
}

impl Size {
    /// Returns the size in multiples of [`TARGET`], which a small machine lowers.
    fn load(self) -> f64 {
        let rows = self.rows as f64 / scaled_partition(TARGET.rows) as f64;
        rows.max(self.bytes as f64 / scaled_partition(TARGET.bytes) as f64)
    }

    pub fn fits_partition(self) -> bool {
        self.rows <= scaled_partition(PARTITION_ROWS_MAX as u64)
            && self.bytes <= scaled_partition(PARTITION_BYTES_MAX as u64)
    }

    /// Returns the number of partitions for these rows. A time range stays in one piece if it can.
    pub fn partitions(self, is_time_range: bool) -> usize {
        if is_time_range && self.fits_partition() { 1 } else { (self.load().ceil() as usize).max(1) }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        (self.rows, self.bytes) = (self.rows + other.rows, self.bytes + other.bytes);
    }
}

/// The time ranges that have rows, and their buckets. A table without time has one range.
pub struct Ranges {
    pub granularity: Option<Granularity>,
    pub bucket_count: usize,
    time: Option<usize>,
    /// The columns that choose among the buckets of a range.
    hashed: Vec<usize>,
    /// The start of each range in Unix seconds, ascending.
    starts: Vec<i64>,
    buckets: Vec<Range<u32>>,
    /// For each range that is divided by time, the starts of its buckets after the first, in Unix seconds.
    cuts: Vec<Option<Vec<i64>>>,
    /// The range with the most rows.
    largest: usize,
}

/// The sizes of time ranges by their start.
type Histogram = BTreeMap<i64, Size>;

impl Ranges {
    /// Reads the time column of all blocks. `stated` is the granularity of the spec or the existing table.
    pub fn survey(
        staged: &Staged,
        plan: &Arc<Plan>,
        stated: Option<Granularity>,
        settings: &Arc<Settings>,
        options: &Options,
    ) -> Result<Ranges, Error> {
        let finest = match (plan.time.map(|time| &plan.targets[time].data_type), stated) {
            (None, Some(_)) => {
                return Err(Error::usage("a granularity needs a time column").with_hint("name one with --time"));
            }
            (_, Some(stated)) => stated,
            (Some(DataType::Date32), None) => Granularity::Day,
            (_, None) => Granularity::Hour,
        };
        let mut choices: Vec<_> = Granularity::ALL.into_iter().filter(|choice| *choice >= finest).collect();
        choices.truncate(if stated.is_some() { 1 } else { choices.len() });
        let mut histogram = Histogram::new();
        let mut by_hour = Some(Histogram::new());
        let job_plan = Arc::clone(plan);
        let settings = Arc::clone(settings);
        let job = move |slice: Slice| hours(&slice.load()?, &job_plan, &settings);
        map_in_order(options, staged.slices(1), job, |hours: Vec<(i64, Size)>| {
            if let Some(by_hour) = &mut by_hour {
                add_to(by_hour, hours.iter().copied(), Granularity::Hour);
            }
            by_hour.take_if(|hours| hours.len() > RANGES_MAX);
            add_to(&mut histogram, hours, choices[0]);
            while histogram.len() > RANGES_MAX {
                let too_fine = choices.remove(0);
                let coarser = choices.first().ok_or_else(|| {
                    Error::usage(format!("the input has rows in more than {RANGES_MAX} {too_fine}s"))
                        .with_hint("use a coarser --granularity, or import it in parts")
                })?;
                histogram = coarsened(&histogram, *coarser);
            }
            Ok(())
        })?;
        let granularity = best_granularity(&histogram, &choices);
        let mut ranges = Ranges::new(&coarsened(&histogram, granularity), plan.time.map(|_| granularity), plan);
        if let Some(by_hour) = &by_hour {
            for (range, start) in ranges.starts.iter().enumerate() {
                let end = ranges.starts.get(range + 1).copied().unwrap_or(i64::MAX);
                ranges.cuts[range] = cuts(by_hour, *start..end, ranges.buckets[range].len());
            }
        }
        Ok(ranges)
    }

    fn new(histogram: &Histogram, granularity: Option<Granularity>, plan: &Plan) -> Ranges {
        let capacity = (histogram.values().map(|size| size.load()).sum::<f64>() / SHARED_BUCKETS).clamp(0.1, 0.6);
        let mut buckets = Vec::new();
        let mut count = 0;
        let mut last_load = f64::INFINITY;
        for size in histogram.values() {
            last_load += size.load();
            if last_load <= capacity {
                buckets.push(count - 1..count);
            } else {
                let added = if plan.key.is_some() { size.partitions(plan.time.is_some()) as u32 } else { 1 };
                buckets.push(count..count + added);
                (count, last_load) = (count + added, size.load());
            }
        }
        Ranges {
            granularity,
            bucket_count: count as usize,
            time: plan.time,
            hashed: plan
                .key
                .iter()
                .flatten()
                .copied()
                .filter(|key| !plan.unstated.0.contains(key))
                .chain(plan.time)
                .collect(),
            starts: histogram.keys().copied().collect(),
            buckets,
            cuts: vec![None; histogram.len()],
            largest: histogram.values().enumerate().max_by_key(|(_, size)| size.rows).map_or(0, |(range, _)| range),
        }
    }

    /// Returns the range with the most rows and its first bucket, if there is one.
    pub fn largest(&self) -> Option<(u32, usize)> {
        Some((self.largest as u32, self.buckets.get(self.largest)?.start as usize))
    }

    /// Returns the range of each converted row.
    pub fn ranges_of(&self, columns: &[ArrayRef]) -> Vec<u32> {
        let Some(time) = self.time else { return vec![0; columns[0].len()] };
        let mut range = 0;
        let mut bounds = 0..0;
        let range_of = |time: i64| {
            if !bounds.contains(&time) {
                range = self.starts.partition_point(|start| *start <= time) - 1;
                bounds = self.starts[range]..self.starts.get(range + 1).copied().unwrap_or(i64::MAX);
            }
            range as u32
        };
        seconds(&columns[time]).into_iter().map(range_of).collect()
    }

    /// Returns the bucket of each converted row. Rows with equal keys and times have the same.
    pub fn buckets_of(&self, columns: &[ArrayRef]) -> Result<Vec<u32>, Error> {
        let ranges = self.ranges_of(columns);
        let choices = || ranges.iter().map(|range| &self.buckets[*range as usize]);
        if choices().all(|buckets| buckets.len() == 1) {
            return Ok(choices().map(|buckets| buckets.start).collect());
        }
        let times = self.time.map_or_else(|| vec![0; ranges.len()], |time| seconds(&columns[time]));
        let mut keys = None;
        let mut chosen = Vec::with_capacity(ranges.len());
        for (row, (range, buckets)) in ranges.iter().zip(choices()).enumerate() {
            let offset = match &self.cuts[*range as usize] {
                Some(cuts) => cuts.partition_point(|cut| *cut <= times[row]) as u64,
                None => {
                    let keys = match &keys {
                        Some(keys) => keys,
                        None => keys.insert(self.keys(columns)?),
                    };
                    xxh3_64(Rows::row(keys, row).data()) % buckets.len() as u64
                }
            };
            chosen.push(buckets.start + offset as u32);
        }
        Ok(chosen)
    }

    fn keys(&self, columns: &[ArrayRef]) -> Result<Rows, Error> {
        let keys: Vec<ArrayRef> = self.hashed.iter().map(|column| Arc::clone(&columns[*column])).collect();
        let converter = RowConverter::new(keys.iter().map(|key| SortField::new(key.data_type().clone())).collect())?;
        Ok(converter.convert_columns(&keys)?)
    }
}

/// Returns the hours at which `times` are cut into `parts` of about equal load, or `None` if an hour is too large.
fn cuts(by_hour: &Histogram, times: Range<i64>, parts: usize) -> Option<Vec<i64>> {
    let total: f64 = by_hour.range(times.clone()).map(|(_, size)| size.load()).sum();
    let mut cuts = Vec::new();
    let mut load = 0.0;
    for (hour, size) in by_hour.range(times) {
        if size.load() > HOUR_LOAD_MAX {
            return None;
        }
        if cuts.len() + 1 < parts && load * parts as f64 >= total * (cuts.len() + 1) as f64 {
            cuts.push(*hour);
        }
        load += size.load();
    }
    Some(cuts)
}

/// Returns the sizes of a block's rows by the start of their hour.
fn hours(block: &Loaded, plan: &Plan, settings: &Settings) -> Result<Vec<(i64, Size)>, Error> {
    let mut hours = match plan.time {
        Some(time) => {
            let (column, _) = plan.targets[time].convert(block, settings)?;
            let times = seconds(&column).into_iter().enumerate();
            let valid = times.filter(|(row, time)| column.is_valid(*row) && TIME_RANGE.contains(time));
            valid.map(|(_, time)| time - time.rem_euclid(3600)).collect()
        }
        None => vec![0; block.lines.len()],
    };
    hours.sort_unstable();
    let row_bytes = row_bytes(block, plan);
    let size = |rows: usize| Size { rows: rows as u64, bytes: (rows * row_bytes) as u64 };
    Ok(hours.chunk_by(|a, b| a == b).map(|run| (run[0], size(run.len()))).collect())
}

/// Estimates the size of a block's rows after conversion.
fn row_bytes(block: &Loaded, plan: &Plan) -> usize {
    let widths = plan.targets.iter().map(|target| {
        let source = target.source.and_then(|source| block.columns.get(&source));
        let variable = |source: &ArrayRef| match as_text(source) {
            Some((_, values)) if target.data_type == DataType::Utf8 => values.values().len() / values.len().max(1),
            Some((_, values)) => values.values().len() / values.len().max(source.len()).max(1),
            None => data_bytes(std::slice::from_ref(source)) / source.len().max(1),
        };
        target.data_type.primitive_width().unwrap_or_else(|| size_of::<i32>() + source.map_or(0, variable))
    });
    widths.sum()
}

fn add_to(histogram: &mut Histogram, sizes: impl IntoIterator<Item = (i64, Size)>, granularity: Granularity) {
    for (time, size) in sizes {
        *histogram.entry(granularity.start(time).expect("the time is in range")).or_default() += size;
    }
}

fn coarsened(histogram: &Histogram, granularity: Granularity) -> Histogram {
    let mut coarse = Histogram::new();
    add_to(&mut coarse, histogram.iter().map(|(start, size)| (*start, *size)), granularity);
    coarse
}

/// Returns the choice with which the partition of a typical row is closest to the target.
fn best_granularity(histogram: &Histogram, choices: &[Granularity]) -> Granularity {
    let total = histogram.values().map(|size| size.rows as f64).sum::<f64>();
    if total < TARGET.rows as f64 / 4.0 {
        return choices[choices.len() - 1];
    }
    let distance = |granularity: &Granularity| {
        let squares = coarsened(histogram, *granularity).values().map(|size| (size.rows as f64).powi(2)).sum::<f64>();
        (squares / total / TARGET.rows as f64).ln().abs()
    };
    // Of equal choices the finest wins: if one day fills a partition, so will the next.
    choices.iter().copied().min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(choices[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_by_time_unless_an_hour_is_too_large() {
        let mut by_hour = Histogram::from_iter((0..40).map(|hour| (hour, Size { rows: 100_000, bytes: 0 })));
        assert_eq!(cuts(&by_hour, 5..36, 3), Some(vec![16, 26]));
        by_hour.insert(35, Size { rows: 100_001, bytes: 0 });
        assert_eq!(cuts(&by_hour, 5..36, 3), None);
        assert_eq!(cuts(&by_hour, 5..35, 1), Some(Vec::new()));
    }
}
