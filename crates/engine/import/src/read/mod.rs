//! The first phase of an import: parses every input into staged blocks, and profiles their columns.
//!
//! The calling thread reads and cuts the input, and jobs parse the pieces. A piece of CSV is cut at a line end, which
//! may turn out to be inside quotes. The next piece is then parsed again, together with the unfinished record.
//!
//! The digest of a file is known only at its end, so its blocks are kept apart until then.
//!
//! - `source` opens and decompresses the inputs, and `history` recognizes files that were imported before.
//! - `text` decodes text and cuts it into chunks. `sniff` finds the layout of delimited text, and `csv` parses it.
//! - `damage` finds garbled lines. `ames` reads ICARTT and NASA Ames files.
//! - `points` reads line protocol, and `annotated` InfluxDB's annotated CSV.
//! - `json` reads JSON records, and `response` finds them inside a single object.
//! - `typed` reads Parquet and Arrow data, which `ipc_check` checks first. `workbook` converts an Excel sheet to CSV.
//! - `shape` applies null values and unpivoting to a block, and `profile` classifies each distinct value.
//! - `staged` holds the blocks until their types are known, and `added_columns` has the values that a spec adds to them.

pub mod added_columns;
mod ames;
mod annotated;
mod csv;
mod damage;
mod history;
mod ipc_check;
mod json;
pub mod points;
pub mod profile;
mod response;
pub mod shape;
mod sniff;
pub mod source;
pub mod staged;
mod text;
pub mod typed;
pub mod workbook;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchReader};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::csv::Dialect;
use self::history::History;
use self::shape::{Rows, Shaped, shape_input};
use self::source::{Content, Meter, Visitor, charge, read_error};
use self::staged::Staged;
use self::text::{Chunk, Chunks};
use crate::bad_files::BadFiles;
use crate::pipeline::{BLOCK_JOB_BYTES, Pipeline};
use crate::preset::Recognizer;
use crate::preset::columns::Headings;
use crate::settings::Settings;
use crate::spool::{Spool, data_bytes};
use crate::{Error, ErrorKind, Format, Identity, Input, Note, Options, Phase, Progress, Reject, UNNAMED};

/// The columns with which a select reads the name of a row's file, and the lines before its header.
pub const FILE_NAME_COLUMN: &str = "file_name";
pub const PREAMBLE_COLUMN: &str = "preamble";

/// The metadata of all input files.
#[derive(Default)]
pub struct Inputs {
    /// The files that are imported, in order.
    pub files: Vec<SourceFile>,
    /// The names of the files that were imported before.
    pub skipped: Vec<String>,
    /// The names of the files that have no records.
    pub empty: Vec<String>,
    /// See [`History::added`].
    pub digests: BTreeSet<u64>,
    /// The size of all inputs before decompression.
    pub bytes: u64,
    /// Whether the files were read with the options for the companion table.
    pub is_for_companion: bool,
}

/// The detected format and layout of one file.
#[derive(Default)]
pub struct SourceFile {
    pub name: String,
    /// `None` for [`Input::Batches`], an empty file and a NASA Ames file.
    pub format: Option<Format>,
    /// `None` unless the file is text that is not ASCII.
    pub encoding: Option<&'static Encoding>,
    pub csv: Option<CsvLayout>,
    pub preamble: String,
    /// The ignored lines below the header.
    pub units: String,
    /// The ignored lines at the end.
    pub footer: Vec<String>,
    /// The first rows of the sheets of a workbook that are not imported.
    pub other_sheets: String,
    /// The notes for the report.
    pub notes: Vec<Note>,
    pub is_workbook: bool,
    /// Whether columns that are not [`Options::wanted_columns`] were skipped in a text file.
    pub has_omitted_columns: bool,
    /// Whether the last line has no line end, so that it may still be being written.
    pub is_unterminated: bool,
    /// The digests of the names of its own columns.
    columns: Vec<u64>,
    /// The path of the records in a JSON object.
    records: Option<String>,
    digest: Option<u64>,
}

