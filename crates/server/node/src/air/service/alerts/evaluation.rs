//! Runs the statements of an alert, and checks that their tables are fresh.
//!
//! An alert fires on the rows that this node has. Missing partitions are a problem, but an unreachable member alone is not.

use std::time::Duration;

use arrow::datatypes::{DataType, Field};
use overlay_air_quality::health::REASON_COLUMN;
use overlay_air_quality::monitoring::{
    alert_text, all_clear, named_sites, retain_firing, silence_digest, with_hysteresis,
};
use overlay_cluster::alerts::{AlertRule, Evaluation, Instance, InstanceKind, ROWS_MAX, Row, SITE_ID, Template};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::table_scope::TableScope;
use overlay_core::network::Network;
use overlay_core::quote::identifier;
use overlay_frontend::json_rows::{self, JsonRows};
use overlay_membership::context::CONFIRMATION_TIMEOUT;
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
        self.evaluate_again(rule, &[], &mut None).await
    }

    /// Like [`Self::evaluate`], but continues the instances that are `firing`, and may reuse and replace `known`.
    pub(super) async fn evaluate_again(
        &self,
        rule: &AlertRule,
        firing: &[Instance],
        known: &mut Option<KnownSilence>,
    ) -> Evaluation {
        let rule = &with_hysteresis(rule, firing);
        let mut evaluation = match self.try_evaluate(rule, firing, known).await {
            Ok(evaluation) => evaluation,
            Err(failure) => self.evaluate_after_failure(rule, failure).await,
        };
        evaluation.is_stale = self.writer.node.membership.confirm_current(CONFIRMATION_TIMEOUT).await.is_err();
        evaluation.is_truncated = evaluation.rows.len() >= ROWS_MAX;
        retain_firing(rule, &mut evaluation.rows, firing);
        evaluation.remove_repeated_rows();
        evaluation
    }

    /// Reports a failure as a problem, with the available rows if the cause is that others are missing.
    async fn evaluate_after_failure(&self, rule: &AlertRule, failure: Failure) -> Evaluation {
        let is_missing = failure.kind == FailureKind::Unavailable
            || matches!(failure.reason, Some(Reason::MissingPartitions | Reason::NoMajority));
        let kind = if is_missing { InstanceKind::NoData } else { InstanceKind::Error };
        let rows = if is_missing { self.partial_rows(rule).await.unwrap_or_default() } else { Vec::new() };
        Evaluation { rows, problem: Some((kind, failure.message)), ..Evaluation::default() }
    }

    /// Runs the statement of a rule on the available data. If the statuses of sites may be missing, every site counts as
    /// private.
    ///
    /// Missing rows can make a user's statement true, as with `count(*) < 10`. It fires nevertheless, because a false
    /// alarm that mentions them is better than none.
    async fn partial_rows(&self, rule: &AlertRule) -> Result<Vec<Row>, Failure> {
        let spec = QuerySpec { allow_partial: true, ..self.query(rule, rule.sql.clone())? };
        let result = json_rows::select(&self.queries, spec, ALERTS_CLIENT).await?;
        if result.footer.coverage.lacks_only_lost_rows() {
            return self.to_rows(rule, result);
        }
        if fires_on_silence(rule) {
            return Ok(Vec::new());
        }
        Ok(self.to_rows(rule, result)?.into_iter().map(|row| Row { is_private: true, ..row }).collect())
    }

    /// Returns the IDs of the sites of `table` that have `names` as their IDs or names.
    ///
    /// # Errors
    /// Fails if one of them does not exist.
    pub(in crate::air::service) async fn find_sites(
        &self,
        table: &str,
        names: &[String],
    ) -> Result<Vec<String>, Failure> {
        let spec = QuerySpec::new(QueryKind::Sql(named_sites(table, names)));
        let spec = QuerySpec { tables: TableScope::new(self.tables_of_views(table)).map_err(invalid)?, ..spec };
        let sites = json_rows::select(&self.queries, spec, ALERTS_CLIENT).await?.rows;
        let mut ids = Vec::new();
        for name in names {
            let count = ids.len();
            for site in sites.iter().filter(|site| site.values().any(|value| value == name)) {
                ids.extend(site.get(SITE_ID).and_then(Value::as_str).map(str::to_owned));
            }
            if ids.len() == count {
                return Err(invalid(format!("{table} has no site \"{name:.64}\"; see `overlay site {table}`")));
            }
        }
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// Returns the schema of a table, if it exists.
    pub(in crate::air::service) fn schema(&self, name: &str) -> Option<TableSchema> {
        let catalog = self.writer.node.membership.catalog().snapshot();
        let table = catalog.tables().iter().find(|table| table.is_current_table() && *table.name == *name)?;
        Some(table.schema.clone())
    }

    async fn try_evaluate(
        &self,
        rule: &AlertRule,
        firing: &[Instance],
        known: &mut Option<KnownSilence>,
    ) -> Result<Evaluation, Failure> {
        let no_data = |message| Some((InstanceKind::NoData, message));
        // Such a node stores no readings, so every sensor would seem silent.
        if fires_on_silence(rule)
            && let Some(message) = self.writer.node.no_majority()
        {
            return Ok(Evaluation { problem: no_data(message), ..Evaluation::default() });
        }
        let mut problem = None;
        for tables in &self.watched_tables(rule)? {
            let name = &tables[0];
            if self.schema(name).is_none_or(|schema| schema.time_column().is_none()) {
                return Ok(Evaluation {
                    problem: no_data(format!("table {name} does not exist")),
                    ..Evaluation::default()
                });
            }
            if !self.is_any_fresh(rule, tables).await? {
                problem = no_data(format!("table {name} has no row from the last {} s", rule.stale_after_s));
            }
        }
        // By a wrong clock, old readings pass for present ones, or present ones for old.
        if let Some(error) = self.writer.devices.clock_error() {
            problem = no_data(error);
        }
        if problem.is_none() && firing.is_empty() && self.is_all_clear(rule).await {
            return Ok(Evaluation::default());
        }
        let mut sites_measured = None;
        if problem.is_none()
            && let Some(check) = &rule.check
            && let Some(row) = self.select(rule, check.clone()).await?.rows.pop()
        {
            problem = row.get("problem").and_then(Value::as_str).and_then(|message| no_data(message.to_owned()));
            if rule.sites.is_empty() {
                sites_measured = row.get("sites").and_then(Value::as_u64).map(|sites| sites as usize);
            }
        }
        let rows = match rule.template {
            Some(Template::Silent { seconds }) => self.silent_rows(rule, seconds, known).await?,
            _ => self.rows(rule).await?,
        };
        Ok(Evaluation { rows, problem, sites_measured, ..Evaluation::default() })
    }

    /// Returns whether [`all_clear`] proves that nothing starts. Its failure is ignored, because the
    /// rule's own statements then run and report the cause.
    async fn is_all_clear(&self, rule: &AlertRule) -> bool {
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
        Ok(rows.into_iter().map(split).collect())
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
            limit: Some(ROWS_MAX as u64),
            ..QuerySpec::new(QueryKind::Sql(sql))
        })
    }
}

/// Returns whether missing readings would make a template fire.
fn fires_on_silence(rule: &AlertRule) -> bool {
    matches!(rule.template, Some(Template::Silent { .. } | Template::Health))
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
