//! Raises a problem for each alert that might not announce smoke.
//!
//! An alert is in order only with a recent evaluation of complete data, and with an outbox that moves. Its own task is
//! not asked, so one that hangs or has ended is noticed too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::alerts::{Alert, AlertRule, Instance, Template};
use overlay_cluster::notifications::NotificationSettings;
use overlay_runtime::problems::ProblemKind;
use tokio::time::Instant;

use super::{Alerts, QUERY_TIMEOUT, Running};

/// How long a fault must last to be a problem. It outlasts a failover, and the first evaluation after it.
const GRACE: Duration = Duration::from_secs(60);

/// Watches the alerts while this node leads.
pub struct AlertWatch {
    alerts: Arc<Alerts>,
    /// The time since which each fault has lasted, by the name of an alert or the id of a waiting notification.
    since: BTreeMap<(ProblemKind, String), Instant>,
}

impl AlertWatch {
    pub fn new(alerts: Arc<Alerts>) -> AlertWatch {
        AlertWatch { alerts, since: BTreeMap::new() }
    }

    /// Raises and clears the problems of all alerts. Call it every few seconds.
    pub fn inspect(&mut self) {
        let AlertWatch { alerts, since } = self;
        let node = &alerts.writer.node;
        let now = Instant::now();
        let earlier = std::mem::take(since);
        let mut has_lasted = |kind, key: String| {
            let key = (kind, key);
            let start = earlier.get(&key).copied().unwrap_or(now);
            since.insert(key, start);
            now - start >= GRACE
        };
        let catalog = alerts.writer.current_catalog();
        let stored: Vec<Alert> = if node.membership.is_leader() { catalog.objects() } else { Vec::new() };
        let can_announce_smoke = stored.iter().any(|Alert { rule, .. }| is_about_smoke(rule) && rule.webhook.is_some());
        let has_heartbeat = NotificationSettings::of(&catalog).heartbeat.is_some();
        let mut raised = Vec::new();
        let mut raise = |kind, name: &str, message: String, remedy: &str| {
            node.problems().raise(kind, name, message, remedy);
            raised.push((kind, name.to_owned()));
        };
        for alert in stored {
            // An alert without a destination counts only if the heartbeat is all that can tell of smoke.
            let is_last_resort = has_heartbeat && !can_announce_smoke && is_about_smoke(&alert.rule);
            if (alert.rule.webhook.is_none() && !is_last_resort) || alert.rule.is_paused(node.membership.unix_ms()) {
                continue;
            }
            let alert = alerts.newest(alert);
            let name = &alert.rule.name;
            let running = alerts.find_running(&alert.rule);
            if let Some(fault) = evaluation_fault(&alert, running.as_deref())
                && has_lasted(ProblemKind::Alert, name.clone())
            {
                let message = format!("The alert {name} {fault}, and may miss what it looks for.");
                raise(ProblemKind::Alert, name, message, "See the cause in `overlay alert list`.");
            }
            if is_last_resort && alert.instances.iter().any(Instance::is_row) {
                let message = format!("The alert {name} fires, and has no destination.");
                raise(ProblemKind::Delivery, name, message, "Add it again with --webhook or --email.");
            }
            if alerts.is_held(&alert.rule) {
                continue;
            }
            let is_stuck = alert.outbox.front().is_some_and(|oldest| has_lasted(ProblemKind::Delivery, oldest.id()));
            let error = running.and_then(|running| running.delivery_errors.lock().values().next().cloned());
            if error.is_some() || is_stuck {
                // Every reader sees the problem, so it names no recipient.
                let cause = error.unwrap_or_else(|| "they have waited for a minute".to_owned());
                let message = format!("The messages of the alert {name} are not delivered to everyone: {cause}.");
                let remedy = "The page Alerts shows to whom. Correct the destination, and send a test message.";
                raise(ProblemKind::Delivery, name, message, remedy);
            }
        }
        for kind in [ProblemKind::Alert, ProblemKind::Delivery] {
            // The problem without a subject is about the node's own messages.
            node.problems().retain(kind, |name| name.is_empty() || raised.contains(&(kind, name.to_owned())));
        }
    }
}

fn is_about_smoke(rule: &AlertRule) -> bool {
    matches!(rule.template, Some(Template::Aqi { .. }))
}

/// Returns what keeps the last evaluation of an alert from counting.
fn evaluation_fault(alert: &Alert, running: Option<&Running>) -> Option<&'static str> {
    let age_max = Duration::from_secs(alert.rule.interval_s.into()) + QUERY_TIMEOUT;
    let last = running.and_then(|running| running.last.lock().clone()).filter(|last| last.ended.elapsed() <= age_max);
    let Some(last) = last else { return Some("is not evaluated") };
    let has_problem = last.problem.is_some() || alert.instances.iter().any(|instance| !instance.is_row());
    has_problem.then_some("has an error or lacks data")
}
