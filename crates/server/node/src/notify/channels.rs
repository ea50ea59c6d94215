//! Sends messages to a *destination*: the URL of a webhook, or `mailto:` and e-mail addresses.
//!
//! No error contains a URL or a password. Nothing here logs, because the log may be on a disk that hangs.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
pub use overlay_cluster::notifications::MAILTO;
use overlay_cluster::notifications::NotificationSettings;
use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use url::Url;

use super::mail::{MASK, MailServer, Mailer, recipients};
use crate::http_client::{client_builder, describe, public_client};

/// The time limit of one HTTP request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A message for any kind of destination.
pub struct Message {
    pub id: String,
    /// Plain text, whose first line is a summary.
    pub text: String,
    /// A JSON object with the other fields for a webhook.
    pub fields: Value,
    /// The name of the array in `fields` that is emptied if the body is too large.
    pub details_field: &'static str,
    /// Whether it must not be posted to the node's own host or network.
    pub is_public_only: bool,
}

/// The clients for one version of the settings.
pub struct Channels {
    pub settings: NotificationSettings,
    http: OnceLock<Result<Client, String>>,
    mailer: Result<Mailer, String>,
}

impl Channels {
    pub fn new(settings: NotificationSettings) -> Channels {
        let mailer = MailServer::parse(&settings).and_then(Mailer::new);
        Channels { settings, http: OnceLock::new(), mailer }
    }

    /// Returns the HTTP client. The first call reads the system's certificate authorities from the disk.
    pub fn http(&self) -> Result<Client, String> {
        self.http.get_or_init(|| client_builder(TIMEOUT).build().map_err(describe)).clone()
    }

    /// Sends a message once, and describes the response or the failure.
    pub async fn send(&self, destination: &str, message: &Message) -> Result<String, String> {
        let Message { id, text, fields, details_field, is_public_only } = message;
        if let Some(addresses) = destination.strip_prefix(MAILTO) {
            let mailer = self.mailer.as_ref().map_err(String::clone)?;
            return mailer.send(addresses, id, text).await;
        }
        let client = if *is_public_only { public_client(destination, TIMEOUT).await? } else { self.http()? };
        let mut body = fields.clone();
        body["id"] = json!(id);
        body["text"] = json!(text);
        let omitted = fields["omitted"].as_u64().unwrap_or(0) as usize;
        body["omitted"] = json!(omitted);
        let mut status = Self::post(&client, destination, id, &body).await?;
        // A receiver such as ntfy limits the whole body, and would refuse this one for a day while later ones wait.
        if status == StatusCode::PAYLOAD_TOO_LARGE {
            body["omitted"] = json!(omitted + fields[*details_field].as_array().map_or(0, Vec::len));
            body[*details_field] = json!([]);
            status = Self::post(&client, destination, id, &body).await?;
        }
        describe_status(status)
    }

    /// Sends a message once to each recipient of a destination. The error describes all who did not get it.
    pub async fn send_to_each(&self, destination: &str, message: &Message) -> Result<String, String> {
        let recipients = each_recipient(destination);
        if recipients.len() == 1 {
            return self.send(destination, message).await;
        }
        let outcomes = join_all(recipients.iter().map(|recipient| self.send(recipient, message))).await;
        let mut response = String::new();
        let mut errors = Vec::new();
        for (recipient, outcome) in recipients.iter().zip(outcomes) {
            match outcome {
                Ok(description) => response = description,
                Err(error) => errors.push(format!("{}: {error}", masked(recipient))),
            }
        }
        if errors.is_empty() { Ok(response) } else { Err(errors.join("; ")) }
    }

    /// Requests the URL of a heartbeat, and describes the response or the failure.
    pub async fn ping(&self, url: &str) -> Result<String, String> {
        let request = self.http()?.get(url);
        describe_status(request.send().await.map_err(describe)?.status())
    }

    async fn post(client: &Client, url: &str, id: &str, body: &Value) -> Result<StatusCode, String> {
        let request = client.post(url).header("content-type", "application/json");
        let request = request.header("idempotency-key", id).body(body.to_string());
        Ok(request.send().await.map_err(describe)?.status())
    }
}

fn describe_status(status: StatusCode) -> Result<String, String> {
    let description = format!("the receiver responded with {status}");
    if status.is_success() { Ok(description) } else { Err(description) }
}

/// Checks that settings can be used. The error includes the remedy.
pub fn check_settings(settings: &NotificationSettings) -> Result<(), String> {
    for (name, url) in [("webhook", &settings.webhook), ("heartbeat", &settings.heartbeat)] {
        if let Some(url) = url {
            check_url(name, url)?;
        }
    }
    if let Some(addresses) = &settings.email {
        recipients(addresses)?;
    }
    if settings.smtp.is_some() || settings.email.is_some() {
        MailServer::parse(settings)?;
    }
    Ok(())
}

/// Checks that a destination can be used with these settings. The error includes the remedy.
pub fn check_destination(destination: &str, settings: &NotificationSettings) -> Result<(), String> {
    let Some(addresses) = destination.strip_prefix(MAILTO) else { return check_url("webhook", destination) };
    recipients(addresses)?;
    MailServer::parse(settings).map(drop)
}

fn check_url(name: &str, url: &str) -> Result<(), String> {
    web_origin(url).map(drop).ok_or_else(|| format!("the {name} must be an http:// or https:// URL"))
}

/// Divides a destination into one for each recipient, so that each succeeds or fails by itself.
pub fn each_recipient(destination: &str) -> Vec<String> {
    let Some(addresses) = destination.strip_prefix(MAILTO) else { return vec![destination.to_owned()] };
    let distinct = BTreeSet::from_iter(addresses.split(',').map(|address| format!("{MAILTO}{}", address.trim())));
    Vec::from_iter(distinct)
}

/// Returns enough of a destination to recognise it: the origin of a URL, or addresses like `mailto:a***@example.org`.
pub fn masked(destination: &str) -> String {
    let Some(addresses) = destination.strip_prefix(MAILTO) else { return web_origin(destination).unwrap_or_default() };
    let mut shown = Vec::new();
    for address in recipients(addresses).unwrap_or_default() {
        shown.push(format!("{:.1}{MASK}@{}", address.user(), address.domain()));
    }
    format!("{MAILTO}{}", shown.join(","))
}

/// Returns the scheme, host and port of an HTTP or HTTPS URL.
pub fn web_origin(url: &str) -> Option<String> {
    let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    Some(url.origin().ascii_serialization())
}
