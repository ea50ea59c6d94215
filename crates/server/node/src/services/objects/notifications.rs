//! Shows, changes and tests the notification settings, and holds back the messages of a restored copy.

use overlay_cluster::alerts::Alert;
use overlay_cluster::held::Held;
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::problem::Problem;
use overlay_core::api::reason::Reason;
use overlay_transport::objects::{NotificationRequest, NotificationStatus};
use overlay_transport::principal::Principal;

use super::checks::require;
use crate::notify::channels::{MAILTO, check_settings, masked};
use crate::notify::notifier::Notifier;
use crate::write::entry::objects::update_object;
use crate::write::writer::TableWriter;

/// The maximum size of all settings as JSON.
const SETTINGS_BYTES_MAX: usize = 8 << 10;

/// Serves the request of an administrator.
pub(super) async fn manage(
    writer: &TableWriter,
    notifier: &Notifier,
    problems: Vec<Problem>,
    request: NotificationRequest,
    id: ChangeId,
    caller: &Principal,
) -> Result<NotificationStatus, Failure> {
    if let NotificationRequest::Set(change) = &request {
        let update = update_object(writer, NotificationSettings::NAME, id, caller, |_, catalog| {
            let settings = NotificationSettings::of(catalog).changed(change);
            check(&settings, catalog).map_err(|message| Failure::new(Reason::InvalidQuery, message))?;
            Ok(Some(settings))
        });
        update.await?;
    }
    let channels = notifier.configure(&writer.current_catalog());
    let mut tests = Vec::new();
    if request == NotificationRequest::Test {
        tests = notifier.test(&channels, problems.clone()).await;
        if tests.is_empty() {
            let message = "there is nothing to test; first set an e-mail address, a webhook or a heartbeat";
            return Err(Failure::new(Reason::InvalidQuery, message));
        }
    }
    let mut settings = channels.settings.clone();
    settings.webhook = settings.webhook.as_deref().map(masked);
    settings.heartbeat = settings.heartbeat.as_deref().map(masked);
    settings.password = settings.password.map(|_| "(hidden)".to_owned());
    Ok(NotificationStatus { settings, problems, errors: notifier.errors(), tests })
}

/// Holds further destinations, or releases all if `added` is `None`.
pub(super) async fn hold(
    writer: &TableWriter,
    added: Option<Held>,
    id: ChangeId,
    caller: &Principal,
) -> Result<(), Failure> {
    require(caller, AccessRole::Admin, "hold back or release what was restored")?;
    let update = update_object(writer, Held::NAME, id, caller, |held: Option<Held>, _| {
        Ok(added.as_ref().map(|added| Held { digests: &added.digests | &held.unwrap_or_default().digests }))
    });
    update.await
}

fn check(settings: &NotificationSettings, catalog: &TableCatalog) -> Result<(), String> {
    let bytes = serde_json::json!(settings).to_string().len();
    if bytes > SETTINGS_BYTES_MAX {
        return Err(format!("the settings have {bytes} bytes, and the limit is {SETTINGS_BYTES_MAX}"));
    }
    for Alert { rule, .. } in catalog.objects::<Alert>() {
        if settings.smtp.is_none() && rule.webhook.as_ref().is_some_and(|destination| destination.starts_with(MAILTO)) {
            return Err(format!("the alert {} sends e-mail, and needs the mail server; change it first", rule.name));
        }
    }
    check_settings(settings)
}
