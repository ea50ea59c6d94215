//! Tracks which notifications of an alert each recipient has got. Each gets them in order, at its own pace.

use super::{Alert, Notification, RETRY_MS_MAX};

impl Alert {
    /// Returns the notifications that a recipient has yet to get, oldest first.
    pub fn pending(&self, recipient: &str) -> impl Iterator<Item = &Notification> {
        self.outbox.iter().skip(self.delivered_count(recipient))
    }

    /// Records that a recipient has got the notification `id`, and the earlier ones.
    pub fn record_delivery(&mut self, recipient: &str, id: &str) {
        if self.pending(recipient).any(|notification| notification.id() == id) {
            self.delivered.insert(recipient.to_owned(), id.to_owned());
        }
    }

    /// Removes the notifications that all `recipients` have got. If `has_failed`, also gives up those that are too old.
    pub fn settle(&mut self, recipients: &[String], has_failed: bool, now_ms: u64) {
        let complete = recipients.iter().map(|recipient| self.delivered_count(recipient)).min();
        self.outbox.drain(..complete.unwrap_or(0));
        let count = self.outbox.len();
        self.outbox.retain(|notification| !has_failed || now_ms.saturating_sub(notification.at) < RETRY_MS_MAX);
        self.dropped += (count - self.outbox.len()) as u64;
        self.trim_outbox();
        self.delivered.retain(|recipient, id| {
            recipients.contains(recipient) && self.outbox.iter().any(|notification| notification.id() == *id)
        });
    }

    fn delivered_count(&self, recipient: &str) -> usize {
        let Some(id) = self.delivered.get(recipient) else { return 0 };
        self.outbox.iter().position(|notification| notification.id() == *id).map_or(0, |position| position + 1)
    }
}
