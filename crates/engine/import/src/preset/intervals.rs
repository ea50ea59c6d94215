//! Computes `interval_s`, the usual time between two rows of a series, for files that do not state how long a reading lasts.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use arrow::array::{Array, ArrayRef, Int64Array};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::convert::{Target, seconds};
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sql_types::is_time;
use crate::strings::{as_text, to_text};
use crate::values::time::DAY_SECONDS;
use crate::{Error, names};

/// The number of times of a series that are examined. They are its earliest, whatever the order of the rows.
const TIMES_MAX: usize = 256;

/// The interval of each series. A series is the rows of one file that are equal in the spec's `interval_by`.
pub struct Intervals {
    /// The indices of `interval_by`.
    columns: Vec<usize>,
    by_series: HashMap<u64, i64>,
}

impl Intervals {
    /// Finds the most common distance between neighbouring values of the first time column.
    pub fn survey(staged: &Staged, targets: &[Target], settings: &Settings) -> Result<Intervals, Error> {
        let resolve =
            |name: &String| names::resolve(targets.iter().map(|target| target.name.as_str()), name, "interval_by");
        let columns = settings.spec.interval_by.iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        let time = targets.iter().find(|target| is_time(&target.data_type));
        let time = time.ok_or_else(|| Error::usage("interval_s needs a column of type DATE or TIMESTAMP"))?;
        let mut by_series = HashMap::new();
        for slices in staged.slices(1 + columns.len()).chunk_by(|(_, a), (_, b)| a.file == b.file) {
            let mut earliest: HashMap<u64, BTreeSet<i64>> = HashMap::new();
            for (_, slice) in slices {
                let block = slice.load()?;
                let read = |target: &Target| target.convert(&block, settings).map(|(column, _)| column);
                let times = read(time)?;
                let keys = columns.iter().map(|column| read(&targets[*column]));
                let series = series_of(slice.file, &keys.collect::<Result<Vec<_>, _>>()?, times.len())?;
                for (row, time) in seconds(&times).into_iter().enumerate().filter(|(row, _)| times.is_valid(*row)) {
                    let times = earliest.entry(series[row]).or_default();
                    if times.len() < TIMES_MAX {
                        times.insert(time);
                    } else if times.last() > Some(&time) && times.insert(time) {
                        times.pop_last();
                    }
                }
            }
            by_series.extend(earliest.iter().filter_map(|(series, times)| Some((*series, usual_interval(times)?))));
        }
        Ok(Intervals { columns, by_series })
    }

    /// Returns the interval of each row of converted `columns`. It is null for a series of one row.
    pub fn of_rows(&self, file: usize, columns: &[ArrayRef], rows: usize) -> Result<Int64Array, Error> {
        let keys: Vec<_> = self.columns.iter().map(|column| columns[*column].clone()).collect();
        Ok(series_of(file, &keys, rows)?.iter().map(|series| self.by_series.get(series).copied()).collect())
    }

    pub fn distinct(&self) -> BTreeSet<i64> {
        self.by_series.values().copied().collect()
    }
}

/// Returns the most common interval between the times, or of several the shortest.
fn usual_interval(times: &BTreeSet<i64>) -> Option<i64> {
    let mut counts: BTreeMap<i64, usize> = BTreeMap::new();
    let gaps = times.iter().zip(times.iter().skip(1)).map(|(earlier, later)| later.saturating_sub(*earlier));
    gaps.filter_map(classify).for_each(|interval| *counts.entry(interval).or_default() += 1);
    Some(counts.into_iter().rev().max_by_key(|(_, count)| *count)?.0)
}

/// Returns the interval that a gap in seconds suggests. Averages last whole minutes that divide a day; other short gaps
/// are those between a sensor's instants, whose interval is 0.
fn classify(gap: i64) -> Option<i64> {
    match gap {
        0 => None,
        _ if gap % 60 == 0 && DAY_SECONDS % gap == 0 => Some(gap),
        _ => (gap < 3600).then_some(0),
    }
}

/// Returns a hash of the file and the keys of each row.
fn series_of(file: usize, keys: &[ArrayRef], rows: usize) -> Result<Vec<u64>, Error> {
    let mut hashes = vec![xxh3_64(&file.to_le_bytes()); rows];
    for key in keys {
        let text = to_text(key)?;
        let (indices, values) = as_text(&text).expect("the column was converted to text");
        for (hash, index) in hashes.iter_mut().zip(indices) {
            *hash = xxh3_64_with_seed(index.map_or("", |index| values.value(index as usize)).as_bytes(), *hash);
        }
    }
    Ok(hashes)
}
