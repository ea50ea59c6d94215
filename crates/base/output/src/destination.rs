//! Output destinations: stdout, a device, or a file that appears atomically once it is complete.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use overlay_host::files::{Access, Replacement};

/// Rejects an unusable output path before the query is sent.
pub fn check(output: &Path) -> Result<(), String> {
    match fs::metadata(output) {
        Ok(metadata) if metadata.is_dir() => Err(format!("{} is a directory", output.display())),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let missing = output.parent().filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir());
            missing.map_or(Ok(()), |dir| Err(format!("directory {} does not exist", dir.display())))
        }
        Err(error) => Err(format!("{}: {error}", output.display())),
    }
}

/// Opens the destination. A regular file is written under a temporary name until [`PartFile::commit`].
pub fn open(output: Option<&Path>) -> io::Result<(Box<dyn Write + Send>, Option<PartFile>)> {
    let Some(path) = output else { return Ok((Box::new(io::stdout()), None)) };
    let suffix = format!(".{}.part", std::process::id());
    let replacement = match fs::metadata(path) {
        // Write to a device or pipe directly; renaming a file over it would replace it.
        Ok(metadata) if !metadata.is_file() => return Ok((Box::new(File::options().write(true).open(path)?), None)),
        // Follow symbolic links.
        Ok(_) => Replacement::with_suffix(&fs::canonicalize(path)?, &suffix, Access::Preserved)?,
        Err(_) => Replacement::with_suffix(path, &suffix, Access::Default)?,
    };
    Ok((Box::new(replacement.writer()?), Some(PartFile(replacement))))
}

/// A temporary file next to its final path. It is deleted on drop unless it was committed.
pub struct PartFile(Replacement);

impl PartFile {
    /// Returns the temporary path.
    pub fn temporary_path(&self) -> &Path {
        self.0.temporary_path()
    }

    /// Syncs the file and renames it to its final path. The user may lack the right to sync its directory.
    pub fn commit(self) -> io::Result<()> {
        self.0.sync()?;
        self.0.publish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_appears_only_after_commit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rows.csv");
        let file_count = || fs::read_dir(directory.path()).unwrap().count();
        for should_commit in [false, true] {
            let (mut out, part) = open(Some(&path)).unwrap();
            out.write_all(b"a,b\n").unwrap();
            drop(out);
            assert!(!path.exists());
            match part {
                Some(part) if should_commit => part.commit().unwrap(),
                part => drop(part),
            }
            assert_eq!(file_count(), usize::from(should_commit));
        }
        assert_eq!(fs::read(&path).unwrap(), b"a,b\n");
    }

    #[test]
    fn check_rejects_directory_and_missing_parent() {
        let directory = tempfile::tempdir().unwrap();
        assert!(check(directory.path()).unwrap_err().contains("is a directory"));
        assert!(check(&directory.path().join("none/rows.csv")).unwrap_err().contains("does not exist"));
        assert_eq!(check(&directory.path().join("rows.csv")), Ok(()));
        assert_eq!(check(Path::new("rows.csv")), Ok(()));
    }

    /// Creating a symbolic link needs a privilege on Windows.
    #[cfg(unix)]
    #[test]
    fn symlinks_and_sockets_are_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("target");
        let link = directory.path().join("link");
        fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let (mut out, part) = open(Some(&link)).unwrap();
        out.write_all(b"new").unwrap();
        part.unwrap().commit().unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&target).unwrap(), b"new");

        let socket = directory.path().join("socket");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(open(Some(&socket)).is_err(), "a socket cannot be opened as a file");
        assert!(!fs::metadata(&socket).unwrap().is_file());
    }
}
