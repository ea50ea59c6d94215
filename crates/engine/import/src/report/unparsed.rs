//! Counts the values that do not parse as the type that their column has, or would have without them.

use std::collections::BTreeMap;
use std::fmt;

use arrow::array::Array;
use arrow::datatypes::DataType;
use overlay_core::plural::plural;

use crate::convert::Target;
use crate::read::staged::Staged;
use crate::rejects::shorten;
use crate::settings::Settings;
use crate::sort::missing_marks::Extremes;
use crate::strings::display_value;
use crate::values::is_null_marker;
use crate::{Error, Options};

/// The number of distinct values that are listed for a column.
const VALUES_MAX: usize = 20;

/// The result of parsing one column.
pub struct Unparsed {
    /// The column with the type that is tried.
    pub target: Target,
    /// The extremes of the values that parse.
    pub extremes: Extremes,
    pub counts: BTreeMap<String, u64>,
    /// The rows whose values exceed [`VALUES_MAX`].
    pub other_rows: u64,
}

impl Unparsed {
    /// Parses all rows of `targets`. Except in a dry run, it gives up on a column that has too many values to list.
    pub fn survey(
        targets: Vec<Target>,
        staged: &Staged,
        settings: &Settings,
        options: &Options,
    ) -> Result<Vec<Unparsed>, Error> {
        let empty = |target| Unparsed { target, extremes: Extremes::default(), counts: BTreeMap::new(), other_rows: 0 };
        let mut columns = Vec::from_iter(targets.into_iter().map(empty));
        for (_, slice) in staged.slices(1) {
            let open = Vec::from_iter(columns.iter_mut().filter(|column| options.dry_run || column.other_rows == 0));
            if open.is_empty() {
                break;
            }
            options.check_cancelled()?;
            let block = slice.load()?;
            for column in open {
                let Some(source) = column.target.source.and_then(|source| block.columns.get(&source)) else { continue };
                let parsed = column.target.parse(&block, settings)?.column;
                column.extremes.merge(&Extremes::of(&parsed)?);
                for row in (0..parsed.len()).filter(|row| parsed.is_null(*row) && source.is_valid(*row)) {
                    let value = shorten(display_value(source, row).trim_ascii());
                    if column.counts.len() < VALUES_MAX || column.counts.contains_key(&value) {
                        *column.counts.entry(value).or_default() += 1;
                    } else {
                        column.other_rows += 1;
                    }
                }
            }
        }
        Ok(columns)
    }

    /// Returns the listed values, except those that mean null without an option.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.counts.keys().map(String::as_str).filter(|value| !is_null_marker(value))
    }

    /// Returns whether no value can be a number or a time in another spelling, such as `12 ppb`. A bound such as `<1`
    /// states no number.
    pub fn has_only_marks(&self) -> bool {
        let is_number = self.target.data_type == DataType::Float64;
        let is_bound = |word: &str| is_number && word.starts_with(['<', '>']);
        self.other_rows == 0 && self.words().all(|word| is_bound(word) || !word.contains(|c: char| c.is_ascii_digit()))
    }
}

/// Lists the values with their counts. The text is empty if all values parse.
impl fmt::Display for Unparsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = Vec::from_iter(self.counts.iter().map(|(value, count)| format!("{value:?} ({count})")));
        f.write_str(&values.join(", "))?;
        if self.other_rows > 0 {
            write!(f, " and others in {}", plural(self.other_rows, "row"))?;
        }
        Ok(())
    }
}