/// The reader options that a CSV file was read with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CsvLayout {
    pub delimiter: char,
    pub skip_lines: usize,
    pub has_header: bool,
}

impl Inputs {
    /// Returns the names of the files that have none of the columns of most files, such as a server's error page.
    fn strays(&self) -> Vec<String> {
        let mut counts = BTreeMap::<u64, usize>::new();
        for column in self.files.iter().flat_map(|file| &file.columns) {
            *counts.entry(*column).or_default() += 1;
        }
        counts.retain(|_, count| 2 * *count > self.files.len());
        let mut names = Vec::new();
        for file in self.files.iter().filter(|file| !file.columns.is_empty()) {
            if !counts.is_empty() && !file.columns.iter().any(|column| counts.contains_key(column)) {
                names.push(file.name.clone());
            }
        }
        names
    }
}

impl SourceFile {
    /// Returns the name of the encoding as a spec states it.
    pub fn encoding_name(&self) -> Option<String> {
        let name = |encoding: &'static Encoding| if encoding == WINDOWS_1252 { "latin1" } else { encoding.name() };
        self.encoding.map(|encoding| name(encoding).to_lowercase())
    }

    /// Returns the name without its directories.
    pub fn base_name(&self) -> &str {
        Path::new(&self.name).file_name().and_then(|name| name.to_str()).unwrap_or(&self.name)
    }
}

/// Reads all inputs. Replaces `settings` with those that suit the first file. If that yields readings, the options for
/// the `companion` table apply. The result omits the files that are added to `bad_files`.
pub fn read(
    inputs: Vec<Input>,
    recognizer: Recognizer,
    options: &Options,
    companion: Option<&Options>,
    settings: &mut Arc<Settings>,
    spool: &Spool,
    bad_files: &BadFiles,
) -> Result<(Staged, Inputs), Error> {
    let meter = Meter::default();
    let mut reader = Reader {
        options,
        companion,
        settings,
        spool,
        recognizer,
        is_first_file: true,
        history: History::new(options),
        meter: &meter,
        bad_files,
        pipeline: Pipeline::new(),
        submitted_file: String::new(),
        consumed_file: String::new(),
        unfinished: None,
        current: Staged::default(),
        staged: Staged::default(),
        inputs: Inputs::default(),
    };
    source::visit(inputs, options, &meter, bad_files, &mut reader)?;
    if let Some(points) = options.points.as_ref().filter(|points| !points.lock().key_files.is_empty()) {
        bad_files.check()?;
        points.lock().finish().map_err(Error::storage)?;
        return Err(line_protocol_error("the input"));
    }
    while let Some((name, step)) = reader.pipeline.pop() {
        reader.take_result(name, step)?;
    }
    reader.recognizer.blame_minority(bad_files);
    for name in reader.inputs.strays() {
        let error = Error::input("it has none of the columns of the other files");
        bad_files.record(&name, Err(error.with_hint("remove such a file, or import it into another table")))?;
    }
    Ok((reader.staged, Inputs { bytes: meter.read.get(), digests: reader.history.added, ..reader.inputs }))
}

struct Reader<'a> {
    options: &'a Options,
    companion: Option<&'a Options>,
    settings: &'a mut Arc<Settings>,
    recognizer: Recognizer,
    is_first_file: bool,
    history: History<'a>,
    spool: &'a Spool,
    meter: &'a Meter,
    bad_files: &'a BadFiles,
    /// The result of each job, with the name of its file.
    pipeline: Pipeline<(String, Result<Step, Error>)>,
    /// The names of the file that is being read, and of the file whose results are being consumed.
    submitted_file: String,
    consumed_file: String,
    /// The record that the last chunk ended in.
    unfinished: Option<Chunk>,
    /// The blocks of the file whose results are being consumed.
    current: Staged,
    staged: Staged,
    inputs: Inputs,
}

