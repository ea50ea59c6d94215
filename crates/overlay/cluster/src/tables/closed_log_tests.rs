use overlay_core::row_counts::RowCounts;
use overlay_core::{NodeId, observations};

use super::ancestry::{common_logs, remove_idle_sides};
use super::log_changes::CLOSED_LOGS_MAX;
use super::merges::Content;
use super::tests::{Replica, day, table_write};
use super::*;

fn nodes(ids: &str) -> Vec<NodeId> {
    ids.split_whitespace().map(NodeId::from).collect()
}

fn entry(replica: &Replica) -> &TableEntry {
    replica.catalog.entry("t").unwrap()
}

fn open(replica: &mut Replica, id: u64) {
    replica.commit(|catalog, author| catalog.open_log("t", id, nodes("A B"), author)).unwrap();
}

/// Flushes and closes the log, after reading the copies on `read`. One of them was intact if there is an `end`.
fn close(replica: &mut Replica, read: &str, end: Option<LogPosition>) {
    let log = entry(replica).log.clone().unwrap();
    let partitions = vec![day(2, end.map_or(0, |(_, offset)| offset.into()))];
    let flush = |catalog: &TableCatalog, author: &Author| {
        let write = PartitionWrite { partitions, ..PartitionWrite::new(observations::table()) };
        let mut proposal = catalog.write("t", write, author)?;
        proposal.set_log(None);
        proposal.mark_as_flush(catalog, "t");
        proposal.add_closed_log(ClosedLog::unread(&log).after_reading(&nodes(read), end));
        Ok(proposal)
    };
    replica.commit(flush).unwrap();
}

/// Returns two replicas that have the table `t` with an open log.
fn with_open_log() -> (Replica, Replica) {
    let mut a = Replica::new("A");
    let mut b = Replica::new("B");
    a.add("t", vec![day(1, 1)]).unwrap();
    open(&mut a, 0);
    a.sync(&mut b);
    (a, b)
}

fn kept_on(replica: &Replica, node: &str) -> Vec<u64> {
    replica.catalog.closed_logs_on(&node.into()).collect()
}

#[test]
fn unread_copy_is_kept_across_a_restart_and_a_rename() {
    let (_, mut b) = with_open_log();
    close(&mut b, "B", Some((0, 10)));
    b.commit(|catalog, author| catalog.rename("t", "u", author)).unwrap();
    let b = b.restarted("B", 1);
    assert_eq!((kept_on(&b, "A"), kept_on(&b, "B"), b.catalog.gaps().len()), (vec![0], vec![], 0));
}

#[test]
fn single_further_record_is_ignored_after_an_edit_unless_there_is_a_gap() {
    let needed = |replica: &Replica, offsets: &[u64]| {
        let records: Vec<(LogPosition, u64)> = offsets.iter().map(|offset| ((0, *offset), *offset)).collect();
        entry(replica).closed_logs[0].needed_records(records)
    };
    for (end, kind, expected) in [
        (Some((0, 10)), ChangeKind::Delete, vec![]),
        (Some((0, 10)), ChangeKind::Insert, vec![20, 20]),
        (None, ChangeKind::Delete, vec![10, 20, 20]),
    ] {
        let (_, mut b) = with_open_log();
        close(&mut b, "B", end);
        assert_eq!(needed(&b, &[20]), [20]);
        b.author.kind = Some(kind);
        let edit = PartitionWrite { is_complete: true, ..PartitionWrite::new(observations::table()) };
        b.commit(|catalog, author| catalog.write("t", edit, author)).unwrap();
        assert_eq!(needed(&b, &[10, 20, 20]), expected, "{end:?} {kind}");
        assert_eq!(needed(&b, &[20, 30]), [20, 30]);
    }
}

