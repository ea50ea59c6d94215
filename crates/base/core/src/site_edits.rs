//! The schema of `TABLE_site_edits`, a supporting table whose rows change the names, positions and statuses that the
//! air-quality views of `TABLE` give to its sites.

use arrow_schema::DataType;

use crate::declaration::ColumnKind;
use crate::stats::{ColumnStats, PartitionStats};
use crate::supporting::{self, column, new_table, time_type};
use crate::table::{ColumnDef, TableDefinition, TableSchema};

/// The maximum number of edits, and of rows in a declared table of sites. Every query of a view holds them in memory.
pub const ROWS_MAX: u64 = 100_000;

/// The text that follows a table's name in the name of the table with its edits.
pub const SUFFIX: &str = "_site_edits";

/// The column with the name of a site, here and in the views.
pub const SITE_NAME: &str = "site_name";

/// The column that orders the edits; see [`next_version`].
pub const VERSION: &str = "edited_utc";

/// Returns the name of the table that has the edits of `table`. All versions, `NAME@…`, share the current edits.
pub fn table_name(table: &str) -> String {
    supporting::SITE_EDITS.table_name(table)
}

/// Returns the schema of a new table. It has no time column, so every node stores it.
pub fn table() -> TableSchema {
    new_table(vec![
        ColumnDef { nullable: false, ..column("site_id", DataType::Utf8, "the site, as the views name it") },
        column("from_utc", time_type(), "the edit covers readings that start at or after this time; null for all"),
        column(SITE_NAME, DataType::Utf8, "the name; null leaves it unchanged"),
        column("latitude", DataType::Float64, "degrees north; null leaves the position unchanged"),
        column("longitude", DataType::Float64, "degrees east; null leaves the position unchanged"),
        column("site_status", DataType::Utf8, "outdoor, indoor, private or retired; null leaves it unchanged"),
        ColumnDef { default: Some("now()".into()), ..column(VERSION, time_type(), "when the edit was made") },
    ])
}

/// Returns the index of the column [`VERSION`], and the SQL for its value in a new edit, given the statistics of all
/// partitions. Returns `None` if the table has no edit with a version.
///
/// The value is a Lamport timestamp: the present time, or else the least one after that of every stored edit. A wrong
/// clock therefore cannot put an edit before an earlier one.
pub fn next_version<'a>(
    table: &TableDefinition,
    partitions: impl Iterator<Item = &'a PartitionStats>,
) -> Option<(usize, String)> {
    let index = table.columns.iter().position(|column| column.name == VERSION)?;
    let DataType::Timestamp(unit, _) = table.columns[index].data_type else { return None };
    let mut latest = None;
    for stats in partitions {
        if let Some(ColumnStats::Integers(bounds)) = stats.column(index) {
            latest = latest.max(Some(bounds.max));
        }
    }
    let next = latest?.saturating_add(1);
    Some((index, format!(r#"greatest(now(), arrow_cast({next}, 'Timestamp({unit:?}, Some("UTC"))'))"#)))
}

/// Checks that a table has the columns of an edit. It may have others.
///
/// # Errors
/// Returns a message about the first column that is missing or has another type.
pub fn check(table: &TableDefinition) -> Result<(), String> {
    use ColumnKind::{Coordinate, Id, Text, Time};
    let columns = [
        ("site_id", Id),
        ("from_utc", Time),
        (SITE_NAME, Id),
        ("latitude", Coordinate),
        ("longitude", Coordinate),
        ("site_status", Text),
        (VERSION, Time),
    ];
    columns.into_iter().try_for_each(|(name, kind)| kind.check(table, name))
}
