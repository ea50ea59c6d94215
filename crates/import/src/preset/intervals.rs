//! Computes `interval_s`, the usual time between two rows of a series, for files that do not state how long a reading lasts.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use arrow::array::{Array, ArrayRef, Int64Array};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::convert::{Target, seconds};
use crate::settings::Settings;
use crate::sql_types::is_time;
use crate::staged::Staged;
use crate::strings::{as_text, to_text};
use crate::values::time::DAY_SECONDS;
use crate::{Error, names};

/// The interval of each series. A series is the rows of one file that are equal in the spec's `interval_by`.
pub struct Intervals {
    /// The indices of `interval_by`.
    columns: Vec<usize>,
    by_series: HashMap<u64, i64>,
}

impl Intervals {
    /// Finds the most common distance between consecutive values of the first time column.
    pub fn survey(staged: &Staged, targets: &[Target], settings: &Settings) -> Result<Intervals, Error> {
        let resolve =
            |name: &String| names::resolve(targets.iter().map(|target| target.name.as_str()), name, "interval_by");
        let columns = settings.spec.interval_by.iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        let time = targets.iter().find(|target| is_time(&target.data_type));
        let time = time.ok_or_else(|| Error::usage("interval_s needs a column of type DATE or TIMESTAMP"))?;
        let mut seen: HashMap<u64, (i64, BTreeMap<i64, u64>)> = HashMap::new();
        for (_, slice) in staged.slices(1 + columns.len()) {
            let block = slice.load()?;
            let read = |target: &Target| target.convert(&block, settings).map(|(column, _)| column);
            let (times, keys) = (read(time)?, columns.iter().map(|column| read(&targets[*column])));
            let series = series_of(slice.file, &keys.collect::<Result<Vec<_>, _>>()?, times.len())?;
            for (row, time) in seconds(&times).into_iter().enumerate().filter(|(row, _)| times.is_valid(*row)) {
                let (previous, counts) = seen.entry(series[row]).or_insert((time, BTreeMap::new()));
                if let Some(interval) =
                    classify(time.saturating_sub(std::mem::replace(previous, time)).saturating_abs())
                {
                    *counts.entry(interval).or_default() += 1;
                }
            }
        }
        let usual = |counts: BTreeMap<i64, u64>| Some(counts.into_iter().rev().max_by_key(|(_, count)| *count)?.0);
        let by_series = seen.into_iter().filter_map(|(series, (_, counts))| Some((series, usual(counts)?)));
        Ok(Intervals { columns, by_series: by_series.collect() })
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
