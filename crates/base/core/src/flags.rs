//! The schema of `TABLE_flags`, a supporting table of rules that exclude readings from the air-quality views of `TABLE`.

use arrow_schema::DataType;

use crate::declaration::ColumnKind;
use crate::supporting::{self, column, new_table, time_type};
use crate::table::{ColumnDef, TableDefinition, TableSchema};

/// The maximum number of rules of a table. Every query of a view reads them all.
pub const RULES_MAX: u64 = 10_000;

/// The text that follows a table's name in the name of the table with its rules.
pub const SUFFIX: &str = "_flags";

/// The optional column that limits a rule to the readings with this `variant` or `monitor_id`.
pub const CHANNEL: &str = "channel";

/// The optional column that gives a rule another effect than excluding readings.
pub const ACTION: &str = "action";
/// The [`ACTION`] of a rule that keeps values although the neighbours contradict them. Any other excludes readings.
pub const CONFIRM: &str = "confirm";

/// Returns the name of the table that has the rules of `table`. All versions, `NAME@…`, share the current rules.
pub fn table_name(table: &str) -> String {
    supporting::FLAGS.table_name(table)
}

/// Returns the schema of a new table. It has no time column, so every node stores it.
pub fn table() -> TableSchema {
    new_table(vec![
        ColumnDef { nullable: false, ..column("site_id", DataType::Utf8, "the site, as the views name it") },
        column("parameter", DataType::Utf8, "the parameter, or null for all"),
        column("from_utc", time_type(), "the rule covers readings that start at or after this time; null for no limit"),
        column("to_utc", time_type(), "the rule covers readings that start before this time; null for no limit"),
        column("reason", DataType::Utf8, "why the readings are flagged"),
        column(CHANNEL, DataType::Utf8, "the variant or monitor_id of the readings, or null for all"),
        column(ACTION, DataType::Utf8, "confirm to overrule the neighbours, or null to exclude the readings"),
    ])
}

/// Checks that a table has the columns of a rule. It may have others.
///
/// # Errors
/// Returns a message about the first column that is missing or has another type.
pub fn check(table: &TableDefinition) -> Result<(), String> {
    use ColumnKind::{Id, Text, Time};
    let columns = [("site_id", Id), ("parameter", Text), ("from_utc", Time), ("to_utc", Time)];
    columns.into_iter().try_for_each(|(name, kind)| kind.check(table, name))?;
    Id.check_if_present(table, CHANNEL)
}
