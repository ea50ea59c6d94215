//! Describes what only a dry run shows: the skipped lines, and the values of each column.

use arrow::array::{Array, ArrayRef, new_empty_array};
use arrow::compute::{SortOptions, cast, concat, sort_limit};
use arrow::datatypes::DataType;

use super::summary::Summary;
use crate::Error;
use crate::convert::Target;
use crate::read::Inputs;
use crate::rejects::shorten;
use crate::sql_types::is_string;
use crate::strings::display_value;

/// The number of files whose skipped lines are shown, and the number of lines that are shown of each part of one.
const FILES_MAX: usize = 3;
const LINES_MAX: usize = 40;

impl Summary<'_> {
    /// Fills in [`crate::Report::preview`] and [`crate::Report::varying_columns`], given the [`ends`] of each column.
    pub fn add_preview(&mut self, inputs: &Inputs, targets: &[Target], ends: &[ArrayRef]) {
        let shown = &mut self.report.preview;
        for file in inputs.files.iter().take(FILES_MAX) {
            let footer = file.footer.join("\n");
            for (part, text) in [("preamble", &file.preamble), ("units", &file.units), ("footer", &footer)] {
                let lines = text.lines().take(LINES_MAX).map(shorten);
                shown.extend(lines.map(|line| format!("Skipped {part} of {}: {line:?}", file.base_name())));
            }
        }
        for (target, ends) in targets.iter().zip(ends).filter(|(_, ends)| !ends.is_empty()) {
            if display_value(ends, 0) != display_value(ends, 1) {
                self.report.varying_columns.push(target.name.clone());
            }
            if is_string(ends.data_type()) {
                continue;
            }
            let name = if target.is_time { "Time range".to_owned() } else { format!("Range of {}", target.name) };
            shown.push(format!("{name}: {} to {}", display_value(ends, 0), display_value(ends, 1)));
        }
        for found in self.unparsed.iter().filter(|found| !found.counts.is_empty()) {
            shown.push(format!("Unparsed in {}: {found}", found.target.name));
        }
    }
}

/// Returns the least and the greatest number, time or text of a column, or an empty array if it has none.
pub fn ends(column: &ArrayRef) -> Result<ArrayRef, Error> {
    let is_text = is_string(column.data_type());
    let column = &if is_text { cast(column, &DataType::Utf8)? } else { ArrayRef::clone(column) };
    let is_ordered = is_text || column.data_type().is_numeric() || column.data_type().is_temporal();
    if !is_ordered || column.null_count() == column.len() {
        return Ok(new_empty_array(column.data_type()));
    }
    let first = |descending| sort_limit(column, Some(SortOptions { descending, nulls_first: false }), Some(1));
    Ok(concat(&[first(false)?.as_ref(), first(true)?.as_ref()])?)
}
