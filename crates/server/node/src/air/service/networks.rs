//! Serves the requests that change a network. Flags and calibrations are copied first, so they are in force throughout,
//! and an interrupted request can be repeated. The commit itself carries the site edits.

use overlay_air_quality::operations::joining::{MissingRows, add_missing_columns};
use overlay_air_rules::limits;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::networks::check_name;
use overlay_cluster::tables::{ChangeId, TableCatalog, TableError};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::network::{LIMITS_BYTES_MAX, Network};
use overlay_core::supporting::MOVING_KINDS;
use overlay_frontend::json_rows;
use overlay_transport::objects::RulesChange;
use overlay_transport::principal::Principal;
use overlay_transport::services::TableEdit;
use serde::Deserialize;
use serde_json::Value;

use super::objects::AirManager;
use crate::air::write::networks::Addition;
use crate::services::objects::checks::{check_length, invalid, require};
use crate::write::entry::importer::leader_client;
use crate::write::entry::objects::update_everywhere;

/// The client under which the queries are logged.
const CLIENT: &str = "networks";

/// The result of [`MissingRows::count`].
#[derive(Deserialize)]
struct Counts {
    total: u64,
    general: u64,
}

impl AirManager {
    /// Adds a table to a network, unless it has been added.
    pub async fn add_to_network(
        &self,
        network: &str,
        table: &str,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        self.authorize(network, table, caller).await?;
        let addition = Addition { writer: &self.writer, network, table, caller };
        let catalog = self.writer.current_catalog();
        if !catalog.is_added(network, table) {
            addition.check(&catalog)?;
            self.copy_rules(&catalog, table, network, caller).await?;
        }
        addition.commit(change, &catalog).await
    }

    /// Removes an added table from a network.
    pub async fn remove_from_network(
        &self,
        network: &str,
        table: &str,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        self.authorize(network, table, caller).await?;
        let catalog = self.writer.current_catalog();
        if catalog.is_added(network, table) {
            self.copy_rules(&catalog, network, table, caller).await?;
        }
        let update = update_everywhere(&self.writer, network, change, caller, |_: Option<Network>, catalog| {
            catalog.network_without(network, table).map_err(Failure::from)
        });
        update.await
    }

    /// Changes the jurisdiction or the own limits of a network.
    pub async fn set_rules(
        &self,
        table: &str,
        rules: &RulesChange,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        self.writer.check_name(table)?;
        let role = if caller.may_tend() { AccessRole::Caretaker } else { AccessRole::Write };
        require(caller, role, &format!("change the rules of {table}"))?;
        let (name, own_limits) = match rules {
            RulesChange::Choose(choice) => {
                self.with_views(Some(table))?;
                (self.writer.current_catalog().network_name(table), choice.limits.as_ref())
            }
            RulesChange::Restore(saved) => (table.to_owned(), Some(&saved.limits)),
        };
        caller.check_table(&name)?;
        check_name(&name).map_err(TableError::from)?;
        if let Some(csv) = own_limits {
            check_length("the file of limits", csv, LIMITS_BYTES_MAX)?;
            limits::parse(csv).map_err(|error| invalid(format!("invalid limits: {error}")))?;
        }
        let update = update_everywhere(&self.writer, &name, change, caller, |stored: Option<Network>, catalog| {
            let mut network = stored.unwrap_or_else(|| Network::alone(&name));
            let chosen_before = network.rules.chosen;
            match rules.clone() {
                RulesChange::Choose(choice) => {
                    network.rules.chosen = choice.jurisdiction.or(chosen_before);
                    network.rules.limits = choice.limits.unwrap_or(network.rules.limits);
                }
                RulesChange::Restore(saved) => network.rules = saved,
            }
            let is_published = catalog.object::<Publication>(&name).is_some();
            if network.rules.chosen != chosen_before && is_published && !caller.may_tend() {
                return Err(caller.deny(&format!("change the jurisdiction of {name}, which is published")));
            }
            Ok(network.into_record())
        });
        update.await
    }

    async fn authorize(&self, network: &str, table: &str, caller: &Principal) -> Result<(), Failure> {
        self.writer.check_name(network)?;
        self.writer.check_name(table)?;
        require(caller, AccessRole::Write, &format!("change the table {table} of the network {network}"))?;
        self.writer.node.ensure_writable("networks are changed").await
    }

    /// Gives the table `to` the flags and calibrations of the table `from`.
    async fn copy_rules(
        &self,
        catalog: &TableCatalog,
        from: &str,
        to: &str,
        caller: &Principal,
    ) -> Result<(), Failure> {
        let client = leader_client(&self.writer.node, &self.connector, self.key.clone().into());
        let is_joining = !catalog.is_added(from, to);
        let mut inserts = Vec::new();
        for kind in MOVING_KINDS {
            let source = kind.table_name(from);
            let target = kind.table_name(to);
            let Some(version) = catalog.get(&source)?.and_then(|entry| entry.current()) else { continue };
            (kind.check)(&version.schema).map_err(|reason| invalid(format!("correct or rename {source}: {reason}")))?;
            if catalog.is_absent(&target) {
                let create = TableEdit::Create(version.schema.clone());
                client.edit_table(&target, &create, self.writer.new_change_id()?).await?;
            } else if let Some(stored) = catalog.get(&target)?.and_then(|entry| entry.current()) {
                for sql in add_missing_columns(&version.schema, &target, &stored.schema) {
                    client.execute(caller.permit_write(statement(sql, caller))?).await?;
                }
            }
            let mut missing = MissingRows::new(&source, &version.schema, &target);
            if !is_joining {
                missing.omit_makes(&version.schema);
            }
            let Counts { total, general } = self.count(&missing, caller).await?;
            if total > kind.rows_max {
                let limit = kind.rows_max;
                return Err(invalid(format!(
                    "{target} would have {total} rows, and the limit is {limit}; delete some"
                )));
            }
            if is_joining && general > 0 {
                return Err(invalid(format!(
                    "{source} has rows for all sites, which would also cover those of {to}; give each a site_id"
                )));
            }
            inserts.push(missing.insert());
        }
        for sql in inserts {
            client.execute(caller.permit_write(statement(sql, caller))?).await?;
        }
        Ok(())
    }

    async fn count(&self, missing: &MissingRows, caller: &Principal) -> Result<Counts, Failure> {
        let mut rows = json_rows::select(&self.alerts.queries, statement(missing.count(), caller), CLIENT).await?.rows;
        Counts::deserialize(Value::Object(rows.pop().unwrap_or_default())).map_err(|error| invalid(error.to_string()))
    }
}

fn statement(sql: String, caller: &Principal) -> QuerySpec {
    caller.restrict_query(QuerySpec::new(QueryKind::Sql(sql)))
}
