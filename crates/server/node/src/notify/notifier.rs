//! Reports the problems of this node, and sends the heartbeat while it leads.
//!
//! The heartbeat needs evidence: a recent check by [`Notifier::follow_cluster`] that has found no problem which
//! [stops](ProblemKind::stops_heartbeat) it. A check that hangs therefore stops it too.
//!
//! Invariant: [`Notifier::run`] does not log, open a file or take the membership lock, all of which block while the
//! disk hangs. [`Notifier::follow_cluster`] copies the required state beforehand.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::alerts::Alert;
use overlay_cluster::held::{HELD_BACK, Held};
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::tables::TableCatalog;
use overlay_core::NodeId;
use overlay_membership::context::NodeContext;
use overlay_runtime::environment::WallClock;
use overlay_runtime::periodic;
use overlay_runtime::problems::{Problem, ProblemKind, Problems};
use overlay_runtime::state_disk::StateDisk;
use overlay_transport::objects::TestDelivery;
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::channels::{Channels, MAILTO, Message, each_recipient, masked};
use super::reports::{self, Report, Reports, Status};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the Leader looks for problems that no event reveals.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);
/// The age beyond which an inspection no longer justifies a heartbeat.
const INSPECTION_AGE_MAX: Duration = Duration::from_secs(30);
/// The time after which a problem of the cluster is reported. It is longer than a reboot.
const CLUSTER_PROBLEM_DELAY: Duration = Duration::from_secs(300);
/// The time after which a failed delivery is reported. Most succeed within it.
const DELIVERY_PROBLEM_DELAY: Duration = Duration::from_secs(60);

/// The sender of one node's messages.
pub struct Notifier {
    id: NodeId,
    /// The display name of the node and its host.
    title: String,
    wall_clock: WallClock,
    state: Mutex<State>,
}

struct State {
    channels: Arc<Channels>,
    /// Has one destination for each recipient.
    by_destination: BTreeMap<String, Reports>,
    /// Whether the destinations are those of the alerts, because the settings have none.
    uses_alerts: bool,
    /// Those of them that a caretaker has set.
    public_only: BTreeSet<String>,
    /// The time of the last inspection, and the problems of the cluster then. Only the Leader has any.
    inspection: Option<(Instant, Vec<Problem>)>,
    /// The time since which each problem has lasted.
    first_seen: BTreeMap<(ProblemKind, String), Instant>,
    last_heartbeat: Option<Instant>,
    heartbeat_error: Option<String>,
}

impl Notifier {
    /// Creates a notifier without destinations.
    pub fn new(id: &NodeId, host: &str, wall_clock: WallClock) -> Notifier {
        let state = State {
            channels: Arc::new(Channels::new(NotificationSettings::default())),
            by_destination: BTreeMap::new(),
            uses_alerts: true,
            public_only: BTreeSet::new(),
            inspection: None,
            first_seen: BTreeMap::new(),
            // A node that keeps crashing must not look alive.
            last_heartbeat: Some(Instant::now()),
            heartbeat_error: None,
        };
        Notifier { id: id.clone(), title: format!("Overlay node {id} on {host}"), wall_clock, state: Mutex::new(state) }
    }

    /// Adopts the settings of a catalog, and returns their clients. It may read files.
    pub fn configure(&self, catalog: &TableCatalog) -> Arc<Channels> {
        let settings = NotificationSettings::of(catalog);
        let held = Held::of(catalog);
        let mut destinations = BTreeSet::new();
        let uses_alerts = settings.destinations().is_empty();
        for destination in settings.destinations() {
            if !held.contains(NotificationSettings::NAME, &destination) {
                destinations.extend(each_recipient(&destination));
            }
        }
        let mut public_only = BTreeSet::new();
        if uses_alerts {
            for Alert { rule, .. } in catalog.objects() {
                let destination = rule.webhook.filter(|destination| !held.contains(&rule.name, destination));
                if rule.is_public_only {
                    public_only.extend(destination.clone());
                }
                destinations.extend(destination.iter().flat_map(|destination| each_recipient(destination)));
            }
        }
        let mut channels = Arc::clone(&self.state.lock().channels);
        let has_changed = channels.settings != settings;
        if has_changed {
            channels = Arc::new(Channels::new(settings));
        }
        if !destinations.is_empty() || channels.settings.heartbeat.is_some() {
            // An error is reported when the client is used.
            let _ = channels.http();
        }
        let mut state = self.state.lock();
        state.uses_alerts = uses_alerts;
        state.public_only = public_only;
        state.by_destination.retain(|destination, _| destinations.contains(destination));
        for destination in destinations {
            state.by_destination.entry(destination).or_default();
        }
        if has_changed {
            state.channels = Arc::clone(&channels);
            state.by_destination.values_mut().for_each(Reports::forget_failure);
            if state.inspection.is_some() {
                state.last_heartbeat = None;
            }
            state.heartbeat_error = None;
        }
        channels
    }

