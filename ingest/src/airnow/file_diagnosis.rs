//! Identifies hourly files that contain no valid row, such as a saved error page or data in another format.
//!
//! The diagnosis applies to the whole file, because a thousand "missing fields" rejections do not explain the cause. It
//! is conservative: a file with even one valid row, or whose lines have no common format, keeps its individual rejected
//! rows.

use overlay_storage::sources::{FileRejection, Reason};
use serde_json::Value;

use crate::rejects::Reject;
use crate::schema::COLUMN_COUNT;

/// The number of bytes to inspect at the start of a file.
pub(crate) const PREFIX_BYTES: usize = 4096;

/// The maximum length of an error message quoted from a file.
const MESSAGE_CHARS_MAX: usize = 200;

/// The minimum number of rows that must share a format. A single line may simply be corrupt.
const ROWS_MIN: usize = 2;

/// Other common field delimiters, with their names.
const DELIMITERS: [(char, &str); 3] = [(';', "semicolons"), ('\t', "tabs"), ('|', "vertical bars")];

/// Returns the reason to reject a file and optional details, or `None` if its format is not recognized. `prefix` is the
/// beginning of the file, and `rejects` are its rows, none of which was accepted.
pub(crate) fn diagnose(prefix: &[u8], rejects: &[Reject]) -> Option<(FileRejection, Option<String>)> {
    if is_utf16(prefix) {
        return Some((FileRejection::Utf16, None));
    }
    let text = String::from_utf8_lossy(prefix);
    let text = text.trim_start_matches('\u{feff}').trim_start();
    if text.starts_with('<') {
        let lower = text.to_ascii_lowercase();
        let message =
            text_between(text, "<title>", "</title>").or_else(|| text_between(text, "<Message>", "</Message>"));
        let kind = match message {
            _ if lower.contains("<html") || lower.starts_with("<!doctype html") => FileRejection::Html,
            Some(_) => FileRejection::ApiError,
            None => FileRejection::Xml,
        };
        return Some((kind, message));
    }
    if text.starts_with(['{', '[']) {
        let message = json_message(text);
        // A long document is truncated and no longer parses, so also search for the error key.
        let is_error = message.is_some() || text.contains("\"WebServiceError\"");
        return Some((if is_error { FileRejection::ApiError } else { FileRejection::Json }, message));
    }
    // With another delimiter, closing quotes are not followed by a comma and appear unterminated.
    let is_structural = |reject: &&Reject| {
        matches!(reject.reason, Reason::MissingFields | Reason::ExtraFields | Reason::UnterminatedQuote)
    };
    // The first line may be a header, and the last may be truncated.
    let middle_rows =
        rejects.get(1..rejects.len().saturating_sub(1)).filter(|middle_rows| middle_rows.len() >= ROWS_MIN);
    let rows = middle_rows.unwrap_or(rejects);
    if rows.len() < ROWS_MIN || !rows.iter().all(|row| is_structural(&row)) {
        return None;
    }
    // Returns the field count for a delimiter, if it is the same in all rows.
    let field_count_for = |delimiter| {
        let count = count_fields(&rows.first()?.raw, delimiter);
        rows.iter().all(|row| count_fields(&row.raw, delimiter) == count).then_some(count)
    };
    let comma_fields = field_count_for(',');
    let candidates = DELIMITERS.iter().filter_map(|(delimiter, name)| Some((field_count_for(*delimiter)?, name)));
    match candidates.max_by_key(|(fields, _)| *fields) {
        Some((fields, name)) if fields > comma_fields.unwrap_or(1) => {
            Some((FileRejection::OtherDelimiter, Some(format!("{name}, {fields} columns"))))
        }
        _ => {
            let columns = comma_fields.filter(|columns| *columns > 1 && *columns != COLUMN_COUNT)?;
            Some((FileRejection::OtherColumns, Some(format!("{columns} columns"))))
        }
    }
}

/// Detects UTF-16 by its byte order mark, or by a zero in every other byte, as Latin text has.
fn is_utf16(prefix: &[u8]) -> bool {
    let every_other_byte = |offset: usize| prefix.iter().take(16).skip(offset).step_by(2);
    let is_zero_at = |offset: usize| {
        prefix.len() >= 16
            && every_other_byte(offset).all(|byte| *byte == 0)
            && every_other_byte(1 - offset).all(|byte| *byte != 0)
    };
    prefix.starts_with(b"\xff\xfe") || prefix.starts_with(b"\xfe\xff") || is_zero_at(0) || is_zero_at(1)
}

/// Counts the fields of a line, ignoring delimiters inside quotes.
fn count_fields(line: &[u8], delimiter: char) -> usize {
    let mut in_quotes = false;
    let delimiters = line.iter().filter(|byte| {
        in_quotes ^= **byte == b'"';
        !in_quotes && char::from(**byte) == delimiter
    });
    1 + delimiters.count()
}