/// The result of a job.
enum Step {
    /// A chunk of CSV, parsed on the assumption that it starts at a record.
    Csv {
        chunk: Chunk,
        dialect: Arc<Dialect>,
        parsed: Result<(Shaped, Option<Chunk>), Error>,
    },
    Block {
        shaped: Shaped,
        folds_names: bool,
    },
    EndOfFile(SourceFile),
}

impl Visitor for Reader<'_> {
    fn file(&mut self, mut content: Content<'_>) -> Result<(), Error> {
        let name = content.name.clone();
        self.submitted_file.clone_from(&name);
        let head = content.head.clone();
        let mut file = SourceFile { name: name.clone(), ..SourceFile::default() };
        match self.settings.spec.format.or_else(|| evident_format(&name, &head)) {
            Some(format @ (Format::Parquet | Format::Arrow)) => {
                let mut seekable = content.read_to_file()?;
                if format == Format::Arrow {
                    typed::decode(&name, || ipc_check::check(&mut seekable, &head, self.options.input_bytes_max))?;
                }
                let wanted = self.options.wanted_columns.as_ref();
                let batches = typed::decode(&name, || typed::open(seekable, format, &head, wanted))?;
                let labels: Vec<_> = batches.schema().fields().iter().map(|field| field.name().clone()).collect();
                self.recognize(&mut file, &labels.join(","), false)?;
                self.check_labels(&name, 1, &labels)?;
                self.read_batches(&name, batches, true)?;
                file.format = Some(format);
            }
            _ if text::is_binary_file(&head) && self.settings.encoding.is_none() => {
                return Err(Error::unreadable(&name, "it is not CSV, JSON, Excel, Parquet or Arrow data"));
            }
            format => {
                let unreadable = |error| read_error(&name, error);
                let mut chunks = Chunks::new(&mut content, &head, self.settings.encoding).map_err(unreadable)?;
                let start = chunks.peek().map_err(unreadable)?;
                let is_annotated = annotated::is_annotated(start) && self.options.spec.skip_lines.is_none();
                let needs_points = self.options.points.as_ref().is_some_and(|points| points.lock().is_required);
                if self.options.spec.format.is_none() && (points::is_points(start) || (is_annotated && needs_points)) {
                    let points = self.options.points.as_ref().filter(|_| self.is_first_file);
                    let mut points = points.ok_or_else(|| line_protocol_error(&name))?.lock();
                    return points.read(&mut chunks, &name, self.spool, self.options, self.meter);
                }
                let is_json = format.map_or_else(|| json::is_json(start), |format| format == Format::Json);
                self.recognize(&mut file, &String::from_utf8_lossy(start), !is_json)?;
                if is_json {
                    self.read_json(&mut chunks, &mut file)?;
                } else if is_annotated {
                    file.format = Some(Format::Csv);
                    if memchr::memmem::find(start, b",_field").is_some() {
                        file.notes.push(Note::new("For a column per _field, use overlay import --database BUCKET."));
                    }
                    annotated::read(&mut chunks, &name, |block| self.submit_rows(true, move || block.parse()))?;
                } else {
                    chunks.encoding = chunks.encoding.or(self.settings.encoding);
                    self.read_csv(&mut chunks, &mut file)?;
                }
                file.encoding = chunks.encoding;
                file.is_unterminated = chunks.is_unterminated;
            }
        }
        self.end_file(file, content.digest())
    }

    fn workbook(&mut self, content: &Content<'_>, bytes: File) -> Result<(), Error> {
        let name = &content.name;
        self.submitted_file.clone_from(name);
        let is_xls = content.head.starts_with(workbook::XLS_MAGIC);
        let workbook::Converted { text, other_sheets, note } =
            workbook::to_csv(name, bytes, is_xls, self.settings.chosen.sheet.as_deref(), self.options)?;
        charge(&self.meter.decoded, text.len(), self.options)?;
        let mut file = SourceFile {
            name: name.clone(),
            other_sheets,
            notes: Vec::from_iter(note),
            is_workbook: true,
            ..SourceFile::default()
        };
        let unreadable = |error| read_error(name, error);
        let mut chunks = Chunks::new(text.as_bytes(), &[], Some(UTF_8)).map_err(unreadable)?;
        self.recognize(&mut file, &String::from_utf8_lossy(chunks.peek().map_err(unreadable)?), true)?;
        self.read_csv(&mut chunks, &mut file)?;
        self.end_file(file, xxh3_64(text.as_bytes()))
    }

    fn batches(&mut self, batches: Box<dyn RecordBatchReader + Send>) -> Result<(), Error> {
        UNNAMED.clone_into(&mut self.submitted_file);
        // A program that uploads a frame expects the same names back.
        self.read_batches(UNNAMED, batches, false)?;
        self.submit(|_| Ok(Step::EndOfFile(SourceFile { name: UNNAMED.to_owned(), ..SourceFile::default() })))
    }
}

