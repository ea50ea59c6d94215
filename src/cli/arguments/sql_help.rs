//! What there is to ask for in SQL.

use overlay_ingest::schema::{meaning, observations};

use crate::cli::output::table::{TextTable, wrap};

/// Beside those of SQL.
const FUNCTIONS: [(&str, &str); 8] = [
    ("aqi(parameter, concentration, utc)", "Air Quality Index; '2012' or '2024' for utc names the breakpoints"),
    ("aqi_category(aqi)", "1 to 6, as category"),
    ("aqi_category_name(aqi)", "such as Moderate"),
    ("aqi_color(aqi)", "such as #FFFF00"),
    ("nowcast(raw_concentration) OVER (…)", "PARTITION BY full_aqs_id, parameter ORDER BY utc; for particles"),
    ("is_mobile(full_aqs_id)", "whether the monitor moves; its place is where it was last"),
    ("distance_km(lat, lon, lat, lon)", "along the surface"),
    ("hours(from, to)", "a table of every hour, utc"),
];

/// Columns of a line that a terminal shows whole.
const WIDTH: usize = 79;

/// The columns and the functions, for the end of a help text.
pub fn sql_help() -> String {
    let fields = observations();
    let columns = fields.fields().iter().map(|field| (field.name().as_str(), meaning(field.name())));
    let columns = listed("Columns (DESCRIBE observations has their types)", columns);
    format!("{columns}\n{}", listed("Functions beside those of SQL", FUNCTIONS.into_iter()))
}

fn listed<'a>(heading: &str, entries: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> String {
    // What an empty column takes.
    const INDENT: usize = 3;
    let widest = entries.clone().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let mut table = TextTable::new(&["", "", ""]);
    for (name, text) in entries {
        table.row(vec![String::new(), name.to_owned(), wrap(text, WIDTH - INDENT - widest - 2).join("\n")]);
    }
    let rows = table.render_within(None);
    // The header is empty.
    format!("{heading}:\n{}", rows.split_once('\n').map_or("", |(_, rows)| rows))
}
