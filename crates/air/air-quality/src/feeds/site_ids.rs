//! Keeps the sites of OpenAQ and Sensor.Community apart. Both number theirs, and equal site IDs are one site.
//!
//! A site gets a prefix only if its number is taken, so all others continue their history from the archive's files.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;

use super::airnow::hour_name;
use super::{openaq, sensor_community};

/// The time for which a silent site keeps its number. It bounds the rows that each run scans.
const RESERVED_HOURS: i64 = 90 * 24;

/// Selects the sources and IDs of the numbered sites. `current_hour` is counted from 1970.
pub fn stored_query(table: &str, current_hour: i64) -> String {
    let sources = [openaq::PRESET, openaq::SENSOR_SOURCE, sensor_community::PRESET].join("', '");
    let since = hour_name(current_hour - RESERVED_HOURS);
    format!(
        "SELECT DISTINCT source, site_id FROM \"{table}\" WHERE source IN ('{sources}') AND utc >= '{since}:00:00Z'"
    )
}

/// Renames the sites of `readings` whose numbers the other publisher has taken, given the result of [`stored_query`].
pub fn separate(readings: &RecordBatch, stored: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
    let mut known = BTreeSet::new();
    for batch in stored {
        known.extend(sites(batch)?);
    }
    let taken: BTreeSet<&str> = known.iter().map(|(_, id)| id.as_str()).collect();
    let mut ids = Vec::new();
    for site in sites(readings)? {
        let is_known = known.contains(&site);
        let (publisher, id) = site;
        let prefixed = format!("{publisher}-{id}");
        let needs_prefix = taken.contains(prefixed.as_str()) || (taken.contains(id.as_str()) && !is_known);
        ids.push(if needs_prefix { prefixed } else { id });
    }
    let mut columns = readings.columns().to_vec();
    columns[readings.schema_ref().index_of("site_id")?] = Arc::new(StringArray::from(ids));
    RecordBatch::try_new(readings.schema(), columns)
}

/// Returns the publisher and the site ID of each row.
fn sites(rows: &RecordBatch) -> Result<Vec<(&'static str, String)>, ArrowError> {
    let sources = cast(&rows["source"], &DataType::Utf8)?;
    let ids = cast(&rows["site_id"], &DataType::Utf8)?;
    let mut sites = Vec::new();
    for (source, id) in sources.as_string::<i32>().iter().zip(ids.as_string::<i32>()) {
        let publisher = if source == Some(sensor_community::PRESET) { sensor_community::PRESET } else { "openaq" };
        sites.push((publisher, id.unwrap_or_default().to_owned()));
    }
    Ok(sites)
}

#[cfg(test)]
mod tests {
    use arrow::array::ArrayRef;

    use super::*;

    fn batch(source: &str, ids: &[&str]) -> RecordBatch {
        let sources: ArrayRef = Arc::new(StringArray::new_repeated(source, ids.len()));
        let ids: ArrayRef = Arc::new(StringArray::from(ids.to_vec()));
        RecordBatch::try_from_iter([("source", sources), ("site_id", ids)]).unwrap()
    }

    #[test]
    fn only_a_new_site_with_a_taken_number_gets_a_prefix_and_keeps_it() {
        let stored = [batch("sensor-community", &["1", "2"]), batch("openaq-sensor", &["2", "3", "openaq-4"])];
        let separated = separate(&batch("openaq-archive", &["1", "2", "3", "4", "5"]), &stored).unwrap();
        assert_eq!(separated, batch("openaq-archive", &["openaq-1", "2", "3", "openaq-4", "5"]));
    }
}