impl Reader<'_> {
    fn recognize(&mut self, file: &mut SourceFile, start: &str, is_delimited: bool) -> Result<(), Error> {
        if let Some(points) = &self.options.points {
            let points = points.lock();
            if points.is_required || !points.key_files.is_empty() {
                return Err(Error::usage(format!("{} is not line protocol", file.name))
                    .naming_file()
                    .with_hint("import it by itself, with --table and without --database or --precision"));
            }
        }
        file.notes.extend(self.recognizer.examine(&file.name, start)?);
        if std::mem::take(&mut self.is_first_file) {
            if let Some(companion) = self.companion
                && self.recognizer.preset().unwrap_or(&self.options.spec).readings.is_some()
            {
                self.options = companion;
                self.history = History::new(companion);
                self.inputs.is_for_companion = true;
            }
            *self.settings =
                Arc::new(Settings::new(self.recognizer.preset(), is_delimited.then_some(start), self.options)?);
        }
        Ok(())
    }

    fn end_file(&mut self, mut file: SourceFile, digest: u64) -> Result<(), Error> {
        let digest = file.records.as_ref().map_or(digest, |path| xxh3_64_with_seed(path.as_bytes(), digest));
        let uses_name = self.settings.select_mentions(FILE_NAME_COLUMN);
        file.digest = Some(if uses_name { xxh3_64_with_seed(file.base_name().as_bytes(), digest) } else { digest });
        self.submit(move |_| Ok(Step::EndOfFile(file)))
    }

    /// Fails if the header on `line` lacks a column that the spec requires.
    fn check_labels(&self, file: &str, line: usize, labels: &[String]) -> Result<(), Error> {
        let spec = &self.settings.spec;
        let Some(name) = self.settings.patterns.missing(labels).find(|name| !spec.optional_columns.contains(name))
        else {
            return Ok(());
        };
        let reason = format!("no column matches {}", spec.columns[name].as_slice().join(" and "));
        let reject = Reject { file: file.to_owned(), ..Reject::new(line as u64, "", &labels.join(","), &reason) };
        Err(Error::input(reject.to_string())
            .naming_file()
            .with_hint("restore the header, edit [columns] in a copy of the spec, or pass --preset none"))
    }

    fn read_csv(&mut self, chunks: &mut Chunks<'_>, file: &mut SourceFile) -> Result<(), Error> {
        let start = chunks.peek().map_err(|error| read_error(&file.name, error))?;
        if self.settings.spec.skip_lines.is_none() && ames::is_ames(&String::from_utf8_lossy(start)) {
            return self.read_ames(chunks, file);
        }
        let next = |chunks: &mut Chunks<'_>| chunks.next_lines().map_err(|error| read_error(&file.name, error));
        let delimiter = if file.is_workbook { Some(',') } else { self.settings.spec.delimiter };
        let sniffed = loop {
            let Some(chunk) = next(chunks)? else { return Ok(()) };
            if let Some(sniffed) = sniff::sniff(&chunk, delimiter, self.settings)? {
                break sniffed;
            }
        };
        let labels: Vec<_> = sniffed.dialect.columns.iter().map(|(label, _)| label.clone()).collect();
        self.check_labels(&file.name, sniffed.skip_lines + 1, &labels)?;
        file.notes.extend(sniffed.notes);
        let delimiter = sniffed.dialect.syntax.delimiter.into();
        file.csv = Some(CsvLayout { delimiter, skip_lines: sniffed.skip_lines, has_header: sniffed.has_header });
        (file.format, file.preamble) = (Some(Format::Csv), sniffed.preamble);
        file.units = sniffed.units;
        let spec = &self.settings.spec;
        // A select may parse the values itself, and chosen columns are text.
        let infers_types = self.options.existing.is_none()
            && spec.preset.is_none()
            && spec.select.is_none()
            && spec.columns.is_empty();
        let mut dialect = Dialect { infers_types, ..sniffed.dialect };
        if let Some(wanted) = self.options.wanted_columns.as_ref().filter(|_| infers_types) {
            dialect.omitted_columns = csv::omissible_columns(&dialect, &sniffed.body.bytes, wanted);
            file.has_omitted_columns = !dialect.omitted_columns.is_empty();
        }
        let dialect = Arc::new(dialect);
        let mut pending = Some(sniffed.body);
        let mut truncated = None;
        while let Some(mut chunk) = pending {
            if chunk.is_last {
                file.footer = sniff::take_footer(&mut chunk, &dialect);
                if let Some(preset) = &self.settings.spec.preset {
                    let last_line = preset.last_line.as_deref().filter(|_| !file.preamble.is_empty());
                    truncated = sniff::take_truncated(&mut chunk, &file.footer, chunks.is_unterminated, last_line);
                }
                // A row without a value is skipped like a blank line.
                file.footer.retain(|line| !line.trim_matches([delimiter, ' ']).is_empty());
            }
            let dialect = Arc::clone(&dialect);
            self.submit(move |settings| {
                Ok(Step::Csv { parsed: parse_csv(&chunk, &dialect, settings), chunk, dialect })
            })?;
            pending = next(chunks)?;
        }
        let Some(reject) = truncated else { return Ok(()) };
        self.submit_rows(true, || Ok(Rows { columns: Vec::new(), lines: Vec::new(), rejects: vec![reject] }))
    }

    fn read_ames(&mut self, chunks: &mut Chunks<'_>, file: &mut SourceFile) -> Result<(), Error> {
        let mut next = || chunks.next_lines().map_err(|error| read_error(&file.name, error));
        let Some(mut first) = next()? else { return Ok(()) };
        let mut parser = ames::Parser::new(&file.name, &mut first)?;
        let mut pending = Some(first);
        while let Some(chunk) = pending {
            let rows = parser.parse(&file.name, &chunk)?;
            self.submit_rows(true, move || Ok(rows))?;
            pending = next()?;
        }
        file.preamble = parser.header;
        file.notes.extend(parser.notes);
        Ok(())
    }

    fn read_json(&mut self, chunks: &mut Chunks<'_>, file: &mut SourceFile) -> Result<(), Error> {
        file.format = Some(Format::Json);
        let mut next = || chunks.next_bytes().map_err(|error| read_error(&file.name, error));
        let mut start = Vec::from(next()?.unwrap_or_default());
        let is_one_object = response::may_be_one_object(&start);
        while is_one_object && let Some(text) = next()? {
            start.extend_from_slice(&text);
            check_document_size(start.len() as u64, self.options)?;
        }
        let path = self.settings.spec.records.as_deref();
        let found = if is_one_object { response::find(&file.name, &start, path)? } else { None };

        // A table that has the list as a column stores such objects whole.
        let is_column =
            |path: &str| self.options.existing.iter().any(|table| table.schema.arrow().index_of(path).is_ok());
        let found = found.filter(|(records, _)| {
            path.is_some() || !is_column(records.path.split('.').next().unwrap_or_default()) || records.has_own_key()
        });
        let mut splitter = json::Splitter::new(if found.is_some() { &[] } else { &start });
        if let Some((records, note)) = found {
            file.notes.push(note);
            file.records = Some(records.path.clone());
            for line in records.lines() {
                charge(&self.meter.decoded, line.len(), self.options)?;
                self.submit_json(splitter.split(line.as_bytes()))?;
            }
        } else {
            self.submit_json(splitter.split(&start))?;
            while let Some(text) = next()? {
                self.submit_json(splitter.split(&text))?;
            }
        }
        self.submit_json(vec![splitter.finish(&file.name)?])
    }

    fn submit_json(&mut self, blocks: Vec<json::Records>) -> Result<(), Error> {
        blocks.into_iter().try_for_each(|records| {
            self.submit(move |settings| {
                let (rows, omitted) = json::parse(&records)?;
                let mut shaped = shape_input(rows, &Headings::default(), settings)?;
                for (profile, _) in
                    shaped.parts.iter_mut().flatten().filter(|(profile, _)| omitted.contains(&profile.label))
                {
                    profile.stated_rows = profile.values;
                }
                Ok(Step::Block { shaped, folds_names: true })
            })
        })
    }

    fn read_batches(
        &mut self,
        name: &str,
        mut batches: Box<dyn RecordBatchReader + '_>,
        folds_names: bool,
    ) -> Result<(), Error> {
        // The empty batch declares the columns even if there are no rows.
        let mut pending = Some(RecordBatch::new_empty(batches.schema()));
        let mut next_row = 1;
        while let Some(batch) = pending {
            let bytes = data_bytes(batch.columns());
            let rows = batch.num_rows();
            charge(&self.meter.decoded, bytes, self.options)?;
            let step = typed::block_rows(bytes / rows.max(1));
            for start in (0..rows.max(1)).step_by(step) {
                let block = batch.slice(start, step.min(rows - start));
                let lines = next_row..next_row + block.num_rows() as u64;
                next_row = lines.end;
                self.submit_rows(folds_names, move || {
                    Ok(Rows { columns: typed::columns(&block)?, lines: lines.collect(), rejects: Vec::new() })
                })?;
            }
            pending = typed::decode(name, || batches.next().transpose())?;
        }
        Ok(())
    }

    fn submit_rows(
        &mut self,
        folds_names: bool,
        parse: impl FnOnce() -> Result<Rows, Error> + Send + 'static,
    ) -> Result<(), Error> {
        self.submit(move |settings| {
            Ok(Step::Block { shaped: shape_input(parse()?, &Headings::default(), settings)?, folds_names })
        })
    }

    fn submit(&mut self, job: impl FnOnce(&Settings) -> Result<Step, Error> + Send + 'static) -> Result<(), Error> {
        while let Some((name, step)) = self.pipeline.make_room(BLOCK_JOB_BYTES) {
            self.take_result(name, step)?;
        }
        let settings = Arc::clone(self.settings);
        let name = self.submitted_file.clone();
        self.pipeline.push(BLOCK_JOB_BYTES, move || (name, job(&settings)));
        Ok(())
    }

    /// Consumes the result of a job for the file `name`, unless that has failed.
    fn take_result(&mut self, name: String, step: Result<Step, Error>) -> Result<(), Error> {
        if self.bad_files.contains(&name) {
            return Ok(());
        }
        if name != self.consumed_file {
            // A file that has failed leaves its first blocks behind.
            self.current = Staged::default();
            self.unfinished = None;
            self.consumed_file = name;
        }
        let result = step.and_then(|step| self.consume(step));
        self.bad_files.record(&self.consumed_file, result)
    }

    fn consume(&mut self, step: Step) -> Result<(), Error> {
        let file_index = self.inputs.files.len();
        match step {
            Step::Csv { chunk, dialect, mut parsed } => {
                if let Some(Chunk { bytes, first_line, .. }) = self.unfinished.take() {
                    let bytes = [bytes, chunk.bytes].concat().into();
                    parsed = parse_csv(&Chunk { bytes, first_line, is_last: chunk.is_last }, &dialect, self.settings);
                }
                let (shaped, unfinished) = parsed?;
                self.unfinished = unfinished;
                self.current.add(shaped, file_index, true, self.spool)?;
            }
            Step::Block { shaped, folds_names } => self.current.add(shaped, file_index, folds_names, self.spool)?,
            Step::EndOfFile(mut file) => {
                let mut blocks = std::mem::take(&mut self.current);
                file.columns = blocks.profiles.iter().map(|profile| xxh3_64(profile.name.as_bytes())).collect();
                let added = added_columns::values(&file, &blocks.profiles, self.settings)?;
                blocks.add_constants(&added, self.spool)?;
                match file.digest.filter(|_| self.options.identity == Identity::Digest) {
                    Some(digest) if !self.history.admit(&file, digest, &added, &blocks, self.settings)? => {
                        self.inputs.skipped.push(file.name);
                    }
                    _ => {
                        self.inputs.empty.extend((blocks.rows == 0).then(|| file.name.clone()));
                        self.staged.append(blocks)?;
                        self.inputs.files.push(file);
                    }
                }
            }
        }
        let bytes_done = self.meter.read.get();
        let bytes_total = self.meter.total.get();
        let rows = self.staged.rows + self.current.rows;
        self.options.report_progress(Progress { phase: Phase::Reading, bytes_done, bytes_total, rows });
        self.options.check_cancelled()
    }
}

