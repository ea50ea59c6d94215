//! Runs the statements of an alert, and checks that their tables are fresh.

use std::time::Duration;

use arrow::datatypes::{DataType, Field};
use overlay_air_quality::health::REASON_COLUMN;
use overlay_air_quality::monitoring::{alert_text, all_clear, silence_digest};
use overlay_cluster::alerts::{
    Alert, AlertRule, Evaluation, INSTANCES_MAX, InstanceKind, Row, Template, repeated_labels,
};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::table_scope::TableScope;
use overlay_core::network::Network;
use overlay_core::quote::identifier;
use overlay_frontend::json_rows::{self, JsonRows};
use overlay_sql::views::names_read;
use serde_json::Value;
use tokio::time::Instant;

use super::{Alerts, QUERY_TIMEOUT};
use crate::query::service::ALERTS_CLIENT;
use crate::services::objects::checks::invalid;

/// How long the silent sites are reused while the recent readings confirm them: this many intervals, and an hour at most.
const REUSE_INTERVALS_MAX: u32 = 60;
const REUSE_TIME_MAX: Duration = Duration::from_secs(3600);

/// The result of the template for silent sites, which reads the whole table.
pub(super) struct KnownSilence {
    rows: Vec<Row>,
    /// The result of [`silence_digest`], both before and after `rows` were selected.
    digest: Value,
    expires: Instant,
}

impl Alerts {
    /// Runs the statement of a rule, and checks that its tables are fresh.
    pub(in crate::air::service) async fn evaluate(&self, rule: &AlertRule) -> Evaluation {
        self.evaluate_again(rule, &mut None).await
    }

    /// Like [`Self::evaluate`], but may reuse and replace `known`.
    pub(super) async fn evaluate_again(&self, rule: &AlertRule, known: &mut Option<KnownSilence>) -> Evaluation {
        let failure = match self.try_evaluate(rule, known).await {
            Ok(evaluation) => return evaluation,
            Err(failure) => failure,
        };
        let is_missing = failure.kind == FailureKind::Unavailable
            || matches!(failure.reason, Some(Reason::MissingPartitions | Reason::NoMajority));
        let kind = if is_missing { InstanceKind::NoData } else { InstanceKind::Error };
        // The problem keeps every instance from ending.
        let rows = if is_missing { self.partial_rows(rule).await.unwrap_or_default() } else { Vec::new() };
        Evaluation { rows, problem: Some((kind, failure.message)) }
    }

    /// Runs the statement of a rule on the available data. If the statuses of sites may be missing, only a high index
    /// fires, and every site counts as private.
    async fn partial_rows(&self, rule: &AlertRule) -> Result<Vec<Row>, Failure> {
        let spec = QuerySpec { allow_partial: true, ..self.query(rule, rule.sql.clone())? };
        let result = json_rows::select(&self.queries, spec, ALERTS_CLIENT).await?;
        if result.footer.coverage.lacks_only_lost_rows() {
            return self.to_rows(rule, result);
        }
        if !matches!(rule.template, Some(Template::Aqi { .. })) {
            return Ok(Vec::new());
        }
        Ok(self.to_rows(rule, result)?.into_iter().map(|row| Row { is_private: true, ..row }).collect())
    }

    /// Returns the schema of a table, if it exists.
    pub(in crate::air::service) fn schema(&self, name: &str) -> Option<TableSchema> {
        let catalog = self.writer.node.membership.catalog().snapshot();
        let table = catalog.tables().iter().find(|table| table.is_current_table() && *table.name == *name)?;
        Some(table.schema.clone())
    }

