//! Evaluates alerts and delivers their notifications while this node leads. [`overlay_cluster::alerts`] has the rules.
//!
//! Each alert has a task of its own, so that a slow statement or receiver delays no other.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow::datatypes::{DataType, Field};
use overlay_air_quality::health::REASON_COLUMN;
use overlay_air_quality::monitoring::alert_text::{self, Purpose};
use overlay_air_quality::monitoring::{all_clear, silence_digest, upgrade, with_hysteresis};
use overlay_cluster::alerts::{
    Alert, AlertRule, Evaluation, INSTANCES_MAX, Instance, InstanceKind, Notification, Pages, Row, Sightings, Template,
    repeated_labels,
};
use overlay_cluster::publications::Publication;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::table_scope::TableScope;
use overlay_core::network::Network;
use overlay_core::quote::identifier;
use overlay_frontend::json_rows::{self, JsonRows};
use overlay_runtime::periodic;
use overlay_runtime::problems::ProblemKind;
use overlay_sql::views::names_read;
use overlay_transport::objects::{AlertState, AlertStatus, InstanceStatus, TestDelivery};
use overlay_transport::principal::Principal;
use overlay_transport::services::ClientService;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::webhook;
use crate::notify::channels::masked;
use crate::notify::notifier::Notifier;
use crate::query::service::ALERTS_CLIENT;
use crate::services::objects::checks::invalid;
use crate::write::entry::objects::update_object;
use crate::write::writer::TableWriter;

/// The interval at which a node looks for changed rules, and checks whether it leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of each statement.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a failed evaluation is repeated once. It outlasts a failover, which should not notify anyone.
const SECOND_ATTEMPT_PAUSE: Duration = Duration::from_secs(5);
/// The pause after a failed delivery. It doubles after each.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the silent sites are reused while the recent readings confirm them: this many intervals, and an hour at most.
const REUSE_INTERVALS_MAX: u32 = 60;
const REUSE_TIME_MAX: Duration = Duration::from_secs(3600);

/// Runs the alerts.
pub struct Alerts {
    writer: Arc<TableWriter>,
    pub(super) queries: Arc<dyn ClientService>,
    pub(crate) notifier: Arc<Notifier>,
    /// The URL of the console, unless this node knows none.
    web_root: Option<String>,
    /// The alerts that this node runs, by name.
    running: Mutex<BTreeMap<String, (Arc<Running>, AbortHandle)>>,
}

/// The state of one rule on this Leader.
struct Running {
    rule: AlertRule,
    last: Mutex<Option<LastEvaluation>>,
    sightings: Mutex<Sightings>,
    delivery_error: Mutex<Option<String>>,
    has_changed: Notify,
    /// The state of the alert while the disk cannot store it. Its notifications are sent nevertheless.
    unstored: Mutex<Option<Alert>>,
    update_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
struct LastEvaluation {
    ended: Instant,
    unix_ms: u64,
    problem: Option<(InstanceKind, String)>,
}

/// The result of the template for silent sites, which reads the whole table.
struct KnownSilence {
    rows: Vec<Row>,
    /// The result of [`silence_digest`], both before and after `rows` were selected.
    digest: Value,
    expires: Instant,
}

impl Alerts {
    /// Creates the runner. `web_root` is the URL of the console, with a final slash.
    pub fn new(
        writer: Arc<TableWriter>,
        queries: Arc<dyn ClientService>,
        notifier: Arc<Notifier>,
        web_root: Option<String>,
    ) -> Alerts {
        Alerts { writer, queries, notifier, web_root, running: Mutex::default() }
    }

