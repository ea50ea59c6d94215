//! Selects the output format from `--format` and the extension of the output file.

use std::path::Path;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use overlay_columnar::row_writer::RowFormat::{self, ArrowFile, ArrowStream, Csv, Json, JsonLines, Parquet, Tsv, Xlsx};

use OutputFormat::{Markdown, Rows, Table};

/// The value of `--format`: a table for people, or a format for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    Table,
    Markdown,
    Rows(RowFormat),
}

/// An output format, optionally compressed with gzip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputFileFormat {
    pub format: OutputFormat,
    pub is_gzip: bool,
}

/// The known file extensions. `.arrow` and `.arrows` follow the Arrow documentation.
const EXTENSIONS: [(&str, OutputFormat); 14] = [
    ("csv", Rows(Csv)),
    ("tsv", Rows(Tsv)),
    ("json", Rows(Json)),
    ("jsonl", Rows(JsonLines)),
    ("ndjson", Rows(JsonLines)),
    ("parquet", Rows(Parquet)),
    ("pq", Rows(Parquet)),
    ("arrow", Rows(ArrowFile)),
    ("feather", Rows(ArrowFile)),
    ("ipc", Rows(ArrowFile)),
    ("arrows", Rows(ArrowStream)),
    ("xlsx", Rows(Xlsx)),
    ("txt", Table),
    ("md", Markdown),
];

impl OutputFormat {
    /// Returns whether the output is not text.
    pub fn is_binary(self) -> bool {
        matches!(self, Rows(ArrowStream | ArrowFile | Parquet | Xlsx))
    }

    /// Returns the value of `--format`, which the two Arrow formats share.
    fn name(self) -> &'static str {
        match self {
            Table => "table",
            Markdown => "markdown",
            Rows(Csv) => "csv",
            Rows(Tsv) => "tsv",
            Rows(Json) => "json",
            Rows(JsonLines) => "jsonl",
            Rows(ArrowStream | ArrowFile) => "arrow",
            Rows(Parquet) => "parquet",
            Rows(Xlsx) => "xlsx",
        }
    }
}

impl ValueEnum for OutputFormat {
    fn value_variants<'a>() -> &'a [OutputFormat] {
        &[
            Table,
            Rows(Csv),
            Rows(Tsv),
            Rows(Json),
            Rows(JsonLines),
            Rows(ArrowStream),
            Rows(Parquet),
            Rows(Xlsx),
            Markdown,
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let value = PossibleValue::new(self.name());
        Some(match self {
            Table => value.help("Human-readable; shows the first 40 rows on a terminal unless selected explicitly"),
            Rows(Csv) => {
                value.help(r#"Comma-separated, with a header; NULL is an empty cell and an empty string is """#)
            }
            Rows(Tsv) => value.help("Like csv, but tab-separated"),
            Rows(Json) => value.help("One array of objects; NaN and infinity are null"),
            Rows(JsonLines) => value.help("One JSON object per line"),
            Rows(ArrowStream | ArrowFile) => {
                value.help("Arrow IPC stream, or the IPC file format if the output file ends in .arrow")
            }
            Rows(Parquet) => value,
            Rows(Xlsx) => value.help("An Excel workbook"),
            Markdown => value.help("A table for a report, in the syntax of GitHub"),
        })
    }
}

impl OutputFileFormat {
    /// Uncompressed CSV.
    pub const CSV: OutputFileFormat = OutputFileFormat { format: Rows(Csv), is_gzip: false };

    /// Determines the format from the `--format` value and the file name. Returns `None` if neither specifies one.
    ///
    /// # Errors
    ///
    /// Fails if the two conflict, if the extension is unknown and no format is given, or if a binary format is combined
    /// with `.gz`.
    pub fn resolve(requested: Option<OutputFormat>, output: Option<&Path>) -> Result<Option<OutputFileFormat>, String> {
        let name = output.and_then(|path| path.file_name()?.to_str()).unwrap_or_default().to_ascii_lowercase();
        let (name, is_gzip) = name.strip_suffix(".gz").map_or((name.as_str(), false), |name| (name, true));
        // A leading dot marks a hidden file, not an extension.
        let suffix = name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty()).map(|(_, suffix)| suffix);
        let table_entry = suffix.and_then(|suffix| EXTENSIONS.iter().find(|(name, ..)| *name == suffix));
        let format = match (table_entry, requested) {
            (Some((_, format)), requested) if requested.is_none_or(|requested| requested.name() == format.name()) => {
                *format
            }
            (Some((suffix, ..)), Some(requested)) => {
                let name = requested.name();
                let supported = supported_extensions();
                return Err(format!(
                    "--format {name} conflicts with the file extension .{suffix}; supported extensions: {supported}"
                ));
            }
            (_, Some(requested)) => requested,
            (_, None) => match suffix {
                None if is_gzip => Rows(Csv),
                None => return Ok(None),
                Some(suffix) => {
                    let supported = supported_extensions();
                    return Err(format!("unknown file extension .{suffix}; pass --format, or use one of {supported}"));
                }
            },
        };
        if is_gzip && format.is_binary() {
            let message =
                "Arrow, Parquet and Excel output cannot be compressed with gzip; remove .gz from the file name";
            return Err(message.to_owned());
        }
        Ok(Some(OutputFileFormat { format, is_gzip }))
    }
}

fn supported_extensions() -> String {
    let names: Vec<String> = EXTENSIONS.iter().map(|(name, ..)| format!(".{name}")).collect();
    format!("{} (text formats also with .gz)", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_selects_format_and_must_match_flag() {
        let check = |requested, name: &str, expected: Result<Option<(OutputFormat, bool)>, &str>| {
            let actual = OutputFileFormat::resolve(requested, (!name.is_empty()).then(|| Path::new(name)));
            match (actual, expected) {
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{name}: {found}"),
                (found, expected) => {
                    assert_eq!(
                        found.map(|format| format.map(|format| (format.format, format.is_gzip))),
                        expected.map_err(str::to_owned)
                    );
                }
            }
        };
        check(None, "", Ok(None));
        check(None, "rows", Ok(None));
        check(None, "a.b/rows", Ok(None));
        check(Some(Rows(Json)), "rows", Ok(Some((Rows(Json), false))));
        check(None, "a.b/rows.CSV", Ok(Some((Rows(Csv), false))));
        check(None, "rows.csv.gz", Ok(Some((Rows(Csv), true))));
        check(Some(Rows(Csv)), "rows.csv.gz", Ok(Some((Rows(Csv), true))));
        check(None, "rows.arrow", Ok(Some((Rows(ArrowFile), false))));
        check(Some(Rows(ArrowStream)), "rows.arrow", Ok(Some((Rows(ArrowFile), false))));
        check(Some(Rows(ArrowStream)), "rows.arrows", Ok(Some((Rows(ArrowStream), false))));
        check(Some(Rows(Csv)), "rows.2020", Ok(Some((Rows(Csv), false))));
        check(None, "rows.xlsx", Ok(Some((Rows(Xlsx), false))));
        check(None, "rows.ods", Err("use one of .csv, .tsv, .json"));
        check(None, "rows.gz", Ok(Some((Rows(Csv), true))));
        check(None, "rows.parquet.gz", Err("remove .gz"));
        check(Some(Rows(Parquet)), "rows.gz", Err("remove .gz"));
        check(Some(Rows(ArrowStream)), "rows.2020.gz", Err("remove .gz"));
        check(Some(Rows(Csv)), "rows.json", Err("--format csv conflicts with the file extension .json"));
    }
}
