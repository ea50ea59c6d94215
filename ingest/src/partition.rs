//! One day's files to one day's rows, and the name of the result.
//!
//! The rows' order (see [`crate::airnow::sorted`]) depends on the rows alone, so every host that reads the same files has the
//! same zones under the same id.

use arrow::array::RecordBatch;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, PartitionId};

use crate::airnow::day_files::{DayFiles, whole_file};
use crate::airnow::sorted::sorted_batch;
use crate::batch_stats::batch_stats;
use crate::dataset::{Dataset, Refusal};
use crate::error::Error;
use crate::manifest::SourceEntry;
use crate::rejects::Reject;
use crate::schema::{LAYOUT_VERSION, Layout, schema_text};

/// One UTC day of a data set, in memory.
#[derive(Debug, Clone)]
pub struct Partition {
    pub id: PartitionId,
    /// All rows, sorted; 0 rows if the day's files had none.
    pub batch: RecordBatch,
    /// Rows of every zone but the last.
    pub zone_rows: usize,
    /// Bytes of the CSV files it was made from.
    pub csv_bytes: u64,
    pub stats: PartitionStats,
}

impl Partition {
    /// Zones of the partition; 0 if it has no rows.
    pub fn zone_count(&self) -> usize {
        self.batch.num_rows().div_ceil(self.zone_rows)
    }

    /// The rows of a zone, without copying.
    ///
    /// # Panics
    /// If there is no such zone.
    pub fn zone(&self, index: usize) -> RecordBatch {
        let start = index * self.zone_rows;
        self.batch.slice(start, self.zone_rows.min(self.batch.num_rows() - start))
    }
}

/// A day as read from its CSV files.
#[derive(Debug, Clone)]
pub struct Parsed {
    pub partition: Partition,
    /// One for each file of the day, sorted by path, refused ones too.
    pub sources: Vec<SourceEntry>,
    /// In the order of files and lines.
    pub rejects: Vec<Reject>,
}

/// Reads the files of a day. Bad rows are rejects, refused files are sources; only a file that cannot be read, or a
/// day beyond [`DAY_BYTES_MAX`], is an error. A day without files gives a partition without rows.
pub fn parse_date(dataset: &Dataset, date: Date, layout: Layout) -> Result<Parsed, Error> {
    parse_date_with(dataset, date, layout, &|_, _| {})
}

/// The same, telling of each file's bytes and rows when it is done.
pub(crate) fn parse_date_with(
    dataset: &Dataset,
    date: Date,
    layout: Layout,
    file_done: &dyn Fn(u64, u64),
) -> Result<Parsed, Error> {
    let day_bytes = dataset.csv_bytes(date);
    if day_bytes > DAY_BYTES_MAX {
        return Err(Error::DayTooLarge { date, bytes: day_bytes, limit: DAY_BYTES_MAX });
    }
    let day = DayFiles::read(dataset, date, file_done)?;
    let batch = sorted_batch(&day.rows);
    let (sources, rejects) = day.into_outcome();
    let id = partition_id(&dataset.name, date, layout, &sources);
    let is_read = |source: &&SourceEntry| source.refused.is_none_or(Refusal::is_of_text);
    let csv_bytes = sources.iter().filter(is_read).map(|source| source.bytes).sum();
    let stats = batch_stats(&batch);
    Ok(Parsed { partition: Partition { id, batch, zone_rows: layout.zone_rows, csv_bytes, stats }, sources, rejects })
}

/// What [`parse_date`] would name the day, and how many bytes of CSV it would take, without decoding a row.
pub fn identify_date(dataset: &Dataset, date: Date, layout: Layout) -> Result<(PartitionId, u64), Error> {
    let mut sources = Vec::new();
    let mut buffer = Vec::new();
    let mut csv_bytes = 0;
    for file in dataset.files(date) {
        let whole = whole_file(&dataset.root, file, &mut buffer)?;
        if file.refused.is_none() && !whole.is_gzip {
            csv_bytes += whole.bytes;
        }
        sources.push(SourceEntry { digest: whole.digest, ..SourceEntry::of(file) });
    }
    Ok((partition_id(&dataset.name, date, layout, &sources), csv_bytes))
}

/// The name of a day's rows: everything that decides what they are, and nothing else. The sources come sorted by path.
fn partition_id(dataset: &str, date: Date, layout: Layout, sources: &[SourceEntry]) -> PartitionId {
    let mut hasher = blake3::Hasher::new();
    // Every piece with its length before it, so that no two lists of pieces run together to the same bytes.
    let mut piece = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    };
    piece(b"overlay partition");
    piece(dataset.as_bytes());
    piece(schema_text().as_bytes());
    piece(&LAYOUT_VERSION.to_le_bytes());
    piece(&(layout.zone_rows as u64).to_le_bytes());
    for source in sources {
        piece(source.path.as_bytes());
        piece(source.digest.as_bytes());
    }
    let digest = hasher.finalize();
    let first: [u8; 16] = std::array::from_fn(|i| digest.as_bytes()[i]);
    PartitionId { date, digest: u128::from_be_bytes(first) }
}
