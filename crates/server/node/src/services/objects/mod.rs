//! Serves the requests about objects: the entries of the catalog that are not tables. It passes those about alerts,
//! pages, networks and devices to [`crate::air::service`].
//!
//! - [`checks`]: the permissions, names and lengths of requests.
//! - [`jobs`]: runs scheduled jobs on the Leader.
//! - `backups`: makes the scheduled backup, and reports its failures.
//! - `notifications`: manages the settings for all messages.

mod backups;
pub(crate) mod checks;
pub(crate) mod jobs;
mod notifications;

use std::sync::Arc;

use futures::future::BoxFuture;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::ChangeId;
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_frontend::objects::ObjectForwarder;
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_runtime::key_file;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::credential::Credential;
use overlay_transport::devices::{DeviceReply, DeviceRequest};
use overlay_transport::objects::{AlertStatus, ObjectRequest, ObjectService, Objects};
use overlay_transport::people::{PeopleReply, PeopleRequest};
use overlay_transport::principal::Principal;

use self::checks::require;
use self::jobs::Jobs;
use crate::air::service::objects::AirManager;
use crate::members::people::{People, check_invitation};
use crate::write::entry::importer::leader_client;
use crate::write::fence::Fence;
use crate::write::writer::TableWriter;

/// The implementation of [`ObjectService`] and [`ObjectForwarder`].
pub struct ObjectManager {
    pub writer: Arc<TableWriter>,
    pub air: AirManager,
    pub jobs: Arc<Jobs>,
    pub people: People,
    pub connector: SharedConnector,
    pub key: ClusterKey,
}

impl ObjectForwarder for ObjectManager {
    fn forward(
        &self,
        mut request: ObjectRequest,
        token: Option<Credential>,
    ) -> BoxFuture<'_, Result<Objects, Failure>> {
        Box::pin(async move {
            if let ObjectRequest::People(PeopleRequest::Accept { hash, .. }) = &request {
                check_invitation(&self.writer.node, hash)?;
            }
            if let ObjectRequest::Devices(DeviceRequest::Add { random_digits, .. })
            | ObjectRequest::People(
                PeopleRequest::Invite { random_digits, .. } | PeopleRequest::Accept { random_digits, .. },
            ) = &mut request
            {
                *random_digits = key_file::generate()
                    .map_err(|error| Failure::new(Reason::Random, format!("cannot generate a token: {error}")))?;
            }
            let credential = token.unwrap_or_else(|| self.key.clone().into());
            leader_client(&self.writer.node, &self.connector, credential).manage_objects(&request).await
        })
    }
}

impl ObjectService for ObjectManager {
    fn manage<'a>(
        &'a self,
        request: ObjectRequest,
        change: ChangeId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<Objects, Failure>> {
        Box::pin(async move {
            let node = &self.writer.node;
            let fence = Fence::Arrival(node.now());
            node.ensure_synchronized_leader("alerts, public pages and devices are managed").await?;
            let mut stale = None;
            let mut devices = DeviceReply::default();
            let mut test = None;
            let mut notifications = None;
            let mut people = PeopleReply::default();
            match request {
                ObjectRequest::List => stale = node.membership.confirm_current(CONFIRMATION_TIMEOUT).await.err(),
                ObjectRequest::ListJobs => {}
                ObjectRequest::BackUpNow => self.jobs.back_up_now(caller)?,
                ObjectRequest::Hold(added) => {
                    fence.around(Box::pin(notifications::hold(&self.writer, Some(added), change, caller))).await?
                }
                ObjectRequest::TakeOver => {
                    fence.around(Box::pin(notifications::hold(&self.writer, None, change, caller))).await?
                }
                ObjectRequest::People(request) => people = Box::pin(self.people.manage(node, request, caller)).await?,
                ObjectRequest::AddJob(spec) => fence.around(Box::pin(self.jobs.add(spec, change, caller))).await?,
                ObjectRequest::RemoveJob { name } => {
                    fence.around(Box::pin(self.jobs.remove(&name, change, caller))).await?
                }
                ObjectRequest::Devices(request) => {
                    devices = fence.around(Box::pin(self.air.devices.manage(request, caller))).await?
                }
                ObjectRequest::AddAlert { name, alert } => {
                    fence.around(self.air.change_alert(&name, Some(alert), change, caller)).await?
                }
                ObjectRequest::RemoveAlert { name } => {
                    fence.around(self.air.change_alert(&name, None, change, caller)).await?
                }
                ObjectRequest::PauseAlert { name, pause } => {
                    fence.around(Box::pin(self.air.pause_alert(&name, pause, change, caller))).await?
                }
                ObjectRequest::TestAlert { name } => test = Some(Box::pin(self.air.test_alert(&name, caller)).await?),
                ObjectRequest::Notifications(request) => {
                    require(caller, AccessRole::Admin, "manage the notifications")?;
                    let notifier = &self.air.alerts.notifier;
                    let problems = self.jobs.queries.metrics().problems;
                    let managing = notifications::manage(&self.writer, notifier, problems, request, change, caller);
                    notifications = Some(fence.around(Box::pin(managing)).await?)
                }
                ObjectRequest::Publish(page) => {
                    fence.around(self.air.publish(&page.table.clone(), Some(page), change, caller)).await?
                }
                ObjectRequest::ChangePublicList { table, list } => {
                    fence.around(Box::pin(self.air.change_list(&table, &list, change, caller))).await?
                }
                ObjectRequest::AddToNetwork { network, table } => {
                    fence.around(Box::pin(self.air.add_to_network(&network, &table, change, caller))).await?
                }
                ObjectRequest::RemoveFromNetwork { network, table } => {
                    fence.around(Box::pin(self.air.remove_from_network(&network, &table, change, caller))).await?
                }
                ObjectRequest::SetRules { table, rules } => {
                    fence.around(Box::pin(self.air.set_rules(&table, &rules, change, caller))).await?
                }
                ObjectRequest::Unpublish { table } => {
                    fence.around(self.air.publish(&table, None, change, caller)).await?
                }
            }
            let catalog = node.membership.catalog().current();
            let alerts = catalog.objects().into_iter().map(|alert| self.air.alerts.status(alert, stale.as_ref()));
            let alerts: Vec<AlertStatus> = alerts.collect();
            if let Some(status) = &mut notifications {
                for AlertStatus { rule, delivery_error, .. } in &alerts {
                    let errors = delivery_error.iter().map(|error| format!("the audience of {}: {error}", rule.name));
                    status.errors.extend(errors);
                }
            }
            let pages: Vec<Publication> = catalog.objects();
            let publications =
                pages.into_iter().map(|page| Publication { salt: String::new(), ..page.following(&catalog) });
            let jobs = catalog.objects().into_iter().map(|job| self.jobs.status(job)).collect();
            let objects =
                Objects { alerts, jobs, publications: publications.collect(), devices, notifications, people, test };
            Ok(objects.restricted_for(caller))
        })
    }
}
