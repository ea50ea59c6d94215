//! Stores instruments on the Leader, declares their columns, and assigns and lists their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_air_quality::reserved_names::has_views;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT};
use overlay_cluster::tokens::AccessToken;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::declaration::ColumnKind;
use overlay_core::quote::identifier;
use overlay_devices::assign::{AssignError, Backfill, Meaning};
use overlay_devices::declare::{conflicting_column, describe_column, extension, takes_devices};
use overlay_devices::instrument::Instrument;
use overlay_devices::registry::{Group, InstrumentId, Registry};
use overlay_devices::{Columns, Mapping, Placement, SITE_TAG};
use overlay_transport::devices::{InstrumentStatus, KeyAssignment};
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, TableEdit, TableService};

use crate::air::write::device_records::device_id;
use crate::air::write::instruments::{Findings, InstrumentCache};
use crate::air::write::networks::add_table;
use crate::air::write::stored_instruments::StoredInstruments;
use crate::services::objects::checks::invalid;
use crate::write::check_table_name;
use crate::write::entry::objects::update_everywhere;
use crate::write::writer::TableWriter;

/// Ends the name of a *companion*: the table for the devices of one that cannot take their readings.
const COMPANION_SUFFIX: &str = "_devices";

/// The instruments of one table. Its user must prevent concurrent changes.
pub struct TableInstruments<'a> {
    pub writer: &'a TableWriter,
    pub cache: &'a InstrumentCache,
    pub tables: &'a dyn TableService,
    pub queries: &'a dyn ClientService,
    pub table: &'a str,
    pub caller: &'a Principal,
}

