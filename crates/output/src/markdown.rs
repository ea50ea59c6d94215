//! Renders a result as a table of GitHub Flavored Markdown.

use arrow::datatypes::Schema;

/// Returns the table. Numbers are right-aligned, and text is escaped so that it appears as it is.
pub fn render(schema: &Schema, rows: &[Vec<String>]) -> String {
    let fields = schema.fields().iter();
    let mut text = line(fields.clone().map(|field| escape(field.name())));
    text += &line(fields.map(|field| if field.data_type().is_numeric() { "---:" } else { "---" }.to_owned()));
    text.extend(rows.iter().map(|row| line(row.iter().map(|cell| escape(cell)))));
    text
}

fn line(cells: impl Iterator<Item = String>) -> String {
    format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

fn escape(cell: &str) -> String {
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
