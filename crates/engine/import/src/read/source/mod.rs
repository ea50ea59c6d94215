//! Opens inputs and removes their compression.
//!
//! Every input is read once. Only zip archives, Parquet files and Arrow files need to seek, and they are copied to a
//! temporary file unless they are local and uncompressed.

pub mod files;
mod remote;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek, Write};
use std::path::{Path, PathBuf};

use arrow::array::RecordBatchReader;
use xxhash_rust::xxh3::Xxh3;

use crate::bad_files::BadFiles;
use crate::read::workbook::{XLS_MAGIC, XLSX_MEMBER};
use crate::{Error, ErrorKind, Input, Options};

/// The number of nested layers of compression and archiving.
const LAYERS_MAX: usize = 4;

/// The number of leading bytes by which a format is recognized.
const HEAD_BYTES: u64 = 512;

/// The receiver of all that the inputs contain.
pub trait Visitor {
    fn file(&mut self, content: Content<'_>) -> Result<(), Error>;
    /// Receives an Excel workbook, whose `content` has been read to `file`.
    fn workbook(&mut self, content: &Content<'_>, file: File) -> Result<(), Error>;
    fn batches(&mut self, batches: Box<dyn RecordBatchReader + Send>) -> Result<(), Error>;
}

/// Counts the bytes of an import.
#[derive(Default)]
pub struct Meter {
    /// The bytes that were read, before decompression.
    pub read: Cell<u64>,
    /// The size of all inputs, if it is known.
    pub total: Cell<Option<u64>>,
    decompressed: Cell<u64>,
    archived: Cell<u64>,
    /// The size of the rows of binary formats, which compress internally.
    pub decoded: Cell<u64>,
}

/// Adds to a counter of a [`Meter`], and fails if it exceeds the limit or the import was cancelled.
pub fn charge(counter: &Cell<u64>, bytes: usize, options: &Options) -> Result<(), Error> {
    counter.set(counter.get() + bytes as u64);
    match options.input_bytes_max.filter(|limit| counter.get() > *limit) {
        Some(limit) => {
            Err(Error::new(ErrorKind::TooLarge, format!("the input exceeds {limit} bytes when decompressed"))
                .with_hint("send it in parts, or use overlay import"))
        }
        None => options.check_cancelled(),
    }
}

/// The decompressed bytes of one file.
pub struct Content<'a> {
    pub name: String,
    /// The first bytes, which reading returns too.
    pub head: Vec<u8>,
    reader: Box<dyn Read + 'a>,
    /// The file that has exactly these bytes, if there is one.
    local: Option<File>,
    hasher: Xxh3,
    counter: &'a Cell<u64>,
    options: &'a Options,
}

impl Content<'_> {
    /// Returns the digest of the bytes that were read.
    pub fn digest(&self) -> u64 {
        self.hasher.digest()
    }

    /// Reads all bytes, and returns a file that has them.
    pub fn read_to_file(&mut self) -> Result<File, Error> {
        let (mut file, is_copy) = match self.local.take() {
            Some(file) => (file, false),
            None => (tempfile::tempfile_in(self.options.temp_dir()).map_err(Error::storage)?, true),
        };
        let mut buffer = vec![0; 1 << 16];
        loop {
            match self.read(&mut buffer) {
                Ok(0) => return file.rewind().map(|()| file).map_err(Error::storage),
                Ok(length) if is_copy => file.write_all(&buffer[..length]).map_err(Error::storage)?,
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(read_error(&self.name, error)),
                _ => {}
            }
        }
    }
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        charge(self.counter, length, self.options).map_err(io::Error::other)?;
        Ok(length)
    }
}

/// Converts an error of a [`Content`], which may carry an [`Error`] of its own.
pub fn read_error(name: &str, error: io::Error) -> Error {
    error.downcast::<Error>().unwrap_or_else(|error| Error::unreadable(name, error))
}

/// Passes everything in `inputs` to the visitor, in order, and continues after an error of one file. Local locations are
/// checked before anything is read.
pub fn visit(
    inputs: Vec<Input>,
    options: &Options,
    meter: &Meter,
    bad_files: &BadFiles,
    visitor: &mut dyn Visitor,
) -> Result<(), Error> {
    let mut listed: Vec<(Input, Vec<PathBuf>)> = Vec::new();
    let mut total = Some(0);
    for input in inputs {
        let mut paths = Vec::new();
        if let Input::Location(location) = &input
            && !files::is_url(location)
        {
            bad_files.record(location, list_nonempty(location).map(|found| paths = found))?;
        }
        let size = |path: &PathBuf| path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len());
        let bytes = paths.iter().map(size).sum::<Option<u64>>().filter(|_| !paths.is_empty());
        total = total.zip(bytes).map(|(total, bytes)| total + bytes);
        listed.push((input, paths));
    }
    bad_files.check()?;
    meter.total.set(total);

    let is_single = listed.len() == 1;
    let mut opener = Opener { options, meter, bad_files, visitor };
    for (input, paths) in listed {
        match input {
            Input::Location(url) if files::is_url(&url) => {
                let on_size = |bytes| meter.total.set(is_single.then_some(bytes));
                let result =
                    remote::download(&url, options, &on_size, &mut |name, reader| opener.open(name, reader, None));
                bad_files.record(&url, result.map_err(Error::naming_file))?;
            }
            Input::Location(_) => paths.iter().try_for_each(|path| opener.open_path(path))?,
            Input::Reader { name, mut reader } => opener.open(name, &mut reader, None)?,
            Input::Batches(batches) => opener.visitor.batches(batches)?,
        }
    }
    Ok(())
}

