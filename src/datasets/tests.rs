use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use overlay_ingest::{PartitionId, PartitionStats};

use super::*;
use crate::datasets::Causality;
use crate::routing::KnownPartition;

const KEPT: usize = 2;

fn day(day: u64, digest: u128) -> DatasetPartition {
    let id = PartitionId { date: format!("202008{:02}", 1 + day % 30).parse().unwrap(), digest };
    let stats = Some(PartitionStats::of_rows(day + 10));
    DatasetPartition { known: KnownPartition { id, dataset: Default::default(), csv_bytes: 99, stats }, team: None }
}

fn at(node: &NodeId, unix_ms: u64) -> Author<'_> {
    Author { node, unix_ms }
}

fn tags(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// `fire 1..2 fire@1 1` for each table its days.
fn show(catalog: &DatasetCatalog) -> String {
    let days = |version: &DatasetVersion| {
        let days =
            version.partitions.iter().map(|day| format!("{}:{}", day.known.id.date.ymd().2, day.known.id.digest));
        days.collect::<Vec<_>>().join(" ")
    };
    let tables = catalog.tables().into_iter().map(|(name, version)| format!("{name} [{}]", days(version)));
    tables.collect::<Vec<_>>().join(" ")
}

#[test]
fn days_are_added_replaced_and_removed_and_the_version_before_stays() {
    let (mut catalog, a) = (DatasetCatalog::default(), NodeId::from("A"));
    let none = BTreeSet::new();
    let add = |catalog: &mut DatasetCatalog, days: Vec<DatasetPartition>, replace| {
        catalog.add("fire", days, &tags("smoke"), replace, KEPT, at(&a, 7)).unwrap()
    };
    let first = add(&mut catalog, vec![day(0, 1), day(1, 1)], false);
    assert_eq!((first.version, first.days_added, first.rows_before, first.rows), (1, 2, 0, 21));
    assert!(add(&mut catalog, vec![day(1, 1)], false).is_unchanged());
    assert_eq!(show(&catalog), "fire [1:1 2:1]");
    let second = add(&mut catalog, vec![day(1, 2), day(2, 1)], false);
    assert_eq!((second.version, second.days_added, second.days_replaced, second.days), (2, 1, 1, 3));
    assert_eq!(show(&catalog), "fire [1:1 2:2 3:1] fire@1 [1:1 2:1]");
    let third = add(&mut catalog, vec![day(2, 1)], true);
    assert_eq!((third.version, third.days_added, third.days_removed, third.rows), (3, 0, 2, 12));
    assert_eq!(show(&catalog), "fire [3:1] fire@2 [1:1 2:2 3:1]");

    catalog.tag("fire", &tags("west 2020"), &tags("smoke"), at(&a, 8)).unwrap();
    assert_eq!(catalog.existing("fire").unwrap().tags, tags("west 2020"));
    catalog.rename("fire", "smoke", at(&a, 9)).unwrap();
    assert_eq!(show(&catalog), "smoke [3:1] smoke@2 [1:1 2:2 3:1]");
    assert_eq!(catalog.rename("fire", "x", at(&a, 9)), Err(DatasetFault::Unknown("fire".into())));
    assert_eq!(catalog.resolve("smoke", None, at(&a, 9)), Err(DatasetFault::Settled("smoke".into())));
    catalog.remove("smoke", at(&a, 10)).unwrap();
    assert_eq!((show(&catalog), catalog.iter().count()), (String::new(), 2), "both left a trace");
    assert!(catalog.tag("smoke", &tags("x"), &none, at(&a, 11)).is_err());
}

/// Two nodes that knew nothing of each other.
fn split(change: impl Fn(&mut DatasetCatalog, &NodeId)) -> DatasetCatalog {
    let (a, d) = (NodeId::from("A"), NodeId::from("D"));
    let mut one = DatasetCatalog::default();
    one.add("fire", vec![day(0, 1)], &tags(""), false, KEPT, at(&a, 1)).unwrap();
    let mut other = one.clone();
    change(&mut one, &a);
    change(&mut other, &d);
    for (name, entry) in other.lacked_by(&one.clocks()) {
        assert!(one.merge(&name, entry));
    }
    assert!(other.lacked_by(&one.clocks()).is_empty());
    one
}

#[test]
fn changes_of_two_sides_stay_until_somebody_decides() {
    let a = NodeId::from("A");
    let catalog = split(|catalog, by| {
        let of_side = u64::from(by.as_str() == "D") + 1;
        catalog.add("fire", vec![day(of_side, 1)], &tags(by.as_str()), false, KEPT, at(by, 2)).unwrap();
    });
    assert_eq!(show(&catalog), "fire@A [1:1 2:1] fire@D [1:1 3:1]");
    let refused = catalog.clone().add("fire", vec![day(4, 1)], &tags(""), false, KEPT, at(&a, 3));
    assert_eq!(refused, Err(DatasetFault::Conflict { name: "fire".into(), by: "A, D".into() }));
    let mut all = catalog.clone();
    all.resolve("fire", None, at(&a, 3)).unwrap();
    assert_eq!((show(&all), &all.existing("fire").unwrap().tags), ("fire [1:1 2:1 3:1]".into(), &tags("A D")));
    let mut one = catalog.clone();
    assert!(matches!(one.resolve("fire", Some(&"C".into()), at(&a, 3)), Err(DatasetFault::NotBy { .. })));
    one.resolve("fire", Some(&"D".into()), at(&a, 3)).unwrap();
    assert_eq!(show(&one), "fire [1:1 3:1]");

    let mut contradicting = split(|catalog, by| {
        let digest = u128::from(by.as_str() == "D") + 2;
        catalog.add("fire", vec![day(5, digest)], &tags(""), false, KEPT, at(by, 2)).unwrap();
    });
    let refused = contradicting.resolve("fire", None, at(&a, 3)).unwrap_err();
    assert!(refused.to_string().ends_with("different rows for 20200806; say whose stays, of A, D"), "{refused}");
    // The same on both sides is no conflict.
    let same = split(|catalog, by| catalog.remove("fire", at(by, 2)).unwrap());
    assert_eq!((same.0["fire"].len(), same.present().len(), show(&same)), (2, 0, String::new()));
    let mut again = same.clone();
    again.add("fire", vec![day(7, 1)], &tags(""), false, KEPT, at(&a, 3)).unwrap();
    assert_eq!((again.0["fire"].len(), show(&again)), (1, "fire [8:1]".into()));
    let same = split(|catalog, by| drop(catalog.add("fire", vec![day(5, 2)], &tags(""), false, KEPT, at(by, 2))));
    assert_eq!((same.present().len(), show(&same)), (1, "fire [1:1 6:2] fire@1 [1:1]".into()));
    let removed = split(|catalog, by| match by.as_str() {
        "A" => catalog.remove("fire", at(by, 2)).unwrap(),
        _ => catalog.tag("fire", &tags("kept"), &tags(""), at(by, 2)).unwrap(),
    });
    assert_eq!(show(&removed), "fire@D [1:1]");
}

#[test]
fn clocks_are_as_sets_of_changes() {
    let mut random = Rng::with_seed(11);
    let mut found = BTreeMap::<String, u32>::new();
    for _ in 0..10_000 {
        let mut side = || {
            let counts = ["A", "B", "C"].map(|node| (NodeId::from(node), random.u64(0..3)));
            let changes: BTreeSet<(NodeId, u64)> =
                counts.iter().flat_map(|(node, count)| (1..=*count).map(|n| (node.clone(), n))).collect();
            let counts = counts.into_iter().filter(|(_, count)| *count > 0).collect();
            (VersionVector::from_counts(counts), changes)
        };
        let ((one, of_one), (other, of_other)) = (side(), side());
        let expected = match (of_one.is_subset(&of_other), of_other.is_subset(&of_one)) {
            (true, true) => Causality::Equal,
            (true, false) => Causality::Before,
            (false, true) => Causality::After,
            (false, false) => Causality::Concurrent,
        };
        assert_eq!(one.compare(&other), expected, "{one:?} {other:?}");
        *found.entry(format!("{expected:?}")).or_default() += 1;
        let (mut there, mut back) = (one.clone(), other.clone());
        there.merge(&other);
        back.merge(&one);
        let all: BTreeSet<_> = of_one.union(&of_other).collect();
        let merged: u64 = there.counts().values().sum();
        assert_eq!((&there, merged), (&back, all.len() as u64));
    }
    assert!(found.len() == 4 && found.values().all(|count| *count > 100), "{found:?}");
}

/// A change as an onlooker sees it who knows everything.
#[derive(Clone)]
struct Event {
    /// The changes that its author knew of.
    past: BTreeSet<usize>,
    left: DatasetEntry,
}

/// A node with its catalog, and what the onlooker and a store of the last writer would have.
#[derive(Clone, Default)]
struct Replica {
    catalog: DatasetCatalog,
    /// By name the changes that no other one has seen.
    newest: BTreeMap<String, BTreeSet<usize>>,
    /// By name the change with the latest time.
    last_written: BTreeMap<String, (u64, usize)>,
}

impl Replica {
    fn takes(&mut self, other: &Replica, events: &[Event]) {
        for (name, entry) in other.catalog.lacked_by(&self.catalog.clocks()) {
            self.catalog.merge(&name, entry);
        }
        for (name, changes) in &other.newest {
            let newest = self.newest.entry(name.clone()).or_default();
            newest.extend(changes);
            let all = newest.clone();
            newest.retain(|event| !all.iter().any(|other| other != event && events[*other].past.contains(event)));
        }
        for (name, written) in &other.last_written {
            let last = self.last_written.entry(name.clone()).or_insert(*written);
            *last = (*last).max(*written);
        }
    }
}

/// Changes on all sides of splits, exchanges that are late, lost half-way or doubled, and nodes that start again: in the
/// end all know the same, and every change that no later one has seen.
#[test]
fn nothing_that_was_acknowledged_is_lost() {
    let nodes = ["A", "B", "C", "D"].map(NodeId::from);
    let (mut changes, mut conflicts, mut lost_by_last_writer) = (0, 0, 0);
    for seed in 0..500 {
        let mut random = Rng::with_seed(seed);
        let mut replicas = vec![Replica::default(); nodes.len()];
        let mut late: Vec<(usize, Replica)> = Vec::new();
        let mut events: Vec<Event> = Vec::new();
        let mut sides = [0; 4];
        for step in 0..120u64 {
            match random.u32(0..10) {
                0 => sides = [0; 4].map(|_| random.usize(0..2)),
                1..=3 => {
                    let place = random.usize(0..nodes.len());
                    let name = *random.choice(&["fire", "smoke"]).unwrap();
                    // Clocks differ by up to a few steps.
                    let by = at(&nodes[place], 1000 + step + random.u64(0..8));
                    let catalog = &mut replicas[place].catalog;
                    let id = events.len();
                    let changed = match random.u32(0..6) {
                        0 => catalog.remove(name, by),
                        1 => catalog.tag(name, &tags(&format!("t{}", id % 9)), &tags("t1 t2 t3"), by),
                        2 => catalog.resolve(name, None, by).or_else(|_| {
                            let one =
                                catalog.iter().find(|(of, _)| *of == name).map(|(_, all)| all[0].changed_by.clone());
                            catalog.resolve(name, one.as_ref(), by)
                        }),
                        _ => {
                            let days = vec![day(random.u64(0..9), id as u128)];
                            catalog.add(name, days, &tags(""), random.bool(), KEPT, by).map(drop)
                        }
                    };
                    if changed.is_ok() {
                        let newest = replicas[place].newest.entry(name.to_owned()).or_default();
                        let before = newest.iter().flat_map(|event| events[*event].past.iter().chain([event]));
                        let past = before.copied().collect();
                        *newest = BTreeSet::from([id]);
                        let left = replicas[place].catalog.0[name][0].clone();
                        events.push(Event { past, left });
                        replicas[place].last_written.insert(name.to_owned(), (by.unix_ms, id));
                    }
                }
                4 => {
                    // As its disk has it.
                    let place = random.usize(0..nodes.len());
                    let text = serde_json::to_vec(&replicas[place].catalog).unwrap();
                    replicas[place].catalog = serde_json::from_slice(&text).unwrap();
                }
                5 if !late.is_empty() => {
                    let (to, message) = late.swap_remove(random.usize(0..late.len()));
                    replicas[to].takes(&message, &events);
                }
                _ => {
                    let (from, to) = (random.usize(0..nodes.len()), random.usize(0..nodes.len()));
                    let message = replicas[from].clone();
                    if random.u32(0..4) == 0 {
                        late.push((to, message.clone()));
                    }
                    if sides[from] == sides[to] {
                        replicas[to].takes(&message, &events);
                    }
                }
            }
        }
        // The split is over; a ring of links is enough.
        for _ in 0..nodes.len() {
            for place in 0..nodes.len() {
                let next = replicas[(place + 1) % nodes.len()].clone();
                replicas[place].takes(&next, &events);
            }
        }
        for replica in &replicas {
            assert_eq!(replica.catalog, replicas[0].catalog, "seed {seed}: all know the same");
            assert_eq!(replica.catalog.digest(), replicas[0].catalog.digest());
        }
        for (name, newest) in &replicas[0].newest {
            let mut expected: Vec<&DatasetEntry> = newest.iter().map(|event| &events[*event].left).collect();
            expected.sort_by(|one, other| (&one.changed_by, &one.clock).cmp(&(&other.changed_by, &other.clock)));
            let entries: Vec<&DatasetEntry> = replicas[0].catalog.0[name].iter().collect();
            assert_eq!(entries, expected, "seed {seed}, {name}");
            conflicts += usize::from(newest.len() > 1);
            let last = replicas[0].last_written[name].1;
            lost_by_last_writer += newest.iter().filter(|event| **event != last).count();
        }
        changes += events.len();
    }
    println!(
        "500 seeds: {changes} changes, {conflicts} conflicts to be seen in the end, 0 changes lost; the last writer \
         winning would have lost {lost_by_last_writer}"
    );
    assert!(changes > 5_000 && lost_by_last_writer > 50, "the play has splits in it");
}

#[test]
fn what_was_removed_longest_ago_is_forgotten_first() {
    let (mut catalog, a) = (DatasetCatalog::default(), NodeId::from("A"));
    let entry = |unix_ms| {
        let mut clock = VersionVector::default();
        clock.advance(&a, unix_ms);
        DatasetEntry { clock, changed_by: a.clone(), changed_at: unix_ms, tags: tags(""), versions: Vec::new() }
    };
    for n in 0..TOMBSTONES_MAX as u64 + 5 {
        catalog.0.insert(format!("d{n}"), vec![entry(n)]);
    }
    catalog.merge("newest", entry(1 << 40));
    assert_eq!(catalog.iter().count(), TOMBSTONES_MAX);
    assert!(!catalog.0.contains_key("d5") && catalog.0.contains_key("d6") && catalog.0.contains_key("newest"));
}

/// A week of days, of which the last is sent anew every hour, and a data set for trying that comes and goes; by Leaders
/// in turn.
#[test]
fn a_month_of_hourly_changes_leaves_the_catalog_as_large_as_it_was() {
    let (mut catalog, leaders) = (DatasetCatalog::default(), ["A", "B", "E"].map(NodeId::from));
    let mut bytes = Vec::new();
    for hour in 0..30 * 24 {
        let by = at(&leaders[hour as usize % 3], 1_600_000_000_000 + hour * 3_600_000);
        let week = (0..7).map(|past| day(hour / 24 + past, if past == 6 { hour.into() } else { 0 }));
        catalog.add("live", week.collect(), &tags("smoke"), true, KEPT, by).unwrap();
        catalog.add("trial", vec![day(0, 1)], &tags(""), false, KEPT, by).unwrap();
        catalog.remove("trial", by).unwrap();
        bytes.push(serde_json::to_vec(&catalog).unwrap().len());
    }
    let (after_a_day, most) = (bytes[24], bytes.iter().max().unwrap());
    println!("{after_a_day} bytes after a day, at most {most}");
    assert!(*most <= after_a_day + 16, "{after_a_day} and {most}");
}