    /// Runs a task for each alert whenever this node leads, until it stops.
    pub async fn run(self: Arc<Self>) -> Infallible {
        let membership = &self.writer.node.membership;
        let mut tasks = JoinSet::new();
        let mut checks = periodic(CHECK_INTERVAL);
        let mut followed = Weak::new();
        loop {
            checks.tick().await;
            let catalog = membership.is_leader().then(|| membership.catalog().current());
            let previous = std::mem::replace(&mut followed, catalog.as_ref().map_or_else(Weak::new, Arc::downgrade));
            if followed.ptr_eq(&previous) && tasks.try_join_next().is_none() {
                continue;
            }
            let alerts: Vec<Alert> = catalog.map(|catalog| catalog.objects()).unwrap_or_default();
            while tasks.try_join_next().is_some() {}
            let mut running = self.running.lock();
            running.retain(|_, (running, task)| {
                let is_wanted = alerts.iter().any(|alert| alert.rule == running.rule);
                if !is_wanted {
                    task.abort();
                }
                is_wanted && !task.is_finished()
            });
            self.writer.node.problems().retain(ProblemKind::Delivery, |name| running.contains_key(name));
            for Alert { rule, .. } in alerts {
                running.entry(rule.name.clone()).or_insert_with(|| {
                    let running = Arc::new(Running {
                        sightings: Mutex::new(Sightings::new(&upgrade(&rule))),
                        rule,
                        last: Mutex::default(),
                        delivery_error: Mutex::default(),
                        has_changed: Notify::new(),
                        unstored: Mutex::default(),
                        update_lock: tokio::sync::Mutex::default(),
                    });
                    (Arc::clone(&running), tasks.spawn(Arc::clone(&self).run_one(running)))
                });
            }
        }
    }

    /// Describes an alert. It is `ok` only after a recent evaluation of complete data. `stale` is the reason why this
    /// node may not be the current Leader.
    pub(crate) fn status(&self, alert: Alert, stale: Option<&Failure>) -> AlertStatus {
        let Alert { rule, instances, outbox, dropped } = self.newest(alert);
        let running = self.find_running(&rule);
        let sightings = running.as_ref().map(|running| running.sightings.lock().clone()).unwrap_or_default();
        let last = running.as_ref().and_then(|running| running.last.lock().clone());
        let age_max = Duration::from_secs(rule.interval_s.into()) + QUERY_TIMEOUT;
        let (mut rows, problems): (Vec<Instance>, Vec<Instance>) =
            sightings.all_current(&instances).into_iter().partition(Instance::is_row);
        let problem = stale
            .map(|failure| (InstanceKind::NoData, failure.message.clone()))
            .or_else(|| last.as_ref()?.problem.clone())
            .or_else(|| problems.first().map(|problem| (problem.kind, problem.message().to_owned())));
        let state = match &problem {
            Some((InstanceKind::NoData, _)) => AlertState::NoData,
            Some(_) => AlertState::Error,
            None if !rows.is_empty() => AlertState::Firing,
            None if last.as_ref().is_some_and(|last| last.ended.elapsed() <= age_max) => AlertState::Ok,
            None => AlertState::Pending,
        };
        let rule = AlertRule { webhook: rule.webhook.as_deref().map(masked), ..upgrade(&rule) };
        let unix_ms = self.writer.node.membership.unix_ms();
        alert_text::sort_worst_first(rule.template, &mut rows);
        let mut instances = Vec::new();
        for instance in rows {
            let summary = alert_text::summary(rule.template, &instance, unix_ms);
            instances.push(InstanceStatus { summary, is_ending: sightings.is_ending(&instance), instance });
        }
        AlertStatus {
            rule,
            state,
            message: problem.map(|(_, message)| message),
            evaluated_at: last.map(|last| last.unix_ms),
            instances,
            undelivered: outbox.len(),
            dropped,
            delivery_error: running.and_then(|running| running.delivery_error.lock().clone()),
        }
    }

    /// Returns the instances of an alert with the rows that this Leader saw last.
    pub(super) fn current_instances(&self, alert: &Alert) -> Vec<Instance> {
        let Some(running) = self.find_running(&alert.rule) else { return alert.instances.clone() };
        running.sightings.lock().all_current(&alert.instances)
    }

    /// Returns the pages to which the notifications of a rule can lead.
    pub(super) fn pages(&self, rule: &AlertRule) -> Pages {
        let Some(root) = &self.web_root else { return Pages::default() };
        let mut public = None;
        if let (Some(Template::Aqi { .. }), Some(table)) = (rule.template, &rule.table)
            && self.writer.current_catalog().object::<Publication>(table).is_some()
        {
            public = Some(format!("{root}public/{table}"));
        }
        Pages { console: Some(format!("{root}#/alerts")), public }
    }

