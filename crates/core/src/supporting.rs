//! The ordinary tables that belong to the air-quality views of a table by their name: its [`flags`], [`calibrations`] and
//! [`site_edits`]. They are renamed with it, its views read them for any token, and devices cannot write to them.

use crate::table::TableDefinition;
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
}

pub const FLAGS: SupportingKind =
    SupportingKind { suffix: flags::SUFFIX, rows_max: flags::RULES_MAX, check: flags::check };
pub const CALIBRATIONS: SupportingKind =
    SupportingKind { suffix: calibrations::SUFFIX, rows_max: calibrations::ROWS_MAX, check: calibrations::check };
pub const SITE_EDITS: SupportingKind =
    SupportingKind { suffix: site_edits::SUFFIX, rows_max: site_edits::ROWS_MAX, check: site_edits::check };
pub const KINDS: [SupportingKind; 3] = [FLAGS, CALIBRATIONS, SITE_EDITS];

impl SupportingKind {
    /// Returns the name of the table of this kind that supports `table`. All versions, `NAME@…`, share the current one.
    pub fn table_name(self, table: &str) -> String {
        format!("{}{}", table.split_once('@').map_or(table, |(name, _)| name), self.suffix)
    }

    /// Returns the word for the rows in messages, such as "flags".
    pub fn contents(self) -> String {
        self.suffix.replace('_', " ").trim_start().to_owned()
    }
}
