//! `overlay import`: turns files into partitions on this host, and writes them to a table in one atomic change.
//!
//! - [`files`] imports files of any schema, and [`directory`] a directory of AirNow files or an export.
//! - [`write`](mod@write) uploads the partitions of either, and prints the outcome.
//! - [`points`] writes line protocol, which goes to several tables and is not atomic.
//! - [`watch`] repeats the import whenever [`finished_files`] reports new files.
//! - [`feed`] downloads and imports a range of hours from AirNow.
//! - [`table_name`] derives a name from a path, and [`progress`] draws the progress bar.
//!
//! Invariant: the arguments, the table name and the connection to the Leader are checked before any input is read.

mod directory;
mod feed;
pub(super) mod files;
mod finished_files;
mod points;
mod progress;
mod table_name;
mod watch;
mod write;

use std::sync::Arc;
use std::time::Duration;

use overlay_air_quality::operations::site;
use overlay_client::Client;
use overlay_cluster::tables::TableEntry;
use overlay_core::TableSchema;
use overlay_core::view::not_a_table_message;
use overlay_import::{Options, Points, is_url, preset_text};
use overlay_node::air::write::companion::Companion;
use overlay_node::write::check_table_name;
use parking_lot::Mutex;

use super::table::find_entry;
use crate::cli::arguments::{AIRNOW_FEED, GlobalArgs, ImportArgs, ImportOptions, SpecArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::interrupt::Interrupt;
use crate::cli::target;

/// The path that stands for standard input.
pub(super) const STDIN: &str = "-";
/// Time allowed after Ctrl-C to learn the outcome of a commit and to delete temporary files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a dry run waits for the Leader before it assumes that the table is new.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// One run of the command.
#[derive(Clone)]
struct Import<'a> {
    client: &'a Client,
    interrupt: &'a Interrupt,
    options: &'a ImportOptions,
    table: String,
    /// The spec and the preset, before they are adapted to the table.
    given: Options,
    /// See [`target::config_flag`].
    config_flag: String,
    /// The table's catalog entry when it was last fetched, or `None` if the table is new.
    entry: Option<TableEntry>,
    /// The reason why files could not be added to the table at that time, unless they replace its rows.
    append_refusal: Option<String>,
    /// The table that takes the readings of presets instead, if they do not fit this one.
    readings_companion: Option<Companion>,
    /// The same for a directory of AirNow files.
    observations_companion: Option<Companion>,
}

