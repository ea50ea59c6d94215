//! `overlay table export`: writes a table as CSV, a Delta table, or partitions that can be imported again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_cluster::tables::Origin;
use overlay_cluster::tables::names::is_object_name;
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::plural::plural;
use overlay_core::{TableSchema, observations};
use overlay_export::delta::DeltaTable;
use overlay_export::row_count::{check_complete, count_rows};
use overlay_host::files::portable_name;
use overlay_ingest::CsvExporter;
use overlay_output::footer::warn_if_stale;
use overlay_output::table::{format_bytes, format_count};
use overlay_output::{OutputFileFormat, RowOutput, unassigned_days};
use overlay_storage::rows::concat_rows;
use overlay_storage::{Error, PartitionDirWriter, PartitionReplica};

use super::find_table;
use crate::cli::error::{CliError, Exit, to_cli_error};

/// Maximum number of partitions downloaded concurrently.
const CONCURRENT_FETCHES_MAX: usize = 2;

/// The format of an export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ExportFormat {
    /// The table's own files, unchanged
    #[default]
    Parquet,
    /// DIR/NAME.csv, or for AirNow data DIR/data/YYYYMMDD/YYYYMMDD-HH.csv
    Csv,
    /// A Delta Lake table
    Delta,
}

/// The writer for the selected output format.
enum Export {
    Parquet(Box<PartitionDirWriter>),
    AirNow(CsvExporter),
    Csv(Box<CsvFile>),
    Delta(DeltaTable),
}

impl Export {
    async fn create(format: ExportFormat, output: &Path, name: &str, schema: &TableSchema) -> Result<Export, CliError> {
        let location = output.to_string_lossy();
        if location.split_once("://").is_some_and(|(scheme, _)| (scheme, format) != ("s3", ExportFormat::Delta)) {
            let error = CliError::new(Exit::USAGE, format!("cannot export to {location}"));
            return Err(error.hint("give a directory, or an s3:// URL with --format delta"));
        }
        let export = match format {
            ExportFormat::Parquet => {
                PartitionDirWriter::create(output, name, schema).map(Box::new).map(Export::Parquet)
            }
            ExportFormat::Csv if observations::is_table(schema) => CsvExporter::create(output).map(Export::AirNow),
            ExportFormat::Csv => CsvFile::create(output, name, schema).map(Box::new).map(Export::Csv),
            ExportFormat::Delta => {
                let table = DeltaTable::create(&location, name, schema, SystemTime::now()).await;
                return table.map(Export::Delta).map_err(CliError::from_export);
            }
        };
        export.map_err(CliError::failed)
    }

    /// Writes one partition and returns the number of bytes written.
    async fn add(&mut self, partition: &PartitionReplica) -> Result<u64, CliError> {
        let bytes = match self {
            Export::Parquet(writer) => writer.add(partition).map(|()| partition.file().len() as u64),
            Export::AirNow(exporter) => exporter.add(partition),
            Export::Csv(file) => file.add(partition),
            Export::Delta(table) => return table.add(partition).await.map_err(CliError::from_export),
        };
        bytes.map_err(CliError::failed)
    }

    async fn commit(self) -> Result<(), CliError> {
        let committed = match self {
            Export::Parquet(writer) => writer.commit(),
            Export::AirNow(exporter) => exporter.commit(),
            Export::Csv(file) => file.output.finish().map_err(io_error(&file.path)),
            Export::Delta(table) => return table.commit().await.map_err(CliError::from_export),
        };
        committed.map_err(CliError::failed)
    }
}

/// One CSV file with a header, which appears when it is complete.
struct CsvFile {
    schema: TableSchema,
    path: PathBuf,
    output: RowOutput,
    bytes: u64,
}

impl CsvFile {
    fn create(dir: &Path, name: &str, schema: &TableSchema) -> Result<CsvFile, Error> {
        if fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some()) {
            return Err(Error::NotEmpty(dir.to_owned()));
        }
        let path = dir.join(portable_name(&format!("{name}.csv")));
        fs::create_dir_all(dir).map_err(io_error(&path))?;
        let output = RowOutput::open(schema.arrow(), OutputFileFormat::CSV, Some(&path)).map_err(io_error(&path))?;
        Ok(CsvFile { schema: schema.clone(), path, output, bytes: 0 })
    }

    fn add(&mut self, partition: &PartitionReplica) -> Result<u64, Error> {
        // An older partition lacks the columns that were added later.
        let rows = concat_rows(&self.schema, &[partition.rows()?]).map_err(io_error(&self.path))?;
        self.output.write(&rows).map_err(io_error(&self.path))?;
        let written = self.output.temporary_path().unwrap_or(&self.path);
        let before = std::mem::replace(&mut self.bytes, fs::metadata(written).map_err(io_error(written))?.len());
        Ok(self.bytes.saturating_sub(before))
    }
}

