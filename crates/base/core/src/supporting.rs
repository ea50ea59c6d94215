//! The tables that belong to a network by their name: its [`flags`], [`calibrations`] and [`site_edits`]. They are not
//! listed, its views read them for any token, and devices cannot write to them.

use arrow_schema::{DataType, TimeUnit};

use crate::table::{ColumnDef, ColumnRole, TableDefinition, TableSchema};
use crate::{calibrations, flags, site_edits};

/// A kind of supporting table.
#[derive(Debug, Clone, Copy)]
pub struct SupportingKind {
    /// The text that follows the name of the supported table.
    pub suffix: &'static str,
    /// The maximum number of rows that the views accept.
    pub rows_max: u64,
    /// Checks that a table has the required columns.
    pub check: fn(&TableDefinition) -> Result<(), String>,
    /// Returns the schema of a new table.
    pub table: fn() -> TableSchema,
}

pub const FLAGS: SupportingKind =
    SupportingKind { suffix: flags::SUFFIX, rows_max: flags::RULES_MAX, check: flags::check, table: flags::table };
pub const CALIBRATIONS: SupportingKind = SupportingKind {
    suffix: calibrations::SUFFIX,
    rows_max: calibrations::ROWS_MAX,
    check: calibrations::check,
    table: calibrations::table,
};
pub const SITE_EDITS: SupportingKind = SupportingKind {
    suffix: site_edits::SUFFIX,
    rows_max: site_edits::ROWS_MAX,
    check: site_edits::check,
    table: site_edits::table,
};
pub const KINDS: [SupportingKind; 3] = [FLAGS, CALIBRATIONS, SITE_EDITS];

/// The kinds that are renamed and removed with their network. The site edits stay with its name, because a device may
/// create the table again.
pub const MOVING_KINDS: [SupportingKind; 2] = [FLAGS, CALIBRATIONS];

/// Returns whether a table has the name and the columns of a supporting table.
pub fn is_supporting(name: &str, table: &TableDefinition) -> bool {
    SupportingKind::of(name, table).is_some()
}

/// Returns the schema of a supporting table with `columns`.
pub(crate) fn new_table(columns: Vec<ColumnDef>) -> TableSchema {
    TableSchema::new(TableDefinition { columns, ..TableDefinition::default() }).expect("the definition is valid")
}

/// Defines a nullable column of a supporting table.
pub(crate) fn column(name: &str, data_type: DataType, description: &str) -> ColumnDef {
    ColumnDef::new(name, data_type, ColumnRole::Field).described(description)
}

/// Returns the type of the times in a supporting table.
pub(crate) fn time_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

impl SupportingKind {
    /// Returns the kind of a supporting table and the name of its network, or `None` for any other table.
    pub fn of<'a>(name: &'a str, table: &TableDefinition) -> Option<(SupportingKind, &'a str)> {
        let (kind, network) = KINDS.into_iter().find_map(|kind| Some((kind, name.strip_suffix(kind.suffix)?)))?;
        (!table.is_view() && (kind.check)(table).is_ok()).then_some((kind, network))
    }

    /// Returns the name of the table of this kind that supports `table`. All versions, `NAME@…`, share the current one.
    pub fn table_name(self, table: &str) -> String {
        format!("{}{}", table.split_once('@').map_or(table, |(name, _)| name), self.suffix)
    }

    /// Returns the word for the rows in messages, such as "flags".
    pub fn contents(self) -> String {
        self.suffix.replace('_', " ").trim_start().to_owned()
    }
}
