//! The location and size limits of a node's log, its writer, and a reader that tails it.
//!
//! The log is a chain of files. The node writes to `ID.log`; when that is full it becomes `ID.log.1`, the previous
//! `ID.log.1` becomes `ID.log.2`, and so on. A reader keeps its file open and finds the next one by locating its own in
//! the chain, so it neither loses nor repeats a line across a rotation. A reader that falls behind by more than the
//! retained files reports the gap and continues with the oldest file.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use overlay_core::NodeId;
use overlay_host::files::{self, file_identity};

/// The log directory, relative to the working directory.
pub const LOG_DIR: &str = "logs";
/// The size at which a log file is rotated.
pub const LOG_BYTES_MAX: usize = 8 << 20;
/// The number of rotated files that are retained.
pub const ROTATED_FILES_MAX: usize = 3;

/// The maximum number of existing lines returned to one reader.
pub const LINES_MAX: u32 = 10_000;
/// The maximum number of bytes searched for existing lines.
const SEARCH_BYTES_MAX: u64 = 4 << 20;
/// Longer lines are truncated to limit memory use.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The number of bytes read at a time.
const BLOCK_BYTES: usize = 64 << 10;

/// Returns the path of a node's log, relative to the working directory.
pub fn log_path(id: &NodeId) -> PathBuf {
    Path::new(LOG_DIR).join(format!("{id}.log"))
}

/// Appends to a log. The bytes of one `write` are never divided between files.
pub struct LogWriter {
    path: PathBuf,
    bytes_max: u64,
    file: Option<File>,
}

impl LogWriter {
    /// Opens a log that is rotated once it exceeds `bytes_max`. If that fails, as on a full disk, each write tries again.
    pub fn new(path: &Path, bytes_max: usize) -> LogWriter {
        LogWriter { path: path.to_owned(), bytes_max: bytes_max as u64, file: open_for_append(path).ok() }
    }

    fn rotate(&self) -> io::Result<()> {
        // On Windows, a deleted file may keep its name until a reader closes it, so the oldest gets an unused one.
        let expired = rotated_path(&self.path, fastrand::usize(ROTATED_FILES_MAX + 1..));
        if rename_if_exists(&rotated_path(&self.path, ROTATED_FILES_MAX), &expired)? {
            fs::remove_file(expired)?;
        }
        for age in (0..ROTATED_FILES_MAX).rev() {
            rename_if_exists(&rotated_path(&self.path, age), &rotated_path(&self.path, age + 1))?;
        }
        Ok(())
    }
}

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => open_for_append(&self.path)?,
        };
        if file.metadata()?.len() > self.bytes_max {
            drop(file);
            // The size stays bounded even if another program prevents the rotation.
            self.rotate().or_else(|_| files::truncate(&self.path, 0))?;
            file = open_for_append(&self.path)?;
        }
        self.file.insert(file).write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::options().create(true).append(true).open(path)
}

