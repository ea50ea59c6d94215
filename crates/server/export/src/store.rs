//! Opens a directory or an `s3://` URL as an object store.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path as FilePath;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, PutMode};
use overlay_host::files::{self, Access, Replacement};

use crate::ExportError;

/// The time limit for uploading one file. The default of 30 s is too short for a large partition on a slow link.
const UPLOAD_TIMEOUT: &str = "30min";
/// The directories below which systems mount other disks.
const MOUNT_DIRECTORIES: [&str; 4] = ["/media", "/mnt", "/run/media", "/Volumes"];

/// Opens an `s3://` URL, or a directory, which is created if necessary.
pub fn open_store(location: &str) -> Result<Box<dyn ObjectStore>, ExportError> {
    let Some(rest) = location.strip_prefix("s3://") else {
        fs::create_dir_all(location).map_err(|error| store_error(location, &error))?;
        return Ok(Box::new(
            LocalFileSystem::new_with_prefix(location).map_err(|error| store_error(location, &error))?,
        ));
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let Some(prefix) = Path::parse(prefix).ok().filter(|_| !bucket.is_empty()) else {
        return Err(ExportError::usage(format!("invalid URL {location:?}; expected s3://BUCKET/PREFIX")));
    };
    let timeout = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
    let store = AmazonS3Builder::from_env().with_bucket_name(bucket).with_config(timeout, UPLOAD_TIMEOUT).build();
    Ok(Box::new(PrefixStore::new(store.map_err(|error| store_error(location, &error))?, prefix)))
}

/// Writes the file `name` of the store at `location`, atomically and durably.
pub async fn put(
    store: &dyn ObjectStore,
    location: &str,
    name: &str,
    content: Vec<u8>,
    mode: PutMode,
) -> Result<(), ExportError> {
    if is_s3(location) {
        let stored = store.put_opts(&name.into(), content.into(), mode.into()).await;
        return stored.map(drop).map_err(|error| store_error(location, &error));
    }
    // The local store does not sync, needs hard links, and would create the location again if its disk has gone.
    let root = FilePath::new(location).to_owned();
    let path = root.join(name);
    let written = tokio::task::spawn_blocking(move || write_file(&root, &path, &content, &mode)).await;
    written.map_err(ExportError::other)?.map_err(|error| store_error(location, &error))
}

/// Writes a file in `root`, which must exist, or one level below it.
fn write_file(root: &FilePath, path: &FilePath, content: &[u8], mode: &PutMode) -> io::Result<()> {
    let directory = path.parent().unwrap_or(root);
    if directory != root && !directory.is_dir() {
        match fs::create_dir(directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => files::sync_dir(root)?,
        }
    }
    if *mode != PutMode::Create {
        let mut file = Replacement::with_suffix(path, ".partial", Access::Default)?;
        file.write_all(content)?;
        return file.commit();
    }
    let mut file = Replacement::create(path, Access::Default)?;
    file.write_all(content)?;
    file.sync()?;
    if let Err(error) = fs::hard_link(file.temporary_path(), path) {
        if path.try_exists()? {
            return Err(error);
        }
        // FAT has no hard links. A rename is as safe, except against a writer in the same instant.
        file.publish()?;
    }
    files::sync_dir(directory)
}

/// Fails if the path of a directory implies another disk, but none is mounted there.
pub fn check_mounted(location: &str) -> Result<(), ExportError> {
    let path = FilePath::new(location);
    let Some(mounts) = MOUNT_DIRECTORIES.iter().find(|mounts| path.starts_with(mounts)) else { return Ok(()) };
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(path);
    if FilePath::new(mounts).parent().is_some_and(|system| is_same_disk(existing, system)) {
        let error = ExportError::new(format!("no disk is mounted at {location}"));
        return Err(error.hint("connect and mount the disk, or choose another location"));
    }
    Ok(())
}

/// Returns whether two existing paths are known to be on one file system.
pub fn is_same_disk(a: &FilePath, b: &FilePath) -> bool {
    matches!((files::disk_identity(a), files::disk_identity(b)), (Ok(a), Ok(b)) if a == b)
}

pub fn is_s3(location: &str) -> bool {
    location.starts_with("s3://")
}

/// Describes a failed write to a directory or an `s3://` URL.
pub fn store_error(location: &str, error: &dyn std::error::Error) -> ExportError {
    access_error("write to", location, error)
}

/// Describes a failed `action` on a directory or an `s3://` URL.
pub fn access_error(action: &str, location: &str, error: &dyn std::error::Error) -> ExportError {
    let error = ExportError::new(format!("cannot {action} {location}: {error}"));
    match is_s3(location) {
        true => error.hint(
            "check AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT for another provider",
        ),
        false => error,
    }
}
