//! The schema of `observations` and the layout of rows in zones.
//!
//! The schema and the layout are part of every partition ID, so changing them invalidates all caches.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};

/// The string columns that identify a site. Each has thousands of distinct values.
pub const SITE_COLUMNS: [&str; 3] = ["full_aqs_id", "aqs_id", "site_name"];

/// The version of the parser, sort order and layout. Increment it if the same CSV bytes would produce different rows or
/// zones.
pub const LAYOUT_VERSION: u32 = 3;

/// The number of rows in a zone, the unit of scanning, deduplication and retry. Smaller zones allow finer pruning and
/// faster cancellation but need more jobs and messages.
pub const ZONE_ROWS: usize = 8192;

/// The number of columns, and of fields in a CSV record.
pub(crate) const COLUMN_COUNT: usize = 13;

/// The low-cardinality string columns whose distinct values are listed in the statistics.
pub(crate) const LOW_CARDINALITY_COLUMNS: [&str; 1] = ["parameter"];

/// The layout parameters that tests may override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The number of rows in every zone of a partition except the last. Must be at least 1.
    pub zone_rows: usize,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout { zone_rows: ZONE_ROWS }
    }
}

/// Returns the 13 columns of `observations`, in CSV order.
///
/// Only the four measured columns are nullable, and null replaces -999. Strings are dictionary-encoded, because a day
/// has six parameters and a few thousand sites.
pub fn observations() -> SchemaRef {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        let string_type = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        let float_type = DataType::Float64;
        Arc::new(Schema::new(vec![
            Field::new("latitude", float_type.clone(), false),
            Field::new("longitude", float_type.clone(), false),
            Field::new("utc", DataType::Timestamp(TimeUnit::Second, Some("UTC".into())), false),
            Field::new("parameter", string_type.clone(), false),
            Field::new("concentration", float_type.clone(), true),
            Field::new("unit", string_type.clone(), false),
            Field::new("raw_concentration", float_type, true),
            Field::new("aqi", DataType::Int16, true),
            Field::new("category", DataType::Int8, true),
            Field::new("site_name", string_type.clone(), false),
            Field::new("agency", string_type.clone(), false),
            Field::new("aqs_id", string_type.clone(), false),
            Field::new("full_aqs_id", string_type, false),
        ]))
    });
    Arc::clone(&SCHEMA)
}

/// Returns a one-line description of a column of `observations`, or an empty string for an unknown column.
pub fn column_description(column: &str) -> &'static str {
    match column {
        "latitude" | "longitude" => "degrees; for a mobile monitor, its last position",
        "utc" => "start of the hour, in UTC",
        "parameter" => "OZONE, PM2.5, PM10, NO2, SO2 or CO",
        "concentration" => {
            "value on which aqi is based: the NowCast (never negative) for particles and ozone, otherwise the hourly \
             value"
        }
        "unit" => "PPB, UG/M3 or PPM",
        "raw_concentration" => "value measured in the hour; use it for averages and to compare with other sources",
        "aqi" => {
            "Air Quality Index of concentration, by the breakpoints in effect that day; may exceed 500; null for CO"
        }
        "category" => {
            "1 Good, 2 Moderate, 3 Unhealthy for Sensitive Groups, 4 Unhealthy, 5 Very Unhealthy, 6 Hazardous"
        }
        "site_name" => "name of the site; not unique, and N/A for some sites",
        "agency" => "agency that operates the site",
        "aqs_id" => "site ID, usually without the country code",
        "full_aqs_id" => "unique site ID; a string that may contain leading zeros and letters",
        _ => "",
    }
}

/// The sort key of a partition as column indices: `parameter`, `full_aqs_id`, `utc`.
pub(crate) const ROW_ORDER: [i32; 3] = [3, 12, 2];

/// Returns the schema used in Parquet files, with timestamps in milliseconds. Parquet has no unit for seconds, so a
/// reader that ignores the embedded Arrow schema would treat such timestamps as integers.
pub(crate) fn parquet_schema() -> SchemaRef {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        let field = |field: &Arc<Field>| match field.data_type() {
            DataType::Timestamp(TimeUnit::Second, zone) => {
                let in_millis = DataType::Timestamp(TimeUnit::Millisecond, zone.clone());
                Arc::new(field.as_ref().clone().with_data_type(in_millis))
            }
            _ => Arc::clone(field),
        };
        Arc::new(Schema::new(observations().fields().iter().map(field).collect::<Vec<_>>()))
    });
    Arc::clone(&SCHEMA)
}

/// Returns whether `schema` is the current file schema or the older one with timestamps in seconds.
pub(crate) fn is_file_schema(schema: &Schema) -> bool {
    [parquet_schema(), observations()].iter().any(|supported| supported.fields() == schema.fields())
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
    use super::*;

    #[test]
    fn schema_text_matches_schema() {
        let schema = observations();
        assert!(schema.fields().iter().all(|field| !column_description(field.name()).is_empty()));
        let by_name = ROW_ORDER.map(|index| schema.field(index as usize).name().as_str());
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