    async fn try_evaluate(&self, rule: &AlertRule, known: &mut Option<KnownSilence>) -> Result<Evaluation, Failure> {
        let no_data = |message| Some((InstanceKind::NoData, message));
        let mut problem = None;
        for tables in &self.watched_tables(rule)? {
            let name = &tables[0];
            if self.schema(name).is_none_or(|schema| schema.time_column().is_none()) {
                return Ok(Evaluation { rows: Vec::new(), problem: no_data(format!("table {name} does not exist")) });
            }
            if !self.is_any_fresh(rule, tables).await? {
                problem = no_data(format!("table {name} has no row from the last {} s", rule.stale_after_s));
            }
        }
        // By a wrong clock, old readings pass for present ones, or present ones for old.
        if let Some(error) = self.writer.devices.clock_error() {
            problem = no_data(error);
        }
        if problem.is_none() && self.is_all_clear(rule).await {
            return Ok(Evaluation::default());
        }
        if let Some(check) = rule.check.clone().filter(|_| problem.is_none()) {
            let rows = self.select(rule, check).await?.rows;
            problem = rows.first().and_then(|row| no_data(row.get("problem")?.as_str()?.to_owned()));
        }
        let rows = match rule.template {
            Some(Template::Silent { seconds }) => self.silent_rows(rule, seconds, known).await?,
            _ => self.rows(rule).await?,
        };
        Ok(Evaluation { rows, problem })
    }

    /// Returns whether nothing fires, and [`all_clear`] proves that nothing starts. Its failure is ignored, because the
    /// rule's own statements then run and report the cause.
    async fn is_all_clear(&self, rule: &AlertRule) -> bool {
        let stored: Option<Alert> = self.writer.current_catalog().object(&rule.name);
        if stored.is_none_or(|alert| !self.newest(alert).instances.is_empty()) {
            return false;
        }
        let Some(sql) = all_clear(rule) else { return false };
        let Ok(result) = self.select(rule, sql).await else { return false };
        !result.rows.is_empty() && result.footer.coverage.is_complete()
    }

    /// Returns the silent sites. Reads the whole table only if the recent readings show a change, or `known` is old.
    async fn silent_rows(
        &self,
        rule: &AlertRule,
        seconds: u32,
        known: &mut Option<KnownSilence>,
    ) -> Result<Vec<Row>, Failure> {
        let Some(digest) = self.select_digest(rule, seconds).await? else { return self.rows(rule).await };
        if let Some(known) = known.as_ref().filter(|known| known.digest == digest && Instant::now() < known.expires) {
            return Ok(known.rows.clone());
        }
        *known = None;
        let rows = self.rows(rule).await?;
        // A site can fall silent during the statement, and report before the next digest.
        if self.select_digest(rule, seconds).await?.as_ref() == Some(&digest) {
            let lifetime = REUSE_TIME_MAX.min(Duration::from_secs(rule.interval_s.into()) * REUSE_INTERVALS_MAX);
            *known = Some(KnownSilence { rows: rows.clone(), digest, expires: Instant::now() + lifetime });
        }
        Ok(rows)
    }

    /// Runs [`silence_digest`]. Fails only if recent rows are missing; the rule's own statement reports other causes.
    async fn select_digest(&self, rule: &AlertRule, seconds: u32) -> Result<Option<Value>, Failure> {
        let Some(table) = &rule.table else { return Ok(None) };
        match self.select(rule, silence_digest(table, seconds)).await {
            Ok(mut result) => Ok(result.rows.pop().and_then(|mut row| row.remove("digest"))),
            Err(failure) if failure.reason == Some(Reason::MissingPartitions) => Err(failure),
            Err(_) => Ok(None),
        }
    }

    /// Runs the statement of a rule.
    async fn rows(&self, rule: &AlertRule) -> Result<Vec<Row>, Failure> {
        self.to_rows(rule, self.select(rule, rule.sql.clone()).await?)
    }

