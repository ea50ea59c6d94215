//! Merged partitions, compared with parsing the union of their rows.

use std::collections::BTreeMap;
use std::fs;

use overlay_core::row_counts::RowCounts;
use overlay_ingest::{Dataset, encode_date};
use overlay_storage::PartitionReplica;
use overlay_storage::upsert::{Upsert, Upserted};

/// Maps (parameter, site, hour) to a concentration.
type Readings = BTreeMap<(&'static str, u8, u8), i16>;

/// Parses the readings from CSV text, which is the oracle for a merged partition.
fn parse_readings(readings: &Readings) -> PartitionReplica {
    let root = tempfile::tempdir().unwrap();
    let day = root.path().join("data/20200810");
    fs::create_dir_all(&day).unwrap();
    let line = |((parameter, site, hour), value): (&(&str, u8, u8), &i16)| {
        format!("41.5,-124.2,2020-08-10T{hour:02}:00,{parameter},{value},PPB,18,62,2,Site {site},Agency,6,84{site}\n")
    };
    fs::write(day.join("20200810-00.csv"), readings.iter().map(line).collect::<String>()).unwrap();
    let replica = encode_date(&Dataset::open(root.path()).unwrap(), "20200810".parse().unwrap()).unwrap();
    assert_eq!(replica.entry().rows, readings.len() as u64);
    replica
}

#[test]
fn merged_partition_equals_the_parsed_union() {
    let mut outcomes = [0; 3];
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let keys = random.u8(1..=12);
        let mut readings = || -> Readings {
            let reading = |_| {
                let key = random.u8(..keys);
                ((["PM2.5", "OZONE"][usize::from(key % 2)], key / 2 % 3, key / 6), [-999, 5][random.usize(..2)])
            };
            (0..keys).map(reading).collect()
        };
        let old = readings();
        let new = readings();
        let mut expected = old.clone();
        expected.extend(&new);
        let inserted = new.keys().filter(|key| !old.contains_key(key)).count() as u64;
        let unchanged = new.iter().filter(|(key, value)| old.get(key) == Some(value)).count() as u64;
        let updated = new.len() as u64 - inserted - unchanged;

        let existing = parse_readings(&old);
        let incoming = parse_readings(&new);
        let schema = existing.schema();
        let mut upsert = Upsert::new(schema, incoming.clone(), schema.sort_columns()).unwrap();
        upsert.absorb(&existing).unwrap();
        let counts = upsert.counts();
        let merged = upsert.finish().unwrap();
        assert_eq!(counts, RowCounts { inserted, updated, unchanged }, "seed {seed}");
        assert_eq!(merged == Upserted::Existing, expected == old, "seed {seed}");
        let (outcome, result) = match merged {
            Upserted::Existing => (0, existing),
            Upserted::Incoming => (1, incoming),
            Upserted::New(replica) => (2, *replica),
        };
        outcomes[outcome] += 1;
        let expected = parse_readings(&expected);
        assert_eq!(result.rows().unwrap(), expected.rows().unwrap(), "seed {seed}");
        assert_eq!(result.entry().stats, expected.entry().stats, "seed {seed}");
    }
    assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
}
