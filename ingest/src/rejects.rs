//! Rejected rows: the reasons, and the format of the rejects file.
//!
//! The rejects file is JSON Lines with one object per row:
//! - `file`: the path relative to the dataset's directory.
//! - `line`: the number of the row's first line, from 1.
//! - `reason`: see [`Reason`].
//! - `raw`: the row without its line ending, or `raw_hex` if it is not UTF-8.
//! - `taken`: for a duplicate, the location of the accepted row.
//! - `bytes`: the full length of a row that was truncated to [`RAW_BYTES_MAX`].
//!
//! The output per source file is limited to the first [`LISTED_ROWS_MAX`] rows or [`LISTED_BYTES_MAX`] bytes. Further
//! rows are summarized in one object per reason, with the first `line` and the number of `rows`. They can still be
//! found in the CSV file.

use std::collections::BTreeMap;
use std::fmt::Write;

use overlay_storage::sources::Reason;
use serde::Serialize;

/// The maximum length of a field in bytes, excluding its enclosing quotes and counting `""` as one byte.
pub const FIELD_BYTES_MAX: usize = 1 << 20;

/// The maximum number of bytes recorded for a rejected row. The longest row of the 2020 data has 219 bytes.
pub const RAW_BYTES_MAX: usize = 4096;

/// The maximum number of rejected rows that are listed individually per source file. An hourly file normally has fewer
/// rows than this, so it is listed in full even if all its rows are rejected.
pub const LISTED_ROWS_MAX: usize = 5000;

/// The maximum number of bytes that one file's rows may take in the rejects file.
pub const LISTED_BYTES_MAX: usize = 1 << 20;

/// The location of a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RowLocation {
    /// The path relative to the dataset's directory.
    pub file: String,
    /// The line number, from 1.
    pub line: u64,
}

/// One rejected row, or a summary of several rows with the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reject {
    /// The location of the row, or of the first row of a summary.
    pub location: RowLocation,
    pub reason: Reason,
    /// For a duplicate, the location of the accepted row with the same key.
    pub original: Option<RowLocation>,
    /// The first [`RAW_BYTES_MAX`] bytes of the row, without a byte order mark or line ending. Empty for a summary.
    pub raw: Vec<u8>,
    /// The full length of the row in bytes.
    pub bytes: u64,
    /// The number of rows that this entry represents; 1 unless it is a summary.
    pub rows: u64,
}

#[derive(Serialize)]
struct RejectJson<'a> {
    #[serde(flatten)]
    location: &'a RowLocation,
    reason: Reason,
    #[serde(skip_serializing_if = "Option::is_none")]
    taken: Option<&'a RowLocation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rows: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    raw: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    raw_hex: Option<String>,
}

/// Appends the rows as JSON Lines.
pub fn write_lines(rejects: &[Reject], out: &mut Vec<u8>) {
    for reject in rejects {
        let is_truncated = reject.bytes > reject.raw.len() as u64;
        // A real row is never empty, so an empty `raw` identifies a summary.
        let is_row = !reject.raw.is_empty();
        let raw = as_utf8(&reject.raw, is_truncated);
        let json = RejectJson {
            location: &reject.location,
            reason: reject.reason,
            taken: reject.original.as_ref(),
            rows: (!is_row).then_some(reject.rows),
            bytes: (is_row && is_truncated).then_some(reject.bytes),
            raw: raw.filter(|_| is_row),
            raw_hex: (is_row && raw.is_none()).then(|| hex(&reject.raw)),
        };
        serde_json::to_writer(&mut *out, &json).expect("serializing plain values to memory cannot fail");
        out.push(b'\n');
    }
}

