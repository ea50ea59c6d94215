//! Power that is lost between any two changes to files, and disks that are full: what was there is there, or what was to
//! come is, and nothing between.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use overlay_core::PartitionId;
use overlay_ingest::disk::FileChange;
use overlay_ingest::progress::Silent;
use overlay_ingest::run::run_on;
use overlay_ingest::{Cache, Copies, Disk, Error, Manifest, PartitionCopy};

use crate::tree::{Tree, row};

/// A disk that lets so many changes through and then none, and whether it came to that.
fn dying_after(changes: usize) -> (Disk, Arc<AtomicUsize>) {
    let refused = Arc::new(AtomicUsize::new(0));
    let (left, count) = (AtomicUsize::new(changes), Arc::clone(&refused));
    let disk = Disk::gated(move |_, _| {
        let lives = left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        lives.map(drop).map_err(|_| {
            count.fetch_add(1, Ordering::SeqCst);
            io::Error::other("the power is gone")
        })
    });
    (disk, refused)
}

/// Does it again and again, each time with one change more before the power is lost, until it is done. Gives how often
/// that was.
fn at_every_change(mut attempt: impl FnMut(&Disk, &str)) -> usize {
    for changes in 0.. {
        let (disk, refused) = dying_after(changes);
        attempt(&disk, &format!("after {changes} changes"));
        if refused.load(Ordering::SeqCst) == 0 {
            return changes;
        }
    }
    unreachable!("it ends when nothing is refused")
}

/// The cache's manifest, if there is one; every partition of it is whole.
fn whole(cache: &Path, when: &str) -> Option<Manifest> {
    match Cache::open(cache) {
        Ok(cache) => {
            for entry in &cache.manifest().partitions {
                cache.load(entry).unwrap_or_else(|error| panic!("{when}: {error}"));
            }
            Some(cache.manifest().clone())
        }
        Err(Error::NoCache(_)) => None,
        Err(error) => panic!("{when}: {error}"),
    }
}

#[test]
fn a_cache_is_the_old_or_the_new_one() {
    let tree = Tree::generated(3, 15);
    let first = tree.root().join("data/20200810/20200810-01.csv");
    let text = fs::read(&first).unwrap();
    let ingest = |disk: &Disk| run_on(disk, &tree.dataset(), &tree.options(), &Silent);
    // From nothing; one day changed, and gone; back again, with rejected rows.
    let mut points = 0;
    for text in [text.clone(), row("a").into(), [b"bad\n".as_slice(), &text].concat()] {
        let old = whole(&tree.cache(), "before");
        fs::write(&first, text).unwrap();
        let mut new = Vec::new();
        points += at_every_change(|disk, when| {
            let done = ingest(disk);
            let found = whole(&tree.cache(), when);
            match done {
                Ok(outcome) => assert_eq!(found, Some(outcome.manifest), "{when}"),
                Err(_) if found == old => {}
                Err(_) => new.extend(found),
            }
        });
        let now = tree.run();
        assert!(!now.committed && new.iter().all(|found| *found == now.manifest));
        assert!(!tree.cache_files().iter().any(|name| name.contains(".tmp")), "{:?}", tree.cache_files());
    }
    println!("{points} points");
    assert!(points > 30, "{points}");
}

#[test]
fn a_copy_is_there_or_not() {
    let tree = Tree::generated(1, 15);
    tree.run();
    let cache = Cache::open(tree.cache()).unwrap();
    let copy = PartitionCopy::of_cache(&cache, &cache.manifest().partitions[0]).unwrap();
    let (id, folder) = (copy.id(), tree.folder.path().join("copies"));
    let open = |disk: &Disk| {
        Copies::open(&folder, disk).map(|(copies, unusable)| {
            assert!(unusable.is_empty(), "{unusable:?}");
            copies
        })
    };
    let healthy = || open(&Disk::default()).unwrap();
    let damage = || {
        let entry = copy.head().entry().clone();
        fs::write(folder.join(id.to_string()).join(entry.file), "damaged").unwrap();
    };
    type Work<'a> = &'a dyn Fn(&Copies) -> Result<(), Error>;
    let keep: Work = &|copies| copies.keep(&copy);
    let set_aside: Work = &|copies| copies.set_aside(&id);
    let give_up: Work = &|copies| copies.remove(&id);
    let mut points = 0;
    // What was there, what is done, and whether a whole copy is there then.
    for (name, before, work, is_kept) in [
        ("kept", None, keep, true),
        ("kept in the place of a damaged one", Some(true), keep, true),
        ("set aside", Some(true), set_aside, false),
        ("given up", Some(false), give_up, false),
    ] {
        points += at_every_change(|disk, when| {
            let _ = fs::remove_dir_all(&folder);
            if let Some(is_damaged) = before {
                healthy().keep(&copy).unwrap();
                if is_damaged {
                    damage();
                }
            }
            let done = open(disk).and_then(|copies| work(&copies));
            let (copies, is_there) = (healthy(), |copies: &Copies, id: &PartitionId| copies.ids().contains(id));
            match copies.verify(&id) {
                Ok(bytes) => assert_eq!(bytes > 0, is_there(&copies, &id), "{name}, {when}"),
                Err(_) => assert_eq!(before, Some(true), "{name}, {when}: only what was damaged may be"),
            }
            if done.is_ok() {
                assert_eq!(is_there(&copies, &id), is_kept, "{name}, {when}");
            }
            // Whatever was left is in nobody's way.
            copies.keep(&copy).unwrap();
            assert!(copies.verify(&id).unwrap() > 0 && !copies.is_damaged(&id), "{name}, {when}");
        });
    }
    println!("{points} points");
    assert!(points > 20, "{points}");
}

#[test]
fn a_full_disk_is_said_and_costs_nothing() {
    let tree = Tree::generated(2, 15);
    let old = tree.run().manifest;
    fs::write(tree.root().join("data/20200810/20200810-01.csv"), row("a")).unwrap();
    let full = Disk::gated(|change, _| match change {
        FileChange::Write | FileChange::CreateFolder => Err(ErrorKind::StorageFull.into()),
        _ => Ok(()),
    });
    let error = run_on(&full, &tree.dataset(), &tree.options(), &Silent).unwrap_err();
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains("no storage space"), "{error}: {cause}");
    assert_eq!(whole(&tree.cache(), "afterwards"), Some(old));
}
