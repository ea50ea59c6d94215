//! `overlay dataset export`: writes a dataset as hourly CSV files, or as a Parquet cache that can be read and added
//! again.

use std::path::Path;

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_core::plural::plural;
use overlay_ingest::{CacheBuilder, CsvExporter, Error, PartitionReplica};

use super::{fetch_entry, to_cli_error};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{format_bytes, format_count};

/// Maximum number of partitions downloaded concurrently.
const CONCURRENT_FETCHES_MAX: usize = 2;

/// The writer for the selected output format.
enum Export {
    Parquet(Box<CacheBuilder>),
    Csv(CsvExporter),
}

impl Export {
    /// Writes one partition and returns the number of bytes written.
    fn add(&mut self, partition: &PartitionReplica) -> Result<u64, Error> {
        match self {
            Export::Parquet(cache) => cache.add(partition).map(|()| partition.file().len() as u64),
            Export::Csv(exporter) => exporter.add(partition),
        }
    }

    fn commit(self) -> Result<(), Error> {
        match self {
            Export::Parquet(cache) => cache.commit(),
            Export::Csv(exporter) => exporter.commit(),
        }
    }
}

/// Exports the current version into a new or empty directory. A failed export leaves no dataset there.
pub async fn run(client: &Client, name: &str, output: &Path, csv: bool) -> Result<Exit, CliError> {
    let entry = fetch_entry(client, name).await?;
    let Some(version) = entry.current() else {
        return Err(CliError::new(Exit::USAGE, format!("dataset {name:?} was removed, so it cannot be exported")));
    };
    let write_error = |error: Error| CliError::from_error(Exit::FAILED, &error);
    let writer = match csv {
        true => CsvExporter::create(output).map(Export::Csv),
        false => CacheBuilder::create(output, name, &version.schema).map(Box::new).map(Export::Parquet),
    };
    let mut export = writer.map_err(write_error)?;
    let ids = version.partitions.iter().map(|partition| partition.metadata.id);
    let mut downloads =
        stream::iter(ids.map(async |id| client.download_partition(&id).await)).buffered(CONCURRENT_FETCHES_MAX);
    let mut total_bytes = 0;
    while let Some(download) = downloads.next().await {
        total_bytes += export.add(&download.map_err(to_cli_error(client))?).map_err(write_error)?;
    }
    export.commit().map_err(write_error)?;
    let (days, rows) = (plural(version.partitions.len(), "day"), plural(format_count(version.rows()), "row"));
    let format_name = if csv { "CSV" } else { "Parquet" };
    println!("{days}, {rows}, {} of {format_name} in {}", format_bytes(total_bytes), output.display());
    Ok(Exit::OK)
}
