//! Breaks each rule of `rules.c` in the working directory. The argument says whether that must be `denied` or `allowed`.
//!
//! This is written in Rust so that it fails if the standard library starts to call functions that are not wrapped.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::time::UNIX_EPOCH;

#[track_caller]
fn check<T>(result: io::Result<T>) {
    let is_denied = std::env::args().any(|argument| argument == "denied");
    assert_eq!(result.err().map(|error| error.kind()), is_denied.then_some(ErrorKind::PermissionDenied));
}

fn main() -> io::Result<()> {
    fs::create_dir("dir")?;
    let writer = File::create("dir/file")?;
    writer.set_len(1)?;
    writer.sync_all()?;
    writer.lock()?;
    check(fs::read("dir/file"));
    writer.unlock()?;
    fs::read("dir/file")?;

    let reader = File::open("dir/file")?;
    check(reader.sync_all());
    check(reader.sync_data());
    check(reader.set_modified(UNIX_EPOCH));
    let appender = File::options().append(true).open("dir/file")?;
    check(appender.lock());
    check(appender.set_len(0));

    for name in ["aux.csv", "COM1", "a?", "a\\b", "end."] {
        check(File::create(name));
    }
    check(fs::create_dir("::1"));
    File::create("auxiliary.csv")?;
    fs::rename("auxiliary.csv", "closed")?;
    check(fs::rename("closed", "nul"));
    File::create("closed")?;
    check(fs::rename("closed", "dir/file"));
    check(fs::rename("dir", "moved"));
    Ok(())
}
