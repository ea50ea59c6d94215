//! Converts one sheet of an Excel workbook to CSV, so that notes, headers and types are found as in any other file.

use std::error::Error as StdError;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::panic::{AssertUnwindSafe, catch_unwind};

use calamine::{Data, ExcelDateTime, Reader, Sheet, SheetType, SheetVisible, Xls, XlsOptions, Xlsx};
use overlay_core::table::COLUMNS_MAX;

use super::check_document_size;
use crate::read::staged::too_many_columns;
use crate::{Error, Note, Options, names};

/// The first bytes of an `.xls` file, which is a compound document ([MS-CFB], section 2.2).
pub const XLS_MAGIC: &[u8] = &[0xd0, 0xcf, 0x11, 0xe0, 0xa1, 0xb1, 0x1a, 0xe1];
/// The member that makes a zip archive an `.xlsx` file.
pub const XLSX_MEMBER: &str = "xl/workbook.xml";
const DAY_MS: f64 = 86_400_000.0;
/// The number of cells that are kept of each sheet that is not imported, and their size in all such sheets.
const OTHER_CELLS_MAX: usize = 256;
const OTHER_SHEETS_BYTES_MAX: usize = 64 << 10;

type Fallible<T> = Result<T, Box<dyn StdError>>;

/// The cells of a sheet that have a value: the row, the column and the CSV field.
type Cells = Vec<(usize, usize, String)>;

/// The content of a workbook.
pub struct Converted {
    /// The chosen sheet as CSV.
    pub text: String,
    /// The first rows of the other visible sheets, which may describe it.
    pub other_sheets: String,
    pub note: Option<Note>,
}

enum Workbook {
    Xls(Box<Xls<BufReader<File>>>),
    Xlsx(Box<Xlsx<BufReader<File>>>),
}

/// Returns the sheet named `wanted`, or else the visible one with the most values, and a note if there are others. Line
/// numbers are those of the rows, unless a cell has several lines.
pub fn to_csv(
    name: &str,
    file: File,
    is_xls: bool,
    wanted: Option<&str>,
    options: &Options,
) -> Result<Converted, Error> {
    let converted = catch_unwind(AssertUnwindSafe(|| convert(name, file, is_xls, wanted, options)));
    let converted = converted.unwrap_or_else(|_| Err("the workbook is corrupt".into()));
    converted.map_err(|error| error.downcast().map_or_else(|other| Error::unreadable(name, other), |error| *error))
}

fn convert(name: &str, file: File, is_xls: bool, wanted: Option<&str>, options: &Options) -> Fallible<Converted> {
    let mut workbook = Workbook::open(file, is_xls, options)?;
    let sheets = workbook.sheets();
    let listed = || sheets.iter().map(|sheet| sheet.name.as_str());
    let visible =
        sheets.iter().filter(|sheet| sheet.typ == SheetType::WorkSheet && sheet.visible == SheetVisible::Visible);
    let mut other_sheets = String::new();
    if let Some(wanted) = wanted {
        let index = names::find(listed(), wanted).ok_or_else(|| {
            Error::usage(format!("{name} has no sheet {wanted:?}"))
                .naming_file()
                .with_hint(format!("pass --sheet with one of {:?}", Vec::from_iter(listed())))
        })?;
        for sheet in visible.filter(|sheet| sheet.name != sheets[index].name) {
            // An unreadable sheet may be the reason why another was named.
            append_first_rows(&workbook.cells(&sheet.name, options).unwrap_or_default(), &mut other_sheets);
        }
        let text = format_csv(workbook.cells(&sheets[index].name, options)?, options)?;
        return Ok(Converted { text, other_sheets, note: None });
    }
    let mut largest = Cells::new();
    let mut chosen = "";
    let mut others = Vec::new();
    for sheet in visible {
        let mut cells = workbook.cells(&sheet.name, options)?;
        others.extend((!cells.is_empty()).then_some(sheet.name.as_str()));
        if cells.len() > largest.len() {
            std::mem::swap(&mut largest, &mut cells);
            chosen = &sheet.name;
        }
        append_first_rows(&cells, &mut other_sheets);
    }
    others.retain(|other| *other != chosen);
    let text = format!("only the largest sheet, {chosen:?}, is imported. Pass --sheet for one of {others:?}.");
    let note = Note::warning(text).with_options(&["sheet"]);
    Ok(Converted { text: format_csv(largest, options)?, other_sheets, note: (!others.is_empty()).then_some(note) })
}

/// Appends a line for each of the first rows of a sheet, while `text` stays within [`OTHER_SHEETS_BYTES_MAX`].
fn append_first_rows(cells: &Cells, text: &mut String) {
    for row in cells[..cells.len().min(OTHER_CELLS_MAX)].chunk_by(|a, b| a.0 == b.0) {
        let line = Vec::from_iter(row.iter().map(|(_, _, field)| field.as_str())).join(" ");
        if text.len() + line.len() < OTHER_SHEETS_BYTES_MAX {
            text.extend([line.as_str(), "\n"]);
        }
    }
}

