//! Compares ingested rows and statistics with an oracle that uses only string operations on the generated CSV files.

use std::collections::BTreeMap;
use std::fs;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Float64Type, Int8Type, Int16Type, Int32Type, TimestampSecondType};
use overlay_core::DateRange;
use overlay_core::stats::ColumnStats;
use overlay_ingest::{observations, parse_date};
use overlay_storage::PartitionDir;

use crate::tree::{LAYOUT, Tree, date};

/// Returns every row as 13 normalized strings, sorted so that rows can be compared as a multiset.
fn rows_from_csv(tree: &Tree, day: &str) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for entry in fs::read_dir(tree.root().join("data").join(day)).unwrap() {
        for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
            let mut row: Vec<String> = line.trim_matches('"').split("\",\"").map(str::to_owned).collect();
            for index in [0, 1, 4, 6, 7, 8] {
                // Columns 0 and 1 are coordinates; in the other numeric columns, -999 means null. Adding 0.0 normalizes
                // -0.0.
                let number = row[index].parse::<f64>().unwrap() + 0.0;
                row[index] = if index > 1 && number == -999.0 { "null".into() } else { number.to_string() };
            }
            rows.push(row);
        }
    }
    rows.sort();
    rows
}

fn rows_from_batch(batch: &RecordBatch) -> Vec<Vec<String>> {
    let string_at = |column: usize, row: usize| {
        let column = batch.column(column).as_dictionary::<Int32Type>();
        column.values().as_string::<i32>().value(column.keys().value(row) as usize).to_owned()
    };
    let number_at = |column: usize, row: usize| {
        let column = batch.column(column);
        match column.is_null(row) {
            true => "null".to_owned(),
            false => match column.data_type() {
                arrow::datatypes::DataType::Float64 => column.as_primitive::<Float64Type>().value(row).to_string(),
                arrow::datatypes::DataType::Int16 => column.as_primitive::<Int16Type>().value(row).to_string(),
                _ => column.as_primitive::<Int8Type>().value(row).to_string(),
            },
        }
    };
    let timestamp_at = |row: usize| {
        let seconds = batch.column(2).as_primitive::<TimestampSecondType>().value(row);
        let (year, month, day) = overlay_core::Date::from_unix_seconds(seconds).unwrap().ymd();
        let second_of_day = seconds.rem_euclid(86_400);
        format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}", second_of_day / 3600, second_of_day / 60 % 60)
    };
    (0..batch.num_rows())
        .map(|row| {
            (0..13)
                .map(|column| match column {
                    2 => timestamp_at(row),
                    0 | 1 | 4 | 6 | 7 | 8 => number_at(column, row),
                    _ => string_at(column, row),
                })
                .collect()
        })
        .collect()
}

#[test]
fn parsed_and_cached_rows_match_csv_text() {
    let tree = Tree::generated(3, 60);
    let outcome = tree.run();
    let cache = PartitionDir::open(tree.cache()).unwrap();
    let dataset = tree.dataset();
    let mut nulls = [0; 13];
    assert_eq!(outcome.manifest.partitions.len(), 3);
    for entry in &outcome.manifest.partitions {
        let parsed = parse_date(&dataset, entry.id.date, LAYOUT).unwrap();
        let loaded = cache.load(entry).unwrap();
        // The ID, rows, order and dictionaries must be the same with and without a cache.
        assert_eq!(parsed.partition.id, loaded.id);
        assert_eq!(parsed.partition.batch, loaded.batch);
        assert_eq!(parsed.partition.stats, loaded.stats);
        assert_eq!(loaded.batch.schema(), observations());
        for (column, nulls) in nulls.iter_mut().enumerate() {
            *nulls += loaded.batch.column(column).null_count();
        }

        let mut actual = rows_from_batch(&loaded.batch);
        let key = |row: &Vec<String>| (row[3].clone(), row[12].clone(), row[2].clone());
        assert!(actual.is_sorted_by_key(key), "rows are sorted by parameter, full_aqs_id, utc");
        actual.sort();
        assert_eq!(actual, rows_from_csv(&tree, &entry.id.date.compact()));

        // The zones must cover the partition exactly.
        assert_eq!(loaded.zone_count(), actual.len().div_ceil(64));
        let zones: Vec<RecordBatch> = (0..loaded.zone_count()).map(|index| loaded.zone(index)).collect();
        assert_eq!(zones.iter().map(RecordBatch::num_rows).sum::<usize>(), actual.len());
        assert!(zones[..zones.len() - 1].iter().all(|zone| zone.num_rows() == 64));

        // Compare the statistics with values computed from the CSV text.
        let rows = rows_from_csv(&tree, &entry.id.date.compact());
        let values: Vec<f64> = rows.iter().filter(|row| row[4] != "null").map(|row| row[4].parse().unwrap()).collect();
        let stats = loaded.stats;
        let Some(ColumnStats::Floats(bounds)) = stats.column(4) else { panic!("no bounds in {stats:?}") };
        assert_eq!(bounds.min, values.iter().copied().fold(f64::INFINITY, f64::min));
        assert_eq!(bounds.max, values.iter().copied().fold(f64::NEG_INFINITY, f64::max));
        let parameters: BTreeMap<&String, ()> = rows.iter().map(|row| (&row[3], ())).collect();
        assert_eq!(stats.strings(3).unwrap().to_vec(), parameters.into_keys().cloned().collect::<Vec<_>>());
    }
    for column in [4, 6, 7, 8] {
        assert!(nulls[column] > 0, "the generator must produce nulls in column {column}");
    }
    assert_eq!(nulls.iter().sum::<usize>(), nulls[4] + nulls[6] + nulls[7] + nulls[8]);
}

#[test]
fn generator_is_deterministic_and_includes_edge_cases() {
    let trees = [Tree::generated(1, 80), Tree::generated(1, 80)];
    let contents = trees.each_ref().map(|tree| {
        let dir = tree.root().join("data/20200810");
        let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        assert_eq!(paths.len(), 12);
        paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect::<String>()
    });
    assert_eq!(contents[0], contents[1]);
    for fragment in ["\"-999.0\"", "\"-999\"", "\"N/A\"", " \",\"", ", ", "\"OZONE\"", "\"CO\"", "T23:00", "\"-0."] {
        assert!(contents[0].contains(fragment), "{fragment}");
    }
    assert!(overlay_ingest::airnow::generate::generate(&trees[0].root(), &Default::default()).is_err());
    assert_eq!(trees[0].dataset().dates(DateRange::ALL).collect::<Vec<_>>(), [date("20200810")]);
}
