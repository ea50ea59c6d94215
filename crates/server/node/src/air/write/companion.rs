//! Finds a table for a publisher's files that are imported into one with views of another layout. That *companion* joins
//! the table's network, so the views show both. `overlay import` shares this with uploads.

use overlay_air_quality::operations::joining;
use overlay_air_quality::reserved_names::has_views;
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::networks::listed_network;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::sql_state::SqlState;
use overlay_core::{TableSchema, observations, readings};
use overlay_import::{CompanionTable, ExistingTable, Note, Prepared};
use overlay_transport::objects::ObjectRequest;
use overlay_transport::services::TableEdit;

/// The table that takes the rows instead of the one that the user has named.
#[derive(Clone)]
pub struct Companion {
    pub table: String,
    /// `None` if the table is new.
    pub entry: Option<TableEntry>,
    network: String,
    is_added: bool,
}

impl Companion {
    /// Returns the table for the readings of presets, if `table` in the listing `entries` needs one.
    pub fn for_readings(entries: &[(String, TableEntry)], table: &str) -> Option<Companion> {
        Companion::find(entries, table, readings::is_table, "_history")
    }

    /// Returns the table for a directory of AirNow files, if `table` in the listing `entries` needs one.
    pub fn for_observations(entries: &[(String, TableEntry)], table: &str) -> Option<Companion> {
        Companion::find(entries, table, |schema| schema.starts_with(&observations::table().columns), "_airnow")
    }

    fn find(
        entries: &[(String, TableEntry)],
        table: &str,
        fits: fn(&TableSchema) -> bool,
        suffix: &str,
    ) -> Option<Companion> {
        let schema = &entry_of(entries, table)?.current()?.schema;
        if fits(schema) || !has_views(schema) {
            return None;
        }
        let network = listed_network(entries, table);
        let name = network.as_ref().map_or(table, |network| &network.name).to_owned();
        let table = format!("{name}{suffix}");
        let is_added = network.is_some_and(|network| network.contains(&table));
        Some(Companion { entry: entry_of(entries, &table).cloned(), table, network: name, is_added })
    }

    /// Returns the state of the table for the options of an import.
    pub fn state(&self) -> CompanionTable {
        let Some(entry) = &self.entry else { return CompanionTable::New };
        let Some(version) = entry.current() else { return CompanionTable::New };
        CompanionTable::Existing(ExistingTable { schema: version.schema.clone(), sources: entry.source_digests() })
    }

    /// Tells the user where the rows go.
    pub fn note(&self) -> String {
        let Companion { table, network, .. } = self;
        format!(
            "These readings have other columns, so they go to the table {table}. The views of {network} include it. \
             Equal site IDs are one site. A new site is not public until you accept it, unless its source publishes it."
        )
    }

    /// Creates the table with `schema` if it is new, and adds it to the network. Call it before writing the rows.
    ///
    /// # Errors
    /// Fails if a table of this name has rows and is not in the network, because adding it could publish them.
    pub async fn join(&self, client: &Client, schema: &TableSchema) -> Result<(), Failure> {
        let Companion { table, network, .. } = self;
        if self.is_added {
            return Ok(());
        }
        if self.entry.as_ref().is_some_and(|entry| entry.log.is_some() || !entry.current_partitions().is_empty()) {
            let message = format!(
                "nothing was changed: these readings belong in table {table:?}, which exists outside the network; \
                 rename it, or run `overlay network {network} --add {table}`"
            );
            return Err(Failure::new(Reason::InvalidTableRequest, message));
        }
        // An interrupted or concurrent import may have created it.
        if let Err(failure) = client.edit_table(table, &TableEdit::Create(schema.clone()), new_change_id()?).await
            && failure.state != Some(SqlState::DuplicateTable)
        {
            return Err(failure);
        }
        let request = ObjectRequest::AddToNetwork { network: network.clone(), table: table.clone() };
        client.manage_objects(&request).await.map(drop)
    }

    /// Gives the rows that were `written` without a time zone that of their site, in a further version of the table.
    /// Returns a note if that changes rows or fails; the import has succeeded in either case.
    pub async fn adopt_time_zones(&self, client: &Client, written: &Prepared) -> Option<Note> {
        let column = written.schema.arrow().index_of("time_zone").ok()?;
        if !written.unstated_columns.0.contains(&column) {
            return None;
        }
        let Companion { table, network, .. } = self;
        match client.execute(QuerySpec::new(QueryKind::Sql(joining::adopt_time_zones(table, network)))).await {
            Ok((outcome, _)) if outcome.rows == 0 => None,
            Ok(_) => {
                Some(Note::new(format!("A further version of {table} gives these readings their site's time zone.")))
            }
            Err(failure) => Some(Note::new(format!(
                "These readings lack a time zone until you run `overlay site {network} SITE --position LAT,LON`: {}",
                failure.message
            ))),
        }
    }
}

fn entry_of<'a>(entries: &'a [(String, TableEntry)], table: &str) -> Option<&'a TableEntry> {
    entries.iter().find(|(name, _)| name == table).map(|(_, entry)| entry)
}
