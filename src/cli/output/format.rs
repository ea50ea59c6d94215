//! Which form rows are written in: the name of the file says it, or who asks.

use std::path::Path;

use super::super::arguments::RowFormat;

/// A form of rows, as it is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowForm {
    Table,
    Csv,
    Tsv,
    Json,
    JsonLines,
    ArrowStream,
    /// Arrow's format for files, which can be read from any place.
    ArrowFile,
    Parquet,
}

/// The form, and whether it is compressed with gzip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileForm {
    pub form: RowForm,
    pub is_gzip: bool,
}

/// What files of each form are called, with the form's own name. `.arrow` and `.arrows` are as Arrow's documentation
/// has them.
const SUFFIXES: [(&str, RowForm, RowFormat); 12] = [
    ("csv", RowForm::Csv, RowFormat::Csv),
    ("tsv", RowForm::Tsv, RowFormat::Tsv),
    ("json", RowForm::Json, RowFormat::Json),
    ("jsonl", RowForm::JsonLines, RowFormat::Jsonl),
    ("ndjson", RowForm::JsonLines, RowFormat::Jsonl),
    ("parquet", RowForm::Parquet, RowFormat::Parquet),
    ("pq", RowForm::Parquet, RowFormat::Parquet),
    ("arrow", RowForm::ArrowFile, RowFormat::Arrow),
    ("feather", RowForm::ArrowFile, RowFormat::Arrow),
    ("ipc", RowForm::ArrowFile, RowFormat::Arrow),
    ("arrows", RowForm::ArrowStream, RowFormat::Arrow),
    ("txt", RowForm::Table, RowFormat::Table),
];

impl From<RowFormat> for RowForm {
    fn from(asked: RowFormat) -> RowForm {
        match asked {
            RowFormat::Table => RowForm::Table,
            RowFormat::Csv => RowForm::Csv,
            RowFormat::Tsv => RowForm::Tsv,
            RowFormat::Json => RowForm::Json,
            RowFormat::Jsonl => RowForm::JsonLines,
            RowFormat::Arrow => RowForm::ArrowStream,
            RowFormat::Parquet => RowForm::Parquet,
        }
    }
}

impl FileForm {
    /// Of what was asked for and how the file is called. Refuses a name that says something else, or nothing that is
    /// known; `None` if there is neither a format nor a name with an ending.
    pub fn of(asked: Option<RowFormat>, output: Option<&Path>) -> Result<Option<FileForm>, String> {
        let name = output.and_then(|path| path.file_name()?.to_str()).unwrap_or_default().to_ascii_lowercase();
        let (name, is_gzip) = name.strip_suffix(".gz").map_or((name.as_str(), false), |name| (name, true));
        // A dot at the beginning hides a file.
        let suffix = name.rsplit_once('.').filter(|(before, _)| !before.is_empty()).map(|(_, suffix)| suffix);
        let known = suffix.and_then(|suffix| SUFFIXES.iter().find(|(known, ..)| *known == suffix));
        let form = match (known, asked) {
            (Some((_, form, format)), asked) if asked.is_none_or(|asked| asked == *format) => *form,
            (Some((suffix, ..)), Some(asked)) => {
                return Err(format!(
                    "--format {} and a file that ends in .{suffix} contradict each other; there are {}",
                    named(asked),
                    known_names()
                ));
            }
            (_, Some(asked)) => asked.into(),
            (_, None) => match suffix {
                None if is_gzip => RowForm::Csv,
                None => return Ok(None),
                Some(suffix) => {
                    return Err(format!(
                        "no format is known by .{suffix}; there are {}, or give --format",
                        known_names()
                    ));
                }
            },
        };
        match is_gzip && !form.is_text() {
            true => Err("Arrow and Parquet are compressed by themselves, or not at all; leave out .gz".to_owned()),
            false => Ok(Some(FileForm { form, is_gzip })),
        }
    }
}

impl RowForm {
    fn is_text(self) -> bool {
        !matches!(self, RowForm::ArrowStream | RowForm::ArrowFile | RowForm::Parquet)
    }
}

fn known_names() -> String {
    let names: Vec<String> = SUFFIXES.iter().map(|(name, ..)| format!(".{name}")).collect();
    format!("{} (text also with .gz)", names.join(", "))
}

fn named(asked: RowFormat) -> String {
    clap::ValueEnum::to_possible_value(&asked).map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_decides_and_must_not_contradict() {
        let check = |asked, name: &str, expected: Result<Option<(RowForm, bool)>, &str>| {
            let found = FileForm::of(asked, (!name.is_empty()).then(|| Path::new(name)));
            match (found, expected) {
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{name}: {found}"),
                (found, expected) => {
                    assert_eq!(
                        found.map(|form| form.map(|form| (form.form, form.is_gzip))),
                        expected.map_err(str::to_owned)
                    );
                }
            }
        };
        check(None, "", Ok(None));
        check(None, "rows", Ok(None));
        check(None, "a.b/rows", Ok(None));
        check(Some(RowFormat::Json), "rows", Ok(Some((RowForm::Json, false))));
        check(None, "a.b/rows.CSV", Ok(Some((RowForm::Csv, false))));
        check(None, "rows.csv.gz", Ok(Some((RowForm::Csv, true))));
        check(Some(RowFormat::Csv), "rows.csv.gz", Ok(Some((RowForm::Csv, true))));
        check(None, "rows.arrow", Ok(Some((RowForm::ArrowFile, false))));
        check(Some(RowFormat::Arrow), "rows.arrow", Ok(Some((RowForm::ArrowFile, false))));
        check(Some(RowFormat::Arrow), "rows.arrows", Ok(Some((RowForm::ArrowStream, false))));
        check(Some(RowFormat::Csv), "rows.2020", Ok(Some((RowForm::Csv, false))));
        check(None, "rows.xlsx", Err("there are .csv, .tsv, .json"));
        check(None, "rows.gz", Ok(Some((RowForm::Csv, true))));
        check(None, "rows.parquet.gz", Err("leave out .gz"));
        check(Some(RowFormat::Parquet), "rows.gz", Err("leave out .gz"));
        check(Some(RowFormat::Arrow), "rows.2020.gz", Err("leave out .gz"));
        check(Some(RowFormat::Csv), "rows.json", Err("--format csv and a file that ends in .json"));
    }
}
