//! Renders a result as a table of GitHub Flavored Markdown.

use arrow::datatypes::Schema;

/// Returns the table. Numbers are right-aligned, and text is escaped so that it appears as it is.
pub fn render(schema: &Schema, rows: &[Vec<String>]) -> String {
    let header: Vec<String> = schema.fields().iter().map(|field| field.name().clone()).collect();
    let is_numeric: Vec<bool> = schema.fields().iter().map(|field| field.data_type().is_numeric()).collect();
    render_cells(&header, &is_numeric, rows)
}

/// Returns a table whose columns have the given names and alignments.
pub fn render_cells(header: &[String], is_right_aligned: &[bool], rows: &[Vec<String>]) -> String {
    let mut text = line(header.iter().map(|name| escape(name)));
    text += &line(is_right_aligned.iter().map(|is_right| if *is_right { "---:" } else { "---" }.to_owned()));
    text.extend(rows.iter().map(|row| line(row.iter().map(|cell| escape(cell)))));
    text
}

fn line(cells: impl Iterator<Item = String>) -> String {
    format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

/// Escapes text so that Markdown shows it as it is.
pub fn escape(cell: &str) -> String {
    let mut escaped = String::new();
    let mut previous = ' ';
    for character in cell.chars() {
        // An underscore within a word cannot start emphasis.
        let is_markup = "\\|*`<[&~".contains(character) || (character == '_' && !previous.is_alphanumeric());
        match character {
            '\n' => escaped.push_str("<br>"),
            '\r' => {}
            _ if is_markup => escaped.extend(['\\', character]),
            _ => escaped.push(character),
        }
        previous = character;
    }
    escaped
}
