//! What a file is that has the name of an hour and not one row of it: an error page that was saved in its place, the
//! same rows in another form.
//!
//! Said of the whole file, because a thousand rows without 13 fields tell nobody what happened. Nothing is guessed: a
//! file in which a single row was understood, or whose lines have no form in common, keeps its rejected rows.

use serde_json::Value;

use crate::dataset::Refusal;
use crate::rejects::{Reason, Reject};
use crate::schema::COLUMN_COUNT;

/// Bytes of the beginning that are looked at.
pub(crate) const START_BYTES: usize = 4096;

/// Of the words that the file has for what went wrong.
const SAID_CHARS_MAX: usize = 200;

/// Rows that must have the same form, so that it is one; a single line may just be damaged.
const ROWS_MIN: usize = 2;

/// What separates fields elsewhere.
const DELIMITERS: [(char, &str); 3] = [(';', "semicolons"), ('\t', "tabs"), ('|', "vertical bars")];

/// What the file is, and what it says or has; `None` if it is nothing in particular. `start` is its beginning,
/// `rejects` are its rows, none of which was taken.
pub(crate) fn recognise(start: &[u8], rejects: &[Reject]) -> Option<(Refusal, Option<String>)> {
    if is_utf16(start) {
        return Some((Refusal::Utf16, None));
    }
    let text = String::from_utf8_lossy(start);
    let text = text.trim_start_matches('\u{feff}').trim_start();
    if text.starts_with('<') {
        let lower = text.to_ascii_lowercase();
        let said = between(text, "<title>", "</title>").or_else(|| between(text, "<Message>", "</Message>"));
        let kind = match said {
            _ if lower.contains("<html") || lower.starts_with("<!doctype html") => Refusal::Html,
            Some(_) => Refusal::ApiError,
            None => Refusal::Xml,
        };
        return Some((kind, said));
    }
    if text.starts_with(['{', '[']) {
        let said = json_message(text);
        // A long one is cut, and no JSON any more.
        let is_error = said.is_some() || text.contains("\"WebServiceError\"");
        return Some((if is_error { Refusal::ApiError } else { Refusal::Json }, said));
    }
    // A quote is never closed before a comma where fields end with something else.
    let is_of_form = |reject: &&Reject| {
        matches!(reject.reason, Reason::MissingFields | Reason::ExtraFields | Reason::UnterminatedQuote)
    };
    // The first line may be a header, and the last one broken off.
    let inner = rejects.get(1..rejects.len().saturating_sub(1)).filter(|inner| inner.len() >= ROWS_MIN);
    let rows = inner.unwrap_or(rejects);
    if rows.len() < ROWS_MIN || !rows.iter().all(|row| is_of_form(&row)) {
        return None;
    }
    // How many fields all rows have.
    let fields_by = |delimiter| {
        let count = count_fields(&rows.first()?.raw, delimiter);
        rows.iter().all(|row| count_fields(&row.raw, delimiter) == count).then_some(count)
    };
    let by_comma = fields_by(',');
    let others = DELIMITERS.iter().filter_map(|(delimiter, name)| Some((fields_by(*delimiter)?, name)));
    match others.max_by_key(|(fields, _)| *fields) {
        Some((fields, name)) if fields > by_comma.unwrap_or(1) => {
            Some((Refusal::OtherDelimiter, Some(format!("{name}, {fields} columns"))))
        }
        _ => {
            let columns = by_comma.filter(|columns| *columns > 1 && *columns != COLUMN_COUNT)?;
            Some((Refusal::OtherColumns, Some(format!("{columns} columns"))))
        }
    }
}

/// By its mark, or because every other byte of latin text is 0.
fn is_utf16(start: &[u8]) -> bool {
    let of_every_other = |odd: usize| start.iter().take(16).skip(odd).step_by(2);
    let is_zero_at = |odd: usize| {
        start.len() >= 16
            && of_every_other(odd).all(|byte| *byte == 0)
            && of_every_other(1 - odd).all(|byte| *byte != 0)
    };
    start.starts_with(b"\xff\xfe") || start.starts_with(b"\xfe\xff") || is_zero_at(0) || is_zero_at(1)
}

/// Fields of a line; those in quotes may have the delimiter in them.
fn count_fields(line: &[u8], delimiter: char) -> usize {
    let mut within = false;
    let ends = line.iter().filter(|byte| {
        within ^= **byte == b'"';
        !within && char::from(**byte) == delimiter
    });
    1 + ends.count()
}

fn between(text: &str, from: &str, to: &str) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    let start = lower.find(&from.to_ascii_lowercase())? + from.len();
    let end = start + lower[start..].find(&to.to_ascii_lowercase())?;
    said(&text[start..end])
}

