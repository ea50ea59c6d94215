//! Aligned text tables without borders, and number formats.
//!
//! A table printed to a terminal is fitted to its width: long strings are shortened first, then columns are omitted
//! from the right. Both are marked with `…` and explained below the table. Numbers are never shortened, and output to
//! a pipe or file is always complete.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};
use console::{Term, measure_text_width, truncate_str};
use indicatif::HumanCount;
use overlay_core::plural::plural;
use unit_prefix::NumberPrefix;

/// Spaces between two columns.
const COLUMN_GAP: u16 = 2;
const ELLIPSIS: &str = "…";
/// Strings are not shortened below this width, at which most names are still recognisable.
const STRING_WIDTH_MIN: usize = 12;
/// Column names are not shortened below this width, which fits every column of `observations`.
const NAME_WIDTH_MIN: usize = 20;
/// Strings that start with a digit are not shortened below this width, which fits timestamps and addresses.
const DIGITS_WIDTH_MIN: usize = 40;
/// Maximum number of omitted columns that are listed by name.
const OMITTED_NAMES_MAX: usize = 10;
/// Maximum number of nodes, routes or hosts that a report lists one by one. It summarizes larger numbers.
pub const NODES_LISTED_MAX: usize = 12;
/// The columns of reports that describe a node's place among others.
pub const CLUSTER_COLUMNS: [&str; 6] = ["role", "team", "route", "link", "links", "neighbors"];

/// A table with a header.
pub struct TextTable {
    /// The header, then the rows.
    rows: Vec<Vec<String>>,
    is_right_aligned: Vec<bool>,
    /// The hint on how to get the complete table.
    truncation_hint: &'static str,
}

impl TextTable {
    /// Creates a table. A column whose name starts with `>` is numeric and right-aligned.
    pub fn new(header: &[&str]) -> TextTable {
        let columns = header.iter().map(|name| match name.strip_prefix('>') {
            Some(name) => (name.to_owned(), true),
            None => ((*name).to_owned(), false),
        });
        TextTable::from_columns(columns, "widen the terminal or add `| cat` to see everything")
    }

    /// Creates a table from `(name, is_numeric)` pairs. `truncation_hint` is printed if the table does not fit.
    pub fn from_columns(columns: impl Iterator<Item = (String, bool)>, truncation_hint: &'static str) -> TextTable {
        let (header, is_right_aligned) = columns.unzip();
        TextTable { rows: vec![header], is_right_aligned, truncation_hint }
    }

    /// Adds a row with one cell per column.
    pub fn add_row(&mut self, cells: Vec<String>) {
        debug_assert_eq!(cells.len(), self.is_right_aligned.len());
        self.rows.push(cells);
    }

    /// Adds rows, each with one cell per column.
    pub fn with_rows<Row: Into<Vec<String>>>(mut self, rows: impl IntoIterator<Item = Row>) -> TextTable {
        rows.into_iter().for_each(|row| self.add_row(row.into()));
        self
    }

    /// Removes the columns that say nothing about a node without peers, if `is_single_node` is true.
    pub fn omit_cluster_columns(&mut self, is_single_node: bool) {
        for index in (0..self.is_right_aligned.len()).rev() {
            if is_single_node && CLUSTER_COLUMNS.contains(&self.rows[0][index].as_str()) {
                self.is_right_aligned.remove(index);
                self.rows.iter_mut().for_each(|row| drop(row.remove(index)));
            }
        }
    }

    /// Renders the table for stdout.
    pub fn render(self) -> String {
        self.render_within(terminal_width(&Term::stdout()))
    }

    /// Renders the table in GitHub Flavored Markdown.
    pub fn render_markdown(&self) -> String {
        crate::markdown::render_cells(&self.rows[0], &self.is_right_aligned, &self.rows[1..])
    }

    /// Renders the table in at most `width` terminal columns, or completely if `width` is `None`.
    pub fn render_within(mut self, width: Option<usize>) -> String {
        let notes = width.map(|width| self.fit(width)).unwrap_or_default();
        let mut rows = self.rows.into_iter();
        let mut table = Table::new();
        table.load_preset(NOTHING).set_header(rows.next().unwrap_or_default()).add_rows(rows);
        for (column, is_right_aligned) in table.column_iter_mut().zip(&self.is_right_aligned) {
            column.set_padding((0, COLUMN_GAP));
            column.set_cell_alignment(if *is_right_aligned { CellAlignment::Right } else { CellAlignment::Left });
        }
        table.trim_fmt() + "\n" + &notes
    }

