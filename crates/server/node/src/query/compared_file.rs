//! Keeps the results of [comparisons](overlay_planner::tables::comparison) when the node restarts; see
//! `docs/reference/disk_formats.md#compared-days`.
//!
//! Invariant: the file is a copy of entries of the cache, whose keys identify their inputs. Losing it costs only time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use overlay_engine::summary::{ComparedDay, ComparedDayId, Summaries, push_part, take_part};
use overlay_host::files::{self, Access};
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const FILE_NAME: &str = "compared";

/// The file of one node.
pub(crate) struct ComparedFile {
    path: PathBuf,
    /// The seed of the checksum; see [`program_seed`].
    seed: u64,
    summaries: Arc<Summaries>,
    /// A value of [`Summaries::compared_uses`]. The results that have not been used since then are not saved.
    pub obsolete_uses: Mutex<u64>,
    /// The results that the file has.
    saved: Mutex<BTreeSet<ComparedDayId>>,
}

impl ComparedFile {
    /// Caches the results of the file in the node's directory `dir`. Deletes one that is damaged or from another program.
    pub fn load(dir: &Path, summaries: Arc<Summaries>) -> ComparedFile {
        let path = dir.join(FILE_NAME);
        let seed = program_seed();
        let days = decode(&fs::read(&path).unwrap_or_default(), seed);
        if days.is_none() {
            let _ = fs::remove_file(&path);
        }
        let mut saved = BTreeSet::new();
        for (id, result) in days.unwrap_or_default() {
            summaries.insert_compared_day(id, result);
            saved.insert(id);
        }
        ComparedFile { path, seed, summaries, obsolete_uses: Mutex::new(0), saved: Mutex::new(saved) }
    }

    /// Replaces the file if it differs from the cache in a day before `end_day`, which is counted from 1970. It blocks.
    pub fn save(&self, end_day: i64) {
        let mut saved = self.saved.lock();
        let days = self.summaries.compared_since(*self.obsolete_uses.lock());
        let ids = BTreeSet::from_iter(days.keys().copied());
        if ids.symmetric_difference(&saved).all(|id| id.day >= end_day) {
            return;
        }
        match files::replace(&self.path, &encode(&days, self.seed), Access::Default) {
            Ok(()) => *saved = ids,
            // The node reports a full or failing disk when it writes something that matters.
            Err(error) => tracing::debug!(%error, "cannot save the compared days"),
        }
    }
}

/// Identifies the program, because another build may have other rules and encodings.
fn program_seed() -> u64 {
    let file = env::current_exe().and_then(fs::metadata).map(|file| (file.len(), file.modified()));
    xxh3_64(format!("{} {file:?}", env!("CARGO_PKG_VERSION")).as_bytes())
}

fn encode(days: &BTreeMap<ComparedDayId, ComparedDay>, seed: u64) -> Vec<u8> {
    let mut file = Vec::new();
    for (id, result) in days {
        file.extend(id.day.to_le_bytes());
        file.extend(id.fingerprint.to_le_bytes());
        push_part(&mut file, result);
    }
    file.extend(xxh3_64_with_seed(&file, seed).to_le_bytes());
    file
}

/// Returns `None` unless the whole file is intact, and was written with `seed`.
fn decode(file: &[u8], seed: u64) -> Option<BTreeMap<ComparedDayId, ComparedDay>> {
    let (mut entries, checksum) = file.split_last_chunk()?;
    if xxh3_64_with_seed(entries, seed).to_le_bytes() != *checksum {
        return None;
    }
    let mut days = BTreeMap::new();
    while let Some(id) = entries.split_off(..16) {
        let day = i64::from_le_bytes(*id.first_chunk()?);
        let fingerprint = u64::from_le_bytes(*id.last_chunk()?);
        days.insert(ComparedDayId { day, fingerprint }, take_part(&mut entries)?.into());
    }
    Some(days)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(day: i64) -> ComparedDayId {
        ComparedDayId { day, fingerprint: u64::MAX - 1 }
    }

    #[test]
    fn damaged_or_foreign_file_is_ignored() {
        let days = BTreeMap::from([(id(1), ComparedDay::from([])), (id(2), ComparedDay::from([7, 8, 9]))]);
        let file = encode(&days, 5);
        assert_eq!(decode(&file, 5), Some(days));
        assert_eq!(decode(&file, 6), None);
        for position in 0..file.len() {
            let mut flipped = file.clone();
            flipped[position] ^= 1;
            assert_eq!([decode(&flipped, 5), decode(&file[..position], 5)], [None, None], "{position}");
        }
    }

    #[test]
    fn file_follows_the_used_results_unless_only_late_days_differ() {
        let dir = tempfile::tempdir().unwrap();
        let load = || ComparedFile::load(dir.path(), Arc::default());
        let loaded_days = || Vec::from_iter(load().summaries.compared_since(0).keys().map(|id| id.day));
        let file = load();
        file.summaries.insert_compared_day(id(10), ComparedDay::from([]));
        file.save(10);
        assert!(loaded_days().is_empty());
        file.summaries.insert_compared_day(id(9), ComparedDay::from([]));
        file.save(10);
        assert_eq!(loaded_days(), [9, 10]);

        *file.obsolete_uses.lock() = file.summaries.compared_uses();
        file.summaries.compared_day(&id(10));
        file.save(10);
        assert_eq!(loaded_days(), [10]);
    }
}
