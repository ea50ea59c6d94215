//! Durable writes, locks, private files and disks.

use std::fs::{self, File};
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::thread;

use overlay_host::files::{self, Access, FileLock, Replacement, WritableFile};
use tempfile::TempDir;

/// Returns an empty directory, and a path in it.
fn new_path() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("données 1");
    (dir, path)
}

fn replacement(path: &Path, content: &str, access: Access) -> Replacement {
    let mut replacement = Replacement::create(path, access).unwrap();
    replacement.write_all(content.as_bytes()).unwrap();
    replacement
}

fn is_private(path: &Path) -> bool {
    files::is_private(&File::open(path).unwrap()).unwrap()
}

#[test]
fn replacement_is_visible_only_after_its_commit_and_leaves_no_other_file() {
    for access in [Access::Default, Access::Preserved, Access::Private] {
        let (dir, path) = new_path();
        replacement(&path, "first", access).commit_if_absent().unwrap();
        replacement(&path, "second", access).commit_if_absent().unwrap();
        drop(replacement(&path, "dropped", access));
        let next = replacement(&path, "ne", access);
        next.writer().unwrap().write_all(b"xt").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first");
        next.commit().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"next");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }
}

#[test]
fn named_replacement_removes_a_leftover_and_keeps_a_file_private() {
    let (dir, path) = new_path();
    files::replace(&path, b"first", Access::Private).unwrap();
    fs::write(path.with_added_extension("new"), "leftover").unwrap();
    Replacement::with_suffix(&path, ".new", Access::Preserved).unwrap().commit().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"");
    assert!(is_private(&path));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
}

#[test]
fn concurrent_writers_and_readers_see_whole_files() {
    let (_dir, path) = new_path();
    thread::scope(|scope| {
        for byte in 0..4 {
            let path = &path;
            scope.spawn(move || {
                for _ in 0..20 {
                    files::replace(path, &[byte; 5000], Access::Default).unwrap();
                    let content = fs::read(path).unwrap();
                    assert_eq!(content, [content[0]; 5000]);
                }
            });
        }
    });
}

#[cfg(windows)]
#[test]
fn rename_gives_up_on_a_file_that_stays_in_use() {
    use std::os::windows::fs::OpenOptionsExt;
    let (_dir, path) = new_path();
    fs::write(&path, "old").unwrap();
    let scanner = File::options().read(true).share_mode(0).open(&path).unwrap();
    let start = tokio::time::Instant::now();
    assert!(files::replace(&path, b"new", Access::Default).is_err());
    assert!(start.elapsed().as_secs() >= 2);
    drop(scanner);
    assert_eq!(fs::read(&path).unwrap(), b"old");
}

#[test]
fn appends_truncates_overwrites_and_syncs() {
    let (dir, path) = new_path();
    assert_eq!(files::sync_dir(&path).unwrap_err().kind(), ErrorKind::NotFound);
    fs::write(&path, "abc").unwrap();
    let mut appender = WritableFile::append(&path).unwrap();
    files::truncate(&path, 2).unwrap();
    appender.write_all(b"de").unwrap();
    appender.sync().unwrap();
    let mut file = WritableFile::open(&path).unwrap();
    file.seek(SeekFrom::Start(1)).unwrap();
    file.write_all(b"X").unwrap();
    file.sync().unwrap();
    files::sync_dir(dir.path()).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"aXde");
}

#[test]
fn lock_has_one_holder_until_it_is_dropped() {
    let (_dir, path) = new_path();
    assert!(!FileLock::is_held(&path));
    let lock = FileLock::try_acquire(&path).unwrap().unwrap();
    assert!(FileLock::is_held(&path));
    assert!(FileLock::try_acquire(&path).unwrap().is_none());
    thread::scope(|scope| {
        scope.spawn(|| drop(FileLock::acquire(&path).unwrap()));
        drop(lock);
    });
    assert!(!FileLock::is_held(&path));
}

#[test]
fn directory_can_be_deleted_while_its_lock_is_held() {
    let (dir, path) = new_path();
    let _lock = FileLock::acquire(&path).unwrap();
    FileLock::remove(&path).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    assert!(!dir.path().exists());
}

#[test]
fn creates_private_files_at_long_paths() {
    let (root, parent) = new_path();
    let dir = parent.join("d".repeat(150)).join("e".repeat(150));
    let path = dir.join("key");
    files::create_private_dir(&dir).unwrap();
    files::create_private_file(&path).unwrap();
    assert!(is_private(&path));
    files::replace(&path, b"secret", Access::Private).unwrap();
    assert!(is_private(&path));
    files::create_private_dir(&dir).unwrap();
    files::create_private_file(&path).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"secret");
    assert!(files::create_private_dir(&path).is_err());
    assert_eq!(files::owner(&path).unwrap(), files::owner(root.path()).unwrap());
}

#[test]
fn the_system_shell_is_not_private() {
    let shell = std::env::var_os("COMSPEC").unwrap_or("/bin/sh".into());
    assert!(!is_private(Path::new(&shell)));
}

#[cfg(unix)]
#[test]
fn replacement_preserves_the_mode() {
    use std::os::unix::fs::PermissionsExt;
    let (_dir, path) = new_path();
    File::create(&path).unwrap().set_permissions(PermissionsExt::from_mode(0o660)).unwrap();
    files::replace(&path, b"new", Access::Preserved).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
}

#[test]
fn identity_follows_an_open_file_through_a_rename() {
    let (dir, path) = new_path();
    let rotated = dir.path().join("rotated");
    let file = File::create(&path).unwrap();
    let identity = files::file_identity(&file).unwrap();
    files::rename(&path, &rotated).unwrap();
    assert_eq!(files::file_identity(&File::open(&rotated).unwrap()).unwrap(), identity);
    assert_ne!(files::file_identity(&File::create(&path).unwrap()).unwrap(), identity);
}

#[test]
fn describes_the_disk_of_an_existing_directory() {
    let (dir, path) = new_path();
    assert!(files::disk_space(&path).is_err() && files::disk_identity(&path).is_err());
    fs::create_dir(&path).unwrap();
    let space = files::disk_space(&path).unwrap();
    assert!(0 < space.free && space.free <= space.total, "{space:?}");
    assert_eq!(files::disk_identity(&path).unwrap(), files::disk_identity(dir.path()).unwrap());
}

#[test]
fn canonical_path_has_the_ordinary_form() {
    let (dir, _) = new_path();
    let path = files::canonicalize(dir.path()).unwrap();
    assert!(path.is_absolute() && !path.to_string_lossy().contains('?'), "{path:?}");
    assert_eq!(fs::canonicalize(path).unwrap(), fs::canonicalize(&dir).unwrap());
}

#[test]
fn portable_names_are_ordinary_files() {
    let (dir, _) = new_path();
    let names = ["aux.csv", "COM1", "com10", "auxiliary.csv", "fd00::1", "a/b", "host."].map(files::portable_name);
    assert_eq!(names, ["aux_.csv", "COM1_", "com10", "auxiliary.csv", "fd00__1", "a_b", "host._"]);
    for name in names {
        fs::write(dir.path().join(&name), "").unwrap();
        assert!(fs::read_dir(&dir).unwrap().any(|entry| entry.unwrap().file_name() == *name));
    }
}