/// Returns `raw` as a string if it is valid UTF-8. If it was truncated in the middle of a character, that character is
/// dropped.
fn as_utf8(raw: &[u8], is_truncated: bool) -> Option<&str> {
    match std::str::from_utf8(raw) {
        Ok(text) => Some(text),
        Err(error) if is_truncated && error.error_len().is_none() => {
            std::str::from_utf8(&raw[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    }
}

/// The rejected rows of one file. The first [`LISTED_ROWS_MAX`] rows or [`LISTED_BYTES_MAX`] bytes are listed, and the
/// rest are counted by reason.
pub(crate) struct RejectList {
    file: String,
    listed: Vec<Reject>,
    bytes: usize,
    summaries: BTreeMap<Reason, Reject>,
}

impl RejectList {
    pub(crate) fn new(file: &str) -> RejectList {
        RejectList { file: file.to_owned(), listed: Vec::new(), bytes: 0, summaries: BTreeMap::new() }
    }

    /// Adds a rejected row of `bytes` bytes. `prefix` is the whole row or at least its first [`RAW_BYTES_MAX`] bytes.
    pub(crate) fn push(&mut self, line: u64, prefix: &[u8], bytes: u64, reason: Reason, original: Option<RowLocation>) {
        let raw = &prefix[..prefix.len().min(RAW_BYTES_MAX)];
        self.bytes = self.bytes.saturating_add(json_bytes(raw));
        if self.listed.len() < LISTED_ROWS_MAX && self.bytes <= LISTED_BYTES_MAX {
            let location = RowLocation { file: self.file.clone(), line };
            self.listed.push(Reject { location, reason, original, raw: raw.to_vec(), bytes, rows: 1 });
            return;
        }
        let summary = self.summaries.entry(reason).or_insert_with(|| {
            let location = RowLocation { file: self.file.clone(), line };
            Reject { location, reason, original: None, raw: Vec::new(), bytes: 0, rows: 0 }
        });
        summary.rows += 1;
        summary.location.line = summary.location.line.min(line);
    }

    /// Returns the individually listed rows, in insertion order.
    pub(crate) fn listed(&self) -> &[Reject] {
        &self.listed
    }

    /// Returns the listed rows in line order, followed by the summaries.
    pub(crate) fn into_rejects(mut self) -> impl Iterator<Item = Reject> {
        self.listed.sort_by_key(|reject| reject.location.line);
        self.listed.into_iter().chain(self.summaries.into_values())
    }
}

/// Returns an upper bound on the size of `raw` in JSON, as a string or, if it is not UTF-8, as hexadecimal digits.
fn json_bytes(raw: &[u8]) -> usize {
    if std::str::from_utf8(raw).is_err() {
        return 2 * raw.len();
    }
    let escaped_len = |byte: &u8| match byte {
        0..b' ' => 6,
        b'"' | b'\\' | 0x80.. => 2,
        _ => 1,
    };
    raw.iter().map(escaped_len).sum()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(list: &mut RejectList, line: u64, text: &[u8], reason: Reason) {
        list.push(line, text, text.len() as u64, reason, None);
    }

    fn json_lines(list: RejectList) -> Vec<String> {
        let mut out = Vec::new();
        write_lines(&list.into_rejects().collect::<Vec<_>>(), &mut out);
        String::from_utf8(out).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn writes_utf8_as_string_and_other_bytes_as_hex() {
        let mut list = RejectList::new("f");
        push(&mut list, 4, b"a\xff\x00", Reason::NulByte);
        list.push(3, "a\"\0é".as_bytes(), 5, Reason::Duplicate, Some(RowLocation { file: "g".into(), line: 7 }));
        let expected = [
            "{\"file\":\"f\",\"line\":3,\"reason\":\"duplicate\",\"taken\":{\"file\":\"g\",\"line\":7},\
             \"raw\":\"a\\\"\\u0000é\"}",
            "{\"file\":\"f\",\"line\":4,\"reason\":\"nul_byte\",\"raw_hex\":\"61ff00\"}",
        ];
        assert_eq!(json_lines(list), expected);
    }

    #[test]
    fn truncates_long_rows_and_summarizes_excess_rows() {
        let mut list = RejectList::new("f");
        push(&mut list, 1, "é".repeat(RAW_BYTES_MAX).as_bytes(), Reason::MissingFields);
        push(&mut list, 2, format!("x{}", "é".repeat(RAW_BYTES_MAX)).as_bytes(), Reason::MissingFields);
        for line in 3..1_000_003 {
            push(&mut list, line, b"\0", Reason::NulByte);
        }
        let lines = json_lines(list);
        assert_eq!(lines.len(), LISTED_ROWS_MAX + 1);
        for (line, (bytes, raw_len)) in lines.iter().zip([(8192, 4096), (8193, 4095)]) {
            let value: serde_json::Value = serde_json::from_str(line).unwrap();
            assert_eq!(
                (value["bytes"].as_u64(), value["raw"].as_str().unwrap().len()),
                (Some(bytes), raw_len),
                "{line}"
            );
        }
        let expected =
            format!("{{\"file\":\"f\",\"line\":5001,\"reason\":\"nul_byte\",\"rows\":{}}}", 1_000_002 - 5000);
        assert_eq!(lines[LISTED_ROWS_MAX], expected);
    }

    #[test]
    fn output_is_bounded_for_any_input() {
        for byte in [b'x', b'"', 0, 0xff] {
            let mut list = RejectList::new("f");
            (1..10_000).for_each(|line| push(&mut list, line, &[byte; 2000], Reason::MissingFields));
            let bytes: usize = json_lines(list).iter().map(String::len).sum();
            assert!(bytes < LISTED_BYTES_MAX + (1 << 17), "{bytes} bytes of {byte}");
        }
    }

    #[test]
    fn reason_display_matches_json() {
        for reason in [Reason::RecordTooLong, Reason::UnterminatedQuote, Reason::NotFinite, Reason::Duplicate] {
            assert_eq!(serde_json::to_string(&reason).unwrap(), format!("\"{reason}\""));
        }
    }
}
