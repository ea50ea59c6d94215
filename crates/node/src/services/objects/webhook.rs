//! Posts notifications as JSON. `docs/operate/alerts.md` describes the body.

use std::error::Error;
use std::time::Duration;

use overlay_cluster::alerts::{Instance, InstanceKind};
use reqwest::Client;
use reqwest::redirect::Policy;
use serde_json::json;

/// The time limit of one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The receiver of an alert's notifications.
pub(super) struct Webhook<'a> {
    url: &'a str,
    client: Result<Client, String>,
}

impl Webhook<'_> {
    pub(super) fn new(url: &str) -> Webhook<'_> {
        // Following a redirect would turn the request into a GET, which would succeed without the body.
        let builder = Client::builder().timeout(TIMEOUT).redirect(Policy::none());
        Webhook { url, client: builder.user_agent("overlay").build().map_err(describe) }
    }

    /// Posts one notification.
    ///
    /// # Errors
    /// Returns a message without the URL, unless the response has a 2xx status.
    pub(super) async fn post(&self, alert: &str, instance: &Instance) -> Result<(), String> {
        let status = if instance.ended_at.is_some() { "resolved" } else { "firing" };
        let problem = match instance.kind {
            InstanceKind::Row => "",
            InstanceKind::NoData => " (no data)",
            InstanceKind::Error => " (error)",
        };
        let mut body = json!(instance);
        body["alert"] = json!(alert);
        body["status"] = json!(status);
        body["text"] = json!(format!("{alert}{problem} is {status}: {}", instance.summary()));
        let request = self.client.clone()?.post(self.url).header("content-type", "application/json");
        let request = request.header("idempotency-key", format!("{}-{status}", instance.id));
        match request.body(body.to_string()).send().await.map_err(describe)?.status() {
            code if code.is_success() => Ok(()),
            code => Err(format!("the receiver responded with {code}")),
        }
    }
}

/// Returns the innermost cause, such as `Connection refused`.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
