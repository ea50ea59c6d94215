//! The rows of the input, held until their types are known.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, UInt64Array};
use arrow::datatypes::UInt64Type;
use overlay_core::table::COLUMNS_MAX;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::pipeline::BLOCK_JOB_BYTES;
use crate::read::profile::{Column, Origin, Profile};
use crate::read::shape::{Shaped, join_arrays};
use crate::settings::Settings;
use crate::spool::{Spool, Stored};
use crate::strings::{as_text, constant_text, display_value};
use crate::values::Classes;
use crate::{Error, Reject, names, rejects};

/// The number of values that one job converts. A block of few columns grows when it gets all those of the table.
const JOB_VALUES_MAX: usize = 1 << 21;

/// Blocks of rows, and the profiles of all their columns.
#[derive(Default)]
pub struct Staged {
    pub profiles: Vec<Profile>,
    pub rows: u64,
    blocks: Vec<Block>,
    by_label: HashMap<String, usize>,
}

/// Consecutive rows of one file.
struct Block {
    file: usize,
    /// The index in [`Staged::profiles`] of each stored column but the last, which has the line numbers.
    columns: Vec<usize>,
    stored: Arc<Stored>,
    rejects: Option<Arc<Stored>>,
}

/// The rows of a block that one job processes.
pub struct Slice {
    /// The position of the file among those that were imported.
    pub file: usize,
    columns: Vec<usize>,
    stored: Arc<Stored>,
    rejects: Option<Arc<Stored>>,
    range: Range<usize>,
}

/// A [`Slice`] in memory.
pub struct Loaded {
    /// See [`Slice::file`].
    pub file: usize,
    /// The columns by the index of their profile. A file need not have all of them.
    pub columns: HashMap<usize, ArrayRef>,
    pub lines: UInt64Array,
}

impl Staged {
    /// Adds a block. A column with a new label gets a name of its own, in lower case if `folds_names`.
    pub fn add(&mut self, shaped: Shaped, file: usize, folds_names: bool, spool: &Spool) -> Result<(), Error> {
        let mut rejects = rejects::store(spool, &shaped.rejects)?.map(Arc::new);
        let mut parts = shaped.parts;
        let mut lines = shaped.lines;
        if parts.is_empty() {
            // No column of this block was unpivoted, but its rejects still count.
            (parts, lines) = (vec![Vec::new()], lines.slice(0, 0));
        }
        for part in parts {
            let mut columns = Vec::new();
            let mut arrays = Vec::new();
            for (mut profile, array) in part {
                let known = self.by_label.get(&profile.label).copied();
                if known.is_none() {
                    let name = if folds_names { profile.label.to_ascii_lowercase() } else { profile.label.clone() };
                    profile.name = names::unused(&name, |name| self.profiles.iter().any(|other| other.name == name));
                    self.by_label.insert(profile.label.clone(), self.profiles.len());
                }
                columns.push(self.merge_profile(known, profile)?);
                arrays.push(array);
            }
            arrays.push(Arc::clone(&lines));
            self.rows += lines.len() as u64;
            self.blocks.push(Block { file, columns, stored: Arc::new(spool.store(arrays)?), rejects: rejects.take() });
        }
        Ok(())
    }

    /// Adds columns to the blocks of one file. Each is given with its name and its only value.
    pub fn add_constants(&mut self, added: &[(String, String)], spool: &Spool) -> Result<(), Error> {
        for (name, value) in added {
            let of_rows =
                |rows| Column { label: name.clone(), origin: Origin::Text, values: constant_text(value, rows) };
            let mut profile = Profile::of(&of_rows(0), None)?;
            profile.name = name.to_ascii_lowercase();
            for block in self.blocks.iter_mut().filter(|block| block.stored.rows > 0) {
                let column = of_rows(block.stored.rows);
                profile.merge(Profile::of(&column, None)?);
                let mut arrays = block.stored.load()?;
                arrays.insert(block.columns.len(), column.values);
                block.columns.push(self.profiles.len());
                block.stored = Arc::new(spool.store(arrays)?);
            }
            self.merge_profile(None, profile)?;
        }
        Ok(())
    }

    /// Adds the blocks of another file. Columns are united by name.
    pub fn append(&mut self, other: Staged) -> Result<(), Error> {
        let mut indices = Vec::new();
        for profile in other.profiles {
            let known = self.profiles.iter().position(|known| known.name == profile.name);
            indices.push(self.merge_profile(known, profile)?);
        }
        for mut block in other.blocks {
            block.columns.iter_mut().for_each(|column| *column = indices[*column]);
            self.blocks.push(block);
        }
        self.rows += other.rows;
        Ok(())
    }

    /// Does what reading would have done if the time options of `settings` had been known. `parts` are the time's columns.
    pub fn apply_time_options(&mut self, parts: &[usize], settings: &Settings, spool: &Spool) -> Result<(), Error> {
        let format = settings.time_format.as_ref();
        let mut joined_column = None;
        for index in 0..self.blocks.len() {
            let mut arrays = self.blocks[index].stored.load()?;
            let columns = &self.blocks[index].columns;
            for (column, array) in columns.iter().zip(&arrays).filter(|_| format.is_some()) {
                let classes = &mut self.profiles[*column].classes;
                let mut values = as_text(array).into_iter().flat_map(|(_, values)| values.iter().flatten());
                let is_number = classes.any(Classes::NUMERIC) && !parts.contains(column);
                while !is_number
                    && !classes.any(Classes::DIFFERS_FROM_FORMAT)
                    && let Some(value) = values.next()
                {
                    *classes |= Classes::of(value, format);
                }
            }
            let found: Vec<_> =
                parts.iter().filter_map(|part| columns.iter().position(|column| column == part)).collect();
            if found.len() > 1 {
                let name = settings.joined_time_name.clone();
                let joined = Column {
                    label: name.clone(),
                    origin: Origin::Text,
                    values: join_arrays(found.iter().map(|part| &arrays[*part]))?,
                };
                let mut profile = Profile::of(&joined, format)?;
                profile.name = name;
                joined_column = Some(self.merge_profile(joined_column, profile)?);
                let block = &mut self.blocks[index];
                arrays.insert(block.columns.len(), joined.values);
                block.columns.extend(joined_column);
                block.stored = Arc::new(spool.store(arrays)?);
            }
        }
        Ok(())
    }

