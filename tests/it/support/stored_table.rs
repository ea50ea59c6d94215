//! Divides a table into partitions, which a node can store in memory or scan from their Parquet files.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array, new_null_array};
use arrow::compute::take_record_batch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use fastrand::Rng;
use overlay_core::TableSchema;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_engine::storage::store::{MemoryPartition, Store};
use overlay_storage::rows::sort_rows;
use overlay_storage::{Layout, Partition, PartitionDir, PartitionDirWriter, PartitionReplica};
use tempfile::TempDir;

use super::random_table::{RandomTable, range_starts};

/// The partitions of a table. Queries call it `observations`, whatever its schema.
pub struct StoredTable {
    pub schema: TableSchema,
    pub partitions: Vec<Partition>,
    /// The rows of each partition as they were before they were stored, with all columns of the table.
    pub original_rows: Vec<RecordBatch>,
    /// The file of each partition, if it has one.
    files: Vec<Option<Arc<PartitionDir>>>,
    _directory: Option<TempDir>,
}

impl StoredTable {
    /// Wraps partitions that have the same schema and no files.
    pub fn in_memory(partitions: Vec<Partition>) -> StoredTable {
        let original_rows = partitions.iter().map(|partition| partition.batch.clone()).collect();
        let schema = partitions[0].schema.clone();
        let files = vec![None; partitions.len()];
        StoredTable { schema, partitions, original_rows, files, _directory: None }
    }

    /// Divides the rows into at least six partitions of several zones. A third of them have the older schema.
    pub fn new(table: &RandomTable, seed: u64) -> StoredTable {
        let mut rng = Rng::with_seed(seed);
        let RandomTable { schema, rows, .. } = table;
        let starts = match schema.time_column().zip(schema.granularity) {
            Some((column, granularity)) => range_starts(rows.column(column), granularity),
            None => vec![0; rows.num_rows()],
        };
        let mut ranges = BTreeMap::<i64, Vec<u32>>::new();
        starts.into_iter().zip(0..).for_each(|(start, row)| ranges.entry(start).or_default().push(row));
        let layout = Layout { zone_rows: rng.usize(8..=24) };
        let part = |indices: &[u32]| {
            let schema = if rng.u8(..3) == 0 { &table.older_schema } else { schema };
            (schema, select_rows(rows, indices, schema))
        };
        let parts: Vec<_> = ranges.values().flat_map(|range| range.chunks(rows.num_rows() / 6)).map(part).collect();
        StoredTable::from_parts(schema, &parts, layout)
    }

    /// Writes each batch to a Parquet file, and loads it as a partition.
    pub fn from_parts(schema: &TableSchema, parts: &[(&TableSchema, RecordBatch)], layout: Layout) -> StoredTable {
        let directory = tempfile::tempdir().unwrap();
        let write = |((schema, rows), number): (&(&TableSchema, RecordBatch), u128)| {
            write_cache(&directory.path().join(number.to_string()), schema, rows, number, layout)
        };
        let caches: Vec<Arc<PartitionDir>> = parts.iter().zip(0..).map(write).collect();
        StoredTable {
            schema: schema.clone(),
            partitions: caches.iter().map(|cache| cache.load(&cache.manifest().partitions[0]).unwrap()).collect(),
            original_rows: parts.iter().map(|(_, rows)| with_null_columns(rows, schema)).collect(),
            files: caches.into_iter().map(Some).collect(),
            _directory: Some(directory),
        }
    }

    /// Adds a partition to a store. It is in memory unless it has a file and `prefers_disk` is set.
    pub fn insert(&self, index: usize, store: &Store, prefers_disk: bool) {
        let partition = &self.partitions[index];
        match self.files[index].as_ref().filter(|_| prefers_disk) {
            Some(cache) => store.insert_on_disk(PartitionOnDisk::new(cache, partition.id).unwrap()),
            None => store.insert(MemoryPartition::new(partition)),
        }
    }

    /// Returns a store with all partitions. `prefers_disk` is called with the index of each.
    pub fn store(&self, prefers_disk: impl Fn(usize) -> bool) -> Arc<Store> {
        let store = Arc::new(Store::default());
        MemoryPartition::new_all(self.partitions.clone()).into_iter().for_each(|partition| store.insert(partition));
        (0..self.partitions.len())
            .filter(|index| prefers_disk(*index))
            .for_each(|index| self.insert(index, &store, true));
        store
    }

    /// Returns the table as a query sees it.
    pub fn pinned(&self) -> PinnedTable {
        let pin = |partition: &Partition| PinnedPartition { id: partition.id, stats: Some(partition.stats.clone()) };
        PinnedTable::new("observations", self.schema.clone(), self.partitions.iter().map(pin).collect(), [])
    }
}

/// Sorts rows and writes them as a cache of one partition. See [`PartitionReplica::from_rows`] for `origin`.
pub fn write_cache(
    dir: &Path,
    schema: &TableSchema,
    rows: &RecordBatch,
    origin: u128,
    layout: Layout,
) -> Arc<PartitionDir> {
    let sorted = sort_rows(schema, std::slice::from_ref(rows)).unwrap();
    let mut builder = PartitionDirWriter::create(dir, "test", schema).unwrap();
    builder.add(&PartitionReplica::from_rows_with_layout(schema, &sorted, origin, layout).unwrap()).unwrap();
    builder.commit().unwrap();
    Arc::new(PartitionDir::open(dir).unwrap())
}

/// Returns some rows of a batch, with only the columns that `schema` has.
pub fn select_rows(rows: &RecordBatch, indices: &[u32], schema: &TableSchema) -> RecordBatch {
    let columns = rows.project(&Vec::from_iter(0..schema.columns.len())).unwrap();
    take_record_batch(&columns, &UInt32Array::from(indices.to_vec())).unwrap()
}

/// Appends the further columns of `schema`, which are null.
pub fn with_null_columns(rows: &RecordBatch, schema: &TableSchema) -> RecordBatch {
    let added = schema.columns[rows.num_columns()..].iter();
    let nulls = added.map(|column| new_null_array(&column.data_type, rows.num_rows()));
    RecordBatch::try_new(Arc::clone(schema.arrow()), rows.columns().iter().cloned().chain(nulls).collect()).unwrap()
}

/// Formats each row as its values joined by `|`.
pub fn format_rows(batch: &RecordBatch) -> Vec<String> {
    let options = FormatOptions::default().with_null("null");
    let columns: Vec<_> =
        batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    let row = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join("|");
    (0..batch.num_rows()).map(row).collect()
}

/// Like [`format_rows`], but returns what a query shows once the rows are stored: a zero has no sign.
pub fn format_as_stored(batch: &RecordBatch) -> Vec<String> {
    let unsigned =
        |row: String| Vec::from_iter(row.split('|').map(|cell| if cell == "-0.0" { "0.0" } else { cell })).join("|");
    format_rows(batch).into_iter().map(unsigned).collect()
}