impl TableInstruments<'_> {
    /// Returns the table that a new device of this kind must write: this one, or its companion.
    pub fn destination(&self, kind: &str, mapping: Option<&Mapping>) -> Result<String, Failure> {
        let table = self.table;
        let Some(schema) = self.schema() else { return Ok(table.to_owned()) };
        let mut standard = mapping.map(Mapping::possible_columns).unwrap_or_default();
        standard.retain(|name, _| mapping.is_some_and(|mapping| !mapping.columns.contains_key(name)));
        let is_of_agency = schema.declaration.as_ref().is_some_and(|declaration| declaration.is_checked);
        if takes_devices(&schema) && !is_of_agency && conflicting_column(&schema, &standard).is_none() {
            return Ok(table.to_owned());
        }
        let name = format!("{table}{COMPANION_SUFFIX}");
        let companion = TableInstruments { table: &name, ..*self };
        let is_free = companion.schema().is_none_or(|schema| takes_devices(&schema) && companion.is_companion());
        if has_views(&schema) && kind != HOME_ASSISTANT && is_free && check_table_name(&name).is_ok() {
            return Ok(name);
        }
        Err(invalid(format!(
            "devices need a table whose key has a time, whose site is {SITE_TAG} and whose columns have their standard \
             units, and {table} is not one; choose another table"
        )))
    }

    /// Fails if the table, or the mapping of one of its `devices`, gives one of `columns` another meaning.
    pub fn check_columns(&self, columns: &Columns, devices: &[DeviceGrant]) -> Result<(), Failure> {
        let table = self.table;
        if let Some(name) = self.schema().as_ref().and_then(|schema| conflicting_column(schema, columns)) {
            return Err(invalid(format!(
                "{table} declares the column {name} with another parameter or unit; see `overlay table declare {table}`"
            )));
        }
        let devices = devices.iter().filter(|grant| grant.table == table);
        for other in devices.filter_map(|grant| self.cache.mapping(grant.kind())) {
            for (name, column) in columns {
                if other.columns.get(name).is_some_and(|theirs| theirs != column) {
                    let other = &other.name;
                    return Err(invalid(format!(
                        "the mapping {other} gives the column {name} another meaning; rename it"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Records that the table is a companion, and adds it to its network if it has views already.
    pub async fn make_companion(&self) -> Result<(), Failure> {
        let mut stored = self.stored();
        stored.companions.insert(self.table.to_owned());
        stored.joining.insert(self.table.to_owned());
        self.store(stored).await?;
        self.join_network().await
    }

    /// Creates the instrument of a new device, if its `status` says which of its keys to use.
    pub async fn place(&self, token: &AccessToken, status: Option<&str>) -> Result<(), Failure> {
        let placement = [Placement::Indoor, Placement::Outdoor].into_iter().find(|it| Some(it.status()) == status);
        let Some(placement) = placement else { return Ok(()) };
        let Some(DeviceGrant { site: Some(site), mapping: Some(make), .. }) = token.device.clone() else {
            return Ok(());
        };
        let mut stored = self.stored();
        let id = InstrumentId { device: device_id(token), site, make };
        stored.instruments.0.entry(id).or_insert_with(|| Arc::new(Instrument::placed(placement)));
        self.store(stored).await
    }

    /// Returns the caretaker to whom a site belongs.
    pub fn caretaker(&self, site: &str) -> Option<String> {
        self.stored().caretakers.remove(site).filter(|name| !name.is_empty())
    }

    /// Gives a site to a caretaker, or to the administrators.
    pub async fn set_caretaker(&self, site: &str, caretaker: Option<String>) -> Result<(), Failure> {
        let mut stored = self.stored();
        if caretaker.is_some() || stored.caretakers.contains_key(site) {
            stored.caretakers.insert(site.to_owned(), caretaker.unwrap_or_default());
        }
        self.store(stored).await
    }

    /// Removes the instruments of all devices but these.
    pub async fn retain(&self, tokens: &[AccessToken]) -> Result<(), Failure> {
        let devices = Vec::from_iter(tokens.iter().map(device_id));
        let mut stored = self.stored();
        stored.instruments.0.retain(|id, _| devices.contains(&id.device));
        self.store(stored).await
    }

    /// Stores [`Findings`], given as JSON. The table is declared even if the catalog has no room for them.
    pub async fn record(&self, findings: &str) -> Result<(), Failure> {
        check_table_name(self.table).map_err(invalid)?;
        let findings: Findings = serde_json::from_str(findings).map_err(|error| invalid(error.to_string()))?;
        let mut stored = self.stored();
        let (instruments, columns) = match findings {
            Findings::Readings { instruments, columns } => (instruments, columns),
            Findings::Backup(mut backup) => {
                backup.instruments.0.extend(stored.instruments.0);
                backup.companions.extend(stored.companions);
                backup.joining.extend(stored.joining);
                backup.caretakers.extend(stored.caretakers);
                return self.store(backup).await;
            }
        };
        // The table may have been removed and created again.
        if stored.companions.contains(self.table) && !self.has_views() {
            stored.joining.insert(self.table.to_owned());
        }
        if !stored.instruments.merge(&instruments, &|make| self.cache.mapping(make)) {
            tracing::warn!(
                table = self.table,
                "cannot record all keys of a table's instruments; remove unused devices"
            );
        }
        let outcome = self.store(stored).await;
        self.declare(&columns, None).await?;
        self.join_network().await.and(outcome)
    }

    /// Returns the keys of the instruments, by their [`device_id`].
    pub fn statuses(&self) -> BTreeMap<String, Vec<InstrumentStatus>> {
        let declaration = self.schema().and_then(|schema| schema.declaration.clone());
        let mut statuses = BTreeMap::<String, Vec<InstrumentStatus>>::new();
        for Group { make, instrument, sites } in self.stored().instruments.groups() {
            let mut status = InstrumentStatus { sites: Vec::new(), used: BTreeMap::new(), unused: Vec::new() };
            for (key, column) in instrument.keys(self.cache.mapping(&make).as_deref()) {
                match column.and_then(|column| describe_column(declaration.as_ref()?, &column)) {
                    Some(meaning) => drop(status.used.insert(key.to_owned(), meaning)),
                    None => status.unused.push(key.to_owned()),
                }
            }
            for (device, sites) in sites {
                statuses.entry(device).or_default().push(InstrumentStatus { sites, ..status.clone() });
            }
        }
        statuses
    }

    /// Assigns a key of a device, also in its stored readings. Returns notes for the operator.
    pub async fn assign(&self, device: &str, grant: &DeviceGrant, new: &KeyAssignment) -> Result<Vec<String>, Failure> {
        let meaning: Meaning = new.meaning.parse().map_err(refusal)?;
        let Some(mapping) = self.cache.mapping(grant.kind()) else { return self.assign_field(new, &meaning).await };
        let mut stored = self.stored();
        let mut notes = Vec::new();
        let mut backfills = Vec::<(Backfill, Vec<String>)>::new();
        for id in select(&stored.instruments, device, grant, new)? {
            let mut instrument = stored.instruments.get(&id);
            if instrument.find_key(&new.key) == Ok(None) {
                notes.push(format!("warning: {} has not sent the key {} yet", id.site, new.key));
            }
            let backfill = instrument.assign(&new.key, &meaning, &mapping).map_err(refusal)?;
            match backfills.iter_mut().find(|(other, _)| *other == backfill) {
                Some((_, sites)) => sites.push(id.site.clone()),
                None => backfills.push((backfill, vec![id.site.clone()])),
            }
            stored.instruments.0.insert(id, Arc::new(instrument));
        }
        let columns = Columns::from_iter(backfills.iter().map(|(it, _)| (it.column.clone(), it.target.clone())));
        self.check_columns(&columns, &[])?;
        let mut updates = Vec::new();
        for (backfill, sites) in &backfills {
            notes.extend(backfill.replaced_keys().map(|key| format!("{key} is now unused")));
            let Some(schema) = self.schema().filter(takes_devices) else { continue };
            for statement in backfill.preparation(self.table, &schema, sites) {
                self.execute(statement).await?;
            }
            updates.push(backfill.update(self.table, &schema, sites));
        }
        self.store(stored).await?;
        let mut rows = 0;
        for statement in updates {
            rows += self.execute(statement).await?;
        }
        notes.push(format!("stored readings changed: {rows}"));
        for name in columns.keys() {
            self.declare(&columns, Some(name)).await?;
            notes.insert(0, self.describe(&new.key, name));
        }
        Ok(notes)
    }

    /// Declares a field of line protocol, which is a column already.
    async fn assign_field(&self, new: &KeyAssignment, meaning: &Meaning) -> Result<Vec<String>, Failure> {
        let field = &new.key;
        if !new.sites.is_empty() {
            return Err(invalid("a field of line protocol has one meaning for all sites of its table; name no site"));
        }
        let schema = self.schema().ok_or_else(|| refusal(AssignError::Unseen(field.clone())))?;
        ColumnKind::Number.check(&schema, field).map_err(invalid)?;
        let columns = Columns::from([(field.clone(), meaning.unconverted())]);
        self.check_columns(&columns, &[])?;
        self.declare(&columns, Some(field)).await?;
        Ok(vec![format!("{}, for all devices of {}", self.describe(field, field), self.table)])
    }

    fn describe(&self, key: &str, column: &str) -> String {
        match self.schema().and_then(|schema| describe_column(schema.declaration.as_ref()?, column)) {
            Some(meaning) => format!("{key} gives {meaning}"),
            None => format!("{key} fills {column}, which `overlay table declare {}` does not list yet", self.table),
        }
    }

    async fn declare(&self, columns: &Columns, assigned: Option<&str>) -> Result<(), Failure> {
        let table = self.table;
        let Some(schema) = self.schema() else { return Ok(()) };
        let Some(extension) = extension(&schema, columns, assigned) else { return Ok(()) };
        for column in &extension.missing_columns {
            let column = identifier(column);
            self.execute(format!("ALTER TABLE {table} ADD IF NOT EXISTS {column} float8")).await?;
        }
        let edit = TableEdit::Declare(Some(Box::new(extension.declaration)));
        self.tables.edit(table, edit, self.writer.new_change_id()?, self.caller).await.map(drop)
    }

    /// Adds a companion to its network, if it has views and has yet to join.
    async fn join_network(&self) -> Result<(), Failure> {
        let Some(first) = self.table.strip_suffix(COMPANION_SUFFIX) else { return Ok(()) };
        let mut stored = self.stored();
        if !self.has_views() || !stored.joining.remove(self.table) {
            return Ok(());
        }
        let network = self.writer.current_catalog().network_name(first);
        // A caretaker may add a device to a companion, but no table to a network.
        if !self.writer.current_catalog().is_added(&network, self.table) {
            add_table(self.writer, &network, self.table, self.writer.new_change_id()?, self.caller).await?;
        }
        self.store(stored).await
    }

    pub fn has_views(&self) -> bool {
        self.schema().is_some_and(|schema| has_views(&schema))
    }

    /// Returns the name of the network that the table is in, or that it joins with its first readings.
    pub fn network(&self) -> String {
        let joined = self.table.strip_suffix(COMPANION_SUFFIX).filter(|_| self.stored().joining.contains(self.table));
        self.writer.current_catalog().network_name(joined.unwrap_or(self.table))
    }

    fn is_companion(&self) -> bool {
        self.stored().companions.contains(self.table)
    }

    /// Executes a statement, and returns the number of rows that it has changed.
    async fn execute(&self, sql: String) -> Result<i64, Failure> {
        let spec = self.caller.permit_write(self.caller.restrict_query(QuerySpec::new(QueryKind::Sql(sql))))?;
        let (outcome, _) = self.queries.execute(spec, "devices").await?;
        Ok(outcome.rows)
    }

    pub fn schema(&self) -> Option<TableSchema> {
        Some(self.writer.current_catalog().current_version(self.table)?.schema.clone())
    }

    fn stored(&self) -> StoredInstruments {
        self.writer.current_catalog().object(&StoredInstruments::name(self.table)).unwrap_or_default()
    }

    async fn store(&self, stored: StoredInstruments) -> Result<(), Failure> {
        let object = (stored != StoredInstruments::default()).then_some(stored);
        let name = StoredInstruments::name(self.table);
        update_everywhere(self.writer, &name, self.writer.new_change_id()?, self.caller, |_, _| Ok(object.clone()))
            .await
    }
}

/// Returns the instruments that an assignment names, or else those of a gateway that have its key.
fn select(
    all: &Registry,
    device: &str,
    grant: &DeviceGrant,
    new: &KeyAssignment,
) -> Result<Vec<InstrumentId>, Failure> {
    let mut sites = grant.site.clone().map_or_else(|| new.sites.clone(), |site| vec![site]);
    if sites.is_empty() {
        for (id, instrument) in all.0.iter().filter(|(id, _)| id.device == device && id.make == grant.kind()) {
            if instrument.find_key(&new.key).map_err(refusal)?.is_some() {
                sites.push(id.site.clone());
            }
        }
    }
    if sites.is_empty() {
        return Err(invalid(format!("no site of the gateway has the key {:?}; name one with --site", new.key)));
    }
    let make = grant.kind();
    Ok(sites.into_iter().map(|site| InstrumentId { device: device.to_owned(), site, make: make.to_owned() }).collect())
}

fn refusal(error: AssignError) -> Failure {
    invalid(error.to_string())
}