impl Workbook {
    fn open(mut file: File, is_xls: bool, options: &Options) -> Fallible<Workbook> {
        check_document_size(file.metadata()?.len(), options)?;
        if is_xls {
            let mut limits = XlsOptions::default();
            limits.max_cells = options.document_bytes_max / size_of::<Data>();
            return Ok(Workbook::Xls(Box::new(Xls::new_with_options(BufReader::new(file), limits)?)));
        }
        // The sizes that an archive declares need not be true.
        let mut archive = zip::ZipArchive::new(BufReader::new(&file))?;
        let mut bytes = 0;
        for index in 0..archive.len() {
            bytes +=
                io::copy(&mut archive.by_index(index)?.take(options.document_bytes_max as u64 + 1), &mut io::sink())?;
            check_document_size(bytes, options)?;
        }
        file.rewind()?;
        Ok(Workbook::Xlsx(Box::new(Xlsx::new(BufReader::new(file))?)))
    }

    fn sheets(&self) -> Vec<Sheet> {
        match self {
            Workbook::Xls(workbook) => workbook.sheets_metadata().to_vec(),
            Workbook::Xlsx(workbook) => workbook.sheets_metadata().to_vec(),
        }
    }

    fn cells(&mut self, sheet: &str, options: &Options) -> Fallible<Cells> {
        let mut cells = Cells::new();
        let mut bytes = 0;
        let mut add = |row: usize, column: usize, value: &Data| {
            if let Some(field) = format_cell(value) {
                bytes += field.len() as u64;
                cells.push((row, column, field));
            }
            check_document_size(bytes, options)
        };
        match self {
            Workbook::Xls(workbook) => {
                let range = workbook.worksheet_range(sheet)?;
                let top = range.start().map_or(0, |(row, _)| row as usize);
                range.used_cells().try_for_each(|(row, column, value)| add(top + row, column, value))?;
            }
            // A range would allocate the empty cells too.
            Workbook::Xlsx(workbook) => {
                let mut reader = workbook.worksheet_cells_reader(sheet)?;
                while let Some(cell) = reader.next_cell()? {
                    let (row, column) = cell.get_position();
                    add(row as usize, column as usize, &cell.get_value().clone().into())?;
                }
            }
        }
        Ok(cells)
    }
}

fn format_csv(mut cells: Cells, options: &Options) -> Result<String, Error> {
    cells.sort_by_key(|(row, column, _)| (*row, *column));
    let left = cells.iter().map(|(_, column, _)| *column).min().unwrap_or(0);
    let width = cells.iter().map(|(_, column, _)| column + 1 - left).max().unwrap_or(0);
    if width > COLUMNS_MAX {
        return Err(too_many_columns());
    }
    let mut text = String::new();
    let mut next_row = 0;
    for cells in cells.chunk_by(|a, b| a.0 == b.0) {
        let blank_lines = cells[0].0 - next_row;
        check_document_size((text.len() + blank_lines) as u64, options)?;
        let mut fields = vec![""; width];
        cells.iter().for_each(|(_, column, field)| fields[column - left] = field);
        text.extend([&"\n".repeat(blank_lines), &fields.join(","), "\n"]);
        next_row += blank_lines + 1;
    }
    Ok(text)
}

fn format_cell(value: &Data) -> Option<String> {
    match value {
        Data::Empty | Data::Error(_) => None,
        Data::DateTime(time) => Some(format_time(time)),
        value => match value.to_string() {
            text if text.contains([',', '"', '\r', '\n']) => Some(format!("\"{}\"", text.replace('"', "\"\""))),
            text => Some(text).filter(|text| !text.trim().is_empty()),
        },
    }
}

/// Formats a number of days. One of at most 1 is a time of day, up to 24:00.
fn format_time(time: &ExcelDateTime) -> String {
    let clock = |ms: u64| {
        let text = format!("{:02}:{:02}:{:02}.{:03}", ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000);
        text.trim_end_matches(".000").to_owned()
    };
    match time.as_f64() {
        days if days < 0.0 => days.to_string(),
        days if days <= 1.0 || time.is_duration() => clock((days * DAY_MS).round() as u64),
        _ => {
            let (year, month, day, hour, minute, second, ms) = time.to_ymd_hms_milli();
            let date = format!("{year:04}-{month:02}-{day:02}");
            let ms = ((u64::from(hour) * 60 + u64::from(minute)) * 60 + u64::from(second)) * 1000 + u64::from(ms);
            if ms == 0 { date } else { format!("{date} {}", clock(ms)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_start_of_other_sheets() {
        let cells = Cells::from_iter((0..=OTHER_CELLS_MAX).map(|row| (row, 0, "x".repeat(127))));
        let mut text = String::new();
        append_first_rows(&cells, &mut text);
        assert_eq!(text.lines().count(), OTHER_CELLS_MAX);
        append_first_rows(&cells, &mut text);
        append_first_rows(&cells, &mut text);
        assert_eq!(text.len(), OTHER_SHEETS_BYTES_MAX);
    }
}