/// What an answer calls its message, as `{"WebServiceError":[{"Message":"…"}]}` has it.
fn json_message(text: &str) -> Option<String> {
    fn find(value: &Value) -> Option<&str> {
        match value {
            Value::Object(fields) => {
                let is_message =
                    |name: &str| ["message", "error", "detail"].contains(&name.to_ascii_lowercase().as_str());
                let own = fields.iter().find_map(|(name, value)| value.as_str().filter(|_| is_message(name)));
                own.or_else(|| fields.values().find_map(find))
            }
            Value::Array(values) => values.iter().find_map(find),
            _ => None,
        }
    }
    said(find(&serde_json::from_str(text.trim_end()).ok()?)?)
}

/// On one line, and not too long.
fn said(text: &str) -> Option<String> {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let shown: String = words.chars().filter(|character| !character.is_control()).take(SAID_CHARS_MAX).collect();
    (!shown.is_empty()).then_some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejects::RejectList;

    fn recognised(text: &[u8]) -> Option<(Refusal, Option<String>)> {
        let mut rejects = RejectList::new("f");
        for (line, row) in text.split(|byte| *byte == b'\n').filter(|row| !row.is_empty()).enumerate() {
            rejects.push(line as u64 + 1, row, row.len() as u64, Reason::MissingFields, None);
        }
        recognise(&text[..text.len().min(START_BYTES)], &rejects.into_rejects().collect::<Vec<_>>())
    }

    #[test]
    fn what_is_saved_in_the_place_of_an_hour() {
        let row = "\"41.7\",\"-124.2\",\"2020-08-10T01:00\",\"PM2.5\",\"17.3\",\"UG/M3\",\"18\",\"62\",\"2\",\"A; B\",\"C\",\"84\",\"85\"\n";
        let utf16 = |text: &str, to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect::<Vec<u8>>();
        let short = row.rsplit_once(',').unwrap().0;
        for (text, kind, told) in [
            (
                b"<!DOCTYPE html>\n<html><head><title>503 Service\n Unavailable</title>".to_vec(),
                Refusal::Html,
                "503 Service Unavailable",
            ),
            (
                b"\n{\"WebServiceError\":[{\"Message\":\"Invalid API key\"}]}\n".to_vec(),
                Refusal::ApiError,
                "Invalid API key",
            ),
            (b"<WebServiceError><Message>Too many</Message></WebServiceError>".to_vec(), Refusal::ApiError, "Too many"),
            (b"[{\"Latitude\":41.7}]".to_vec(), Refusal::Json, ""),
            (utf16(row, u16::to_le_bytes), Refusal::Utf16, ""),
            (utf16(&format!("\u{feff}{row}"), u16::to_be_bytes), Refusal::Utf16, ""),
            (row.repeat(3).replace("\",\"", "\";\"").into_bytes(), Refusal::OtherDelimiter, "semicolons, 13 columns"),
            // As AirNow's own hourly files are.
            (
                b"04/08/24|00:00|060010001|Oakland|-8|OZONE|PPB|30|CARB\n".repeat(4),
                Refusal::OtherDelimiter,
                "vertical bars, 9 columns",
            ),
            // With a header, and broken off.
            (
                format!("Latitude;Longitude\n{}41.7;-1", row.repeat(3).replace("\",\"", "\";\"")).into_bytes(),
                Refusal::OtherDelimiter,
                "semicolons, 13 columns",
            ),
            (b"<!doctype html><title>504 Gateway</title>".to_vec(), Refusal::Html, "504 Gateway"),
            (b"<kml><Document/></kml>".to_vec(), Refusal::Xml, ""),
            (format!("{{\"WebServiceError\":[\"{}", "a".repeat(9000)).into_bytes(), Refusal::ApiError, ""),
            (
                row.repeat(3).replace("\",\"", "|").replace('"', "").into_bytes(),
                Refusal::OtherDelimiter,
                "vertical bars, 13 columns",
            ),
            (format!("{short}\n{short}\n").into_bytes(), Refusal::OtherColumns, "12 columns"),
        ] {
            let told = (!told.is_empty()).then(|| told.to_owned());
            assert_eq!(recognised(&text), Some((kind, told)), "{}", String::from_utf8_lossy(&text));
        }
    }

    #[test]
    fn what_is_nothing_in_particular_keeps_its_rows() {
        for text in ["bad\n", "bad\nworse\n", "a,b\n", "a,b\na,b,c\n", "", "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"] {
            assert_eq!(recognised(text.as_bytes()), None, "{text:?}");
        }
    }
}
