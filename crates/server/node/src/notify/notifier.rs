//! Reports the problems of this node, and sends the heartbeat while it leads.
//!
//! Invariant: [`Notifier::run`] does not log, open a file or take the membership lock, all of which block while the
//! disk hangs. [`Notifier::follow_cluster`] copies the required state beforehand.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::alerts::Alert;
use overlay_cluster::liveness::MemberState;
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::tables::TableCatalog;
use overlay_core::NodeId;
use overlay_membership::context::NodeContext;
use overlay_runtime::environment::WallClock;
use overlay_runtime::periodic;
use overlay_runtime::problems::{Problem, ProblemKind};
use overlay_runtime::state_disk::StateDisk;
use overlay_transport::objects::TestDelivery;
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::channels::{Channels, MAILTO, Message, masked};
use super::reports::{self, Report, Reports, Status};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The time after which a dead member is reported. It is longer than a reboot.
const MEMBER_ABSENCE_MIN: Duration = Duration::from_secs(300);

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
    by_destination: BTreeMap<String, Reports>,
    /// Whether the destinations are those of the alerts, because the settings have none.
    uses_alerts: bool,
    is_leading: bool,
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
            is_leading: false,
            // A node that keeps crashing must not look alive.
            last_heartbeat: Some(Instant::now()),
            heartbeat_error: None,
        };
        Notifier { id: id.clone(), title: format!("Overlay node {id} on {host}"), wall_clock, state: Mutex::new(state) }
    }

    /// Adopts the settings of a catalog, and returns their clients. It may read files.
    pub fn configure(&self, catalog: &TableCatalog) -> Arc<Channels> {
        let settings = NotificationSettings::of(catalog);
        let mut destinations = own_destinations(&settings);
        let uses_alerts = destinations.is_empty();
        if uses_alerts {
            destinations.extend(catalog.objects::<Alert>().into_iter().filter_map(|alert| alert.rule.webhook));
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
        state.by_destination.retain(|destination, _| destinations.contains(destination));
        for destination in destinations {
            state.by_destination.entry(destination).or_default();
        }
        if has_changed {
            state.channels = Arc::clone(&channels);
            state.by_destination.values_mut().for_each(Reports::forget_failure);
            if state.is_leading {
                state.last_heartbeat = None;
            }
            state.heartbeat_error = None;
        }
        channels
    }

    /// Follows the settings and the members until the node stops.
    pub async fn follow_cluster(self: Arc<Self>, node: Arc<NodeContext>) -> Infallible {
        let mut configured = Weak::new();
        let mut checks = periodic(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            let catalog = node.membership.catalog().current();
            if !Arc::downgrade(&catalog).ptr_eq(&configured) {
                self.configure(&catalog);
                configured = Arc::downgrade(&catalog);
            }
            let is_leading = node.membership.is_leader() && node.no_majority().is_none();
            self.state.lock().is_leading = is_leading;
            report_dead_members(&node);
        }
    }

    /// Watches the disk, and sends due messages, until the node stops. It needs a thread that nothing else blocks.
    pub async fn run(self: Arc<Self>, disk: Arc<StateDisk>) -> Infallible {
        let mut deliveries = JoinSet::new();
        let mut checks = periodic(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            disk.watch();
            let problems = disk.problems().current();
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
        let mut problems = problems.to_vec();
        if state.uses_alerts {
            // The audience of an alert has not asked for minor problems.
            problems.retain(|problem| problem.kind.fails_health_check());
        }
        state.by_destination.values_mut().for_each(|reports| reports.observe(&problems, now));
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
        let reports = Vec::from_iter(problems.into_iter().map(|problem| Report { problem, status: Status::Firing }));
        let message = self.message(&reports, true);
        let mut outcomes = Vec::new();
        for destination in own_destinations(&channels.settings) {
            let name = if destination.starts_with(MAILTO) { "e-mail" } else { "webhook" };
            outcomes.push((name, channels.send(&destination, &message).await));
        }
        if let Some(url) = &channels.settings.heartbeat {
            outcomes.push(("heartbeat", channels.ping(url).await));
        }
        let mut tests = Vec::new();
        for (name, outcome) in outcomes {
            let is_accepted = outcome.is_ok();
            let (Ok(outcome) | Err(outcome)) = outcome;
            tests.push(TestDelivery { is_accepted, outcome: format!("{name}: {outcome}"), text: message.text.clone() });
        }
        tests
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

    async fn deliver(&self, destination: String, due: Vec<Report>) {
        let channels = Arc::clone(&self.state.lock().channels);
        let outcome = channels.send(&destination, &self.message(&due, false)).await;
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
            if !is_due || !state.is_leading || problems.iter().any(|problem| problem.kind.fails_health_check()) {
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
        Message { id, text, fields, details_field: "problems", is_test, is_public_only: false }
    }
}

fn own_destinations(settings: &NotificationSettings) -> BTreeSet<String> {
    let mail = settings.email.iter().map(|addresses| format!("{MAILTO}{addresses}"));
    mail.chain(settings.webhook.clone()).collect()
}

/// Raises a problem on the Leader for each dead member, which cannot report itself.
fn report_dead_members(node: &NodeContext) {
    let topology = node.membership.topology();
    let mut dead = Vec::new();
    for id in topology.members.keys().filter(|id| *id != node.me()) {
        if node.membership.is_leader()
            && let Some((liveness, duration)) = node.membership.liveness(id)
            && liveness.state == MemberState::Down
            && duration >= MEMBER_ABSENCE_MIN
        {
            let remedy = "Check its power and its network, or remove it with `overlay cluster leave --force`.";
            node.problems().raise(ProblemKind::Member, id.as_str(), format!("Node {id} does not respond."), remedy);
            dead.push(id);
        }
    }
    node.problems().retain(ProblemKind::Member, |subject| dead.iter().any(|id| id.as_str() == subject));
}
