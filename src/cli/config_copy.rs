//! Keeps a copy of the configuration file of a single node, and repairs the file from it.
//!
//! The content cannot tell damage from a typing error: the ports 8086 and 8087 differ by one bit. But an edit changes the
//! file's modification time, and a failing disk does not. An edited file is never replaced, whatever it contains.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use overlay_config::Config;
use overlay_config_file::STATE_DIR;
use overlay_host::files::{self, Access};
use xxhash_rust::xxh3::xxh3_64;

/// Restores the file at `path` if its content has changed without a write, and prints a warning.
pub fn repair(path: &Path) {
    let Some(original) = read_copy(path) else { return };
    let found = match fs::read(path) {
        Ok(content) => content,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return,
        Err(_) => Vec::new(),
    };
    // An editor may have saved the file between the two reads.
    if found == original || read_copy(path).is_none() {
        return;
    }
    let message = match restore(path, &original, &found) {
        Ok(()) => describe_recovery(path),
        Err(error) => format!("{} is damaged, and its repair has failed: {error}", path.display()),
    };
    // Standard error may be a file on the same disk, where `eprintln!` would panic.
    let _ = writeln!(io::stderr(), "warning: {message}");
}

/// Stores a copy of a valid file, unless that is up to date or there is no default state directory beside the file.
pub fn save(path: &Path) -> io::Result<()> {
    let copy = companion(path, "copy");
    if !path.is_file() || !copy.parent().is_some_and(Path::is_dir) || read_copy(path).is_some() {
        return Ok(());
    }
    // In this order, a concurrent edit leaves a copy that does not apply.
    let metadata = fs::metadata(path)?;
    let content = fs::read(path)?;
    if Config::parse(&content, "").is_err() {
        return Ok(());
    }
    let mut stored = header(&metadata, &content)?.into_bytes();
    stored.extend(content);
    files::replace(&copy, &stored, Access::Private)
}

/// Describes a repair that no node has reported yet. Any command may have made it.
pub fn take_report(path: &Path) -> Option<String> {
    let unreported = companion(path, "unreported");
    if !unreported.exists() {
        return None;
    }
    // After a failure, the next start repeats the report.
    let _ = files::rename(&unreported, &companion(path, "damaged"));
    Some(describe_recovery(path))
}

fn restore(path: &Path, original: &[u8], found: &[u8]) -> io::Result<()> {
    files::replace(&companion(path, "unreported"), found, Access::Private)?;
    files::replace(&files::canonicalize(path)?, original, Access::Preserved)?;
    save(path)
}

fn describe_recovery(path: &Path) -> String {
    format!("{} was damaged; recovered it from the copy that the node made when it started", path.display())
}

/// Returns the content of the copy, if that is intact and the file has not been written since.
fn read_copy(path: &Path) -> Option<Vec<u8>> {
    let mut stored = fs::read(companion(path, "copy")).ok()?;
    let line_end = stored.iter().position(|byte| *byte == b'\n')?;
    let content = stored.split_off(line_end + 1);
    let expected = header(&fs::metadata(path).ok()?, &content).ok()?;
    if stored == expected.as_bytes() { Some(content) } else { None }
}

/// Returns the first line of a copy. The creation time reveals a replacement by a tool that sets modification times.
fn header(file: &fs::Metadata, content: &[u8]) -> io::Result<String> {
    let times = format!("{:?} {:?}", file.modified()?, file.created().ok());
    Ok(format!("// {} {:016x} {:016x}\n", file.len(), xxh3_64(times.as_bytes()), xxh3_64(content)))
}

/// Returns `NAME.extension` in the default state directory, because a damaged file cannot name another one.
fn companion(path: &Path, extension: &str) -> PathBuf {
    let mut directory = path.parent().unwrap_or(Path::new("")).to_owned();
    if !directory.ends_with(STATE_DIR) {
        directory.push(STATE_DIR);
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    directory.join(format!("{name}.{extension}"))
}
