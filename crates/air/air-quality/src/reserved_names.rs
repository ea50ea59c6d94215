//! The names that belong to the views of a table. A table of such a name hides a view, or supports the views.

use arrow::datatypes::{DataType, TimeUnit};
use overlay_core::table::DATABASE_OPTION;
use overlay_core::{TableSchema, supporting};

pub use crate::model::layout::has_views;
use crate::views::VIEWS;

/// Returns the table whose view or supporting table would have this name, such as `air` for `air_hourly` and `air_flags`.
pub fn owner(name: &str) -> Option<&str> {
    let mut suffixes = VIEWS.iter().map(|view| view.suffix).chain(supporting::KINDS.map(|kind| kind.suffix));
    suffixes.find_map(|suffix| name.strip_suffix(suffix))
}

/// Returns whether a table has the layout that line protocol gives to the tables that it creates.
pub fn is_measurement(table: &TableSchema) -> bool {
    table.time_column() == Some(0)
        && table.columns[0].name == "time"
        && matches!(table.columns[0].data_type, DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, _))
        && table.has_unique_key
        && table.reader_options.keys().all(|key| key == DATABASE_OPTION)
        && table.series_key.iter().all(|column| table.columns[*column].is_optional_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_and_unlisted_views_and_flags_have_an_owner() {
        for name in ["air_sites", "air_hourly", "air_daily", "air_current", "air_flags"] {
            assert_eq!(owner(name), Some("air"), "{name}");
        }
        for name in ["air", "airflags", "air_hourly_1"] {
            assert_eq!(owner(name), None, "{name}");
        }
        assert_eq!(owner("air_calibrations"), Some("air"));
    }
}
