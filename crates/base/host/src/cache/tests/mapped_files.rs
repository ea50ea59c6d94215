//! Tests the backend of macOS.

#[path = "suite.rs"]
mod suite;

use std::os::unix::fs::MetadataExt;

use tempfile::tempdir;

use crate::system::Backend;
use crate::system::mapped_files::MappedFiles;
use suite::{LIMITS, insert, stored_files, writer};

const BACKEND: &dyn Backend = &MappedFiles;

#[test]
fn entries_are_read_only_files_that_eviction_removes() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    assert!((0..200).all(|number| insert(&writer, number)));
    let mut entries = stored_files(state.path());
    entries.retain(|file| file.mode() & 0o777 == 0o400);
    assert_eq!(entries.len(), writer.reader().report().entries.len());
    assert!(entries.iter().map(MetadataExt::size).sum::<u64>() <= LIMITS.bytes_max);
    writer.reader().clear();
    writer.sweep();
    assert_eq!(stored_files(state.path()).len(), 2, "only the index and its address remain");
}