    /// Shortens strings and omits columns until the table fits. Returns the lines that explain the changes.
    fn fit(&mut self, width: usize) -> String {
        let total_width =
            |widths: &[usize]| widths.iter().sum::<usize>() + widths.len().saturating_sub(1) * usize::from(COLUMN_GAP);
        let column_count = self.is_right_aligned.len();
        let (mut widths, minimums): (Vec<usize>, Vec<usize>) =
            (0..column_count).map(|index| self.column_widths(index)).unzip();
        // The column of ellipses that replaces the omitted ones needs space too.
        let available_width = |visible_count| {
            if visible_count < column_count { width.saturating_sub(usize::from(COLUMN_GAP) + 1) } else { width }
        };
        let visible_count = (2..=column_count)
            .rfind(|&visible_count| total_width(&minimums[..visible_count]) <= available_width(visible_count))
            .unwrap_or(column_count.min(1));
        widths.truncate(visible_count);
        let capped_widths =
            |cap: usize| widths.iter().zip(&minimums).map(|(full, min)| cap.min(*full).max(*min)).collect();
        let fitted_widths = (0..=width)
            .rev()
            .map(capped_widths)
            .find(|widths: &Vec<usize>| total_width(widths) <= available_width(visible_count));
        let fitted_widths = fitted_widths.unwrap_or_else(|| capped_widths(0));

        let mut notes = Vec::new();
        if visible_count < column_count {
            let omitted = &self.rows[0][visible_count..];
            let names = omitted.iter().take(OMITTED_NAMES_MAX).filter(|name| !name.is_empty());
            let mut names: Vec<_> = names.map(|name| truncate_str(name, NAME_WIDTH_MIN, ELLIPSIS)).collect();
            names.extend((omitted.len() > OMITTED_NAMES_MAX).then_some(ELLIPSIS.into()));
            let names = if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
            notes.push(format!("{} not shown{names}", plural(omitted.len(), "column")));
        }
        let mut is_shortened = false;
        for row in &mut self.rows {
            row.truncate(visible_count);
            for (cell, width) in row.iter_mut().zip(&fitted_widths) {
                is_shortened |= fit_cell(cell, *width);
            }
            row.extend((visible_count < column_count).then(|| ELLIPSIS.to_owned()));
        }
        notes.extend(is_shortened.then(|| "long text shortened".to_owned()));
        if notes.is_empty() {
            return String::new();
        }
        wrap(&format!("{ELLIPSIS} {}; {}", notes.join("; "), self.truncation_hint), width).join("\n") + "\n"
    }

    /// Returns the full width of a column and the minimum width to which it may be shortened.
    fn column_widths(&self, column: usize) -> (usize, usize) {
        self.rows.iter().enumerate().fold((1, 1), |(full, minimum), (index, row)| {
            let cell = &row[column];
            let width = cell.lines().map(measure_text_width).max().unwrap_or(0);
            let protected_width = match index {
                0 => NAME_WIDTH_MIN,
                _ if self.is_right_aligned[column] => width,
                _ if cell.starts_with(|first: char| first.is_ascii_digit()) => DIGITS_WIDTH_MIN,
                _ => STRING_WIDTH_MIN,
            };
            (full.max(width), minimum.max(width.min(protected_width)))
        })
    }
}

/// Fits a cell into `width` and returns whether text was lost. A multi-line cell, such as a query plan, is wrapped.
fn fit_cell(cell: &mut String, width: usize) -> bool {
    let mut lines = Vec::new();
    for line in cell.lines() {
        if !cell.contains('\n') || measure_text_width(line) <= width {
            lines.push(line.to_owned());
            continue;
        }
        let text = line.trim_start();
        let indent = (line.len() - text.len()).min(width / 2);
        for (index, part) in wrap(text, width.saturating_sub(indent + 4)).iter().enumerate() {
            lines.push(" ".repeat(if index == 0 { indent } else { indent + 4 }) + part);
        }
    }
    let mut is_shortened = false;
    for line in lines.iter_mut().filter(|line| measure_text_width(line) > width) {
        *line = truncate_str(line, width, ELLIPSIS).into_owned();
        is_shortened = true;
    }
    *cell = lines.join("\n");
    is_shortened
}

