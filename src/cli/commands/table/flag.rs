//! `overlay flag`: lists, adds and removes the rules that exclude readings from the air-quality views.

use clap::Args;
use overlay_air_quality::operations::cluster::Cluster;
use overlay_air_quality::operations::flag::{COLUMNS, Rule};
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_output::format_cells;
use overlay_output::table::TextTable;
use overlay_transport::services::TableEdit;

use super::{NamedEntries, fetch_entries, find_entry, to_cli_error};
use crate::cli::error::{CliError, Exit};

#[derive(Debug, Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("action").args(["reason", "list", "remove"]).multiple(true))]
pub struct FlagArgs {
    table: String,
    /// The site, by its site_id or its name
    #[arg(long, value_name = "SITE", requires = "action", allow_hyphen_values = true)]
    site: Option<String>,
    /// The parameter, such as PM2.5, or a declared value [default: all]
    #[arg(long, value_name = "NAME", requires = "action")]
    parameter: Option<String>,
    /// One channel or instrument, as variant or monitor_id in TABLE_hourly [default: all]
    #[arg(long, value_name = "NAME", requires = "action", allow_hyphen_values = true)]
    channel: Option<String>,
    /// The first date or time [default: no limit]
    #[arg(long, value_name = "TIME", requires = "action")]
    from: Option<String>,
    /// The last date, or the first time that is not flagged [default: no limit]
    #[arg(long, value_name = "TIME", requires = "action")]
    to: Option<String>,
    /// Why the readings are flagged
    #[arg(long, value_name = "TEXT", requires = "site")]
    reason: Option<String>,
    /// List the rules that have the given values
    #[arg(long)]
    list: bool,
    /// Remove the rules that have the given values
    #[arg(long, requires = "site", conflicts_with = "list")]
    remove: bool,
    /// The time zone of dates and times that state none
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
}

pub async fn run(client: &Client, args: FlagArgs) -> Result<Exit, CliError> {
    let FlagArgs { table, site, parameter, channel, from, to, reason, list, remove, time_zone } = args;
    let cluster = Session { client, time_zone, entries: fetch_entries(client).await? };
    let rule = Rule { table, site, parameter, channel, from, to, reason }.resolve(&cluster).await?;
    if rule.reason.is_some() && !list && !remove {
        let added = rule.add(&cluster).await?;
        println!("{}", added.message);
        added.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        return Ok(Exit::OK);
    }
    let rules = if remove { rule.remove(&cluster).await? } else { rule.list(&cluster).await? };
    let summary = format!("{}{}", if remove { "removed " } else { "" }, plural(rules.len(), "rule"));
    if !rules.is_empty() {
        print!("{}", TextTable::new(&COLUMNS).with_rows(rules).render());
    }
    eprintln!("{summary}");
    Ok(Exit::OK)
}

pub(super) struct Session<'a> {
    pub client: &'a Client,
    pub time_zone: TimeZone,
    pub entries: NamedEntries,
}

impl Session<'_> {
    /// Converts the failure of a query. The usual hint for missing data names `--allow-partial`, which the commands that
    /// use a session do not have.
    fn read_error(&self, failure: &Failure) -> CliError {
        let error = CliError::from_failure(failure, self.client.address());
        if matches!(failure.reason, Some(Reason::MissingPartitions | Reason::NeverAnnounced)) {
            return error.hint("this command needs all the data; run `overlay status`, and start the missing nodes");
        }
        error
    }
}

impl Cluster for Session<'_> {
    type Error = CliError;

    fn schema(&self, table: &str) -> Result<Option<&TableSchema>, CliError> {
        Ok(find_entry(&self.entries, table)?.and_then(|entry| Some(&entry.current()?.schema)))
    }

    async fn run(&self, sql: String) -> Result<Vec<Vec<String>>, CliError> {
        let spec = QuerySpec { time_zone: self.time_zone, ..QuerySpec::new(QueryKind::Sql(sql)) };
        if spec.kind.as_write().is_some() {
            return self.client.execute(spec).await.map(|_| Vec::new()).map_err(to_cli_error(self.client));
        }
        let mut reader = self.client.open(spec).await.map_err(|failure| self.read_error(&failure))?;
        let mut rows = Vec::new();
        while let Some(batch) = reader.next().await {
            let cells = format_cells(&batch.map_err(|failure| self.read_error(&failure))?);
            rows.extend(cells.map_err(|error| CliError::from_error(Exit::FAILED, &error))?);
        }
        Ok(rows)
    }

    async fn create(&self, table: &str, schema: TableSchema) -> Result<(), CliError> {
        let change = new_change_id().map_err(to_cli_error(self.client))?;
        match self.client.edit_table(table, &TableEdit::Create(schema), change).await {
            // Another command may have created it meanwhile.
            Err(failure) if find_entry(&fetch_entries(self.client).await?, table)?.is_none() => {
                Err(to_cli_error(self.client)(failure))
            }
            _ => Ok(()),
        }
    }

    fn invalid(message: String) -> CliError {
        CliError::new(Exit::USAGE, message)
    }
}
