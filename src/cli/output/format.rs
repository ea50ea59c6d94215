//! Selects the output format from `--format` and the extension of the output file.

use std::path::Path;

use super::super::arguments::RowFormat;

/// The encoding in which rows are written. Unlike `RowFormat`, it distinguishes Arrow streams from Arrow files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowEncoding {
    Table,
    Csv,
    Tsv,
    Json,
    JsonLines,
    ArrowStream,
    /// The Arrow IPC file format, which supports random access.
    ArrowFile,
    Parquet,
}

/// A row encoding, optionally compressed with gzip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputFileFormat {
    pub encoding: RowEncoding,
    pub is_gzip: bool,
}

/// The known file extensions, each with its encoding and `--format` value. `.arrow` and `.arrows` follow the Arrow
/// documentation.
const EXTENSIONS: [(&str, RowEncoding, RowFormat); 12] = [
    ("csv", RowEncoding::Csv, RowFormat::Csv),
    ("tsv", RowEncoding::Tsv, RowFormat::Tsv),
    ("json", RowEncoding::Json, RowFormat::Json),
    ("jsonl", RowEncoding::JsonLines, RowFormat::Jsonl),
    ("ndjson", RowEncoding::JsonLines, RowFormat::Jsonl),
    ("parquet", RowEncoding::Parquet, RowFormat::Parquet),
    ("pq", RowEncoding::Parquet, RowFormat::Parquet),
    ("arrow", RowEncoding::ArrowFile, RowFormat::Arrow),
    ("feather", RowEncoding::ArrowFile, RowFormat::Arrow),
    ("ipc", RowEncoding::ArrowFile, RowFormat::Arrow),
    ("arrows", RowEncoding::ArrowStream, RowFormat::Arrow),
    ("txt", RowEncoding::Table, RowFormat::Table),
];

impl From<RowFormat> for RowEncoding {
    fn from(format: RowFormat) -> RowEncoding {
        match format {
            RowFormat::Table => RowEncoding::Table,
            RowFormat::Csv => RowEncoding::Csv,
            RowFormat::Tsv => RowEncoding::Tsv,
            RowFormat::Json => RowEncoding::Json,
            RowFormat::Jsonl => RowEncoding::JsonLines,
            RowFormat::Arrow => RowEncoding::ArrowStream,
            RowFormat::Parquet => RowEncoding::Parquet,
        }
    }
}

impl OutputFileFormat {
    /// Determines the format from the `--format` value and the file name. Returns `None` if neither specifies one.
    ///
    /// # Errors
    ///
    /// Fails if the two conflict, if the extension is unknown and no format is given, or if a binary format is combined
    /// with `.gz`.
    pub fn resolve(requested: Option<RowFormat>, output: Option<&Path>) -> Result<Option<OutputFileFormat>, String> {
        let name = output.and_then(|path| path.file_name()?.to_str()).unwrap_or_default().to_ascii_lowercase();
        let (name, is_gzip) = name.strip_suffix(".gz").map_or((name.as_str(), false), |name| (name, true));
        // A leading dot marks a hidden file, not an extension.
        let suffix = name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty()).map(|(_, suffix)| suffix);
        let table_entry = suffix.and_then(|suffix| EXTENSIONS.iter().find(|(name, ..)| *name == suffix));
        let encoding = match (table_entry, requested) {
            (Some((_, encoding, format)), requested) if requested.is_none_or(|requested| requested == *format) => {
                *encoding
            }
            (Some((suffix, ..)), Some(requested)) => {
                let name = format_name(requested);
                let supported = supported_extensions();
                return Err(format!(
                    "--format {name} conflicts with the file extension .{suffix}; supported extensions: {supported}"
                ));
            }
            (_, Some(requested)) => requested.into(),
            (_, None) => match suffix {
                None if is_gzip => RowEncoding::Csv,
                None => return Ok(None),
                Some(suffix) => {
                    let supported = supported_extensions();
                    return Err(format!("unknown file extension .{suffix}; pass --format, or use one of {supported}"));
                }
            },
        };
        if is_gzip && matches!(encoding, RowEncoding::ArrowStream | RowEncoding::ArrowFile | RowEncoding::Parquet) {
            let message = "Arrow and Parquet output cannot be compressed with gzip; remove .gz from the file name";
            return Err(message.to_owned());
        }
        Ok(Some(OutputFileFormat { encoding, is_gzip }))
    }
}

fn supported_extensions() -> String {
    let names: Vec<String> = EXTENSIONS.iter().map(|(name, ..)| format!(".{name}")).collect();
    format!("{} (text formats also with .gz)", names.join(", "))
}

fn format_name(format: RowFormat) -> String {
    clap::ValueEnum::to_possible_value(&format).map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_selects_format_and_must_match_flag() {
        let check = |requested, name: &str, expected: Result<Option<(RowEncoding, bool)>, &str>| {
            let actual = OutputFileFormat::resolve(requested, (!name.is_empty()).then(|| Path::new(name)));
            match (actual, expected) {
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{name}: {found}"),
                (found, expected) => {
                    assert_eq!(
                        found.map(|format| format.map(|format| (format.encoding, format.is_gzip))),
                        expected.map_err(str::to_owned)
                    );
                }
            }
        };
        check(None, "", Ok(None));
        check(None, "rows", Ok(None));
        check(None, "a.b/rows", Ok(None));
        check(Some(RowFormat::Json), "rows", Ok(Some((RowEncoding::Json, false))));
        check(None, "a.b/rows.CSV", Ok(Some((RowEncoding::Csv, false))));
        check(None, "rows.csv.gz", Ok(Some((RowEncoding::Csv, true))));
        check(Some(RowFormat::Csv), "rows.csv.gz", Ok(Some((RowEncoding::Csv, true))));
        check(None, "rows.arrow", Ok(Some((RowEncoding::ArrowFile, false))));
        check(Some(RowFormat::Arrow), "rows.arrow", Ok(Some((RowEncoding::ArrowFile, false))));
        check(Some(RowFormat::Arrow), "rows.arrows", Ok(Some((RowEncoding::ArrowStream, false))));
        check(Some(RowFormat::Csv), "rows.2020", Ok(Some((RowEncoding::Csv, false))));
        check(None, "rows.xlsx", Err("use one of .csv, .tsv, .json"));
        check(None, "rows.gz", Ok(Some((RowEncoding::Csv, true))));
        check(None, "rows.parquet.gz", Err("remove .gz"));
        check(Some(RowFormat::Parquet), "rows.gz", Err("remove .gz"));
        check(Some(RowFormat::Arrow), "rows.2020.gz", Err("remove .gz"));
        check(Some(RowFormat::Csv), "rows.json", Err("--format csv conflicts with the file extension .json"));
    }
}