fn io_error<E: std::error::Error + Send + Sync + 'static>(path: &Path) -> impl Fn(E) -> Error {
    move |error| Error::Io { action: "write", path: path.to_owned(), source: io::Error::other(error) }
}

/// Exports the current version into a new or empty directory. A failed export leaves nothing there that could be
/// imported. One that may lack rows is written, and exits with [`Exit::PARTIAL`].
pub async fn run(client: &Client, name: &str, output: &Path, format: ExportFormat) -> Result<Exit, CliError> {
    let (mut entries, stale) = client.list_for_backup().await.map_err(to_cli_error(client))?;
    entries.retain(|(name, _)| !is_object_name(name));
    warn_if_stale(stale.as_deref());
    let entry = find_table(&entries, name)?;
    let Some(version) = entry.current() else {
        return Err(CliError::new(Exit::USAGE, format!("table {name:?} was removed, so it cannot be exported")));
    };
    let unassigned = match entry.origin {
        Origin::Configured => check_complete(client, name, version.rows()).await.map_err(to_cli_error(client))?,
        _ => Vec::new(),
    };
    let mut omissions = match count_rows(client, name, version.rows(), true).await {
        Ok(footer) => find_omissions(footer.as_ref(), stale.as_deref()),
        Err(failure) => vec![format!("possibly some rows, because the table cannot be counted: {failure}")],
    };
    // A count does not reveal the corrections in a log.
    if omissions.is_empty() && entry.log.is_some() {
        omissions.extend(stale.map(|reason| format!("any corrections that are only in the log: {reason}")));
    }
    omissions.extend(unassigned_days::summary_lines(&unassigned).into_iter().map(|(_, line)| line));
    let mut export = Export::create(format, output, name, &version.schema).await?;
    let ids = version.partitions.iter().map(|partition| partition.metadata.id);
    let mut downloads =
        stream::iter(ids.map(async |id| client.download_partition(&id).await)).buffered(CONCURRENT_FETCHES_MAX);
    let mut total_bytes = 0;
    let copy = async {
        while let Some(download) = downloads.next().await {
            total_bytes += export.add(&download.map_err(to_cli_error(client))?).await?;
        }
        Ok(())
    };
    if let Err(error) = copy.await {
        if let Export::Delta(table) = export {
            table.abort().await;
        }
        return Err(error);
    }
    export.commit().await?;
    let partitions = plural(version.partitions.len(), "partition");
    let rows = plural(format_count(version.rows()), "row");
    let format_name = if format == ExportFormat::Csv { "CSV" } else { "Parquet" };
    println!("{partitions}, {rows}, {} of {format_name} in {}", format_bytes(total_bytes), output.display());
    for omission in &omissions {
        eprintln!("not exported: {omission}");
    }
    Ok(if omissions.is_empty() { Exit::OK } else { Exit::PARTIAL })
}

/// Describes the rows that the listed partitions may lack, given the footer of [`count_rows`] and the reason why the
/// list is possibly stale. The list shows neither logs nor lost rows, whereas a query accounts for all of them.
fn find_omissions(count: Option<&Footer>, stale_list: Option<&str>) -> Vec<String> {
    let Some(count) = count else { return vec!["possibly some rows, because the table cannot be counted".to_owned()] };
    let mut omissions = Vec::new();
    if count.state == QueryState::Partial {
        let cause = count.coverage.gaps.first().map_or("some nodes have not reported them", |gap| gap.message.as_str());
        omissions.push(format!("the rows that a query reports as missing: {cause}"));
    }
    if let Some(reason) = &count.stale {
        omissions.push(format!("any recent writes, because the catalog is possibly stale: {reason}"));
    }
    // Another table can make the list stale. After a current list, a different count only reflects later writes.
    if let Some(reason) = stale_list
        && count.rows != 1
    {
        omissions.push(format!("the latest rows: {reason}"));
    }
    omissions
}

#[cfg(test)]
mod tests {
    use overlay_core::api::query_id::QueryId;

    use super::*;

    #[test]
    fn an_export_is_complete_only_if_a_query_agrees() {
        let equal = Footer { rows: 1, state: QueryState::Ready, ..Footer::cached(QueryId(0), Default::default()) };
        let different = Footer { rows: 0, ..equal.clone() };
        let partial = Footer { state: QueryState::Partial, ..equal.clone() };
        let stale = Footer { stale: Some("no majority".to_owned()), ..equal.clone() };
        for (count, stale_list, is_complete) in [
            (Some(&equal), None, true),
            (Some(&different), None, true),
            (Some(&equal), Some("the log of another table"), true),
            (Some(&different), Some("the log of this table"), false),
            (Some(&partial), None, false),
            (Some(&stale), None, false),
            (None, None, false),
        ] {
            assert_eq!(find_omissions(count, stale_list).is_empty(), is_complete, "{count:?}, {stale_list:?}");
        }
    }
}
