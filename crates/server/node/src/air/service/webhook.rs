//! Composes the messages of alerts. `docs/reference/json.md` describes the body that a webhook receives.

use overlay_air_quality::monitoring::alert_text::{self, Purpose};
use overlay_cluster::alerts::{AlertRule, Link, Notification};
use serde_json::json;

use crate::notify::channels::Message;

/// Returns the message of a notification.
pub(super) fn compose(rule: &AlertRule, notification: &Notification, purpose: Purpose) -> Message {
    let mut instances = Vec::new();
    for instance in &notification.instances {
        let mut described = json!(instance);
        described["status"] = json!(status_name(purpose, instance.ended_at.is_none()));
        instances.push(described);
    }
    let has_started = notification.instances.iter().any(|instance| instance.ended_at.is_none());
    let link = notification.link.as_ref().map(|(Link::Console(url) | Link::Public(url))| url);
    let overview = &notification.overview;
    let fields = json!({
        "alert": rule.name,
        "status": status_name(purpose, has_started || notification.firing > 0),
        "at": notification.at,
        "firing": notification.firing,
        "is_complete": !overview.is_stale && !overview.has_problem,
        "omitted": overview.omitted_firing + overview.omitted_ended,
        "link": link,
        "instances": instances,
    });
    let text = alert_text::message(rule, notification, purpose);
    Message { id: notification.id(), text, fields, details_field: "instances", is_public_only: rule.is_public_only }
}

fn status_name(purpose: Purpose, is_firing: bool) -> &'static str {
    match purpose {
        Purpose::Test => "test",
        Purpose::Change if is_firing => "firing",
        Purpose::Change => "resolved",
    }
}