    /// Evaluates an alert, and posts a test message with all that fires. It stores nothing, and does not retry.
    ///
    /// # Errors
    /// Fails if the alert has no webhook.
    pub(super) async fn test(&self, mut alert: Alert) -> Result<TestDelivery, Failure> {
        let rule = upgrade(&alert.rule);
        let Some(url) = &rule.webhook else {
            return Err(invalid(format!(
                "the alert {} has no webhook; add it again with --webhook or --email",
                rule.name
            )));
        };
        let evaluation = self.evaluate(&with_hysteresis(&rule, &self.current_instances(&alert))).await;
        let pages = self.pages(&rule);
        let unix_ms = self.writer.node.membership.unix_ms();
        let mut sightings = Sightings::default();
        alert.apply(&evaluation, &sightings, &pages, unix_ms);
        sightings.record(&alert.instances, &evaluation);
        let notification = alert.notification(sightings.all_current(&alert.instances), &pages, unix_ms);
        let outcome = self.send(url, &rule, &notification, Purpose::Test).await;
        Ok(TestDelivery {
            is_accepted: outcome.is_ok(),
            outcome: match outcome {
                Ok(description) | Err(description) => description,
            },
            text: alert_text::message(&rule, &notification, Purpose::Test),
        })
    }

    /// Runs the statement of a rule, and checks that its tables are fresh.
    pub(super) async fn evaluate(&self, rule: &AlertRule) -> Evaluation {
        self.evaluate_again(rule, &mut None).await
    }

