//! The temporary directory of a run, which holds its cache, node state and logs.
//!
//! The directory is removed when the run ends. A run can keep its Parquet cache for inspection; the same user's next
//! run removes it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use overlay::cli::{CliError, Exit};
use overlay_node::runtime::os;

const PREFIX: &str = "overlay-bench-";
/// Age after which a leftover directory is assumed to have been inspected and may be removed.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// The directory of one run. It is removed on drop.
pub struct RunDirectory {
    path: PathBuf,
    keep_cache: bool,
}

impl RunDirectory {
    /// Creates the directory, after removing stale ones from earlier runs.
    pub fn create(keep_cache: bool) -> Result<RunDirectory, CliError> {
        let temp_dir = std::env::temp_dir();
        remove_stale(&temp_dir);
        let path = temp_dir.join(format!("{PREFIX}{}", std::process::id()));
        // `create_dir` fails if the path exists, which also guards against a planted symbolic link.
        fs::create_dir(&path).map_err(|error| {
            CliError::with_cause(Exit::FAILED, format!("cannot create the directory {}", path.display()), &error)
        })?;
        Ok(RunDirectory { path, keep_cache })
    }

    /// Returns the directory for Parquet files.
    pub fn cache(&self) -> PathBuf {
        self.path.join("cache")
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        let cache = self.cache();
        let Ok(entries) = fs::read_dir(&self.path) else { return };
        for path in entries.flatten().map(|entry| entry.path()) {
            if !(self.keep_cache && path == cache) {
                // Ignore errors; the next run tries again.
                let _ = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            }
        }
        let _ = fs::remove_dir(&self.path);
    }
}

/// Removes the stale directories of runs whose process has exited.
fn remove_stale(temp_dir: &Path) {
    let Ok(entries) = fs::read_dir(temp_dir) else { return };
    for entry in entries.flatten() {
        let is_orphaned = entry
            .file_name()
            .to_string_lossy()
            .strip_prefix(PREFIX)
            .is_some_and(|suffix| suffix.parse().is_ok_and(|pid| !os::may_be_alive(pid)));
        let modified =
            entry.metadata().ok().filter(|metadata| metadata.is_dir()).and_then(|metadata| metadata.modified().ok());
        let age = modified.and_then(|modified| SystemTime::now().duration_since(modified).ok());
        if is_orphaned && age.is_some_and(|age| age > STALE_AFTER) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
