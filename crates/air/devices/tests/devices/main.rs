//! Tests the mappings. Their lines are read back with the parser of the write path.

mod clocks;
mod declarations;
mod format;
mod instruments;
mod requests;
mod vocabulary;

use std::collections::BTreeMap;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use overlay_columnar::line_protocol::{LineParser, PART_BYTES_MAX, Precision};
use overlay_devices::instrument::Instrument;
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

/// Converts the first message of an instrument, which must yield at most one row.
fn convert(mapping: &Mapping, topic: &str, body: &[u8], site: Option<&str>) -> Result<Option<Row>, MessageError> {
    let mut rows = convert_with(&mut Instrument::default(), mapping, topic, body, site)?;
    assert!(rows.len() <= 1, "{rows:?}");
    Ok(rows.pop())
}

fn convert_with(
    instrument: &mut Instrument,
    mapping: &Mapping,
    topic: &str,
    body: &[u8],
    site: Option<&str>,
) -> Result<Vec<Row>, MessageError> {
    let message = Message { topic, body, received_ns: ARRIVAL_NS };
    let Some(readings) = mapping.read(&message, site)? else { return Ok(Vec::new()) };
    Ok(readings.to_lines(instrument, "air")?.into_iter().map(parse).collect())
}

/// Panics unless the text is one valid row of the table `air` with only the tag of the site.
fn parse(lines: String) -> Row {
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
    assert!(!row.site.is_empty() && (!row.values.is_empty() || row.texts.contains_key("other_values")), "{lines}");
    row
}
