use std::collections::BTreeMap;

use fastrand::Rng;
use overlay_core::observations;
use overlay_core::row_counts::RowCounts;

use super::history::CHANGES_MAX;
use super::tests::{Replica, day, format_partitions, table_write};
use super::version::PARTITIONS_MAX;
use super::*;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

fn history<'a>(replica: &'a Replica, name: &str) -> &'a History {
    &replica.catalog.latest(name).unwrap().history
}

/// Returns the number of changes, and the reason why there are no more.
fn extent(replica: &Replica, name: &str) -> (usize, Option<TruncationReason>) {
    let History { changes, truncation } = history(replica, name);
    (changes.len(), truncation.map(|truncation| truncation.reason))
}

/// Commits a live change to the table `t` that counts one updated row.
fn flush(replica: &mut Replica, partition: TablePartition, unix_ms: u64) {
    replica.author.kind = Some(ChangeKind::Live);
    replica.author.unix_ms = unix_ms;
    let written = RowCounts { updated: 1, ..RowCounts::default() };
    let write = PartitionWrite { written, ..table_write(vec![partition]) };
    replica.commit(|catalog, author| catalog.write("t", write, author)).unwrap();
}

/// The model keeps a copy of every version. A partition's digest stands for its rows, and compaction adds 2^64 to it.
#[test]
fn earlier_versions_keep_their_rows() {
    let rows = |version: &TableVersion| {
        Vec::from_iter(version.partitions.iter().map(|it| (it.metadata.id.date, it.metadata.id.digest as u64)))
    };
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let mut a = Replica::new("A");
        let mut model = BTreeMap::new();
        for step in 1..60 {
            let current = a.catalog.get("t").unwrap().and_then(TableEntry::current).cloned();
            let write = table_write(vec![day(random.i64(1..6), random.u128(..4))]);
            a.author.kind = random.bool().then_some(ChangeKind::Live);
            a.author.unix_ms = step * seed * 10_000;
            match (random.u8(..10), current) {
                (0, Some(_)) => {
                    a.author.kind = None;
                    a.commit(|catalog, author| catalog.remove("t", author)).unwrap();
                }
                (1..=3, Some(current)) => {
                    let inputs: Vec<_> = current.partitions.into_iter().filter(|_| random.bool()).collect();
                    let mut outputs = inputs.clone();
                    outputs.iter_mut().for_each(|output| output.metadata.id.digest += 1 << 64);
                    let job = CompactionJob { table: "t".into(), schema: current.schema, inputs };
                    let proposal = a.catalog.compact(&job, &outputs, &a.author).unwrap().unwrap();
                    a.replace_catalog(a.catalog.with_committed(&proposal));
                }
                (4, _) => a = a.restarted("A", step),
                (choice, _) => {
                    let write = PartitionWrite { replace: choice == 5, ..write };
                    a.commit(|catalog, author| catalog.write("t", write, author)).unwrap();
                }
            }
            let Some(entry) = a.catalog.latest("t") else { continue };
            if let Some(current) = entry.current() {
                model.entry(current.number).or_insert_with(|| rows(current));
            }
            for change in entry.history.changes.iter().filter(|change| change.rows.is_some()) {
                let version = entry.version_numbered(change.version).unwrap();
                assert_eq!(rows(&version), model[&change.version], "seed {seed}, step {step}");
            }
            for pair in entry.history.changes.windows(2) {
                let is_live = pair.iter().all(|change| change.kind == ChangeKind::Live);
                assert!(!is_live || pair[1].ended_at - pair[0].started_at > 10 * MINUTE_MS, "seed {seed}");
            }
        }
    }
}

#[test]
fn a_feed_displaces_its_oldest_changes() {
    let mut a = Replica::new("A");
    for digest in 0..=CHANGES_MAX as u128 {
        assert!(digest == 0 || extent(&a, "t") == (digest as usize, None));
        a.add("t", vec![day(1, digest)]).unwrap();
    }
    assert_eq!(extent(&a, "t"), (CHANGES_MAX, Some(TruncationReason::Limit)));

    let large = |digest| {
        let mut partition = day(1, digest);
        partition.metadata.csv_bytes = 4 << 30;
        partition
    };
    for digest in 0..7 {
        a.add("large", vec![large(digest)]).unwrap();
    }
    assert_eq!(extent(&a, "large"), (4, Some(TruncationReason::Limit)));
}

#[test]
fn the_longest_history_makes_room_for_a_write_to_another_table() {
    let days = |count: usize, digest| (0..count as i64).map(|n| day(n, digest)).collect();
    let mut a = Replica::new("A");
    for digest in 0..2 {
        a.add("quiet", days(1, digest)).unwrap();
    }
    for digest in 0..4 {
        a.add("feed", days(PARTITIONS_MAX / 2 - 1, digest)).unwrap();
    }
    a.add("new", days(2, 0)).unwrap();
    assert_eq!(extent(&a, "feed"), (4, None));
    a.add("new", days(3, 0)).unwrap();
    let a = a.restarted("A", 1);
    assert_eq!([extent(&a, "feed"), extent(&a, "quiet")], [(2, Some(TruncationReason::Limit)), (2, None)]);
}

