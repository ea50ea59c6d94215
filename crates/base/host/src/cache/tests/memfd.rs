//! Tests the backend of Linux.

#[path = "suite.rs"]
mod suite;

use std::fs::File;
use std::io::Write;

use tempfile::tempdir;

use crate::memory::MemoryAddress;
use crate::system::native::BACKEND;
use suite::{LIMITS, insert, is_cached, stored_files, writer};

fn open_for_writing(address: MemoryAddress) -> File {
    File::options().write(true).open(format!("/proc/self/fd/{}", address.descriptor)).unwrap()
}

#[test]
fn sealed_memory_cannot_be_truncated() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    insert(&writer, 1);
    let (_, metadata) = writer.reader().segment.ready_slots().next().unwrap();
    let mut entry = open_for_writing(metadata.address);
    assert!(entry.set_len(0).is_err() && entry.write(b"x").is_err());
    assert!(open_for_writing(writer.reader().segment.0.address).set_len(0).is_err());
    assert!(is_cached(writer.reader(), 1));
}

#[test]
fn only_the_address_of_the_index_is_on_disk() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    assert!(insert(&writer, 1));
    assert_eq!(stored_files(state.path()).len(), 1);
}