    fn to_rows(&self, rule: &AlertRule, JsonRows { schema, rows, .. }: JsonRows) -> Result<Vec<Row>, Failure> {
        if let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested()) {
            let message = format!("column {:?} is a list or a struct; convert it to text", field.name());
            return Err(invalid(message));
        }
        let table_schema = rule.table.as_deref().and_then(|table| self.schema(table));
        let time_zone = table_schema.as_ref().and_then(alert_text::declared_time_zone);
        let split = |mut values: serde_json::Map<String, Value>| {
            let texts = schema.fields().iter().filter(|field| is_label(rule, field));
            let labels = texts.filter_map(|it| Some((it.name().clone(), values.remove(it.name())?.as_str()?.into())));
            let labels = labels.collect();
            let mut row = Row::new(labels, values);
            if row.time_zone.is_none() {
                row.time_zone.clone_from(&time_zone);
            }
            row
        };
        let rows: Vec<Row> = rows.into_iter().map(split).collect();
        match repeated_labels(&rows) {
            Some(message) => Err(invalid(message)),
            None => Ok(rows),
        }
    }

    /// Returns whether one of `tables` has a row that is recent enough for the rule.
    async fn is_any_fresh(&self, rule: &AlertRule, tables: &[String]) -> Result<bool, Failure> {
        for table in tables {
            let Some(schema) = self.schema(table) else { continue };
            let Some(time) = schema.time_column() else { continue };
            // A device whose clock is years ahead must not keep the table fresh.
            let seconds = rule.stale_after_s;
            let sql = format!(
                "SELECT 1 FROM \"{table}\" WHERE {}
                BETWEEN now() - INTERVAL '{seconds} seconds' AND now() + INTERVAL '{seconds} seconds' LIMIT 1",
                identifier(&schema.columns[time].name)
            );
            if !self.select(rule, sql).await?.rows.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the groups of tables that must each have a fresh one. They change when a view is redefined.
    fn watched_tables(&self, rule: &AlertRule) -> Result<Vec<Vec<String>>, Failure> {
        if rule.stale_after_s == 0 {
            return Ok(Vec::new());
        }
        if let Some(table) = &rule.table {
            return Ok(vec![self.tables_of_views(table)]);
        }
        let catalog = self.writer.node.membership.catalog().snapshot();
        let names = names_read(&rule.sql, catalog.tables());
        let names = names.map_err(|rejection| invalid(format!("an alert needs a valid SELECT: {rejection}")))?;
        let mut groups = Vec::new();
        for table in catalog.tables().iter().filter(|it| it.is_current_table() && it.schema.time_column().is_some()) {
            if names.iter().any(|name| **name == *table.name) {
                groups.push(vec![table.name.to_string()]);
            } else if names.iter().any(|name| self.writer.extension.is_table_or_view(name, &table.name)) {
                groups.push(self.tables_of_views(&table.name));
            }
        }
        Ok(groups)
    }

    /// Returns the tables whose readings the views of `table` show, beginning with that.
    fn tables_of_views(&self, table: &str) -> Vec<String> {
        match self.writer.current_catalog().object::<Network>(table) {
            Some(network) => network.tables().map(str::to_owned).collect(),
            None => vec![table.to_owned()],
        }
    }

    async fn select(&self, rule: &AlertRule, sql: String) -> Result<JsonRows, Failure> {
        json_rows::select(&self.queries, self.query(rule, sql)?, ALERTS_CLIENT).await
    }

    fn query(&self, rule: &AlertRule, sql: String) -> Result<QuerySpec, Failure> {
        let tables = match &rule.table {
            Some(table) if rule.is_template => self.tables_of_views(table),
            _ => Vec::new(),
        };
        Ok(QuerySpec {
            tables: TableScope::new(tables).map_err(invalid)?,
            team: rule.team.clone(),
            time_left: Some(QUERY_TIMEOUT),
            require_current: true,
            limit: Some(INSTANCES_MAX as u64 + 1),
            ..QuerySpec::new(QueryKind::Sql(sql))
        })
    }
}

/// Returns whether a column identifies instances. All text does, except the reason that a template gives.
fn is_label(rule: &AlertRule, field: &Field) -> bool {
    if rule.is_template && field.name() == REASON_COLUMN {
        return false;
    }
    match field.data_type() {
        DataType::Dictionary(_, values) => values.is_string(),
        other => other.is_string(),
    }
}