/// Returns the width of a terminal, or `None` if the stream is not a terminal. `COLUMNS` overrides the detected width.
pub fn terminal_width(stream: &Term) -> Option<usize> {
    let columns = std::env::var("COLUMNS").ok().and_then(|value| value.parse::<u16>().ok()).filter(|width| *width > 0);
    stream.is_term().then(|| columns.unwrap_or_else(|| stream.size().1).into())
}

/// Formats an integer with thousands separators.
pub fn format_count(number: u64) -> String {
    HumanCount(number).to_string()
}

/// Formats the first few items, followed by the number omitted.
pub fn abbreviate<T: ToString>(items: &[T]) -> String {
    abbreviate_to(items, 6)
}

/// Formats up to `shown_max` items, followed by the number omitted.
pub fn abbreviate_to<T: ToString>(items: &[T], shown_max: usize) -> String {
    let omitted_count = items.len().saturating_sub(shown_max);
    let shown = items.iter().take(shown_max).map(T::to_string).collect::<Vec<_>>().join(" ");
    if omitted_count == 0 { shown } else { format!("{shown} and {omitted_count} more") }
}

/// Formats a byte count with a binary unit, such as `1.5 KiB`.
pub fn format_bytes(count: u64) -> String {
    match NumberPrefix::binary(count as f64) {
        NumberPrefix::Standalone(_) => format!("{count} B"),
        NumberPrefix::Prefixed(unit, number) => format!("{number:.1} {unit}B"),
    }
}

/// Wraps text at spaces into lines of at most `width` columns. A longer word gets its own line. Text that already fits
/// is returned unchanged.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    if text.chars().count() <= width {
        return vec![text.to_owned()];
    }
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let last = lines.len() - 1;
        let line = &mut lines[last];
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_shortened() {
        assert_eq!(abbreviate(&["a", "b"]), "a b");
        assert_eq!(abbreviate(&["a"; 9]), "a a a a a a and 3 more");
    }

    #[test]
    fn columns_line_up() {
        let mut table = TextTable::new(&["id", ">rows"]);
        table.add_row(vec!["A".into(), "7".into()]);
        table.add_row(vec!["BB".into(), "1,234".into()]);
        assert_eq!(table.render_within(None), "id   rows\nA       7\nBB  1,234\n");
        let mut table = TextTable::new(&["plan", "text"]);
        table.add_row(vec!["a".into(), "Sort\n  Scan".into()]);
        assert_eq!(table.render_within(None), "plan  text\na     Sort\n        Scan\n");
    }

    fn render_fitted(header: &[&str], row: &[&str], width: usize) -> String {
        let mut table = TextTable::new(header);
        table.truncation_hint = "see all";
        table.add_row(row.iter().map(|cell| (*cell).to_owned()).collect());
        table.render_within(Some(width))
    }

    #[test]
    fn shortens_text_before_omitting_columns_and_never_shortens_numbers() {
        let header = ["site", ">rows", "team"];
        let row = ["Crescent City Airport", "1234567890123456", "green"];
        assert_eq!(
            render_fitted(&header, &row, 46).lines().last(),
            Some("Crescent City Airport  1234567890123456  green")
        );
        let shortened = "\nCrescent City …  1234567890123456  green\n… long text shortened; see all\n";
        assert!(render_fitted(&header, &row, 40).ends_with(shortened));
        let omitted = "\nCrescent City …  1234567890123456  …\n… 1 column not shown (team); long\n";
        assert!(render_fitted(&header, &row, 36).contains(omitted));
        assert_eq!(render_fitted(&[">n"], &["1234567890123456"], 5), "               n\n1234567890123456\n");
    }

    #[test]
    fn wraps_multi_line_cells() {
        let plan = render_fitted(&["plan"], &["Sort\n  Scan: leaf=0, columns=[utc]\n"], 20);
        assert_eq!(plan, "plan\nSort\n  Scan: leaf=0,\n      columns=[utc]\n");
    }

    #[test]
    fn wraps_text_at_spaces() {
        for (text, width, lines) in [
            ("", 5, vec![""]),
            ("a  b", 5, vec!["a  b"]),
            ("one two three", 7, vec!["one two", "three"]),
            ("extraordinary one", 5, vec!["extraordinary", "one"]),
            ("A → B → C", 5, vec!["A → B", "→ C"]),
        ] {
            assert_eq!(wrap(text, width), lines);
        }
    }

    #[test]
    fn numbers_are_grouped() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_167_525, "1,167,525")] {
            assert_eq!(format_count(number), text);
        }
        assert_eq!(format_bytes(512), "512 B");
        assert_eq!(format_bytes(1536), "1.5 KiB");
    }
}