    /// Follows the settings until the node stops. `inspect` makes the components update their problems, and `list`
    /// returns all.
    pub async fn follow_cluster(
        self: Arc<Self>,
        node: Arc<NodeContext>,
        mut inspect: impl FnMut(),
        list: impl Fn() -> Vec<Problem>,
    ) -> Infallible {
        let mut configured = Weak::new();
        let mut checks = periodic(CHECK_INTERVAL);
        loop {
            let now = checks.tick().await;
            let catalog = node.membership.catalog().current();
            if !Arc::downgrade(&catalog).ptr_eq(&configured) {
                // This precedes the settings, whose change makes a heartbeat due.
                report_restored(&catalog, node.problems());
                self.configure(&catalog);
                configured = Arc::downgrade(&catalog);
            }
            let is_leader = node.membership.is_leader();
            // Only the Leader's inspection is costly.
            if is_leader && self.state.lock().inspection.as_ref().is_some_and(|(at, _)| now < *at + INSPECTION_INTERVAL)
            {
                continue;
            }
            inspect();
            let mut inspection = None;
            if is_leader {
                let mut problems = list();
                problems.retain(|problem| problem.kind.is_about_cluster());
                inspection = Some((now, problems));
            }
            self.state.lock().inspection = inspection;
        }
    }

    /// Watches the disk, and sends due messages, until the node stops. It needs a thread that nothing else blocks.
    pub async fn run(self: Arc<Self>, disk: Arc<StateDisk>) -> Infallible {
        let mut deliveries = JoinSet::new();
        let mut checks = periodic(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            disk.watch();
            self.report_errors(disk.problems());
            let mut problems = disk.problems().current();
            problems.extend(self.state.lock().inspection.iter().flat_map(|(_, of_cluster)| of_cluster.clone()));
            let now = Instant::now();
            self.observe(&problems, now);
            while deliveries.try_join_next().is_some() {}
            // A slow destination must not keep a short problem from being observed.
            if deliveries.is_empty() {
                let notifier = Arc::clone(&self);
                deliveries.spawn(async move {
                    tokio::join!(notifier.send_due(now), notifier.send_heartbeat(&problems));
                });
            }
        }
    }

    /// Records the problems that exist at `now`.
    pub fn observe(&self, problems: &[Problem], now: Instant) {
        let mut state = self.state.lock();
        let earlier = std::mem::take(&mut state.first_seen);
        let mut reportable = Vec::new();
        for problem in problems {
            let key = (problem.kind, problem.subject.clone());
            let first_seen = earlier.get(&key).copied().unwrap_or(now);
            state.first_seen.insert(key, first_seen);
            // The audience of an alert has not asked for minor problems.
            let is_wanted = !state.uses_alerts || reports::is_urgent(problem);
            if is_wanted && now - first_seen >= report_delay(problem.kind) {
                reportable.push(problem.clone());
            }
        }
        state.by_destination.values_mut().for_each(|reports| reports.observe(&reportable, now));
    }

    /// Sends each destination the message that was due at the last observation.
    pub async fn send_due(&self, observed_at: Instant) {
        let mut deliveries = Vec::new();
        for (destination, reports) in &self.state.lock().by_destination {
            let due = reports.due(observed_at);
            if !due.is_empty() {
                deliveries.push(self.deliver(destination.clone(), due));
            }
        }
        join_all(deliveries).await;
    }

    /// Sends a test message with the current problems to each destination of the settings, and a heartbeat.
    pub async fn test(&self, channels: &Channels, problems: Vec<Problem>) -> Vec<TestDelivery> {
        let is_restored = problems.iter().any(|problem| problem.kind == ProblemKind::Restored);
        let reports = Vec::from_iter(problems.into_iter().map(|problem| Report { problem, status: Status::Firing }));
        let message = self.message(&reports, true);
        let mut outcomes = Vec::new();
        for destination in channels.settings.destinations() {
            let name = if destination.starts_with(MAILTO) { "e-mail" } else { "webhook" };
            let outcome = channels.send_to_each(&destination, &message).await;
            if outcome.is_ok() {
                self.forget_failures(&destination);
            }
            outcomes.push((name, outcome));
        }
        if let Some(url) = &channels.settings.heartbeat {
            // The service could not tell it from the heartbeat of the original.
            let outcome = if is_restored { Err(HELD_BACK.to_owned()) } else { channels.ping(url).await };
            outcomes.push(("heartbeat", outcome));
        }
        let mut tests = Vec::new();
        for (name, outcome) in outcomes {
            let is_accepted = outcome.is_ok();
            let (Ok(outcome) | Err(outcome)) = outcome;
            tests.push(TestDelivery { is_accepted, outcome: format!("{name}: {outcome}"), text: message.text.clone() });
        }
        tests
    }