    /// Like [`Self::evaluate`], but may reuse and replace `known`.
    async fn evaluate_again(&self, rule: &AlertRule, known: &mut Option<KnownSilence>) -> Evaluation {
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
    pub(super) fn schema(&self, name: &str) -> Option<TableSchema> {
        let catalog = self.writer.node.membership.catalog().snapshot();
        let table = catalog.tables().iter().find(|table| table.is_current_table() && *table.name == *name)?;
        Some(table.schema.clone())
    }

    fn find_running(&self, rule: &AlertRule) -> Option<Arc<Running>> {
        let running = self.running.lock().get(&rule.name).map(|(running, _)| Arc::clone(running));
        running.filter(|running| running.rule == *rule)
    }

    async fn run_one(self: Arc<Self>, running: Arc<Running>) {
        tokio::join!(self.evaluate_periodically(&running), self.deliver(&running));
    }

    async fn evaluate_periodically(&self, running: &Running) {
        let Running { rule, last, sightings, has_changed, .. } = running;
        let upgraded = upgrade(rule);
        let mut known = None;
        let mut ticks = periodic(Duration::from_secs(rule.interval_s.into()));
        loop {
            ticks.tick().await;
            let firing = self.stored(rule).map(|alert| self.current_instances(&alert)).unwrap_or_default();
            let evaluated = with_hysteresis(&upgraded, &firing);
            let mut evaluation = self.evaluate_again(&evaluated, &mut known).await;
            let had_problem = last.lock().as_ref().is_some_and(|last| last.problem.is_some());
            if evaluation.problem.is_some() && !had_problem {
                *last.lock() = None;
                sleep(SECOND_ATTEMPT_PAUSE).await;
                evaluation = self.evaluate_again(&evaluated, &mut known).await;
            }
            let unix_ms = self.writer.node.membership.unix_ms();
            let earlier = sightings.lock().clone();
            let pages = self.pages(&upgraded);
            let stored = self.update(running, |alert| alert.apply(&evaluation, &earlier, &pages, unix_ms)).await;
            if let Some(alert) = self.stored(rule) {
                sightings.lock().record(&alert.instances, &evaluation);
            }
            let not_stored = stored.err().map(|failure| format!("cannot store the alert's state: {}", failure.message));
            let problem = evaluation.problem.or(not_stored.map(|message| (InstanceKind::Error, message)));
            *last.lock() = Some(LastEvaluation { ended: Instant::now(), unix_ms, problem });
            has_changed.notify_one();
        }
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

    /// Sends the notifications in their order, and then removes them.
    async fn deliver(&self, running: &Running) {
        let Running { rule, delivery_error, has_changed, .. } = running;
        let Some(url) = &rule.webhook else { return };
        let upgraded = upgrade(rule);
        // These are not posted again while the outbox cannot be changed.
        let mut delivered: Vec<Notification> = Vec::new();
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let outbox = self.stored(rule).map(|alert| alert.outbox).unwrap_or_default();
            delivered.retain(|notification| outbox.contains(notification));
            if outbox.is_empty() {
                has_changed.notified().await;
                continue;
            }
            let mut error = None;
            for notification in outbox {
                if !delivered.contains(&notification) {
                    error = self.send(url, &upgraded, &notification, Purpose::Change).await.err();
                    if error.is_some() {
                        break;
                    }
                    delivered.push(notification);
                }
            }
            if let Some(error) = error.as_ref().filter(|_| pause == RETRY_PAUSE_MIN) {
                tracing::warn!(alert = rule.name, error, "cannot deliver a notification; retrying for up to a day");
            }
            if pause == RETRY_PAUSE_MAX
                && let Some(error) = &error
            {
                let message = format!("The messages of the alert {} are not delivered: {error}.", rule.name);
                let remedy = "Correct its destination on the page Alerts, and send a test message.";
                self.writer.node.problems().raise(ProblemKind::Delivery, &rule.name, message, remedy);
            }
            let has_failed = error.is_some();
            // A clock that has just been set makes a new notification look old.
            let may_give_up = has_failed && self.writer.devices.clocks().is_settled();
            *delivery_error.lock() = error;
            let unix_ms = self.writer.node.membership.unix_ms();
            let stored = self.update(running, |alert| alert.settle(&delivered, may_give_up, unix_ms)).await;
            if has_failed || (stored.is_err() && running.unstored.lock().is_none()) {
                sleep(pause).await;
                pause = RETRY_PAUSE_MAX.min(2 * pause);
            } else {
                pause = RETRY_PAUSE_MIN;
            }
        }
    }

    /// Sends a notification once, and describes the response or the failure.
    async fn send(
        &self,
        destination: &str,
        rule: &AlertRule,
        notification: &Notification,
        purpose: Purpose,
    ) -> Result<String, String> {
        let channels = self.notifier.configure(&self.writer.current_catalog());
        let response = channels.send(destination, &webhook::compose(rule, notification, purpose)).await?;
        self.writer.node.problems().clear(ProblemKind::Delivery, &rule.name);
        Ok(response)
    }

    /// Commits a change of the state, unless it has no effect or the rule has been replaced. If a disk prevents that,
    /// the change takes effect in memory, and the next call tries to commit it.
    async fn update(&self, running: &Running, change: impl Fn(&mut Alert) + Send + Sync) -> Result<(), Failure> {
        let Running { rule, unstored, update_lock, has_changed, .. } = running;
        let _guard = update_lock.lock().await;
        let Some(previous) = self.stored(rule) else { return Ok(()) };
        let mut next = previous.clone();
        change(&mut next);
        let was_unstored = unstored.lock().is_some();
        // Most evaluations change nothing, and need no transaction.
        if next == previous && !was_unstored {
            return Ok(());
        }
        let disk = self.writer.node.membership.state_dir().disk();
        // A message must not wait for a commit that is likely to time out.
        if disk.fault().is_some() {
            *unstored.lock() = Some(next.clone());
            has_changed.notify_one();
        }
        let id = self.writer.new_change_id()?;
        let commit =
            update_object(&self.writer, &rule.name, id, &Principal::Operator, |mut alert: Option<Alert>, _| {
                match &mut alert {
                    Some(alert) if alert.rule == *rule && was_unstored => alert.clone_from(&next),
                    Some(alert) if alert.rule == *rule => change(alert),
                    _ => {}
                }
                Ok(alert)
            });
        let Err(failure) = commit.await else {
            *unstored.lock() = None;
            return Ok(());
        };
        if was_unstored || disk.fault().is_some() || failure.reason == Some(Reason::Storage) {
            *unstored.lock() = Some(next);
        }
        Err(failure)
    }

    /// Returns the newest state of an alert, unless its rule has been replaced.
    fn stored(&self, rule: &AlertRule) -> Option<Alert> {
        let alert: Alert = self.writer.current_catalog().object(&rule.name)?;
        if alert.rule == *rule { Some(self.newest(alert)) } else { None }
    }

    /// Returns the state that could not be stored, or else the stored one.
    fn newest(&self, stored: Alert) -> Alert {
        let Some(running) = self.find_running(&stored.rule) else { return stored };
        running.unstored.lock().clone().unwrap_or(stored)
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
