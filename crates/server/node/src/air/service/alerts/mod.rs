//! Evaluates alerts and delivers their notifications while this node leads. [`overlay_cluster::alerts`] has the rules.
//!
//! Each alert has a task of its own, so that a slow statement or receiver delays no other.

mod delivery;
mod evaluation;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_air_quality::monitoring::alert_text::{self, Purpose};
use overlay_air_quality::monitoring::upgrade;
use overlay_cluster::alerts::{Alert, AlertRule, INSTANCES_MAX, Instance, InstanceKind, Pages, Sightings, Template};
use overlay_cluster::publications::Publication;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_runtime::periodic;
use overlay_transport::objects::{AlertState, AlertStatus, InstanceStatus, TestDelivery};
use overlay_transport::principal::Principal;
use overlay_transport::services::ClientService;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::notify::channels::masked;
use crate::notify::notifier::Notifier;
use crate::services::objects::checks::invalid;
use crate::write::entry::objects::update_object;
use crate::write::fence::Fence;
use crate::write::writer::TableWriter;

/// The interval at which a node looks for changed rules, and checks whether it leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of each statement.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a failed evaluation is repeated once. It outlasts a failover, which should not notify anyone.
const SECOND_ATTEMPT_PAUSE: Duration = Duration::from_secs(5);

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
    /// The reason why the last delivery failed, by recipient.
    delivery_errors: Mutex<BTreeMap<String, String>>,
    has_changed: Notify,
    /// The state of the alert while it cannot be committed, and the time at which that began. Its notifications are sent
    /// nevertheless.
    unstored: Mutex<Option<(Alert, Moment)>>,
    update_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
