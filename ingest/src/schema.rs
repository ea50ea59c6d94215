//! The columns of AirNow files.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

/// The number of columns, and of fields in a CSV record.
pub(crate) const COLUMN_COUNT: usize = 13;

/// Returns the columns of [`overlay_core::observations`].
pub fn observations() -> SchemaRef {
    Arc::clone(overlay_core::observations::table().arrow())
}

/// Returns the description of the schema that is hashed into partition IDs. It is written by hand, so that an Arrow
/// release that prints types differently does not change every ID.
pub(crate) fn schema_text() -> &'static str {
    "latitude f64, longitude f64, utc timestamp(second, UTC), parameter text, concentration f64 null, unit text, \
     raw_concentration f64 null, aqi i16 null, category i8 null, site_name text, agency text, aqs_id text, \
     full_aqs_id text"
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{DataType, TimeUnit};

    use super::*;

    #[test]
    fn schema_text_matches_schema() {
        let schema = observations();
        let table = overlay_core::observations::table();
        assert!(table.columns.iter().all(|column| !column.description.is_empty()));
        let by_name = Vec::from_iter(table.sort_columns().into_iter().map(|index| schema.field(index).name().as_str()));
        assert_eq!(by_name, ["parameter", "full_aqs_id", "utc"]);
        let descriptions: Vec<String> = schema
            .fields()
            .iter()
            .map(|field| {
                let kind = match field.data_type() {
                    DataType::Float64 => "f64",
                    DataType::Int16 => "i16",
                    DataType::Int8 => "i8",
                    DataType::Timestamp(TimeUnit::Second, Some(zone)) if &**zone == "UTC" => "timestamp(second, UTC)",
                    DataType::Dictionary(_, _) => "text",
                    other => panic!("{other}"),
                };
                format!("{} {kind}{}", field.name(), if field.is_nullable() { " null" } else { "" })
            })
            .collect();
        assert_eq!(descriptions.join(", "), schema_text());
        assert_eq!(schema.fields().len(), COLUMN_COUNT);
    }
}
