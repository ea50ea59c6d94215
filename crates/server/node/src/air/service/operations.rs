//! Runs the operations of `overlay flag`, `site`, `calibrate` and `report` with the permissions of their caller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use overlay_air_quality::html::outline::TITLE;
use overlay_air_quality::html::{monthly, yearly};
use overlay_air_quality::operations::calibration::comparison::Choice;
use overlay_air_quality::operations::cluster::Cluster;
use overlay_air_quality::operations::error::OperationError;
use overlay_air_quality::operations::flag::{self, Matching, Rule};
use overlay_air_quality::operations::remedy::{ChannelChoice, Repair};
use overlay_air_quality::operations::report::{self, Month};
use overlay_air_quality::operations::sensors;
use overlay_air_quality::operations::site::{self, Edit};
use overlay_air_quality::operations::{calibration, description, series};
use overlay_client::Client;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::network::Network;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::time_zone::TimeZone;
use overlay_frontend::air::networks::{Call, NetworkService, Operation};
use overlay_frontend::upload::UPLOAD_BYTES_MAX;
use overlay_frontend::{ConsoleFiles, json_rows};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::objects::{ListChange, ObjectRequest};
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, TableEdit, TableService};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::network_jobs;
use super::objects::{INTERVAL_S_DEFAULT, STALE_AFTER_S_DEFAULT};
use crate::write::entry::importer::leader_client;
use crate::write::writer::TableWriter;

/// The maximum number of rows of a statement, which are held in memory. It is twice the limit of a table of sites.
const ROWS_MAX: usize = 200_000;
/// The client to which the statements are billed.
const CLIENT: &str = "console";

/// The implementation of [`NetworkService`].
pub(crate) struct NetworkApi {
    pub writer: Arc<TableWriter>,
    pub queries: Arc<dyn ClientService>,
    pub connector: SharedConnector,
    pub key: ClusterKey,
    pub console: ConsoleFiles,
}

impl NetworkService for NetworkApi {
    fn rules(&self) -> Value {
        let mut rules = description::rules();
        rules["alert_interval_s"] = json!(INTERVAL_S_DEFAULT);
        rules["stale_after_s"] = json!(STALE_AFTER_S_DEFAULT);
        rules["upload_bytes_max"] = json!(UPLOAD_BYTES_MAX);
        rules
    }

    fn describe(&self, caller: &Principal) -> BTreeMap<String, Value> {
        let cluster = NodeCluster::new(&self.writer, &self.queries, caller, Leader::Unused);
        let mut networks = BTreeMap::new();
        for table in cluster.table_names() {
            if let Ok(network) = description::describe(&cluster, table) {
                networks.insert(table.to_owned(), json!(network));
            }
        }
        networks
    }

    fn run(&self, call: Call) -> BoxFuture<'_, Result<Value, Failure>> {
        Box::pin(async move {
            let Call { operation, table, arguments, time_zone, caller, token } = call;
            caller.check_table(&table)?;
            let credential = token.unwrap_or_else(|| self.key.clone().into());
            let client = leader_client(&self.writer.node, &self.connector, credential);
            let mut cluster = NodeCluster::new(&self.writer, &self.queries, &caller, Leader::Remote(&client));
            cluster.time_zone = time_zone;
            dispatch(&cluster, &client, operation, &table, arguments, self.console)
                .await
                .map_err(OperationError::without_commands)
        })
    }
}

/// The arguments of a listing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    parameter: Option<String>,
    site_id: Option<String>,
}

/// The arguments of a report.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReportOptions {
    #[serde(default)]
    parameter: String,
    month: Option<String>,
    year: Option<String>,
    jurisdiction: Option<Jurisdiction>,
    wind: Option<String>,
    title: Option<String>,
    sites: Option<SiteLabels>,
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SiteLabels {
    Named,
    Numbered,
}

