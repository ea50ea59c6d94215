//! Translates between the rows of the write simulation's model and those of a table with a real schema.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use arrow::array::{Int32Array, RecordBatch};
use fastrand::Rng;
use overlay_cluster::tables::ChangeId;
use overlay_core::Date;
use overlay_storage::{Layout, PartitionDir};
use overlay_transport::services::TableWrite;
use parking_lot::Mutex;

use crate::support::cluster::ingest;
use crate::support::random_table::{RandomTable, TableDraft, time_type, times};
use crate::support::stored_table::{format_as_stored, format_rows, select_rows, with_null_columns, write_cache};

/// The days of August 2020 that writes use: two from each team's date range.
pub const DAYS: [u8; 4] = [18, 19, 22, 23];

/// The day of August 2020 of a row, and a number below 24: its hour in observations, and otherwise its series.
pub type Key = (u8, u8);
/// A key, and a value of 0 or 1.
pub type Row = (Key, u8);

/// The table that a simulation writes.
pub enum SimulatedTable {
    Observations,
    /// A table that has a row for each of [`all_rows`]. Rows with the value 0 are written with the older schema.
    Random {
        table: RandomTable,
        /// Each row as a query may return it, before and after columns were added.
        rows_by_text: BTreeMap<String, Row>,
    },
}

fn all_rows() -> impl Iterator<Item = Row> {
    DAYS.into_iter().flat_map(|day| (0..48).map(move |number| ((day, number / 2), number % 2)))
}

impl SimulatedTable {
    /// Generates a table. Any four consecutive seeds cover tables with and without a unique key and a time column.
    pub fn random(seed: u64) -> SimulatedTable {
        let mut rng = Rng::with_seed(seed);
        let seconds = all_rows().map(|((day, _), _)| Date::new(2020, 8, day).unwrap().unix_seconds());
        let time = times(seconds, &time_type(&mut rng));
        let mut draft = TableDraft::with_random_keys(rng, all_rows().map(|((_, n), _)| n.into()).collect(), time);
        draft.push(Arc::new(Int32Array::from_iter_values(all_rows().map(|(_, value)| value.into()))));
        draft.push_random_columns(5);
        let table = draft.finish(seed % 4 < 2, seed.is_multiple_of(2));
        let mut rows_by_text = BTreeMap::new();
        for row in all_rows() {
            let written = written_row(&table, row);
            if table.schema.has_unique_key {
                // An update with the older schema keeps the values of the added columns.
                let newer = written_row(&table, (row.0, 1));
                let columns = [written.columns(), &newer.columns()[written.num_columns()..]].concat();
                rows_by_text
                    .insert(format_as_stored(&RecordBatch::try_new(newer.schema(), columns).unwrap()).remove(0), row);
            }
            for batch in [with_null_columns(&written, &table.schema), written] {
                rows_by_text.insert(format_as_stored(&batch).remove(0), row);
            }
        }
        SimulatedTable::Random { table, rows_by_text }
    }

    pub fn has_unique_key(&self) -> bool {
        match self {
            SimulatedTable::Observations => true,
            SimulatedTable::Random { table, .. } => table.schema.has_unique_key,
        }
    }

    /// Returns a cache that has one row, in a subdirectory of `directory`.
    pub fn cache(&self, directory: &Path, row: Row, change: ChangeId) -> Arc<PartitionDir> {
        let SimulatedTable::Random { table, .. } = self else { return observation_cache(directory, row) };
        let schema = if row.1 == 0 { &table.older_schema } else { &table.schema };
        fs::create_dir_all(directory).unwrap();
        let directory = tempfile::tempdir_in(directory).unwrap().keep();
        write_cache(&directory, schema, &written_row(table, row), change.0.into(), Layout::default())
    }

    /// Returns the select list whose results [`SimulatedTable::parse`] accepts.
    pub fn select_list(&self) -> &'static str {
        match self {
            SimulatedTable::Observations => "date_part('day', utc)::INT, date_part('hour', utc)::INT, aqi",
            SimulatedTable::Random { .. } => "*",
        }
    }

    /// Converts a result to rows of the model. Panics if a row has a value that was never written.
    pub fn parse(&self, batch: &RecordBatch) -> Vec<Row> {
        let parse = |text: &String| match self {
            SimulatedTable::Observations => {
                let fields: Vec<u8> = text.split('|').map(|field| field.parse().unwrap()).collect();
                ((fields[0], fields[1]), fields[2])
            }
            SimulatedTable::Random { table, rows_by_text } => {
                *rows_by_text.get(text).unwrap_or_else(|| panic!("{text} was not written to {:?}", table.schema))
            }
        };
        format_rows(batch).iter().map(parse).collect()
    }

    /// Returns the name of the column that holds a row's value.
    pub fn value_column(&self) -> &str {
        match self {
            SimulatedTable::Observations => "aqi",
            // It follows the time and two keys in the draft.
            SimulatedTable::Random { table, .. } => &table.schema.columns[table.positions[3]].name,
        }
    }
}

fn written_row(table: &RandomTable, row: Row) -> RecordBatch {
    let index = all_rows().position(|other| other == row).unwrap() as u32;
    select_rows(&table.rows, &[index], if row.1 == 0 { &table.older_schema } else { &table.schema })
}

/// Returns the Parquet cache of a dataset with one observation. All seeds share these caches, since building them is
/// most of a seed's run time.
fn observation_cache(directory: &Path, ((day, hour), value): Row) -> Arc<PartitionDir> {
    static PARSE_LOCK: LazyLock<Mutex<()>> = LazyLock::new(Mutex::default);
    let root = directory.join(format!("{day}-{hour}-{value}"));
    let _guard = PARSE_LOCK.lock();
    if !root.exists() {
        fs::create_dir_all(root.join(format!("data/202008{day}"))).unwrap();
        let row = format!("41.5,-124.2,2020-08-{day}T{hour:02}:00,PM2.5,17.3,UG/M3,18,{value},2,Site,Agency,6,8406\n");
        fs::write(root.join(format!("data/202008{day}/202008{day}-{hour:02}.csv")), row).unwrap();
        ingest(&root, Layout::default());
    }
    Arc::new(PartitionDir::open(root.join(".overlay")).unwrap())
}

/// Returns a request that appends all partitions of a cache.
pub fn table_write(name: &str, cache: &PartitionDir, change: ChangeId) -> TableWrite {
    TableWrite {
        name: name.into(),
        schema: cache.manifest().schema.clone(),
        partitions: cache.manifest().partitions.iter().map(|entry| entry.id).collect(),
        sources: BTreeSet::new(),
        tags: BTreeSet::new(),
        team: None,
        billed_team: None,
        idempotency_key: None,
        skips_expired_rows: false,
        unstated_columns: Default::default(),
        replace: false,
        change,
    }
}
