//! `overlay dataset export`: the files of a data set, as a cache that can be read and added again, or as hourly CSV.

use std::path::Path;

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_core::plural::plural;
use overlay_ingest::{CopiedCache, CsvTree, Error, PartitionCopy};

use super::{entry, failed};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{bytes, grouped};

/// Partitions on their way at the same time.
const FETCHED_AT_ONCE: usize = 2;

/// What is written.
enum Export {
    Parquet(Box<CopiedCache>),
    Csv(CsvTree),
}

impl Export {
    /// Gives the bytes of the day.
    fn add(&mut self, copy: &PartitionCopy) -> Result<u64, Error> {
        match self {
            Export::Parquet(cache) => cache.add(copy).map(|()| copy.file().len() as u64),
            Export::Csv(tree) => tree.add(copy),
        }
    }

    fn commit(self) -> Result<(), Error> {
        match self {
            Export::Parquet(cache) => cache.commit(),
            Export::Csv(tree) => tree.commit(),
        }
    }
}

/// Writes them into a folder that does not exist yet, or is empty. If it fails there is no data set in it.
pub async fn run(client: &Client, name: &str, output: &Path, csv: bool) -> Result<Exit, CliError> {
    let entry = entry(client, name).await?;
    let Some(version) = entry.current() else {
        return Err(CliError::new(Exit::USAGE, format!("data set {name:?} was removed")));
    };
    let written = |error: Error| CliError::of(Exit::FAILED, &error);
    let created = match csv {
        true => CsvTree::create(output).map(Export::Csv),
        false => CopiedCache::create(output, name).map(Box::new).map(Export::Parquet),
    };
    let mut export = created.map_err(written)?;
    let ids = version.partitions.iter().map(|partition| partition.known.id);
    let mut copies = stream::iter(ids.map(async |id| client.partition(&id).await)).buffered(FETCHED_AT_ONCE);
    let mut total = 0;
    while let Some(copy) = copies.next().await {
        total += export.add(&copy.map_err(failed(client))?).map_err(written)?;
    }
    export.commit().map_err(written)?;
    let (days, rows, form) = (version.partitions.len(), grouped(version.rows()), if csv { "CSV" } else { "Parquet" });
    println!("{}, {}, {} of {form} in {}", plural(days, "day"), plural(rows, "row"), bytes(total), output.display());
    Ok(Exit::OK)
}