async fn dispatch(
    cluster: &NodeCluster<'_>,
    client: &Client,
    operation: Operation,
    table: &str,
    arguments: Value,
    console: ConsoleFiles,
) -> Result<Value, OperationError> {
    let membership = &cluster.writer.node.membership;
    let memory_bytes_max = membership.config().limits.memory_bytes_max;
    Ok(match operation {
        Operation::Series => {
            let request: series::Request = parse(arguments)?;
            Box::pin(request.run(cluster, table, membership.unix_ms(), memory_bytes_max)).await?
        }
        Operation::ListFlags => {
            let Filter { parameter, site_id } = parse(arguments)?;
            json!(flag::covering(cluster, table, parameter.as_deref(), site_id).await?)
        }
        Operation::AddFlag => json!(parse::<Rule>(arguments)?.add(cluster, table).await?),
        Operation::RemoveFlag => json!(parse::<Rule>(arguments)?.remove(cluster, table, Matching::AllValues).await?),
        Operation::ListSites => {
            json!(site::list(cluster, table, parse::<Filter>(arguments)?.site_id.as_deref()).await?)
        }
        Operation::EditSite => {
            parse::<Edit>(arguments)?.store(cluster, table).await?;
            Value::Null
        }
        Operation::AcceptSites => {
            site::accept(cluster, table, parse(arguments)?).await?;
            Value::Null
        }
        Operation::ListCalibrations => {
            let Filter { parameter, site_id } = parse(arguments)?;
            json!(calibration::list_retested(cluster, table, parameter.as_deref(), site_id.as_deref()).await?)
        }
        Operation::Compare => json!(parse::<Choice>(arguments)?.compare(cluster, table).await?),
        Operation::Calibrate => {
            let request = calibration::Request { table: table.to_owned(), ..parse(arguments)? };
            json!(Box::pin(request.run(cluster)).await?)
        }
        Operation::Health => json!(sensors::health(cluster, table).await?),
        Operation::TimeZone => json!(sensors::time_zone(cluster, table).await?),
        Operation::Week => {
            let Filter { parameter, site_id } = parse(arguments)?;
            let [site_id, parameter] = [site_id, parameter].map(Option::unwrap_or_default);
            json!(sensors::week(cluster, table, &site_id, &parameter, memory_bytes_max).await?)
        }
        Operation::ListJobs => json!(network_jobs::send(client, ObjectRequest::ListJobs).await?),
        Operation::ChangeJobs => {
            let request = parse::<network_jobs::Change>(arguments)?.into_request(cluster, table).await?;
            json!(network_jobs::send(client, request).await?)
        }
        Operation::UseChannel => json!(parse::<ChannelChoice>(arguments)?.store(cluster, table).await?),
        Operation::NoteRepair => {
            let ended_flags = parse::<Repair>(arguments)?.store(cluster, table).await?;
            json!({ "ended_flags": ended_flags })
        }
        Operation::Report => Box::pin(write_report(cluster, table, parse(arguments)?, console)).await?,
    })
}

/// Returns the month or year, and the page of a report on the public sites.
async fn write_report(
    cluster: &NodeCluster<'_>,
    table: &str,
    options: ReportOptions,
    console: ConsoleFiles,
) -> Result<Value, OperationError> {
    let month = options.month.as_deref().map(str::parse::<Month>).transpose();
    let request = report::Request {
        table: table.to_owned(),
        parameter: options.parameter,
        month: month.map_err(|error| Failure::new(Reason::InvalidQuery, error.to_string()))?,
        is_anonymous: options.sites == Some(SiteLabels::Numbered),
        jurisdiction: options.jurisdiction,
        pages: Some(cluster.writer.node.membership.catalog().current().objects()),
        ..report::Request::default()
    };
    let (mut reply, mut outline) = match (options.year, request.month, options.wind.as_deref()) {
        (Some(text), None, wind) => {
            let Ok(year) = text.parse::<u16>() else { return Err(OperationError::InvalidYear(text)) };
            let report = request.run_year(cluster, Some(year), wind).await?;
            (json!({ "year": year }), yearly::outline(&report))
        }
        (None, _, None) => {
            let report = request.run(cluster).await?;
            (json!({ "month": report.month.to_string() }), monthly::outline(&report))
        }
        _ => return Err(Failure::new(Reason::InvalidQuery, "pass either month, or year and optionally wind").into()),
    };
    outline.is_stale = cluster.is_stale.load(Ordering::Relaxed);
    reply["html"] = outline.render(options.title.as_deref().unwrap_or(TITLE), console).into();
    Ok(reply)
}

fn parse<T: DeserializeOwned>(arguments: Value) -> Result<T, Failure> {
    serde_json::from_value(arguments)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("invalid arguments: {error}")))
}

