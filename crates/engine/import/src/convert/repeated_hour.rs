//! Decides from the order of a file which rows belong to the first pass through the hour that repeats when summer time
//! ends. Memory grows only with the rows of that hour.
//!
//! The end of the hour counts as repeated too, because a file that labels intervals by their end has that time twice.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::convert::{Repeated, Target, seconds};
use crate::pipeline::map_in_order;
use crate::read::staged::{Slice, Staged};
use crate::settings::Settings;
use crate::values::Classes;
use crate::values::time::{DAY_SECONDS, SourceTimeZone};
use crate::{Error, Note, Options, names};

/// A row whose local time has two instants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    line: u64,
    /// The later instant in Unix seconds.
    time: i64,
    is_end: bool,
}

/// The repeated rows of one file.
#[derive(Default)]
struct Survey {
    by_series: BTreeMap<u64, Vec<Row>>,
    /// The numbers of rows that are later and earlier than the row before them.
    ascents: usize,
    descents: usize,
    /// Whether a series has other times twice too, so that a repetition proves nothing.
    has_ties: bool,
}

/// Sets [`Target::earlier_rows`] in each column of local times. `key` lists the columns that identify a series, if they
/// are known. Returns a note if any time is repeated.
pub fn resolve(
    targets: &mut [Target],
    key: Option<&[usize]>,
    staged: &Staged,
    settings: &Arc<Settings>,
    options: &Options,
) -> Result<Option<Note>, Error> {
    if !matches!(settings.time_zone, SourceTimeZone::Named(_)) {
        return Ok(None);
    }
    let series = series_columns(targets, key, staged);
    let mut is_decided = None;
    for target in targets
        .iter_mut()
        .filter(|target| target.source.is_some_and(|source| staged.profiles[source].has_local_times()))
    {
        let mut earlier_rows = HashSet::new();
        for (file, survey) in survey(target, &series, staged, settings, options)? {
            // A file that is sorted by series steps back once for each.
            let is_sorted = survey.ascents.max(survey.descents) >= 2 * survey.ascents.min(survey.descents);
            for mut rows in survey.by_series.into_values() {
                // Unpivoting gives several rows for a line.
                rows.sort_unstable();
                rows.dedup();
                if survey.descents > survey.ascents {
                    rows.reverse();
                }
                let nights = rows.chunk_by(|a, b| (a.time - b.time).abs() < DAY_SECONDS);
                for night in nights.filter(|night| night.iter().any(|row| !row.is_end)) {
                    let earlier = first_pass(night).filter(|_| is_sorted && !survey.has_ties);
                    *is_decided.get_or_insert(true) &= earlier.is_some();
                    earlier_rows.extend(earlier.into_iter().flatten().map(|row| (file, row.line)));
                }
            }
        }
        target.earlier_rows = Arc::new(earlier_rows);
    }
    Ok(is_decided.map(|is_decided| match is_decided {
        true => Note::new("Some local times occur twice, as summer time ends. The order of the rows tells them apart."),
        false => Note::warning(
            "some local times occur twice, as summer time ends. Where the order of the rows does not tell them \
             apart, the later instant is used.",
        ),
    }))
}

/// Returns the profiles of the key, or else of the columns that look like names.
fn series_columns(targets: &[Target], key: Option<&[usize]>, staged: &Staged) -> Vec<usize> {
    if let Some(key) = key {
        return key.iter().filter_map(|column| targets[*column].source).collect();
    }
    let is_name = |source: &usize| {
        let profile = &staged.profiles[*source];
        let is_status = names::mentions(&profile.name, &["FLAG", "STATUS", "QUALITY", "CATEGORY", "INDEX"]);
        names::is_source(&profile.name) || (profile.classes.only(Classes::TEXT | Classes::CODE) && !is_status)
    };
    targets.iter().filter_map(|target| target.source).filter(is_name).collect()
}

fn survey(
    target: &Target,
    series: &[usize],
    staged: &Staged,
    settings: &Arc<Settings>,
    options: &Options,
) -> Result<BTreeMap<usize, Survey>, Error> {
    let target = target.clone();
    let series = series.to_vec();
    let settings = Arc::clone(settings);
    let job = move |slice: Slice| {
        let block = slice.load()?;
        let parsed = target.parse(&block, &settings)?;
        let mut survey = Survey::default();
        if !parsed.repeated.is_empty() {
            let times = seconds(&parsed.column);
            survey.ascents = times.windows(2).filter(|pair| pair[0] < pair[1]).count();
            survey.descents = times.windows(2).filter(|pair| pair[0] > pair[1]).count();
            let series_of = |row| block.row_digest(row, series.iter().map(|column| (*column, *column as u64)));
            let before = times[..parsed.repeated[0].0].chunk_by(|a, b| a == b).next_back().map_or(0, <[_]>::len);
            survey.has_ties =
                (1..=before).map(|back| series_of(parsed.repeated[0].0 - back)).collect::<HashSet<_>>().len() * 2
                    <= before
                    && before > 0;
            for (row, Repeated { is_end, .. }) in parsed.repeated {
                survey.by_series.entry(series_of(row)).or_default().push(Row {
                    line: block.lines.value(row),
                    time: times[row],
                    is_end,
                });
            }
        }
        Ok((slice.file, survey))
    };
    let mut files: BTreeMap<usize, Survey> = BTreeMap::new();
    map_in_order(options, staged.slices(1), job, |(file, block)| {
        let file = files.entry(file).or_default();
        file.ascents += block.ascents;
        file.has_ties |= block.has_ties;
        file.descents += block.descents;
        block.by_series.into_iter().for_each(|(series, rows)| file.by_series.entry(series).or_default().extend(rows));
        Ok(())
    })?;
    Ok(files)
}

/// Returns the rows before the clock was set back, given those of one series and night from the oldest.
fn first_pass(rows: &[Row]) -> Option<Vec<Row>> {
    let steps = |is_step: fn(&i64, &i64) -> bool| -> Vec<usize> {
        (1..rows.len()).filter(|row| is_step(&rows[*row].time, &rows[row - 1].time)).collect()
    };
    match (steps(i64::lt).as_slice(), steps(i64::eq).as_slice()) {
        ([step], _) | ([], [step]) => Some(rows[..*step].to_vec()),
        // The file was sorted by its local times, so each is next to its repetition.
        ([], [_, ..]) => {
            let first_of_pair = |same: &[Row]| (same.len() == 2 && !same[0].is_end).then_some(same[0]);
            let times = rows.chunk_by(|a, b| a.time == b.time);
            times.filter(|same| !matches!(same, [Row { is_end: true, .. }])).map(first_of_pair).collect()
        }
        _ => None,
    }
}
