//! Expands local locations to files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Error;

/// The depth to which directories are searched, which also ends cycles of symbolic links.
const DEPTH_MAX: usize = 32;

/// Returns whether a location is a URL and not a local path.
pub fn is_url(location: &str) -> bool {
    ["http://", "https://", "s3://"].iter().any(|scheme| location.starts_with(scheme))
}

/// Returns the files of a local file, directory or glob pattern, sorted by path. The result may be empty.
///
/// Directories are searched recursively. Unless it is named explicitly, an entry is skipped if its name starts with `.`
/// or `_`, if it is a README or LICENSE, or if it is a rejects file: one whose name contains `.rejects.`.
///
/// # Errors
/// Fails if the location does not exist and is not a pattern, or if a directory cannot be read.
pub fn list_files(location: &str) -> Result<Vec<PathBuf>, Error> {
    let mut files = Vec::new();
    match fs::metadata(location) {
        Ok(_) => visit(Path::new(location), 0, &mut files)?,
        Err(_) if location.contains(['*', '?', '[']) => {
            let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
            let paths = glob::glob_with(location, options)
                .map_err(|error| Error::usage(format!("invalid pattern {location:?}: {error}")))?;
            for path in paths {
                let path = path.map_err(|error| Error::unreadable(location, error))?;
                if !is_ignored(&path) {
                    visit(&path, 0, &mut files)?;
                }
            }
        }
        Err(error) => return Err(Error::unreadable(location, error)),
    }
    files.sort();
    files.dedup();
    Ok(files)
}

fn visit(path: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), Error> {
    let unreadable = |cause: String| Error::unreadable(&path.display().to_string(), cause);
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    if depth == DEPTH_MAX {
        return Err(unreadable(format!("it is more than {DEPTH_MAX} directories deep")));
    }
    for entry in fs::read_dir(path).map_err(|error| unreadable(error.to_string()))? {
        let path = entry.map_err(|error| unreadable(error.to_string()))?.path();
        // Opening a pipe that happens to be in the directory would block.
        if !is_ignored(&path) && (path.is_dir() || path.is_file()) {
            visit(&path, depth + 1, files)?;
        }
    }
    Ok(())
}

/// Returns whether an entry of a directory is not data.
fn is_ignored(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let stem = name.split('.').next().unwrap_or_default();
    name.starts_with(['.', '_']) || name.contains(".rejects.") || ["readme", "license"].contains(&stem)
}

/// Returns whether a member of an archive or a bucket would be skipped if it were in a directory.
pub(super) fn has_ignored_part(path: &str) -> bool {
    path.split('/').any(|part| is_ignored(Path::new(part)))
}