/// The [`Cluster`] of one request.
pub(crate) struct NodeCluster<'a> {
    writer: &'a TableWriter,
    queries: &'a Arc<dyn ClientService>,
    caller: &'a Principal,
    leader: Leader<'a>,
    time_zone: TimeZone,
    tables: Arc<Vec<PinnedTable>>,
    /// Whether any result so far may lack the latest writes.
    is_stale: AtomicBool,
}

/// The way in which a [`NodeCluster`] reaches the Leader to create a table.
pub(crate) enum Leader<'a> {
    /// This node is the Leader.
    Local(&'a dyn TableService),
    /// The client has the caller's credential.
    Remote(&'a Client),
    /// The request only reads.
    Unused,
}

impl<'a> NodeCluster<'a> {
    /// Pins the tables that this node knows. The session time zone is UTC.
    pub fn new(
        writer: &'a TableWriter,
        queries: &'a Arc<dyn ClientService>,
        caller: &'a Principal,
        leader: Leader<'a>,
    ) -> NodeCluster<'a> {
        let tables = Arc::clone(writer.node.membership.catalog().snapshot().tables());
        let is_stale = AtomicBool::new(false);
        NodeCluster { writer, queries, caller, leader, time_zone: TimeZone::default(), tables, is_stale }
    }

    fn is_usable(&self, table: &PinnedTable) -> bool {
        table.is_current_table() && self.caller.may_use(&table.name)
    }

    fn table(&self, name: &str) -> Option<&PinnedTable> {
        self.tables.iter().find(|table| *table.name == *name && self.is_usable(table))
    }

    fn spec(&self, sql: String) -> QuerySpec {
        self.caller.restrict_query(QuerySpec { time_zone: self.time_zone, ..QuerySpec::new(QueryKind::Sql(sql)) })
    }
}

impl Cluster for NodeCluster<'_> {
    fn table_names(&self) -> Vec<&str> {
        self.tables.iter().filter(|table| self.is_usable(table)).map(|table| &*table.name).collect()
    }

    fn schema(&self, table: &str) -> Result<Option<&TableSchema>, OperationError> {
        Ok(self.table(table).map(|table| &table.schema))
    }

    fn network(&self, table: &str) -> Option<Network> {
        self.table(table)?.network.as_deref().cloned()
    }

    fn query(&self, sql: String) -> BoxFuture<'_, Result<Vec<RecordBatch>, Failure>> {
        Box::pin(async move {
            let (batches, _, footer) =
                json_rows::fold(self.queries, self.spec(sql), CLIENT, Vec::new(), add_batch).await?;
            self.is_stale.fetch_or(footer.stale.is_some(), Ordering::Relaxed);
            Ok(batches)
        })
    }

    fn execute(&self, sql: String) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { self.queries.execute(self.caller.permit_write(self.spec(sql))?, CLIENT).await.map(drop) })
    }

    fn create(&self, table: String, schema: TableSchema) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let edit = TableEdit::Create(schema);
            let change = self.writer.new_change_id()?;
            let may_write = self.caller.may_annotate();
            match self.leader {
                Leader::Local(tables) if may_write => tables.edit(&table, edit, change, self.caller).await.map(drop),
                Leader::Remote(client) if may_write => client.edit_table(&table, &edit, change).await.map(drop),
                _ => Err(self.caller.deny(&format!("create the table {table}"))),
            }
        })
    }

    fn accept(&self, table: String, site_ids: Vec<String>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let Leader::Remote(client) = self.leader else { return Err(self.caller.deny("accept sites")) };
            let request = ObjectRequest::ChangePublicList { table, list: ListChange::Accept(site_ids) };
            client.manage_objects(&request).await.map(drop)
        })
    }
}

fn add_batch(batches: &mut Vec<RecordBatch>, batch: &RecordBatch) -> Result<(), Failure> {
    batches.push(batch.clone());
    if batches.iter().map(RecordBatch::num_rows).sum::<usize>() > ROWS_MAX {
        let message = format!("the result has more than {ROWS_MAX} rows; use the command line or SQL");
        return Err(Failure::new(Reason::InvalidQuery, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use arrow::array::NullArray;

    use super::*;

    #[test]
    fn limits_the_rows_of_a_statement() {
        let batch =
            RecordBatch::try_from_iter_with_nullable([("n", Arc::new(NullArray::new(ROWS_MAX)) as _, true)]).unwrap();
        let mut batches = Vec::new();
        assert!(add_batch(&mut batches, &batch).is_ok());
        assert!(add_batch(&mut batches, &batch.slice(0, 1)).is_err());
    }
}