    fn forget_failures(&self, destination: &str) {
        let mut state = self.state.lock();
        for recipient in each_recipient(destination) {
            state.by_destination.entry(recipient).and_modify(Reports::forget_failure);
        }
    }

    /// Describes each destination to which the last delivery failed.
    pub fn errors(&self) -> Vec<String> {
        let state = self.state.lock();
        let mut errors = Vec::from_iter(state.heartbeat_error.iter().map(|error| format!("heartbeat: {error}")));
        for (destination, reports) in &state.by_destination {
            errors.extend(reports.error().map(|error| format!("{}: {error}", masked(destination))));
        }
        errors
    }

    /// Raises or clears the problem that the node's own messages are not delivered.
    fn report_errors(&self, problems: &Problems) {
        let state = self.state.lock();
        let Some(error) = state.by_destination.values().find_map(Reports::error) else {
            return problems.clear(ProblemKind::Delivery, "");
        };
        let message = format!("The messages about this node's problems are not delivered to everyone: {error}.");
        problems.raise(
            ProblemKind::Delivery,
            "",
            message,
            "`overlay notify test` shows to whom. Correct the settings.",
        );
    }

    async fn deliver(&self, destination: String, due: Vec<Report>) {
        let channels = Arc::clone(&self.state.lock().channels);
        let is_public_only = self.state.lock().public_only.contains(&destination);
        let outcome = channels.send(&destination, &Message { is_public_only, ..self.message(&due, false) }).await;
        let mut state = self.state.lock();
        let Some(reports) = state.by_destination.get_mut(&destination) else { return };
        match outcome {
            Ok(_) => reports.record_delivery(due, Instant::now()),
            Err(error) => reports.record_failure(error, Instant::now()),
        }
    }

    async fn send_heartbeat(&self, problems: &[Problem]) {
        let channels = {
            let mut state = self.state.lock();
            let is_due = state.last_heartbeat.is_none_or(|last| last.elapsed() >= HEARTBEAT_INTERVAL);
            let is_inspected = state.inspection.as_ref().is_some_and(|(at, _)| at.elapsed() <= INSPECTION_AGE_MAX);
            if !is_due || !is_inspected || problems.iter().any(|problem| problem.kind.stops_heartbeat()) {
                return;
            }
            state.last_heartbeat = Some(Instant::now());
            Arc::clone(&state.channels)
        };
        if let Some(url) = &channels.settings.heartbeat {
            let error = channels.ping(url).await.err();
            self.state.lock().heartbeat_error = error;
        }
    }

    fn message(&self, reports: &[Report], is_test: bool) -> Message {
        let title = &self.title;
        let (status, headline) = if is_test {
            ("test", format!("TEST: {title} will report its problems here"))
        } else if reports.iter().any(|report| report.status == Status::Firing) {
            ("firing", format!("{title} needs attention"))
        } else {
            ("resolved", format!("{title}: a problem has ended"))
        };
        let text = reports::text(headline, reports);
        let now = (self.wall_clock)();
        let id = format!("{:016x}", xxh3_64(format!("{now:?} {text}").as_bytes()));
        let at = now.as_millis() as u64;
        // A receiver that was written for alerts expects `instances`.
        let fields = json!({ "node": self.id, "status": status, "at": at, "problems": reports, "instances": [] });
        Message { id, text, fields, details_field: "problems", is_public_only: false }
    }
}

/// Raises or clears the problem of a restored copy.
fn report_restored(catalog: &TableCatalog, problems: &Problems) {
    let held = Held::of(catalog);
    if held.is_empty() || !held.holds_any(catalog) {
        return problems.clear(ProblemKind::Restored, "");
    }
    let message = "This is a restored copy. The heartbeat, and the restored alerts, notifications and subscriptions to \
        brokers, are held back.";
    problems.raise(
        ProblemKind::Restored,
        "",
        message,
        "If it replaces the original, run `overlay restore --take-over`.",
    );
}

/// Returns how long a problem must last before it causes a message.
fn report_delay(kind: ProblemKind) -> Duration {
    match kind {
        ProblemKind::Delivery => DELIVERY_PROBLEM_DELAY,
        _ if kind.is_about_cluster() => CLUSTER_PROBLEM_DELAY,
        _ => Duration::ZERO,
    }
}
