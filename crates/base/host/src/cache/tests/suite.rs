//! Tests writers and readers in multiple threads and processes. The content of an entry is derived from its key, so
//! every hit can be verified.

use std::fs::{self, Metadata, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering::Relaxed;

use fastrand::Rng;
use tempfile::tempdir;

use super::BACKEND;
use crate::cache::directory::HEADER_WORDS;
use crate::cache::*;
use crate::memory::MemoryOwner;
use crate::slots::SLOT_WORDS;

pub const LIMITS: CacheLimits = CacheLimits { bytes_max: 512 << 10, ttl: Duration::from_secs(3600) };
/// The number of distinct keys, about three times as many as fit in the cache.
const KEY_COUNT: u64 = 200;
const STATE_DIR_VARIABLE: &str = "OVERLAY_KILLED_WRITER_IN";

pub fn writer(state_dir: &Path, limits: CacheLimits) -> CacheWriter {
    HostDirectory::create(state_dir).unwrap();
    CacheWriter::join(HostDirectory::open_with(state_dir, BACKEND).unwrap(), "test", limits).unwrap()
}

fn reader(state_dir: &Path) -> io::Result<CacheReader> {
    CacheReader::open(&HostDirectory::open_with(state_dir, BACKEND)?, "test")
}

/// Lists the files in the directories of all writers.
pub fn stored_files(state_dir: &Path) -> Vec<Metadata> {
    let writers = fs::read_dir(state_dir.join("host")).unwrap();
    let files = writers.flat_map(|writer| fs::read_dir(writer.unwrap().path()).unwrap());
    files.map(|file| file.unwrap().metadata().unwrap()).collect()
}

fn key(number: u64) -> CacheKey {
    CacheKey::new(EntryKind::Scan, &[&number.to_le_bytes()])
}

fn content(number: u64) -> Bytes {
    number.to_le_bytes().repeat(1 + number as usize * 37 % 1_500).into()
}

pub fn insert(writer: &CacheWriter, number: u64) -> bool {
    writer.insert(&key(number), &[content(number).slice(..3), content(number).slice(3..)]).unwrap()
}

/// Returns whether the lookup was a hit. Panics if the content is wrong.
fn is_valid_hit(lookup_result: Option<Bytes>, number: u64) -> bool {
    lookup_result.inspect(|actual| assert!(*actual == content(number), "wrong content for key {number}")).is_some()
}

pub fn is_cached(reader: &CacheReader, number: u64) -> bool {
    is_valid_hit(reader.get(&key(number)), number)
}

/// Looks up a random key and inserts it on a miss, as a node would.
fn get_or_insert(writer: &CacheWriter, random: &mut Rng) {
    let number = random.u64(..KEY_COUNT);
    if !is_valid_hit(writer.get(&key(number)), number) && !insert(writer, number) {
        writer.sweep();
    }
}

/// Waits until `condition` is true. Polling is needed because a child process of another test inherits this process's
/// descriptors between its fork and its exec.
fn eventually(mut condition: impl FnMut() -> bool) {
    let deadline = uptime() + Duration::from_secs(30);
    while !condition() {
        assert!(uptime() < deadline, "timed out waiting for the condition");
        std::thread::yield_now();
    }
}

#[test]
fn key_depends_on_part_boundaries() {
    let key_from = |parts: &[&[u8]]| CacheKey::new(EntryKind::Query, parts);
    assert_ne!(key_from(&[b"ab", b"c"]), key_from(&[b"a", b"bc"]));
    assert_ne!(key_from(&[b"a", b""]), key_from(&[b"a"]));
}

#[test]
fn cache_exists_until_last_writer_exits() {
    let state = tempdir().unwrap();
    let first = writer(state.path(), LIMITS);
    let second = writer(state.path(), LIMITS);
    assert!(insert(&first, 1) && insert(&second, 2));
    let retained_content = second.get(&key(1));
    drop(first);
    let late_reader = reader(state.path()).unwrap();
    assert!(!is_cached(&late_reader, 1) && is_cached(&late_reader, 2));
    assert_eq!(retained_content.as_ref().unwrap().as_ptr().addr() % 64, 0);
    assert!(is_valid_hit(retained_content, 1));
    drop(second);
    assert_eq!(reader(state.path()).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(fs::read_dir(state.path().join("host")).unwrap().count(), 0);
}

#[test]
fn rejects_directory_accessible_to_other_users() {
    let state = tempdir().unwrap();
    let _writer = writer(state.path(), LIMITS);
    fs::set_permissions(state.path().join("host"), Permissions::from_mode(0o755)).unwrap();
    assert_eq!(reader(state.path()).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
}

#[test]
fn entries_and_versions_expire_despite_reads() {
    let state = tempdir().unwrap();
    let ttl = Duration::from_millis(50);
    let writer = writer(state.path(), CacheLimits { ttl, ..LIMITS });
    let started = uptime();
    assert_eq!(writer.reader().confirmed_version(Duration::MAX), None);
    writer.confirm_version(|| Some(7 << 100));
    insert(&writer, 1);
    eventually(|| !is_cached(writer.reader(), 1));
    assert!(uptime() - started >= ttl);
    assert_eq!([ttl / 2, LIMITS.ttl].map(|age| writer.reader().confirmed_version(age)), [None, Some(7 << 100)]);
    writer.sweep();
    assert_eq!(writer.reader().report().bytes, 0);
}

#[test]
fn retains_hot_entries_within_size_limit() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    assert!(!writer.insert(&key(0), &[vec![0; 65 << 10].into()]).unwrap(), "too large");
    let mut misses = 0;
    for number in 1..1_000 {
        misses += usize::from(!is_cached(writer.reader(), 0) && insert(&writer, 0));
        assert!(insert(&writer, number) && writer.reader().report().bytes <= LIMITS.bytes_max);
    }
    assert_eq!(misses, 1, "only the first lookup may miss");
    // Another writer's evicted entries count toward the limit until that writer releases them.
    let other_writer = self::writer(state.path(), LIMITS);
    assert!(other_writer.reader().clear() > 10 && !is_cached(other_writer.reader(), 0));
    assert!(
        !(0..50).all(|number| insert(&other_writer, number))
            && other_writer.reader().report().bytes <= LIMITS.bytes_max
    );
    writer.sweep();
    assert!((50..100).all(|number| insert(&other_writer, number)));
}

#[test]
fn concurrent_operations_never_return_wrong_content() {
    let state = tempdir().unwrap();
    let writers = [(); 6].map(|()| writer(state.path(), LIMITS));
    let state = state.path();
    std::thread::scope(|scope| {
        for seed in 0..20 {
            let writers = &writers;
            let reader = reader(state).unwrap();
            let mut random = Rng::with_seed(seed);
            scope.spawn(move || {
                for _ in 0..500 {
                    get_or_insert(&writers[random.usize(..6)], &mut random);
                    (0..9).for_each(|_| _ = is_cached(&reader, random.u64(..KEY_COUNT)));
                }
            });
        }
    });
    let CacheReport { hits, misses, evictions, corrupt, bytes, .. } = writers[0].reader().report();
    println!("{hits} hits, {misses} misses, {evictions} evictions");
    assert!(hits + misses == 100_000 && hits > 1_000 && evictions > 100 && corrupt == 0 && bytes <= LIMITS.bytes_max);
}

#[test]
fn flipped_slot_bit_causes_miss_and_recovers() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    let reader = reader(state.path()).unwrap();
    // Skip bits 64 to 127. They hold the reference bit, which is only an eviction hint and is not checksummed.
    for bit in (0..64).chain(128..SLOT_WORDS * 64) {
        assert!(insert(&writer, 1) && is_cached(&reader, 1));
        reader.segment.0.words()[HEADER_WORDS + bit / 64].fetch_xor(1 << (bit % 64), Relaxed);
        assert!(!is_cached(&reader, 1) && writer.get(&key(1)).is_none(), "bit {bit}");
        writer.sweep();
        assert_eq!(reader.report().bytes, 0, "bit {bit}");
    }
    // Seven words were tested. Flipping either of the two phase bits makes the slot appear empty, so those two cases do
    // not count as corrupt.
    assert_eq!(reader.report().corrupt, 7 * 64 - 2);
}

#[test]
fn detects_every_flipped_bit_in_an_entry() {
    let dir = tempdir().unwrap();
    let owner = MemoryOwner { backend: BACKEND, dir: dir.path().to_owned() };
    let (_, sealed) = Entry::write(&owner, &key(1), 5, LIMITS.ttl, &[content(1)]).unwrap();
    assert!(Entry::parse(&sealed.bytes, 5).is_some() && Entry::parse(&sealed.bytes, 6).is_none());
    for bit in 0..sealed.bytes.len() * 8 {
        let mut corrupt = sealed.bytes.to_vec();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        assert!(
            Entry::parse(&corrupt.into(), 5).is_none() && Entry::parse(&sealed.bytes.slice(..bit / 8), 5).is_none()
        );
    }
}

#[test]
fn writer_that_has_left_stores_nothing() {
    let state = tempdir().unwrap();
    let writer = writer(state.path(), LIMITS);
    assert!(insert(&writer, 1));
    writer.leave();
    assert!(!insert(&writer, 2) && stored_files(state.path()).is_empty());
}

/// Starts a process that inserts entries until it is killed.
fn spawn_writer(state_dir: &Path) -> Child {
    let (_crate, module) = module_path!().split_once("::").unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([&format!("{module}::writers_that_are_killed"), "--nocapture"]).env(STATE_DIR_VARIABLE, state_dir);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    assert_eq!(BufReader::new(child.stderr.take().unwrap()).lines().next().unwrap().unwrap(), "writing");
    child
}

#[test]
fn leftovers_of_the_last_writer_are_never_read_and_are_removed_by_another_cache() {
    let state = tempdir().unwrap();
    let mut child = spawn_writer(state.path());
    let dir = HostDirectory::open_with(state.path(), BACKEND).unwrap();
    remove_leftovers(&dir);
    eventually(|| !reader(state.path()).unwrap().report().entries.is_empty());
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(reader(state.path()).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(!stored_files(state.path()).is_empty());
    let _writer = CacheWriter::join(dir, "other", LIMITS).unwrap();
    assert_eq!(fs::read_dir(state.path().join("host")).unwrap().count(), 1);
}

/// Repeatedly kills a writer process. The child process is this test executable, which runs this same test and acts as
/// the writer when `STATE_DIR_VARIABLE` is set.
#[test]
fn writers_that_are_killed_leak_no_entries() {
    let limits = CacheLimits { bytes_max: 64 << 20, ..LIMITS };
    if let Some(state) = std::env::var_os(STATE_DIR_VARIABLE) {
        // The child's entries expire almost immediately, so it is constantly writing or releasing them.
        let writer = writer(Path::new(&state), CacheLimits { ttl: Duration::from_millis(3), ..limits });
        let mut random = Rng::new();
        eprintln!("writing");
        return (0..100_000).for_each(|_| get_or_insert(&writer, &mut random));
    }
    let state = tempdir().unwrap();
    let mut random = Rng::with_seed(1);
    let survivor = writer(state.path(), limits);
    assert!((0..20).all(|number| insert(&survivor, number)));
    let bytes_before = survivor.reader().report().bytes;
    let files_before = stored_files(state.path()).len();
    let mut children_with_entries = 0;
    for _ in 0..200 {
        let mut child = spawn_writer(state.path());
        (0..random.usize(..200)).for_each(|_| _ = is_cached(survivor.reader(), random.u64(..KEY_COUNT)));
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().code(), None, "the child must not fail before it is killed");
        children_with_entries += usize::from(survivor.reader().report().bytes > bytes_before);
        survivor.sweep();
        assert!(stored_files(state.path()).len() <= files_before + 2, "only an index and its address may remain");
        assert_eq!(survivor.reader().report().bytes, bytes_before);
        assert!((0..20).all(|number| is_cached(survivor.reader(), number)));
    }
    println!("{children_with_entries} of 200 had entries when they were killed");
    assert!(children_with_entries > 0 && fs::read_dir(state.path().join("host")).unwrap().count() <= 2);
}
