//! Sends the notifications of an alert until they are delivered.

use std::time::Duration;

use overlay_air_quality::monitoring::alert_text::Purpose;
use overlay_air_quality::monitoring::upgrade;
use overlay_cluster::alerts::{AlertRule, Notification};
use overlay_runtime::problems::ProblemKind;
use tokio::time::sleep;

use super::{Alerts, Running};
use crate::air::service::webhook;

/// The pause after a failed delivery. It doubles after each.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

impl Alerts {
    /// Sends the notifications in their order, and then removes them.
    pub(super) async fn deliver(&self, running: &Running) {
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
    pub(super) async fn send(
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
}
