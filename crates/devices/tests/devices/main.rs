//! Tests the mappings. Their lines are read back with the parser of the write path.

mod declarations;
mod format;
mod requests;

use std::collections::BTreeMap;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use overlay_columnar::line_protocol::{LineParser, PART_BYTES_MAX, Precision};
use overlay_devices::{Mapping, Message, MessageError, SITE_TAG};

/// 2024-06-02T00:00:00Z.
const ARRIVAL_NS: i64 = 1_717_286_400_000_000_000;

#[derive(Debug, Default)]
struct Row {
    site: String,
    time_ns: i64,
    values: BTreeMap<String, f64>,
    texts: BTreeMap<String, String>,
}

/// Converts a message. Panics unless it yields nothing, or one valid row of the table `air` with only the tag of the site.
fn convert(mapping: &Mapping, topic: &str, body: &[u8], site: Option<&str>) -> Result<Option<Row>, MessageError> {
    let message = Message { topic, body, received_ns: ARRIVAL_NS };
    let Some(lines) = mapping.convert(&message, "air", site)? else { return Ok(None) };
    assert_eq!(lines.find('\n'), Some(lines.len() - 1), "{lines}");
    let mut parser = LineParser::new(lines.clone().into(), Precision::NANOSECOND, 0, |_| true);
    let part = parser.next_part(PART_BYTES_MAX);
    assert!(parser.is_finished() && parser.rejected.count == 0, "{lines}: {:?}", parser.rejected);
    let [table] = part.tables.as_slice() else { panic!("not one table: {lines}") };
    assert_eq!((table.table.as_str(), table.rows.num_rows()), ("air", 1), "{lines}");

    let mut row = Row::default();
    for (field, column) in table.rows.schema().fields().iter().zip(table.rows.columns()) {
        let name = field.name().clone();
        let text = || cast(column, &DataType::Utf8).unwrap().as_string::<i32>().value(0).to_owned();
        match field.data_type() {
            DataType::Timestamp(..) => {
                row.time_ns = cast(column, &DataType::Int64).unwrap().as_primitive::<Int64Type>().value(0);
            }
            DataType::Float64 => {
                row.values.insert(name, column.as_primitive::<Float64Type>().value(0));
            }
            _ if name == SITE_TAG => row.site = text(),
            _ => {
                assert!(["site_status", "other_values", "sender"].contains(&name.as_str()), "{lines}");
                row.texts.insert(name, text());
            }
        }
    }
    assert!(!row.site.is_empty() && !row.values.is_empty(), "{lines}");
    Ok(Some(row))
}