#[test]
fn undo_of_a_replacement_or_a_removal_restores_the_gap() {
    for (end, is_removal) in [(None, false), (None, true), (Some((0, 10)), false), (Some((0, 10)), true)] {
        let (mut a, _) = with_open_log();
        close(&mut a, "A", end);
        let number = entry(&a).current().unwrap().number;
        if is_removal {
            a.commit(|catalog, author| catalog.remove("t", author)).unwrap();
        } else {
            let write = PartitionWrite { replace: true, ..table_write(vec![day(3, 1)]) };
            a.commit(|catalog, author| catalog.write("t", write, author)).unwrap();
        }
        let mut a = a.restarted("A", 1);
        let latest = a.catalog.latest("t").unwrap();
        assert_eq!((latest.gaps().count(), latest.version_has_gap(number)), (0, end.is_none()));
        assert!(!latest.version_has_gap(1));

        a.commit(|catalog, author| {
            let undo = catalog.find_undo("t", None)?;
            let result = undo.before.clone().map(|before| (before.schema, before.partitions));
            catalog.undo(&undo, result, RowCounts::default(), author)
        })
        .unwrap();
        a.add("t", vec![day(4, 1)]).unwrap();
        assert_eq!(entry(&a).gaps().count(), usize::from(end.is_none()));
    }
}

#[test]
fn gap_outlasts_the_limit_of_closed_logs() {
    for end in [Some((0, 10)), None] {
        let (mut a, _) = with_open_log();
        close(&mut a, "A", None);
        for id in 1..=CLOSED_LOGS_MAX as u64 {
            open(&mut a, id);
            close(&mut a, "A", end);
        }
        let logs = &entry(&a).closed_logs;
        assert_eq!((logs.len(), logs[0].is_gap), (CLOSED_LOGS_MAX, true));
        assert_eq!(logs[0].log.nodes.is_empty(), end.is_none());
    }
}

#[test]
fn oldest_gaps_are_combined_with_their_times_at_the_limit() {
    let (a, _) = with_open_log();
    let log = entry(&a).log.clone().unwrap();
    let mut proposal = Proposal(vec![("t".to_owned(), std::sync::Arc::new(entry(&a).clone()))]);
    for time in 0..=CLOSED_LOGS_MAX as i64 {
        let mut gap = ClosedLog::unread(&log);
        gap.log.id = time as u64;
        gap.lost_s = Some(overlay_core::stats::Bounds { min: time, max: time });
        proposal.add_closed_log(gap);
    }
    let logs = &proposal.0[0].1.closed_logs;
    assert_eq!(logs.len(), CLOSED_LOGS_MAX);
    assert_eq!(logs[0].lost_s.map(|times| [times.min, times.max]), Some([0, 1]));
}

#[test]
fn merge_ends_a_gap_only_if_another_side_has_read_an_intact_copy() {
    for (end, has_later_log) in [(None, false), (Some((0, 10)), false), (Some((0, 10)), true)] {
        let (mut a, mut b) = with_open_log();
        close(&mut b, "B", None);
        close(&mut a, "A B", end);
        if has_later_log {
            open(&mut a, 1);
            close(&mut a, "A B", end);
        }
        let sides = [entry(&a), entry(&b)];
        let merged = a.catalog.resolve(
            "t",
            &sides,
            Some(Content { schema: observations::table(), partitions: Vec::new() }),
            None,
            &a.author,
        );
        assert_eq!(merged.entry("t").unwrap().gaps().count(), usize::from(end.is_none()));
    }
}

#[test]
fn side_is_idle_if_it_has_only_flushed_what_the_writing_side_has_read() {
    let short = Some((0, 10));
    let long = Some((0, 20));
    // The ends of the copies of A and B, the sides that write after their flush, and those that remain.
    for (end_of_a, end_of_b, writers, expected) in [
        (long, short, "A", "A"),
        (long, long, "B", "B"),
        (long, None, "A", "A"),
        (short, long, "A", "A B"),
        (None, long, "A", "A B"),
        (long, short, "A B", "A B"),
        (long, short, "", "A B"),
    ] {
        let (mut a, mut b) = with_open_log();
        for (replica, node, end) in [(&mut a, "A", end_of_a), (&mut b, "B", end_of_b)] {
            close(replica, node, end);
            if writers.contains(node) {
                replica.add("t", vec![day(3, 1)]).unwrap();
            }
        }
        let mut sides = vec![entry(&a), entry(&b)];
        remove_idle_sides(&mut sides);
        let remaining: Vec<NodeId> = sides.iter().map(|side| side.changed_by.clone()).collect();
        assert_eq!(remaining, nodes(expected), "{end_of_a:?} {end_of_b:?} {writers}");
    }
}