#[test]
fn a_week_of_flushes_has_the_stated_precision() {
    const FLUSH_MS: u64 = 10 * MINUTE_MS;
    const FLUSHES: u64 = 7 * DAY_MS / FLUSH_MS;
    let mut a = Replica::new("A");
    for number in 1..=FLUSHES {
        let end_ms = (number + 1) * FLUSH_MS;
        a.author.arrival_ms = Some((number * FLUSH_MS, end_ms - 1));
        flush(&mut a, day(1, number.into()), end_ms);
        assert!(extent(&a, "t").0 <= 45);
    }
    let now_ms = a.author.unix_ms;
    let a = a.restarted("A", 1);
    let entry = a.catalog.latest("t").unwrap();
    assert_eq!(entry.history.changes.iter().map(|change| change.updated).sum::<u64>(), FLUSHES);
    for number in 1..=FLUSHES {
        let unix_ms = (number + 1) * FLUSH_MS - 2;
        let position = entry.position_at(unix_ms).unwrap();
        let since_ms = position.inexact_since.unwrap();
        assert!(unix_ms - since_ms <= ((now_ms - unix_ms) / 4).clamp(FLUSH_MS, DAY_MS), "flush {number}");
        let digest = entry.version_before(position.index).map_or(0, |it| it.partitions[0].metadata.id.digest);
        assert_eq!(digest, u128::from(since_ms / FLUSH_MS - 1), "flush {number}");
    }
    for change in &entry.history.changes {
        assert_eq!(entry.position_at(change.ended_at).unwrap().inexact_since, None);
    }
}

#[test]
fn live_changes_are_joined_up_to_a_day() {
    let mut a = Replica::new("A");
    for hour in 0..50_u64 {
        flush(&mut a, day(1, hour.into()), hour * 60 * MINUTE_MS);
    }
    flush(&mut a, day(1, 50), 30 * DAY_MS);
    let changes = &history(&a, "t").changes;
    assert!(changes.iter().all(|change| change.ended_at - change.started_at <= DAY_MS));
    assert!(changes.windows(2).all(|pair| pair[1].ended_at - pair[0].started_at > DAY_MS));
}

#[test]
fn live_versions_leave_room_for_the_changes_of_users() {
    let large = |digest| {
        let mut partition = day(1, digest);
        partition.metadata.csv_bytes = 1 << 30;
        partition
    };
    let mut a = Replica::new("A");
    a.add("t", vec![large(0)]).unwrap();
    for number in 1..=20_u64 {
        flush(&mut a, large(number.into()), number * 11 * MINUTE_MS);
    }
    assert_eq!(extent(&a, "t"), (5, None), "four versions take half of the 8 GiB");

    for (other_partitions, changes) in [(PARTITIONS_MAX - 3, 3), (PARTITIONS_MAX - 2, 2)] {
        let mut a = Replica::new("A");
        a.add("other", (0..other_partitions as i64).map(|n| day(n, 0)).collect()).unwrap();
        a.add("t", vec![day(1, 1)]).unwrap();
        for number in 2..5_u64 {
            flush(&mut a, day(1, number.into()), number * 11 * MINUTE_MS);
        }
        assert_eq!(extent(&a, "t"), (changes, None));
    }
}

#[test]
fn an_undone_live_change_is_not_joined() {
    let mut a = Replica::new("A");
    for number in 1..=3_i64 {
        flush(&mut a, day(number, 1), number.cast_unsigned() * 11 * MINUTE_MS);
    }
    a.author.kind = None;
    a.author.unix_ms = DAY_MS;
    let result = Some((observations::table(), vec![day(1, 1), day(3, 1)]));
    a.commit(|catalog, author| catalog.undo(&catalog.find_undo("t", Some(2))?, result, RowCounts::default(), author))
        .unwrap();
    assert_eq!(Vec::from_iter(history(&a, "t").changes.iter().map(|change| change.version)), [1, 2, 3, 4]);
}

#[test]
fn renaming_keeps_the_history_of_a_removed_table() {
    let mut a = Replica::new("A");
    a.add("t", vec![day(1, 1)]).unwrap();
    a.add("new", vec![day(2, 2)]).unwrap();
    a.commit(|catalog, author| catalog.remove("t", author)).unwrap();
    a.commit(|catalog, author| catalog.rename("new", "t", author)).unwrap();
    let version = |name, number| a.catalog.latest(name).unwrap().version_numbered(number).unwrap().partitions;
    let versions = [version("t", 1), version("t", 3), version("new", 1)];
    assert_eq!(versions.each_ref().map(format_partitions), ["1:1", "2:2", "2:2"]);
}

#[test]
fn full_disks_displace_only_history_that_frees_space() {
    fn replace(replica: &mut Replica, name: &str, digests: &[u128]) {
        for digest in digests {
            let write = PartitionWrite { replace: true, ..table_write(vec![day(1, *digest)]) };
            replica.commit(|catalog, author| catalog.write(name, write, author)).unwrap();
        }
    }
    // A partition's digest stands for the size of its file, in KiB.
    let file_bytes = |partition: &TablePartition| (partition.metadata.id.digest as u64) << 10;
    let mut a = Replica::new("A");
    replace(&mut a, "small", &[5, 1]);
    replace(&mut a, "t", &[900, 250, 900]);
    assert_eq!(a.catalog.history_to_displace(file_bytes), None, "the large file is current again");
    replace(&mut a, "small", &[2]);
    assert_eq!(a.catalog.history_to_displace(file_bytes), Some(("t", 3)));
    replace(&mut a, "t", &[800, 3]);
    assert_eq!(a.catalog.history_to_displace(file_bytes), Some(("t", 4)), "the newest change is kept");
}
