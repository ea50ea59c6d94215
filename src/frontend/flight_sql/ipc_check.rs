//! Checks Arrow messages from clients before they are decoded.
//!
//! Decoders allocate what a header declares, and a failed allocation ends the process instead of unwinding.

use arrow::ipc::root_as_message;
use arrow_flight::FlightData;

/// The number of values in a message that take no space in its body, such as those of a column of type Null.
const UNSTORED_VALUES_MAX: i64 = 1 << 24;

/// Checks that the lengths in a message's header fit its body, and returns the declared length of the body.
///
/// No array may be longer than `rows_max`. Compressed messages are rejected, because their decompressed size is
/// unbounded.
pub fn check_lengths(message: &FlightData, rows_max: usize) -> Result<usize, String> {
    let too_short = || "the data is shorter than its header specifies".to_owned();
    let header = root_as_message(&message.data_header).map_err(|error| error.to_string())?;
    let length = header.bodyLength();
    let body_bytes = usize::try_from(length).ok().filter(|bytes| *bytes <= message.data_body.len());
    let body_bytes = body_bytes.ok_or_else(too_short)?;
    let dictionary = header.header_as_dictionary_batch().and_then(|dictionary| dictionary.data());
    let Some(batch) = header.header_as_record_batch().or(dictionary) else { return Ok(body_bytes) };
    if batch.compression().is_some() {
        return Err("compressed record batches are not supported".to_owned());
    }
    let is_within = |offset: i64, bytes: i64| offset >= 0 && bytes >= 0 && offset.saturating_add(bytes) <= length;
    let buffers_fit = batch.buffers().into_iter().flatten().all(|buffer| is_within(buffer.offset(), buffer.length()));
    let counts = 0..=8 * length + UNSTORED_VALUES_MAX;
    let nodes = || batch.nodes().into_iter().flatten();
    let is_valid_length = |rows: i64| usize::try_from(rows).is_ok_and(|rows| rows <= rows_max);
    let values_fit = is_valid_length(batch.length())
        && nodes().all(|node| is_valid_length(node.length()) && (0..=node.length()).contains(&node.null_count()))
        && counts.contains(&nodes().fold(0, |total: i64, node| total.saturating_add(node.length())))
        && counts.contains(&batch.length());
    if buffers_fit && values_fit { Ok(body_bytes) } else { Err(too_short()) }
}
