//! Parses one day's files into a partition and computes its ID.
//!
//! The row order depends only on the rows (see [`crate::airnow::sorted`]), so all hosts that read the same files get
//! the same zones under the same ID.

use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::{Date, PartitionId, observations};
use overlay_storage::sources::{FileRejection, SourceEntry};
use overlay_storage::{Error, LAYOUT_VERSION, Layout, Partition, PartitionReplica, batch_stats};

use crate::airnow::day_files::{DayFiles, digest_file};
use crate::airnow::sorted::sorted_batch;
use crate::dataset::Dataset;
use crate::rejects::Reject;
use crate::schema::schema_text;

/// The result of parsing one day's CSV files.
#[derive(Debug, Clone)]
pub struct ParsedDay {
    pub partition: Partition,
    /// One entry per file, including rejected files, sorted by path.
    pub sources: Vec<SourceEntry>,
    /// The rejected rows, ordered by file and line.
    pub rejects: Vec<Reject>,
}

/// Parses the files of a day. Invalid rows and rejected files are listed in the result. A day without files yields an
/// empty partition.
///
/// # Errors
/// Fails only if a file cannot be read or the day exceeds [`DAY_BYTES_MAX`].
pub fn parse_date(dataset: &Dataset, date: Date, layout: Layout) -> Result<ParsedDay, Error> {
    parse_date_with_progress(dataset, date, layout, &|_, _| {})
}

/// Like [`parse_date`], but calls `file_done` with the bytes and accepted rows of each finished file.
pub(crate) fn parse_date_with_progress(
    dataset: &Dataset,
    date: Date,
    layout: Layout,
    file_done: &dyn Fn(u64, u64),
) -> Result<ParsedDay, Error> {
    let day_bytes = dataset.csv_bytes(date);
    if day_bytes > DAY_BYTES_MAX {
        return Err(Error::DayTooLarge { date, bytes: day_bytes, limit: DAY_BYTES_MAX });
    }
    let day = DayFiles::read(dataset, date, file_done)?;
    let batch = sorted_batch(&day.rows);
    let (sources, rejects) = day.into_outcome();
    let id = partition_id(&dataset.name, date, layout, &sources);
    let is_read = |source: &&SourceEntry| source.rejection.is_none_or(FileRejection::requires_parsing);
    let csv_bytes = sources.iter().filter(is_read).map(|source| source.bytes).sum();
    let schema = observations::table();
    let stats = batch_stats(&schema, &batch);
    Ok(ParsedDay {
        partition: Partition { id, schema, batch, zone_rows: layout.zone_rows, csv_bytes, stats },
        sources,
        rejects,
    })
}

/// Parses the files of a day and encodes them as a replica.
pub fn encode_date(dataset: &Dataset, date: Date) -> Result<PartitionReplica, Error> {
    let parsed = parse_date(dataset, date, Layout::default())?;
    PartitionReplica::from_partition(&dataset.name, &parsed.partition, parsed.sources)
}

/// Returns the partition ID and CSV size that [`parse_date`] would produce, without parsing any rows.
pub fn identify_date(dataset: &Dataset, date: Date, layout: Layout) -> Result<(PartitionId, u64), Error> {
    let mut sources = Vec::new();
    let mut buffer = Vec::new();
    let mut csv_bytes = 0;
    for file in dataset.files(date) {
        let summary = digest_file(&dataset.root, file, &mut buffer)?;
        if file.rejection.is_none() && !summary.is_gzip {
            csv_bytes += summary.bytes;
        }
        sources.push(SourceEntry { digest: summary.digest, ..file.to_entry() });
    }
    Ok((partition_id(&dataset.name, date, layout, &sources), csv_bytes))
}

/// Hashes exactly the inputs that determine a day's rows. `sources` must be sorted by path.
fn partition_id(dataset: &str, date: Date, layout: Layout, sources: &[SourceEntry]) -> PartitionId {
    let mut hasher = blake3::Hasher::new();
    // Prefix each input with its length, so that different lists of inputs never produce the same bytes.
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    };
    add(b"overlay partition");
    add(dataset.as_bytes());
    add(schema_text().as_bytes());
    add(&LAYOUT_VERSION.to_le_bytes());
    add(&(layout.zone_rows as u64).to_le_bytes());
    for source in sources {
        add(source.path.as_bytes());
        add(source.digest.as_bytes());
    }
    let digest = hasher.finalize();
    let digest_prefix: [u8; 16] = std::array::from_fn(|i| digest.as_bytes()[i]);
    PartitionId { date, digest: u128::from_be_bytes(digest_prefix) }
}