fn list_nonempty(location: &str) -> Result<Vec<PathBuf>, Error> {
    let paths = files::list_files(location)?;
    if paths.is_empty() {
        return Err(Error::input(format!("{location} has no files to import")).naming_file());
    }
    Ok(paths)
}

struct Opener<'a> {
    options: &'a Options,
    meter: &'a Meter,
    bad_files: &'a BadFiles,
    visitor: &'a mut dyn Visitor,
}

impl Opener<'_> {
    fn open_path(&mut self, path: &Path) -> Result<(), Error> {
        let name = path.display().to_string();
        let mut file = match File::open(path) {
            Ok(file) => file,
            Err(error) => return self.bad_files.record(&name, Err(Error::unreadable(&name, error))),
        };
        let local = if path.is_file() { file.try_clone().ok() } else { None };
        self.open(name, &mut file, local)
    }

    fn open(&mut self, name: String, reader: &mut dyn Read, local: Option<File>) -> Result<(), Error> {
        let read = &self.meter.read;
        let result = self.unpack(name.clone(), &mut Observed(reader, |bytes| read.set(read.get() + bytes)), local, 0);
        self.bad_files.record(&name, result)
    }

    fn unpack(&mut self, name: String, reader: &mut dyn Read, local: Option<File>, layers: usize) -> Result<(), Error> {
        if layers > LAYERS_MAX {
            return Err(Error::unreadable(&name, format!("it has more than {LAYERS_MAX} layers of compression")));
        }
        let mut head = Vec::new();
        reader.take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| read_error(&name, error))?;
        let mut reader = Cursor::new(head.clone()).chain(reader);
        let is_zip = match head.as_slice() {
            [0x1f, 0x8b, ..] => {
                return self.unpack(name, &mut flate2::read::MultiGzDecoder::new(reader), None, layers + 1);
            }
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::new(&mut reader).map_err(|error| read_error(&name, error))?;
                return self.unpack(name, &mut decoder, None, layers + 1);
            }
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => true,
            [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', _, 0x31, 0x41, ..] => {
                return Err(unsupported(&name));
            }
            _ if head.get(257..).is_some_and(|rest| rest.starts_with(b"ustar")) && head.contains(&0) => {
                return Err(unsupported(&name));
            }
            _ => false,
        };
        let counter = if is_zip { &self.meter.archived } else { &self.meter.decompressed };
        let reader = Box::new(reader);
        let hasher = Xxh3::new();
        let options = self.options;
        let mut content = Content { name, head, reader, local, hasher, counter, options };
        if content.head.starts_with(XLS_MAGIC) {
            let file = content.read_to_file()?;
            return self.visitor.workbook(&content, file);
        }
        if !is_zip {
            return self.visitor.file(content);
        }
        let before = self.meter.read.get().saturating_sub(content.head.len() as u64);
        let file = content.read_to_file()?;
        self.unpack_zip(&content, file, before, layers + 1)
    }

    /// Opens the members of an archive, which starts at `start` in the count of bytes read.
    fn unpack_zip(&mut self, content: &Content<'_>, file: File, start: u64, layers: usize) -> Result<(), Error> {
        let name = &content.name;
        let corrupt = |error: zip::result::ZipError| Error::unreadable(name, error);
        let mut archive = zip::ZipArchive::new(BufReader::new(file)).map_err(corrupt)?;
        if archive.index_for_name(XLSX_MEMBER).is_some() {
            return self.visitor.workbook(content, archive.into_inner().into_inner());
        }
        if ["[Content_Types].xml", "META-INF/manifest.xml"]
            .iter()
            .any(|member| archive.index_for_name(member).is_some())
        {
            return Err(Error::unreadable(name, "it is an office document").with_hint("save the sheet as .xlsx or CSV"));
        }
        let read = &self.meter.read;
        let end = read.get();
        let mut done = start;
        for index in 0..archive.len() {
            let mut member = archive.by_index(index).map_err(corrupt)?;
            let path = String::from_utf8_lossy(member.name_raw()).into_owned();
            if member.is_dir() || files::has_ignored_part(&path) {
                continue;
            }
            // Progress through a member is estimated from its compression ratio.
            let compressed = member.compressed_size();
            let size = member.size().max(1);
            let mut position = 0u64;
            let mut reader = Observed(&mut member, |bytes| {
                position += bytes;
                let share = (position as f64 / size as f64 * compressed as f64) as u64;
                read.set(done.saturating_add(share).min(end));
            });
            let member_name = format!("{name}/{path}");
            let result = self.unpack(member_name.clone(), &mut reader, None, layers);
            self.bad_files.record(&member_name, result)?;
            done = done.saturating_add(compressed);
        }
        read.set(end);
        Ok(())
    }
}

fn unsupported(name: &str) -> Error {
    Error::unreadable(name, "tar, xz and bzip2 are not supported").with_hint("unpack it, or use gzip, zstd or zip")
}

/// A reader that reports the length of every read.
struct Observed<'a, F>(&'a mut dyn Read, F);

impl<F: FnMut(u64)> Read for Observed<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|length| self.1(*length as u64))
    }
}