#[test]
fn log_is_common_only_if_each_side_has_added_its_rows() {
    let end = (0, 10);
    let common_ends =
        |a: &Replica, b: &Replica| Vec::from_iter(common_logs(&[entry(a), entry(b)]).into_iter().map(|(_, end)| end));
    let read_again = |replica: &mut Replica| {
        let next = entry(replica).closed_logs[0].after_reading(&nodes("A B"), Some(end));
        replica.commit(|catalog, author| catalog.update_closed_log("t", &next, author)).unwrap();
    };

    // Both sides read the same copies.
    let (mut a, mut b) = with_open_log();
    close(&mut a, "B", Some(end));
    close(&mut b, "B", Some(end));
    assert_eq!(common_ends(&a, &b), [end]);

    // The log is closed before the split, with its rows or with a gap.
    for (first_end, expected) in [(Some(end), vec![]), (None, vec![end])] {
        let (mut a, mut b) = with_open_log();
        close(&mut a, "A", first_end);
        a.sync(&mut b);
        read_again(&mut a);
        assert_eq!(common_ends(&a, &b), []);
        read_again(&mut b);
        assert_eq!(common_ends(&a, &b), expected, "{first_end:?}");
    }
}

/// A renamed table starts a new clock, which lacks the change that closed the log.
#[test]
fn log_from_before_a_rename_is_not_common() {
    let (mut a, mut b) = with_open_log();
    close(&mut a, "A", Some((0, 10)));
    a.sync(&mut b);
    b.commit(|catalog, author| catalog.rename("t", "u", author)).unwrap();
    a.sync(&mut b);
    a.add("u", vec![day(3, 1)]).unwrap();
    let sides = [&a, &b].map(|replica| replica.catalog.entry("u").unwrap());
    assert_eq!([common_logs(&sides), common_logs(&sides[1..])], [[], []]);
}

#[test]
fn settling_a_log_that_both_sides_have_flushed_does_not_overrule_a_removal() {
    let (mut a, mut b) = with_open_log();
    close(&mut a, "A", Some((0, 10)));
    close(&mut b, "B", Some((0, 10)));
    a.sync(&mut b);
    let settled = entry(&a).closed_logs[0].after_reading(&nodes("A B"), Some((0, 10)));
    a.commit(|catalog, author| catalog.update_closed_log("t", &settled, author)).unwrap();
    b.commit(|catalog, author| catalog.remove("t", author)).unwrap();
    let mut sides = vec![entry(&a), &b.catalog.entries("t")[0]];
    remove_idle_sides(&mut sides);
    assert_eq!(Vec::from_iter(sides.iter().map(|side| side.changed_by.clone())), nodes("B"));
}

/// The writer gives up a record whose append failed. B has recovered it, and may yet acknowledge its repetition.
#[test]
fn side_is_not_idle_if_it_has_a_record_that_the_writer_gave_up() {
    let many = CLOSED_LOGS_MAX as u64;
    for (offset_of_b, later_logs, expected) in [(10, 0, 1), (20, 0, 2), (10, many, 1), (20, many, 2)] {
        let (mut a, mut b) = with_open_log();
        close(&mut a, "A B", Some((0, 10)));
        close(&mut b, "B", Some((0, offset_of_b)));
        a.add("t", vec![day(3, 1)]).unwrap();
        for id in 1..=later_logs {
            open(&mut a, id);
            close(&mut a, "A B", Some((0, 10)));
        }
        let mut sides = vec![entry(&a), entry(&b)];
        remove_idle_sides(&mut sides);
        assert_eq!(sides.len(), expected, "{offset_of_b} {later_logs}");
    }
}

#[test]
fn settled_logs_are_the_first_to_be_forgotten() {
    let (mut a, _) = with_open_log();
    close(&mut a, "A", Some((0, 10)));
    let last = CLOSED_LOGS_MAX as u64;
    for id in 1..=last {
        open(&mut a, id);
        close(&mut a, "A B", Some((0, 10)));
    }
    assert_eq!((entry(&a).closed_logs.len(), kept_on(&a, "B")), (CLOSED_LOGS_MAX, vec![0]));

    let mut proposal = Proposal(vec![("t".to_owned(), std::sync::Arc::new(entry(&a).clone()))]);
    proposal.forget_ancestors();
    let ids: Vec<u64> = proposal.0[0].1.closed_logs.iter().map(|closed| closed.log.id).collect();
    assert_eq!(ids, [0, last]);
}
