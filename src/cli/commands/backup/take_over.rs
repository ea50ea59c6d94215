//! Keeps a restored copy from standing in for the original until the operator asks for that.

use overlay_client::Client;
use overlay_cluster::alerts::Alert;
use overlay_cluster::devices::Subscription;
use overlay_cluster::held::Held;
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::objects::Object;
use overlay_export::snapshot::Table;
use overlay_transport::objects::ObjectRequest;

use crate::cli::error::{CliError, to_cli_error};

/// Holds the destinations of the objects among `tables`, which are about to be restored.
pub async fn hold(client: &Client, tables: impl Iterator<Item = &Table>) -> Result<(), CliError> {
    let mut held = Held::default();
    for table in tables {
        if let Some(Alert { rule, .. }) = table.object() {
            rule.webhook.iter().for_each(|destination| held.insert(&rule.name, destination));
        } else if let Some(Subscription { name, url, .. }) = table.object() {
            held.insert(&name, &url);
        } else if let Some(settings) = table.object::<NotificationSettings>() {
            for destination in settings.destinations().iter().chain(&settings.heartbeat) {
                held.insert(NotificationSettings::NAME, destination);
            }
        }
    }
    if !held.is_empty() {
        client.manage_objects(&ObjectRequest::Hold(held)).await.map_err(to_cli_error(client))?;
    }
    Ok(())
}

/// Releases all that is held.
pub async fn release(client: &Client) -> Result<(), CliError> {
    client.manage_objects(&ObjectRequest::TakeOver).await.map_err(to_cli_error(client))?;
    eprintln!(
        "this cluster now sends the heartbeat and all messages, and subscribes to brokers; keep the original off"
    );
    Ok(())
}

/// Says how to take over, if the cluster's `entries` show that something is held.
pub fn explain(entries: &[(String, TableEntry)]) {
    if entries.iter().any(|(name, entry)| name.starts_with(Held::PREFIX) && entry.current().is_some()) {
        eprintln!(
            "warning: the heartbeat, and the restored alerts, notifications and subscriptions to brokers, are held \
             back; if this cluster replaces the original, run `overlay restore --take-over`"
        );
    }
}