fn line_protocol_error(name: &str) -> Error {
    Error::input(format!("{name} is InfluxDB line protocol"))
        .naming_file()
        .with_hint("give it to overlay import without other formats or --watch, or send it to /write")
}

/// Fails if a file that must be held in memory is too large, or if the import was cancelled.
fn check_document_size(bytes: u64, options: &Options) -> Result<(), Error> {
    let limit = options.document_bytes_max;
    if bytes <= limit as u64 {
        return options.check_cancelled();
    }
    Err(Error::new(
        ErrorKind::TooLarge,
        format!("a workbook or a single JSON object may have {limit} bytes when decompressed"),
    )
    .with_hint("convert it to CSV or JSON Lines"))
}

fn parse_csv(chunk: &Chunk, dialect: &Dialect, settings: &Settings) -> Result<(Shaped, Option<Chunk>), Error> {
    let (rows, unfinished) = csv::parse(chunk, dialect, &BTreeMap::new())?;
    let shaped = shape_input(rows, &dialect.headings, settings)?;
    let damaged = if dialect.infers_types { damage::damaged_lines(&shaped, &settings.spec) } else { BTreeMap::new() };
    if damaged.is_empty() {
        return Ok((shaped, unfinished));
    }
    let (rows, unfinished) = csv::parse(chunk, dialect, &damaged)?;
    Ok((shape_input(rows, &dialect.headings, settings)?, unfinished))
}

/// Returns the format that a file's first bytes show, or else its extension.
fn evident_format(name: &str, head: &[u8]) -> Option<Format> {
    // A header may start with PAR1 too, but no text has the control character that starts the first page.
    if head.starts_with(b"PAR1") && head.iter().any(|byte| matches!(byte, 0 | 0x15)) {
        return Some(Format::Parquet);
    }
    if head.starts_with(&[typed::ARROW_FILE_MAGIC, &[0]].concat()) || head.starts_with(&[0xff; 4]) {
        return Some(Format::Arrow);
    }
    let name = name.trim_end_matches(".gz").trim_end_matches(".zst");
    Path::new(name).extension()?.to_str()?.parse().ok()
}
