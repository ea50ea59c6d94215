//! Output destinations: stdout, a device, or a file that appears atomically once it is complete.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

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
    match fs::metadata(path) {
        // Write to a device or pipe directly; renaming a file over it would replace it.
        Ok(metadata) if !metadata.is_file() => Ok((Box::new(File::options().write(true).open(path)?), None)),
        Ok(metadata) => {
            // Follow symbolic links, and preserve the permissions of the existing file.
            let (file, part) = PartFile::create(fs::canonicalize(path)?)?;
            file.set_permissions(metadata.permissions())?;
            Ok((Box::new(file), Some(part)))
        }
        Err(_) => {
            let (file, part) = PartFile::create(path.to_owned())?;
            Ok((Box::new(file), Some(part)))
        }
    }
}

/// A temporary file next to its final path. It is deleted on drop unless it was committed.
pub struct PartFile {
    temp_path: PathBuf,
    path: PathBuf,
}

impl PartFile {
    fn create(path: PathBuf) -> io::Result<(File, PartFile)> {
        let mut temp_path = path.as_os_str().to_owned();
        temp_path.push(format!(".{}.part", std::process::id()));
        let temp_path = PathBuf::from(temp_path);
        let file = File::create(&temp_path)?;
        Ok((file, PartFile { temp_path, path }))
    }

    /// Returns the temporary path.
    pub fn temporary_path(&self) -> &Path {
        &self.temp_path
    }

    /// Syncs the file and renames it to its final path.
    pub fn commit(self) -> io::Result<()> {
        File::open(&self.temp_path)?.sync_all()?;
        fs::rename(&self.temp_path, &self.path)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After `commit`, the temporary file no longer exists and this has no effect.
        let _ = fs::remove_file(&self.temp_path);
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