fn text_between(text: &str, from: &str, to: &str) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    let start = lower.find(&from.to_ascii_lowercase())? + from.len();
    let end = start + lower[start..].find(&to.to_ascii_lowercase())?;
    clean_message(&text[start..end])
}

/// Extracts the message from a JSON error response such as `{"WebServiceError":[{"Message":"…"}]}`.
fn json_message(text: &str) -> Option<String> {
    fn find(value: &Value) -> Option<&str> {
        match value {
            Value::Object(fields) => {
                let is_message =
                    |name: &str| ["message", "error", "detail"].contains(&name.to_ascii_lowercase().as_str());
                let direct = fields.iter().find_map(|(name, value)| value.as_str().filter(|_| is_message(name)));
                direct.or_else(|| fields.values().find_map(find))
            }
            Value::Array(values) => values.iter().find_map(find),
            _ => None,
        }
    }
    clean_message(find(&serde_json::from_str(text.trim_end()).ok()?)?)
}

/// Collapses a message to one line and truncates it. Returns `None` if it is empty.
fn clean_message(text: &str) -> Option<String> {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let message: String = line.chars().filter(|character| !character.is_control()).take(MESSAGE_CHARS_MAX).collect();
    (!message.is_empty()).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejects::RejectList;

    fn diagnose_bytes(text: &[u8]) -> Option<(FileRejection, Option<String>)> {
        let mut rejects = RejectList::new("f");
        for (line, row) in text.split(|byte| *byte == b'\n').filter(|row| !row.is_empty()).enumerate() {
            rejects.push(line as u64 + 1, row, row.len() as u64, Reason::MissingFields, None);
        }
        diagnose(&text[..text.len().min(PREFIX_BYTES)], &rejects.into_rejects().collect::<Vec<_>>())
    }

    #[test]
    fn identifies_error_pages_and_other_formats() {
        let row = "\"41.7\",\"-124.2\",\"2020-08-10T01:00\",\"PM2.5\",\"17.3\",\"UG/M3\",\"18\",\"62\",\"2\",\"A; B\",\"C\",\"84\",\"85\"\n";
        let utf16 =
            |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
        let short_row = row.rsplit_once(',').unwrap().0;
        for (text, kind, detail) in [
            (
                b"<!DOCTYPE html>\n<html><head><title>503 Service\n Unavailable</title>".to_vec(),
                FileRejection::Html,
                "503 Service Unavailable",
            ),
            (
                b"\n{\"WebServiceError\":[{\"Message\":\"Invalid API key\"}]}\n".to_vec(),
                FileRejection::ApiError,
                "Invalid API key",
            ),
            (
                b"<WebServiceError><Message>Too many</Message></WebServiceError>".to_vec(),
                FileRejection::ApiError,
                "Too many",
            ),
            (b"[{\"Latitude\":41.7}]".to_vec(), FileRejection::Json, ""),
            (utf16(row, u16::to_le_bytes), FileRejection::Utf16, ""),
            (utf16(&format!("\u{feff}{row}"), u16::to_be_bytes), FileRejection::Utf16, ""),
            (
                row.repeat(3).replace("\",\"", "\";\"").into_bytes(),
                FileRejection::OtherDelimiter,
                "semicolons, 13 columns",
            ),
            // The format of AirNow's own hourly files.
            (
                b"04/08/24|00:00|060010001|Oakland|-8|OZONE|PPB|30|CARB\n".repeat(4),
                FileRejection::OtherDelimiter,
                "vertical bars, 9 columns",
            ),
            // A file with a header and a truncated last line.
            (
                format!("Latitude;Longitude\n{}41.7;-1", row.repeat(3).replace("\",\"", "\";\"")).into_bytes(),
                FileRejection::OtherDelimiter,
                "semicolons, 13 columns",
            ),
            (b"<!doctype html><title>504 Gateway</title>".to_vec(), FileRejection::Html, "504 Gateway"),
            (b"<kml><Document/></kml>".to_vec(), FileRejection::Xml, ""),
            (format!("{{\"WebServiceError\":[\"{}", "a".repeat(9000)).into_bytes(), FileRejection::ApiError, ""),
            (
                row.repeat(3).replace("\",\"", "|").replace('"', "").into_bytes(),
                FileRejection::OtherDelimiter,
                "vertical bars, 13 columns",
            ),
            (format!("{short_row}\n{short_row}\n").into_bytes(), FileRejection::OtherColumns, "12 columns"),
        ] {
            let detail = (!detail.is_empty()).then(|| detail.to_owned());
            assert_eq!(diagnose_bytes(&text), Some((kind, detail)), "{}", String::from_utf8_lossy(&text));
        }
    }

    #[test]
    fn unrecognized_content_has_no_diagnosis() {
        for text in ["bad\n", "bad\nworse\n", "a,b\n", "a,b\na,b,c\n", "", "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"] {
            assert_eq!(diagnose_bytes(text.as_bytes()), None, "{text:?}");
        }
    }
}
