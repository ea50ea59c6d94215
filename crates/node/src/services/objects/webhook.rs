//! Posts notifications as JSON. `docs/operate/alerts.md` describes the body.

use std::time::Duration;

use overlay_air_quality::monitoring::alert_text::{self, Purpose};
use overlay_cluster::alerts::{AlertRule, Link, Notification};
use reqwest::{Client, StatusCode};
use serde_json::{Value, json};

use crate::feeds::download::{client_builder, describe};

/// The time limit of one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The receiver of an alert's notifications.
pub(super) struct Webhook<'a> {
    url: &'a str,
    client: Result<Client, String>,
}

impl Webhook<'_> {
    pub(super) fn new(url: &str) -> Webhook<'_> {
        Webhook { url, client: client_builder(TIMEOUT).build().map_err(describe) }
    }

    /// Posts one notification, and describes the response.
    ///
    /// # Errors
    /// Returns a message without the URL, unless the response has a 2xx status.
    pub(super) async fn post(
        &self,
        rule: &AlertRule,
        notification: &Notification,
        purpose: Purpose,
    ) -> Result<String, String> {
        let id = notification.id();
        let mut body = compose(rule, notification, purpose);
        let mut status = self.send(&id, &body).await?;
        // A receiver such as ntfy limits the whole body, and would refuse this one for a day while later ones wait.
        if status == StatusCode::PAYLOAD_TOO_LARGE {
            tracing::warn!(alert = rule.name, "a notification is too large for its receiver; omitting the instances");
            body["instances"] = json!([]);
            body["omitted"] = json!(notification.instances.len());
            status = self.send(&id, &body).await?;
        }
        let description = format!("the receiver responded with {status}");
        if status.is_success() { Ok(description) } else { Err(description) }
    }

    async fn send(&self, id: &str, body: &Value) -> Result<StatusCode, String> {
        let request = self.client.clone()?.post(self.url).header("content-type", "application/json");
        let request = request.header("idempotency-key", id).body(body.to_string());
        Ok(request.send().await.map_err(describe)?.status())
    }
}

/// Returns the body of a notification.
fn compose(rule: &AlertRule, notification: &Notification, purpose: Purpose) -> Value {
    let mut instances = Vec::new();
    for instance in &notification.instances {
        let mut described = json!(instance);
        described["status"] = json!(status_name(purpose, instance.ended_at.is_none()));
        instances.push(described);
    }
    let has_started = notification.instances.iter().any(|instance| instance.ended_at.is_none());
    let link = notification.link.as_ref().map(|(Link::Console(url) | Link::Public(url))| url);
    json!({
        "alert": rule.name,
        "id": notification.id(),
        "status": status_name(purpose, has_started || notification.firing > 0),
        "at": notification.at,
        "firing": notification.firing,
        "text": alert_text::message(rule, notification, purpose),
        "link": link,
        "instances": instances,
        "omitted": 0,
    })
}

fn status_name(purpose: Purpose, is_firing: bool) -> &'static str {
    match purpose {
        Purpose::Test => "test",
        Purpose::Change if is_firing => "firing",
        Purpose::Change => "resolved",
    }
}