struct LastEvaluation {
    ended: Instant,
    unix_ms: u64,
    problem: Option<(InstanceKind, String)>,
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
            for Alert { rule, .. } in alerts {
                running.entry(rule.name.clone()).or_insert_with(|| {
                    let running = Arc::new(Running {
                        sightings: Mutex::default(),
                        rule,
                        last: Mutex::default(),
                        delivery_errors: Mutex::default(),
                        has_changed: Notify::new(),
                        unstored: Mutex::default(),
                        update_lock: tokio::sync::Mutex::default(),
                    });
                    (Arc::clone(&running), tasks.spawn(Arc::clone(&self).run_one(running)))
                });
            }
        }
    }

    /// Describes an alert. It is `ok` only after a recent evaluation without a problem, on a node that accepts
    /// readings. `stale` is the reason why other members may have further ones.
    pub(crate) fn status(&self, alert: Alert, stale: Option<&Failure>) -> AlertStatus {
        let Alert { rule, instances, outbox, dropped, .. } = self.newest(alert);
        let running = self.find_running(&rule);
        let sightings = running.as_ref().map(|running| running.sightings.lock().clone()).unwrap_or_default();
        let last = running.as_ref().and_then(|running| running.last.lock().clone());
        let age_max = Duration::from_secs(rule.interval_s.into()) + QUERY_TIMEOUT;
        let (mut rows, problems): (Vec<Instance>, Vec<Instance>) =
            sightings.all_current(&instances).into_iter().partition(Instance::is_row);
        let no_majority = self.writer.node.no_majority();
        let problem = no_majority
            .map(|message| (InstanceKind::NoData, message))
            .or_else(|| last.as_ref()?.problem.clone())
            .or_else(|| problems.first().map(|problem| (problem.kind, problem.message().to_owned())));
        let state = match &problem {
            Some((InstanceKind::NoData, _)) => AlertState::NoData,
            Some(_) => AlertState::Error,
            None if !rows.is_empty() => AlertState::Firing,
            None if last.as_ref().is_some_and(|last| last.ended.elapsed() <= age_max) => AlertState::Ok,
            None => AlertState::Pending,
        };
        let unix_ms = self.writer.node.membership.unix_ms();
        let paused_until = rule.paused_until.filter(|&until| unix_ms < until);
        let rule = AlertRule { webhook: rule.webhook.as_deref().map(masked), paused_until, ..upgrade(&rule) };
        let caveat = stale.map(|failure| format!("some readings may be missing: {}", failure.message));
        let firing = rows.len();
        alert_text::sort_worst_first(rule.template, &mut rows);
        rows.truncate(INSTANCES_MAX);
        let mut instances = Vec::new();
        for instance in rows {
            let summary = alert_text::summary(rule.template, &instance, unix_ms);
            instances.push(InstanceStatus { summary, is_ending: sightings.is_ending(&instance), instance });
        }
        AlertStatus {
            rule,
            state,
            message: problem.map(|(_, message)| message).or(caveat),
            evaluated_at: last.map(|last| last.unix_ms),
            firing,
            instances,
            undelivered: outbox.len(),
            dropped,
            delivery_error: running.and_then(|running| self.delivery_error(&running)),
        }
    }

    /// Returns all instances of an alert, with the rows that this Leader saw last.
    fn current_instances(&self, alert: &Alert) -> Vec<Instance> {
        let Some(running) = self.find_running(&alert.rule) else { return alert.instances.clone() };
        running.sightings.lock().all_current(&alert.instances)
    }

    /// Returns the pages to which the notifications of a rule can lead.
    fn pages(&self, rule: &AlertRule) -> Pages {
        let url = |path: &str| self.web_root.as_ref().map(|root| format!("{root}{path}"));
        let mut pages = Pages { console: url("#/alerts"), ..Pages::default() };
        if let (Some(Template::Aqi { .. }), Some(table)) = (rule.template, &rule.table)
            && let Some(page) = self.writer.current_catalog().object::<Publication>(table)
        {
            pages.public = url(&format!("public/{table}"));
            pages.title = Some(page.title);
        }
        pages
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
        let evaluation = self.evaluate_again(&rule, &self.current_instances(&alert), &mut None).await;
        let pages = self.pages(&rule);
        let unix_ms = self.writer.node.membership.unix_ms();
        let firing = alert.apply(&evaluation, &Sightings::default(), &pages, unix_ms).all_current(&alert.instances);
        let notification = alert.notification(&firing, Vec::new(), &firing, &evaluation, &pages, unix_ms);
        let outcome = self.send(url, &rule, &notification, Purpose::Test).await;
        Ok(TestDelivery {
            is_accepted: outcome.is_ok(),
            outcome: match outcome {
                Ok(description) | Err(description) => description,
            },
            text: alert_text::message(&rule, &notification, Purpose::Test),
        })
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
        let interval = Duration::from_secs(rule.interval_s.into());
        let mut ticks = periodic(interval);
        let mut retry_pause = SECOND_ATTEMPT_PAUSE;
        loop {
            ticks.tick().await;
            let firing = self.stored(rule).map(|alert| self.current_instances(&alert)).unwrap_or_default();
            let mut evaluation = self.evaluate_again(&upgraded, &firing, &mut known).await;
            let had_problem = last.lock().as_ref().is_some_and(|last| last.problem.is_some());
            if evaluation.problem.is_some() && !had_problem {
                *last.lock() = None;
                sleep(SECOND_ATTEMPT_PAUSE).await;
                evaluation = self.evaluate_again(&upgraded, &firing, &mut known).await;
            }
            // The statements of a replaced Leader fail, which a state in memory would announce.
            if !self.writer.node.membership.is_leader() {
                continue;
            }
            let unix_ms = self.writer.node.membership.unix_ms();
            let earlier = sightings.lock().clone();
            let pages = self.pages(&upgraded);
            let next = Mutex::new(None);
            let apply = |alert: &mut Alert| *next.lock() = Some(alert.apply(&evaluation, &earlier, &pages, unix_ms));
            let stored = self.update(running, apply).await;
            // A change that has had no effect must be found again.
            if let Some(next) = next.into_inner()
                && (stored.is_ok() || running.unstored.lock().is_some())
            {
                *sightings.lock() = next;
            }
            let not_stored = stored.err().map(|failure| format!("cannot store the alert's state: {}", failure.message));
            let problem = evaluation.problem.or(not_stored.map(|message| (InstanceKind::Error, message)));
            // A passing fault must not stop the heartbeat for a whole interval.
            retry_pause = if problem.is_some() { interval.min(2 * retry_pause) } else { SECOND_ATTEMPT_PAUSE };
            if problem.is_some() && retry_pause < interval {
                ticks.reset_after(retry_pause);
            }
            *last.lock() = Some(LastEvaluation { ended: Instant::now(), unix_ms, problem });
            has_changed.notify_one();
        }
    }

    /// Commits a change of the state, unless it has no effect or the rule has been replaced. If a disk prevents that,
    /// or the lack of a majority while rows fire, the change takes effect in memory, and the next call tries to commit it.
    async fn update(&self, running: &Running, change: impl Fn(&mut Alert) + Send + Sync) -> Result<(), Failure> {
        let Running { rule, unstored, update_lock, has_changed, .. } = running;
        let _guard = update_lock.lock().await;
        let Some(previous) = self.stored(rule) else { return Ok(()) };
        let mut next = previous.clone();
        change(&mut next);
        let unstored_since = unstored.lock().as_ref().map(|(_, since)| *since);
        let was_unstored = unstored_since.is_some();
        let since = unstored_since.unwrap_or_else(|| self.writer.node.now());
        // Most evaluations change nothing, and need no transaction.
        if next == previous && !was_unstored {
            return Ok(());
        }
        let disk = self.writer.node.membership.state_dir().disk();
        // A message must not wait for a commit that is likely to time out.
        if disk.fault().is_some() {
            *unstored.lock() = Some((next.clone(), since));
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
        let Err(failure) = Fence::Arrival(since).around(commit).await else {
            *unstored.lock() = None;
            return Ok(());
        };
        // Each node of a cluster that is starting would otherwise report that it has no data.
        let must_warn = failure.reason == Some(Reason::NoMajority) && next.instances.iter().any(Instance::is_row);
        if was_unstored || must_warn || disk.fault().is_some() || failure.reason == Some(Reason::Storage) {
            *unstored.lock() = Some((next, since));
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
        let Some((unstored, since)) = running.unstored.lock().clone() else { return stored };
        if self.writer.node.membership.check_led_since(since).is_ok() {
            return unstored;
        }
        // The Leader of the majority has evaluated the alert meanwhile, and its notifications must not be overwritten.
        *running.unstored.lock() = None;
        stored
    }
}
