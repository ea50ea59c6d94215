//! Opens a directory or an `s3://` URL as an object store.

use std::fs;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore};

use crate::ExportError;

/// The time limit for uploading one file. The default of 30 s is too short for a large partition on a slow link.
const UPLOAD_TIMEOUT: &str = "30min";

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

/// Describes a failed write to a directory or an `s3://` URL.
pub fn store_error(location: &str, error: &dyn std::error::Error) -> ExportError {
    access_error("write to", location, error)
}

/// Describes a failed `action` on a directory or an `s3://` URL.
pub fn access_error(action: &str, location: &str, error: &dyn std::error::Error) -> ExportError {
    let error = ExportError::new(format!("cannot {action} {location}: {error}"));
    match location.starts_with("s3://") {
        true => error.hint(
            "check AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT for another provider",
        ),
        false => error,
    }
}