/// Runs `overlay import`.
pub fn run(global: &GlobalArgs, ImportArgs { paths, table, options, feed }: ImportArgs) -> Result<Exit, CliError> {
    let preset = options.spec.preset.as_deref();
    if (preset == Some(AIRNOW_FEED)) != feed.from.is_some() {
        return Err(CliError::new(Exit::USAGE, "--preset airnow and --from must be given together"));
    }
    if paths.is_empty() && feed.from.is_none() {
        let missing = || CliError::new(Exit::USAGE, "no PATH to import").hint("to print a preset, add --dry-run");
        print!("{}", preset.and_then(preset_text).filter(|_| options.dry_run).ok_or_else(missing)?);
        return Ok(Exit::OK);
    }
    let stated_table = table.clone();
    // Line protocol names its own tables.
    let is_unnamed = table.is_none() && paths == [STDIN];
    let table = table
        .or_else(|| is_unnamed.then(|| "stdin".to_owned()))
        .or_else(|| paths.first().map_or(Some(AIRNOW_FEED.to_owned()), |path| table_name::from_location(path)))
        .ok_or_else(|| {
            CliError::new(Exit::USAGE, "cannot derive a table name from the first path").hint("add --table NAME")
        })?;
    check_table_name(&table).map_err(|message| CliError::new(Exit::USAGE, message))?;
    if options.watch && paths.iter().any(|path| path == STDIN || is_url(path)) {
        return Err(CliError::new(Exit::USAGE, "--watch needs local paths, not stdin or a URL"));
    }
    let mut points = Points::default();
    points.precision = options.precision;
    points.is_required = is_unnamed || options.precision.is_some() || options.database.is_some();
    let points = Arc::new(Mutex::new(points));
    let given = Options {
        allows_rejects: options.rejects.is_some(),
        points: (!options.watch).then(|| Arc::clone(&points)),
        ..options.spec.to_options()?
    };
    let directory = directory::recognize(&paths, &options)?;
    let interrupt = Interrupt::listen(CLEANUP_TIMEOUT)?;
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global, &runtime);
    let mut outcome = runtime.block_on(async {
        if is_unnamed {
            return files::stage(&paths, given, &interrupt).await?.map(|_| Exit::OK).map_err(CliError::from_import);
        }
        if options.dry_run {
            let listing = async { client.ok()?.call_leader(|node| node.tables().list()).await.ok() };
            let entries = interrupt.guard(tokio::time::timeout(LOOKUP_TIMEOUT, listing)).await?;
            let entries = entries.ok().flatten().unwrap_or_default();
            let entry = find_entry(&entries, &table).ok().flatten();
            let companion = if options.replace { None } else { Companion::for_readings(&entries, &table) };
            return files::dry_run(&paths, &given, entry, companion.as_ref(), options.replace, &interrupt).await;
        }
        let client = &client?;
        let config_flag = target::config_flag(global);
        let mut import = Import {
            client,
            interrupt: &interrupt,
            options: &options,
            table,
            given,
            config_flag,
            entry: None,
            append_refusal: None,
            readings_companion: None,
            observations_companion: None,
        };
        import.fetch_entry().await?;
        if let Some(from) = feed.from {
            return feed::run(&import, from, &feed).await;
        }
        match directory {
            // An export is complete and does not change, so there is nothing to watch.
            Some(directory::Directory::Export(partition_dir)) => import.add_export(&paths[0], *partition_dir).await,
            _ if options.watch => watch::run(&mut import, &paths).await,
            Some(directory::Directory::AirNow(dataset)) => import.add_airnow(dataset).await,
            None => import.add_files(&paths).await,
        }
    });
    // After Ctrl-C, the thread that reads may still have the lock.
    if let Some(mut points) = points.try_lock().filter(|points| points.is_complete) {
        let client = (!options.dry_run).then(|| target::leader_client(global, &runtime)).transpose()?;
        let write = points::write(std::mem::take(&mut *points), stated_table, &options, client.as_ref(), &interrupt);
        outcome = runtime.block_on(write);
    }
    // After Ctrl-C, a thread may still be parsing or waiting for input.
    overlay_runtime::threads::shut_down(runtime);
    outcome
}

impl Import<'_> {
    /// Fetches the table's entry, which also proves that the Leader is reachable and accepts writes.
    async fn fetch_entry(&mut self) -> Result<(), CliError> {
        let entries = self.interrupt.guard(self.client.list_for_write()).await?.map_err(to_cli_error(self.client))?;
        self.entry = find_entry(&entries, &self.table)?.cloned();
        let tables = Vec::from_iter(entries.iter().map(|(name, entry)| (name.as_str(), entry)));
        self.append_refusal = site::check_append(&self.table, &tables).err().map(|error| error.to_string());
        if !self.options.replace {
            self.readings_companion = Companion::for_readings(&entries, &self.table);
            self.observations_companion = Companion::for_observations(&entries, &self.table);
            self.given.companion = self.readings_companion.as_ref().map(Companion::state);
        }
        match self.entry.as_ref().and_then(TableEntry::view) {
            Some(_) => Err(CliError::new(Exit::USAGE, not_a_table_message(&self.table))),
            None => Ok(()),
        }
    }

    /// Returns the same import into `companion`, which is created with `schema` and joins the network if it is new.
    async fn redirect(&self, companion: &Companion, schema: &TableSchema) -> Result<Self, CliError> {
        self.interrupt.guard(companion.join(self.client, schema)).await?.map_err(to_cli_error(self.client))?;
        eprintln!("{}", companion.note());
        let mut import = Import { table: companion.table.clone(), ..self.clone() };
        import.fetch_entry().await?;
        Ok(import)
    }

    /// Returns the schema that imported rows must fit, or `None` if the table is new or is being replaced.
    fn appended_schema(&self, replace: bool) -> Option<&TableSchema> {
        Some(&self.entry.as_ref().filter(|_| !replace)?.current()?.schema)
    }
}

impl ImportOptions {
    /// Returns whether an option is given that only the import of ordinary files has.
    fn has_file_options(&self) -> bool {
        self.dry_run || self.rejects.is_some() || self.spec != SpecArgs::default()
    }
}

fn parser_stopped(error: &tokio::task::JoinError) -> CliError {
    CliError::with_cause(Exit::FAILED, "nothing was added: the task that parses the files stopped unexpectedly", error)
}
