//! What a row is: the columns of `observations`, and how rows are laid out in zones.
//!
//! Everything here is part of a partition's id: changing it makes every cache a different one.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};

/// The texts that tell sites apart, of which there are thousands.
pub const SITE_COLUMNS: [&str; 3] = ["full_aqs_id", "aqs_id", "site_name"];

/// Version of parser, order and layout. Raise it when equal bytes of CSV would give other rows or other zones.
pub const LAYOUT_VERSION: u32 = 3;

/// Rows of a zone, the unit of scan, acceptance and retry. Fewer: finer pruning and quicker cancels, but more jobs
/// and messages. More: the opposite.
pub const ZONE_ROWS: usize = 8192;

/// Columns of a record, and so fields of a line.
pub(crate) const COLUMN_COUNT: usize = 13;

/// Columns of few different texts: statistics list them.
pub(crate) const LISTED: [&str; 1] = ["parameter"];

/// The part of the layout that tests may lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// Rows of every zone of a partition but the last; at least 1.
    pub zone_rows: usize,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout { zone_rows: ZONE_ROWS }
    }
}

/// The 13 columns of `observations`, in the order of the file.
///
/// Null stands for -999 and exists only in the four measured columns. Text is a dictionary: a day has six parameters
/// and a few thousand sites.
pub fn observations() -> SchemaRef {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        let text = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        let number = DataType::Float64;
        Arc::new(Schema::new(vec![
            Field::new("latitude", number.clone(), false),
            Field::new("longitude", number.clone(), false),
            Field::new("utc", DataType::Timestamp(TimeUnit::Second, Some("UTC".into())), false),
            Field::new("parameter", text.clone(), false),
            Field::new("concentration", number.clone(), true),
            Field::new("unit", text.clone(), false),
            Field::new("raw_concentration", number, true),
            Field::new("aqi", DataType::Int16, true),
            Field::new("category", DataType::Int8, true),
            Field::new("site_name", text.clone(), false),
            Field::new("agency", text.clone(), false),
            Field::new("aqs_id", text.clone(), false),
            Field::new("full_aqs_id", text, false),
        ]))
    });
    Arc::clone(&SCHEMA)
}

/// What a column of `observations` holds, in a line; empty for any other.
pub fn meaning(column: &str) -> &'static str {
    match column {
        "latitude" | "longitude" => "degrees; of a monitor that moves, where it was last",
        "utc" => "start of the hour, in UTC",
        "parameter" => "OZONE, PM2.5, PM10, NO2, SO2 or CO",
        "concentration" => "what aqi is of: of particles and ozone the NowCast, never below 0; else the hour's value",
        "unit" => "PPB, UG/M3 or PPM",
        "raw_concentration" => "what was measured in the hour; for means, and beside other sources",
        "aqi" => "Air Quality Index of concentration, by the breakpoints of its day; above 500 is real; none for CO",
        "category" => {
            "1 Good, 2 Moderate, 3 Unhealthy for Sensitive Groups, 4 Unhealthy, 5 Very Unhealthy, 6 Hazardous"
        }
        "site_name" => "not unique: several sites may share one, and some have N/A",
        "agency" => "who runs the site",
        "aqs_id" => "the site's id, without the country in most cases",
        "full_aqs_id" => "the key of a site: text, with zeros and letters",
        _ => "",
    }
}

/// The order of a partition's rows, by the places of the columns: parameter, full_aqs_id, utc.
pub(crate) const ROW_ORDER: [i32; 3] = [3, 12, 2];

/// The same columns as they stand in a Parquet file. It has no times in seconds: what does not know Arrow's own schema,
/// which is kept beside, would take them for plain numbers.
pub(crate) fn in_file() -> SchemaRef {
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

/// Whether a file has these columns: as they are written now, or in seconds, as older ones have them.
pub(crate) fn is_of_file(schema: &Schema) -> bool {
    [in_file(), observations()].iter().any(|known| known.fields() == schema.fields())
}

/// The schema as the text that goes into a partition's id. Written by hand from names, types and nullability, so that
/// a new release of arrow, which may print types otherwise, does not rename every partition.
pub(crate) fn schema_text() -> &'static str {
    "latitude f64, longitude f64, utc timestamp(second, UTC), parameter text, concentration f64 null, unit text, \
     raw_concentration f64 null, aqi i16 null, category i8 null, site_name text, agency text, aqs_id text, \
     full_aqs_id text"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_says_what_the_schema_says() {
        let schema = observations();
        assert!(schema.fields().iter().all(|field| !meaning(field.name()).is_empty()));
        let by_name = ROW_ORDER.map(|place| schema.field(place as usize).name().as_str());
        assert_eq!(by_name, ["parameter", "full_aqs_id", "utc"]);
        let written: Vec<String> = schema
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
        assert_eq!(written.join(", "), schema_text());
        assert_eq!(schema.fields().len(), COLUMN_COUNT);
    }
}
