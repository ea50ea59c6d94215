//! Finds repeated rows, and files that have equal times, in an import into a table without a key.
//!
//! It examines all rows of some of the times, so its cost does not grow with the input.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::filter;
use arrow::row::{RowConverter, SortField};
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::plural::plural;
use xxhash_rust::xxh3::xxh3_64;

use crate::plan::Plan;
use crate::read::Inputs;
use crate::read::added_columns::stem;
use crate::spool::data_bytes;
use crate::sql_types::is_string;
use crate::strings::without_unused_values;
use crate::{Error, Note, names};

/// The number of values that are examined.
const SAMPLE_VALUES: u64 = 1 << 18;
/// The size at which a sample ends, if few times have most rows or the values are long.
const SAMPLE_BYTES_MAX: usize = 32 << 20;
/// The multiplier of Fibonacci hashing: 2^64 divided by the golden ratio.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// The rows of the selected times.
#[derive(Default)]
pub struct TimeSample {
    /// The file and the columns of each block.
    blocks: Vec<(usize, Vec<ArrayRef>)>,
    bytes: usize,
}

/// Returns the rows of a converted block that belong to the sample of `rows` rows, or no columns if none is needed.
pub fn select(columns: &[ArrayRef], plan: &Plan, rows: u64, may_be_partial: bool) -> Result<Vec<ArrayRef>, Error> {
    let stride = (rows * columns.len() as u64).div_ceil(SAMPLE_VALUES).max(1);
    let is_comparable = columns.iter().all(|column| !column.data_type().is_nested());
    let is_needed = plan.key.is_none() && is_comparable && (stride == 1 || may_be_partial);
    let Some(time) = plan.time.filter(|_| is_needed) else { return Ok(Vec::new()) };
    let times = ordered::keys(&columns[time]).expect("times are ordered");
    let hash_max = u64::MAX / stride;
    let is_selected = BooleanArray::from_unary(&times, |time| (time as u64).wrapping_mul(GOLDEN_RATIO) <= hash_max);
    columns.iter().map(|column| Ok(without_unused_values(filter(column, &is_selected)?)?)).collect()
}

impl TimeSample {
    /// Adds a result of [`select`].
    pub fn add(&mut self, file: usize, columns: Vec<ArrayRef>) {
        self.bytes += data_bytes(&columns);
        if self.bytes <= SAMPLE_BYTES_MAX && columns.iter().any(|column| !column.is_empty()) {
            self.blocks.push((file, columns));
        }
    }

    /// Returns the warnings.
    pub fn notes(&self, schema: &TableSchema, inputs: &Inputs) -> Result<Vec<Note>, Error> {
        let identifying = Vec::from_iter((0..schema.columns.len()).filter(|column| self.identifies(schema, *column)));
        let mut seen = HashSet::new();
        let mut first_files = HashMap::new();
        let mut repeated = 0u64;
        let mut clash = None;
        for (file, columns) in &self.blocks {
            let identities = hashes(&Vec::from_iter(identifying.iter().map(|column| Arc::clone(&columns[*column]))))?;
            for (row, identity) in hashes(columns)?.into_iter().zip(identities) {
                let first_file = *first_files.entry(identity).or_insert(*file);
                if !seen.insert(row) {
                    repeated += 1;
                } else if first_file != *file {
                    clash.get_or_insert((&inputs.files[first_file], &inputs.files[*file]));
                }
            }
        }
        let mut notes = Vec::new();
        if repeated > 0 {
            let rows = plural(repeated, "repeated row");
            notes.push(Note::warning(format!("the input has at least {rows}, which a table without a key keeps.")));
        }
        if let Some((first, second)) = clash {
            let files = format!("{} and {}", first.name, second.name);
            let text = format!("{files} have equal times, and no column tells their rows apart.");
            let name = names::unused("file", |name| schema.columns.iter().any(|column| column.name == name));
            notes.push(if stem(first) != stem(second) {
                let note = Note::warning(format!("{text} Pass --file-column {name} to add the name of the file."));
                note.with_options(&["file_column"]).with_value(name).with_replace()
            } else {
                Note::warning(format!("{text} --constant adds a column to the files of one import."))
            });
        }
        Ok(notes)
    }

    /// Returns whether a column is the time, or may tell the sources of rows apart.
    fn identifies(&self, schema: &TableSchema, index: usize) -> bool {
        let column = &schema.columns[index];
        let blocks = || self.blocks.iter().map(|(_, columns)| &columns[index]).filter(|values| values.len() > 1);
        let is_constant = |values: &ArrayRef| {
            let pairs = values.len() - 1;
            values.slice(0, pairs).to_data() == values.slice(1, pairs).to_data()
        };
        schema.time_column() == Some(index)
            || schema.series_key.contains(&index)
            || is_string(&column.data_type)
            || (column.data_type.is_integer() && names::is_source(&column.name))
            || (blocks().next().is_some() && blocks().all(is_constant))
    }
}

fn hashes(columns: &[ArrayRef]) -> Result<Vec<u64>, Error> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let converter = RowConverter::new(fields.collect())?;
    Ok(converter.convert_columns(columns)?.iter().map(|row| xxh3_64(row.data())).collect())
}
