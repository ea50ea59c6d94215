//! `overlay dataset export`: writes a dataset as CSV, or as a Parquet cache that can be read and imported again.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_cluster::datasets::Origin;
use overlay_columnar::text::csv::CsvRowWriter;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::UnassignedDays;
use overlay_core::plural::plural;
use overlay_core::{TableSchema, observations};
use overlay_ingest::rows::concat_rows;
use overlay_ingest::{CacheBuilder, CsvExporter, Error, PartitionReplica};

use super::{fetch_entry, to_cli_error};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::destination::{self, PartFile};
use crate::cli::output::table::{format_bytes, format_count};
use crate::cli::output::unassigned_days;

/// Maximum number of partitions downloaded concurrently.
const CONCURRENT_FETCHES_MAX: usize = 2;

/// The writer for the selected output format.
enum Export {
    Parquet(Box<CacheBuilder>),
    AirNow(CsvExporter),
    Csv(CsvFile),
}

impl Export {
    /// Writes one partition and returns the number of bytes written.
    fn add(&mut self, partition: &PartitionReplica) -> Result<u64, Error> {
        match self {
            Export::Parquet(cache) => cache.add(partition).map(|()| partition.file().len() as u64),
            Export::AirNow(exporter) => exporter.add(partition),
            Export::Csv(file) => file.add(partition),
        }
    }

    fn commit(self) -> Result<(), Error> {
        match self {
            Export::Parquet(cache) => cache.commit(),
            Export::AirNow(exporter) => exporter.commit(),
            Export::Csv(CsvFile { part, path, .. }) => part.map_or(Ok(()), PartFile::commit).map_err(io_error(&path)),
        }
    }
}

/// One CSV file with a header, which appears when it is complete.
struct CsvFile {
    schema: TableSchema,
    path: PathBuf,
    writer: CsvRowWriter<Box<dyn Write + Send>>,
    part: Option<PartFile>,
    bytes: u64,
}

impl CsvFile {
    fn create(dir: &Path, name: &str, schema: &TableSchema) -> Result<CsvFile, Error> {
        if fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some()) {
            return Err(Error::NotEmpty(dir.to_owned()));
        }
        let path = dir.join(format!("{name}.csv"));
        let (file, part) =
            fs::create_dir_all(dir).and_then(|()| destination::open(Some(&path))).map_err(io_error(&path))?;
        let writer = CsvRowWriter::new(file, schema.arrow()).map_err(io_error(&path))?;
        Ok(CsvFile { schema: schema.clone(), path, writer, part, bytes: 0 })
    }

    fn add(&mut self, partition: &PartitionReplica) -> Result<u64, Error> {
        // An older partition lacks the columns that were added later.
        let rows = concat_rows(&self.schema, &[partition.rows()?]);
        rows.and_then(|rows| self.writer.write(&rows)).map_err(io::Error::other).map_err(io_error(&self.path))?;
        let written = self.part.as_ref().map_or(self.path.as_path(), PartFile::temporary_path);
        let before = std::mem::replace(&mut self.bytes, fs::metadata(written).map_err(io_error(written))?.len());
        Ok(self.bytes.saturating_sub(before))
    }
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Io { action: "write", path: path.to_owned(), source }
}

/// Exports the current version into a new or empty directory. A failed export leaves no dataset there.
pub async fn run(client: &Client, name: &str, output: &Path, csv: bool) -> Result<Exit, CliError> {
    let entry = fetch_entry(client, name).await?;
    let Some(version) = entry.current() else {
        return Err(CliError::new(Exit::USAGE, format!("dataset {name:?} was removed, so it cannot be exported")));
    };
    let unassigned = match entry.origin {
        Origin::Configured => check_complete(client, name, version.rows()).await?,
        _ => Vec::new(),
    };
    let write_error = |error: Error| CliError::from_error(Exit::FAILED, &error);
    let is_air_quality = observations::is_table(&version.schema);
    let writer = match csv {
        true if is_air_quality => CsvExporter::create(output).map(Export::AirNow),
        true => CsvFile::create(output, name, &version.schema).map(Export::Csv),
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
    let (partitions, rows) =
        (plural(version.partitions.len(), "partition"), plural(format_count(version.rows()), "row"));
    let format_name = if csv { "CSV" } else { "Parquet" };
    println!("{partitions}, {rows}, {} of {format_name} in {}", format_bytes(total_bytes), output.display());
    if unassigned.is_empty() {
        return Ok(Exit::OK);
    }
    for (_, line) in unassigned_days::summary_lines(&unassigned) {
        eprintln!("not exported: {line}");
    }
    Ok(Exit::PARTIAL)
}

/// Checks that the listed partitions of a configured dataset are all that it has, and returns its unassigned days. The
/// list shows only what nodes have reported so far, whereas a query verifies its coverage.
async fn check_complete(client: &Client, name: &str, listed_rows: u64) -> Result<Vec<UnassignedDays>, CliError> {
    let count =
        QuerySpec::new(QueryKind::Sql(format!("SELECT count(*) FROM \"{name}\" HAVING count(*) = {listed_rows}")));
    let mut reader = client.open(count).await.map_err(to_cli_error(client))?;
    while reader.next().await.transpose().map_err(to_cli_error(client))?.is_some() {}
    match reader.footer().filter(|footer| footer.rows == 1) {
        Some(footer) => Ok(footer.coverage.unassigned_days.clone()),
        None => Err(CliError::new(Exit::FAILED, format!("nodes are still loading dataset {name:?}; try again later"))),
    }
}
