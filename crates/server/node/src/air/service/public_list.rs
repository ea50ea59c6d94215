//! Accepts sites, restores the public lists of backups, and makes those of pages from before release 0.4.0.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_air_quality::operations::error::OperationError;
use overlay_air_quality::operations::site::{self, Listing, Site};
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::public_list::PublicList;
use overlay_transport::objects::ListChange;
use overlay_transport::principal::Principal;
use overlay_transport::services::ClientService;

use super::objects::AirManager;
use super::operations::{Leader, NodeCluster};
use crate::air::write::privacy::StatusColumns;
use crate::services::objects::checks::{check_name, invalid, require};
use crate::write::entry::objects::{update_everywhere, update_object};
use crate::write::transaction::update_list;
use crate::write::writer::TableWriter;

/// The delay after the list of an earlier page could not be made.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The journal in which release 0.3.0 noted that the site edits have the private statuses of all readings.
const STATUSES_RECORDED_FILE: &str = "statuses_recorded";

impl AirManager {
    /// Changes the public list of the network of `table`.
    pub async fn change_list(
        &self,
        table: &str,
        request: &ListChange,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        let name = self.writer.current_catalog().network_name(table);
        check_name(&name)?;
        let may_only_hide = matches!(request, ListChange::Restore { .. }) && !caller.may_tend();
        let role = if may_only_hide { AccessRole::Write } else { AccessRole::Caretaker };
        require(caller, role, &format!("change the public list of {name}"))?;
        caller.check_table(table)?;
        let update = update_everywhere(&self.writer, &name, change, caller, |stored: Option<PublicList>, catalog| {
            let mut list = stored.unwrap_or_default();
            match request {
                ListChange::Accept(sites) => list.accept(sites).map_err(|error| invalid(error.to_string()))?,
                ListChange::Restore { network, saved } if *network == name && !list.is_started && !may_only_hide => {
                    list = list.merge(saved.clone());
                }
                ListChange::Restore { network, saved } => {
                    list.restrict_by(saved);
                    // A site may have become private since the backup.
                    list.restrict_by(&catalog.public_list(network).unwrap_or_default());
                }
            }
            Ok((list != PublicList::default()).then_some(list))
        });
        update.await
    }
}

/// Gives each page of an earlier release the list of the sites that it showed, whenever this node leads.
pub async fn upgrade_pages(writer: Arc<TableWriter>, queries: Arc<dyn ClientService>) -> Infallible {
    let membership = &writer.node.membership;
    let mut changes = membership.changes();
    loop {
        let pages: Vec<Publication> =
            if membership.is_leader() { writer.current_catalog().objects() } else { Vec::new() };
        for page in pages.iter().filter(|page| !page.has_list) {
            if let Err(error) = Box::pin(upgrade(&writer, &queries, &page.table)).await {
                tracing::warn!(table = page.table, %error, "cannot list the public sites yet; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        // The membership signals each change of the catalog or the Leader.
        let _ = tokio::time::timeout(RETRY_DELAY, changes.changed()).await;
    }
}

async fn upgrade(writer: &TableWriter, queries: &Arc<dyn ClientService>, table: &str) -> Result<(), Failure> {
    writer.node.ensure_synchronized_leader("public pages are upgraded").await?;
    let caller = Principal::Operator;
    let cluster = NodeCluster::new(writer, queries, &caller, Leader::Unused);
    let mut sites = match site::list(&cluster, table, None).await {
        Ok(sites) => sites,
        Err(OperationError::Cluster(failure)) => return Err(failure),
        // A page without a usable table showed nothing.
        Err(_) => Vec::new(),
    };
    if sites.iter().any(|site| site.is_partial) && may_have_lost_statuses(writer, table) {
        sites.retain(|site| site.listing != Some(Listing::Waiting));
    }
    let ids =
        |listing| sites.iter().filter(move |site: &&Site| site.listing == Some(listing)).map(|site| &site.site_id);
    let shown = Vec::from_iter(ids(Listing::Waiting).cloned());
    let update = update_list(writer, table, |list| {
        if !list.is_started {
            list.is_started = true;
            list.withdraw(ids(Listing::Withdrawn).map(|site| (site.as_str(), 0)));
            let shown = Vec::from_iter(shown.iter().filter(|site| !list.is_withdrawn(site)).cloned());
            if let Err(error) = list.accept(&shown) {
                tracing::warn!(table, %error, "the sites of a public page must be accepted again");
            }
        }
    });
    update.await?;
    let mark =
        |page: Option<Publication>, _: &TableCatalog| Ok(page.map(|page| Publication { has_list: true, ..page }));
    update_object(writer, table, writer.new_change_id()?, &caller, mark).await
}

/// Returns whether readings that are lost may be all that has made a site private.
fn may_have_lost_statuses(writer: &TableWriter, network: &str) -> bool {
    if matches!(writer.node.membership.state_dir().load_value(STATUSES_RECORDED_FILE), Ok(Some(true))) {
        return false;
    }
    let catalog = writer.current_catalog();
    let network = catalog.network_of(network);
    let mut versions = network.tables().filter_map(|table| catalog.current_version(table));
    versions.any(|version| StatusColumns::of_readings(&version.schema).is_some())
}