/// Returns whether `from` existed.
fn rename_if_exists(from: &Path, to: &Path) -> io::Result<bool> {
    match files::rename(from, to) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads complete lines, oldest first.
pub struct LogReader {
    path: PathBuf,
    file: File,
    /// The incomplete last line.
    partial_line: Vec<u8>,
    /// Whether to discard input up to the next newline, because the line was truncated or began before the start
    /// position.
    skipping: bool,
}

impl LogReader {
    /// Opens the log before its last `lines` lines. Fewer are returned if the log is shorter or they exceed 4 MiB.
    pub fn open(path: &Path, lines: u32) -> io::Result<LogReader> {
        let newest = File::open(path)?;
        let older = (1..=ROTATED_FILES_MAX).map_while(|age| File::open(rotated_path(path, age)).ok());
        let mut remaining = lines.min(LINES_MAX);
        let mut budget = SEARCH_BYTES_MAX;
        let mut at_end = true;
        let mut start = None;
        for mut file in std::iter::once(newest).chain(older) {
            let offset = search_back(&mut file, &mut remaining, &mut budget, &mut at_end)?;
            let found = offset.is_some() || budget == 0;
            let position = offset.unwrap_or(0);
            start = Some((file, position));
            if found {
                break;
            }
        }
        let (mut file, position) = start.expect("at least the newest file was searched");
        // If the budget ran out, the search stopped in the middle of a line.
        let skipping = budget == 0 && position > 0 && remaining > 0;
        file.seek(SeekFrom::Start(position))?;
        Ok(LogReader { path: path.to_owned(), file, partial_line: Vec::new(), skipping })
    }

    /// Returns the next lines, up to about 64 KiB. The result is empty if there are no new lines.
    pub fn next_lines(&mut self) -> io::Result<Vec<String>> {
        let mut lines = Vec::new();
        let mut block = vec![0; BLOCK_BYTES];
        while lines.is_empty() {
            let mut count = self.file.read(&mut block)?;
            if count == 0 {
                if self.file.metadata()?.len() < self.file.stream_position()? {
                    // The file was truncated in place.
                    self.file.seek(SeekFrom::Start(0))?;
                    self.partial_line.clear();
                    continue;
                }
                let Some((next, has_gap)) = self.next_file()? else { break };
                // Read any data written between the previous read and the rotation.
                count = self.file.read(&mut block)?;
                if count == 0 {
                    lines.extend(self.take_partial_line());
                    if has_gap {
                        lines.push("(lines are missing here: the log was rotated faster than it was read)".to_owned());
                    }
                    self.file = next;
                    continue;
                }
            }
            for &byte in &block[..count] {
                self.push_byte(byte, &mut lines);
            }
        }
        Ok(lines)
    }

    /// Takes the last line if it has no terminating newline.
    pub fn take_partial_line(&mut self) -> Option<String> {
        self.skipping = false;
        (!self.partial_line.is_empty()).then(|| decode_line(&std::mem::take(&mut self.partial_line)))
    }

    fn push_byte(&mut self, byte: u8, lines: &mut Vec<String>) {
        match byte {
            b'\n' if self.skipping => self.skipping = false,
            b'\n' => lines.push(decode_line(&std::mem::take(&mut self.partial_line))),
            _ if self.skipping => {}
            _ => {
                self.partial_line.push(byte);
                if self.partial_line.len() == LINE_BYTES_MAX {
                    lines.push(decode_line(&std::mem::take(&mut self.partial_line)) + " …");
                    self.skipping = true;
                }
            }
        }
    }

    /// Returns the next file and whether files in between were deleted, or `None` if the current file is the newest.
    fn next_file(&mut self) -> io::Result<Option<(File, bool)>> {
        let current = file_identity(&self.file)?;
        let candidates: Vec<File> =
            (0..=ROTATED_FILES_MAX).map_while(|age| File::open(rotated_path(&self.path, age)).ok()).collect();
        let mut newer = None;
        for candidate in candidates {
            if file_identity(&candidate)? != current {
                newer = Some(candidate);
                continue;
            }
            return Ok(newer.map(|next| (next, false)));
        }
        // The current file was deleted, so `newer` is the oldest remaining one. It is `None` while the newest file is
        // being renamed.
        Ok(newer.map(|oldest| (oldest, true)))
    }
}

/// Returns the path of the file after `age` rotations.
fn rotated_path(path: &Path, age: usize) -> PathBuf {
    if age == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{age}"));
    PathBuf::from(name)
}

fn decode_line(line: &[u8]) -> String {
    String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned()
}

/// Searches backwards from the end of the file for the start of the last `remaining` lines. Returns the offset at which
/// the search stopped, or `None` if it must continue in the previous file.
///
/// Decrements `remaining` for each line found and `budget` for each byte read. `at_end` is true until the last byte of
/// the log has been examined.
fn search_back(file: &mut File, remaining: &mut u32, budget: &mut u64, at_end: &mut bool) -> io::Result<Option<u64>> {
    let mut end = file.metadata()?.len();
    if *remaining == 0 {
        return Ok(Some(end));
    }
    while end > 0 && *budget > 0 {
        let size = end.min(BLOCK_BYTES as u64).min(*budget);
        let start = end - size;
        let mut block = vec![0; size as usize];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut block)?;
        for (index, byte) in block.iter().enumerate().rev() {
            // The final newline does not start another line.
            if *byte == b'\n' && !std::mem::take(at_end) {
                *remaining -= 1;
                if *remaining == 0 {
                    return Ok(Some(start + index as u64 + 1));
                }
            }
            *at_end = false;
        }
        (end, *budget) = (start, *budget - size);
    }
    Ok((*budget == 0).then_some(end))
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