    fn merge_profile(&mut self, known: Option<usize>, profile: Profile) -> Result<usize, Error> {
        match known {
            Some(index) => self.profiles[index].merge(profile),
            None if self.profiles.len() == COLUMNS_MAX => return Err(too_many_columns()),
            None => self.profiles.push(profile),
        }
        Ok(known.unwrap_or(self.profiles.len() - 1))
    }

    /// Returns the digests of the first row and the last two, if there is a row. The first is never one of
    /// the last two unless it is the only one.
    pub fn edge_digests(&self, settings: &Settings) -> Result<Option<[u64; 3]>, Error> {
        let mut slices = self.slices(1);
        slices.retain(|(_, slice)| !slice.range.is_empty());
        let Some(((_, first), (_, last))) = slices.first().zip(slices.last()) else { return Ok(None) };
        let end = last.range.len() - 1;
        let last = last.load()?;
        let rows = [(&first.load()?, 0), (&last, if end > 1 { end - 1 } else { end }), (&last, end)];
        Ok(Some(rows.map(|(block, row)| block.row_digest(row, self.seeds(settings)))))
    }

    /// Returns whether the digest of some row satisfies `predicate`.
    pub fn any_row(&self, settings: &Settings, predicate: impl Fn(u64) -> bool) -> Result<bool, Error> {
        for (_, slice) in self.slices(1).iter().rev() {
            let block = slice.load()?;
            if (0..block.lines.len()).rev().any(|row| predicate(block.row_digest(row, self.seeds(settings)))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the columns of a row's digest. A joined time is omitted, because the first import may add it later.
    fn seeds(&self, settings: &Settings) -> impl Iterator<Item = (usize, u64)> {
        let names = self.profiles.iter().map(|profile| &profile.name).enumerate();
        let own = names.filter(|(_, name)| settings.time_parts.is_empty() || **name != settings.joined_time_name);
        own.map(|(column, name)| (column, xxh3_64(name.as_bytes())))
    }

    /// Returns the number of records that the readers rejected.
    pub fn rejected_rows(&self) -> u64 {
        self.blocks.iter().flat_map(|block| &block.rejects).map(|stored| stored.rows as u64).sum()
    }

    /// Returns the first record that the readers rejected.
    pub fn first_reject(&self) -> Result<Option<Reject>, Error> {
        let stored = self.blocks.iter().find_map(|block| block.rejects.as_deref());
        Ok(stored.map(rejects::load).transpose()?.and_then(|rejects| rejects.into_iter().next()))
    }

    /// Returns the jobs that convert all rows to `width` columns, in order, each with the memory that it needs. A block
    /// is freed when `self` and its slices have been dropped.
    pub fn slices(&self, width: usize) -> Vec<(usize, Slice)> {
        let rows_max = JOB_VALUES_MAX / width.max(1);
        let slices = self.blocks.iter().flat_map(|block| {
            (0..block.stored.rows.max(1)).step_by(rows_max).map(move |start| Slice {
                file: block.file,
                columns: block.columns.clone(),
                stored: Arc::clone(&block.stored),
                rejects: block.rejects.clone().filter(|_| start == 0),
                range: start..block.stored.rows.min(start + rows_max),
            })
        });
        slices.map(|slice| (BLOCK_JOB_BYTES.max(3 * slice.stored.bytes), slice)).collect()
    }
}

impl Slice {
    pub fn load(&self) -> Result<Loaded, Error> {
        let mut arrays = self.stored.load()?;
        arrays.iter_mut().for_each(|array| *array = array.slice(self.range.start, self.range.len()));
        let lines = arrays[self.columns.len()].as_primitive::<UInt64Type>().clone();
        Ok(Loaded { file: self.file, columns: self.columns.iter().copied().zip(arrays).collect(), lines })
    }

    /// Returns the rejects of earlier steps.
    pub fn rejects(&self) -> Result<Vec<Reject>, Error> {
        self.rejects.as_deref().map_or(Ok(Vec::new()), rejects::load)
    }
}

impl Loaded {
    /// Returns some columns joined with spaces, or `None` if the block lacks one.
    pub fn joined(&self, columns: &[usize]) -> Result<Option<ArrayRef>, Error> {
        let parts: Option<Vec<_>> = columns.iter().map(|column| self.columns.get(column)).collect();
        parts
            .map(|parts| if let [only] = parts[..] { Ok(Arc::clone(only)) } else { join_arrays(parts.into_iter()) })
            .transpose()
    }

    /// Returns a digest of a row's text in some columns, each given with a seed. Empty and absent values do not count.
    pub fn row_digest(&self, row: usize, columns: impl Iterator<Item = (usize, u64)>) -> u64 {
        let values = columns.filter_map(|(column, seed)| Some((display_value(self.columns.get(&column)?, row), seed)));
        values
            .filter(|(text, _)| !text.is_empty())
            .fold(0, |sum, (text, seed)| sum ^ xxh3_64_with_seed(text.as_bytes(), seed))
    }
}

pub fn too_many_columns() -> Error {
    Error::input(format!("the input has more than {COLUMNS_MAX} columns"))
}
