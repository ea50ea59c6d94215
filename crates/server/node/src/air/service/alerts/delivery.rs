//! Sends the notifications of an alert until they are delivered. Each recipient is retried by itself.

use std::time::Duration;

use futures::future::join_all;
use overlay_air_quality::monitoring::alert_text::Purpose;
use overlay_air_quality::monitoring::upgrade;
use overlay_cluster::alerts::{Alert, AlertRule, Notification};
use overlay_cluster::held::{HELD_BACK, Held};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Alerts, Running};
use crate::air::service::webhook;
use crate::notify::channels::{MAILTO, each_recipient, masked};

/// The pause after a failed delivery. It doubles after each.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

impl Alerts {
    /// Sends the notifications to all recipients, once the destination is not held.
    pub(super) async fn deliver(&self, running: &Running) {
        let Some(destination) = &running.rule.webhook else { return };
        if self.is_held(&running.rule) {
            while self.is_held(&running.rule) {
                sleep(RETRY_PAUSE_MIN).await;
            }
            // The original has sent the others, and the newest describes all that fires. A failure only sends more.
            let _ =
                self.update(running, |alert| drop(alert.outbox.drain(..alert.outbox.len().saturating_sub(1)))).await;
        }
        let recipients = each_recipient(destination);
        let changes = watch::Sender::new(());
        let wake_all = async {
            loop {
                running.has_changed.notified().await;
                changes.send_replace(());
            }
        };
        let deliveries = recipients.iter().map(|one| self.deliver_to(running, one, &recipients, changes.subscribe()));
        tokio::join!(wake_all, join_all(deliveries));
    }

    /// Sends one recipient its notifications in their order, and removes those that `all` have got.
    async fn deliver_to(&self, running: &Running, recipient: &str, all: &[String], mut changes: watch::Receiver<()>) {
        let Running { rule, delivery_errors, .. } = running;
        let upgraded = upgrade(rule);
        // It is not sent again while the outbox cannot be changed.
        let mut last_id = String::new();
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let Some(mut alert) = self.stored(rule) else {
                let _ = changes.changed().await;
                continue;
            };
            alert.record_delivery(recipient, &last_id);
            let mut has_failed = false;
            let mut has_sent = false;
            for notification in alert.pending(recipient) {
                if let Err(error) = self.send(recipient, &upgraded, notification, Purpose::Change).await {
                    if pause == RETRY_PAUSE_MIN {
                        tracing::warn!(
                            alert = rule.name,
                            error,
                            "cannot deliver a notification; retrying for up to a day"
                        );
                    }
                    delivery_errors.lock().insert(recipient.to_owned(), error);
                    has_failed = true;
                    break;
                }
                last_id = notification.id();
                has_sent = true;
            }
            // A clock that has just been set makes a new notification look old.
            let may_give_up = has_failed && self.writer.devices.clocks().is_settled();
            let unix_ms = self.writer.node.membership.unix_ms();
            let settle = |alert: &mut Alert| {
                alert.record_delivery(recipient, &last_id);
                alert.settle(all, may_give_up, unix_ms);
            };
            // The evaluations repeat the commit of a state that is only in memory.
            let is_idle = !has_sent && !has_failed && running.unstored.lock().is_some();
            let is_recorded =
                is_idle || self.update(running, settle).await.is_ok() || running.unstored.lock().is_some();
            if has_failed || !is_recorded {
                sleep(pause).await;
                pause = RETRY_PAUSE_MAX.min(2 * pause);
            } else {
                pause = RETRY_PAUSE_MIN;
                let _ = changes.changed().await;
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
        let response = channels.send_to_each(destination, &webhook::compose(rule, notification, purpose)).await?;
        if let Some((running, _)) = self.running.lock().get(&rule.name) {
            let reached = each_recipient(destination);
            running.delivery_errors.lock().retain(|recipient, _| !reached.contains(recipient));
        }
        Ok(response)
    }

    /// Describes each recipient whose last delivery failed, even if its message has been given up since.
    pub(super) fn delivery_error(&self, running: &Running) -> Option<String> {
        if self.is_held(&running.rule) {
            return Some(HELD_BACK.to_owned());
        }
        let mut errors = Vec::new();
        for (recipient, error) in running.delivery_errors.lock().iter() {
            let is_address = recipient.starts_with(MAILTO);
            errors.push(if is_address { format!("{}: {error}", masked(recipient)) } else { error.clone() });
        }
        if errors.is_empty() { None } else { Some(errors.join("; ")) }
    }

    pub(super) fn is_held(&self, rule: &AlertRule) -> bool {
        let held = Held::of(&self.writer.current_catalog());
        rule.webhook.as_ref().is_some_and(|destination| held.contains(&rule.name, destination))
    }
}
