//! Finds the column for each tag and field of some points.
//!
//! A tag and a field may share a name. The one that comes second gets a column with a suffix, which no line can name.
//!
//! A table belongs to the first database that writes to it. Only the rows of other databases keep [`DATABASE_TAG`], so
//! a table with one source has no such column, and uploads and lines without a database address the same rows.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, FieldRef};
use overlay_columnar::line_protocol::{DATABASE_TAG, FIELD_SUFFIX, TAG_SUFFIX};
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, DATABASE_OPTION, TableDefinition};
use rustc_hash::FxHashMap;

/// The columns of a table, by the name that they have in a line and by whether that is a tag.
pub struct Targets<'a> {
    columns: &'a [ColumnDef],
    by_name: FxHashMap<(&'a str, bool), usize>,
}

impl<'a> Targets<'a> {
    pub fn new(table: &'a TableDefinition) -> Targets<'a> {
        let mut targets = FxHashMap::with_capacity_and_hasher(table.columns.len(), Default::default());
        for (index, column) in table.columns.iter().enumerate().filter(|(_, column)| column.role != ColumnRole::Time) {
            let is_key = table.series_key.contains(&index);
            // A column with a suffix keeps its values even if the plain name becomes free.
            if let Some(name) = column.name.strip_suffix(if is_key { TAG_SUFFIX } else { FIELD_SUFFIX }) {
                targets.insert((name, is_key), index);
                continue;
            }
            targets.entry((column.name.as_str(), is_key)).or_insert(index);
            // An import also gives this role to columns outside the key, which then take both tags and fields.
            if column.role == ColumnRole::Tag {
                targets.entry((column.name.as_str(), true)).or_insert(index);
            }
        }
        Targets { columns: &table.columns, by_name: targets }
    }

    /// Returns the column for a tag or a field.
    pub fn find(&self, field: &Field) -> Option<usize> {
        let first = *self.by_name.get(&(field.name().as_str(), is_tag(field)))?;
        let mut column = first;
        let mut number = 1;
        // The sides of a network split may have given the field several types.
        while !accepts(&self.columns[column], field) {
            number += 1;
            let name = format!("{}::{number}", field.name());
            let Some(next) = self.by_name.get(&(name.as_str(), false)) else { return Some(first) };
            column = *next;
        }
        Some(column)
    }
}

/// Returns whether `fields` are exactly the table's columns. This is the usual case, which needs no search.
pub fn are_columns_of(table: &TableSchema, fields: &[FieldRef]) -> bool {
    let has_role = |(index, field): (usize, &FieldRef)| {
        is_tag(field) == table.series_key.contains(&index) && !table.columns[index].is_untyped
    };
    table.arrow().fields()[..] == *fields && fields.iter().enumerate().all(has_role)
}

/// Returns the leading columns of `points` that the table stores: all but the tag for its own database.
pub fn stored_fields<'a>(table: &TableDefinition, points: &'a RecordBatch) -> &'a [FieldRef] {
    let fields = points.schema_ref().fields();
    let own = table.reader_options.get(DATABASE_OPTION);
    let is_own = own.is_some_and(|own| database(points) == Some(own.as_str()));
    &fields[..fields.len() - usize::from(is_own)]
}

/// Returns whether the next database that writes to the table becomes its own. A copy of a table with several
/// databases does not know whose its untagged rows are.
pub fn lacks_database(table: &TableDefinition) -> bool {
    !table.reader_options.contains_key(DATABASE_OPTION)
        && table.columns.iter().all(|column| column.name != DATABASE_TAG)
}

/// Returns the database that the request of `points` has named.
pub fn database(points: &RecordBatch) -> Option<&str> {
    if points.schema_ref().fields().last()?.name() != DATABASE_TAG {
        return None;
    }
    let names = points.columns().last()?.as_any_dictionary_opt()?.values().as_string_opt::<i32>()?;
    (names.len() == 1).then(|| names.value(0))
}

/// Returns whether a column takes some values of `field`. An imported table has narrower types, and keys of any type.
pub fn accepts(column: &ColumnDef, field: &Field) -> bool {
    match field.data_type() {
        _ if column.is_untyped => false,
        DataType::Dictionary(..) => true,
        DataType::Utf8 => matches!(column.data_type, DataType::Utf8 | DataType::Dictionary(..)),
        number if number.is_numeric() => column.data_type.is_numeric(),
        other => *other == column.data_type,
    }
}

pub fn is_tag(field: &Field) -> bool {
    matches!(field.data_type(), DataType::Dictionary(..))
}
