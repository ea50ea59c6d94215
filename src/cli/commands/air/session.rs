//! Connects the operations on a network to the Leader, and formats their results.

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use overlay_air_quality::operations::cluster::Cluster;
use overlay_air_quality::operations::error::OperationError;
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::networks::listed_network;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::network::Network;
use overlay_core::time_zone::TimeZone;
use overlay_transport::objects::{ListChange, ObjectRequest};
use overlay_transport::services::TableEdit;

use crate::cli::commands::table::{NamedEntries, find_entry};
use crate::cli::error::{CliError, Exit};

/// The [`Cluster`] of one command.
pub(super) struct Session<'a> {
    pub client: &'a Client,
    pub time_zone: TimeZone,
    pub entries: NamedEntries,
}

impl Session<'_> {
    /// Awaits an operation, and converts its error.
    pub async fn run<T>(&self, operation: impl Future<Output = Result<T, OperationError>>) -> Result<T, CliError> {
        operation.await.map_err(|error| self.to_cli_error(error))
    }

    fn to_cli_error(&self, error: OperationError) -> CliError {
        if let OperationError::AmbiguousTable(table) = &error
            && let Err(explanation) = find_entry(&self.entries, table)
        {
            return explanation;
        }
        let failure = match error {
            OperationError::Cluster(_) | OperationError::Encoding(_) => Failure::from(error),
            mistake => return CliError::new(Exit::USAGE, mistake.to_string()),
        };
        let error = CliError::from_failure(&failure, self.client.address());
        // The usual hints name `--allow-partial` and `--timeout`, which these commands do not have.
        match failure.reason {
            Some(Reason::MissingPartitions | Reason::NeverAnnounced) => {
                error.hint("this command needs all the data; run `overlay status`, and start the missing nodes")
            }
            Some(Reason::Deadline | Reason::Timeout) => {
                error.hint("run `overlay status`; if all nodes respond, raise limits.deadline_s in the configuration")
            }
            _ => error,
        }
    }

    fn spec(&self, sql: String) -> QuerySpec {
        QuerySpec { time_zone: self.time_zone, ..QuerySpec::new(QueryKind::Sql(sql)) }
    }
}

impl Cluster for Session<'_> {
    fn table_names(&self) -> Vec<&str> {
        self.entries.iter().map(|(name, _)| name.as_str()).collect()
    }

    fn schema(&self, table: &str) -> Result<Option<&TableSchema>, OperationError> {
        let entry = find_entry(&self.entries, table).map_err(|_| OperationError::AmbiguousTable(table.to_owned()))?;
        Ok(entry.and_then(|entry| Some(&entry.current()?.schema)))
    }

    fn network(&self, table: &str) -> Option<Network> {
        listed_network(&self.entries, table)
    }

    fn query(&self, sql: String) -> BoxFuture<'_, Result<Vec<RecordBatch>, Failure>> {
        Box::pin(async move {
            let mut reader = self.client.open(self.spec(sql)).await?;
            let mut batches = Vec::new();
            while let Some(batch) = reader.next().await {
                batches.push(batch?);
            }
            Ok(batches)
        })
    }

    fn execute(&self, sql: String) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { self.client.execute(self.spec(sql)).await.map(drop) })
    }

    fn create(&self, table: String, schema: TableSchema) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(
            async move { self.client.edit_table(&table, &TableEdit::Create(schema), new_change_id()?).await.map(drop) },
        )
    }

    fn accept(&self, table: String, site_ids: Vec<String>) -> BoxFuture<'_, Result<(), Failure>> {
        let request = ObjectRequest::ChangePublicList { table, list: ListChange::Accept(site_ids) };
        Box::pin(async move { self.client.manage_objects(&request).await.map(drop) })
    }
}

/// Formats a cell. NULL is empty.
pub(super) fn text(value: &Option<String>) -> String {
    value.clone().unwrap_or_default()
}

/// Formats a cell with all its digits. NULL is empty.
pub(super) fn number(value: Option<f64>) -> String {
    value.map(|value| format!("{value:?}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hints_name_no_option_of_queries() {
        let client = Client::new("127.0.0.1:1");
        let session = Session { client: &client, time_zone: TimeZone::default(), entries: Vec::new() };
        for reason in [Reason::MissingPartitions, Reason::NeverAnnounced, Reason::Deadline, Reason::Timeout] {
            let error = session.to_cli_error(OperationError::Cluster(Failure::new(reason, "failed")));
            assert!(error.hint.is_some_and(|hint| !hint.contains("--")), "{reason:?}");
        }
    }
}
