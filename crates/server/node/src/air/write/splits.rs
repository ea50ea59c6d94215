//! Plans the end of a conflict, with the rules for each kind of object and for the statuses of sites.

use overlay_cluster::alerts::Alert;
use overlay_cluster::jobs::Job;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::{TableCatalog, TableError};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::network::Network;
use overlay_core::site_edits;

use super::privacy::{Purpose, Review};
use super::stored_instruments::StoredInstruments;
use crate::write::plan::sides;
use crate::write::transaction::{Plan, Transaction};

/// Plans replacing the sides of the transaction's table or object by one. The side named `keep` is preferred.
///
/// Sides that cannot be united are set aside. If `is_forced`, so are those that cannot be read now.
pub async fn plan<'a>(transaction: &Transaction<'a>, keep: Option<&str>, is_forced: bool) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let name = transaction.table();
    if is_object_name(name) {
        let kinds = [
            TableCatalog::resolve_object::<Alert>,
            TableCatalog::resolve_object::<Job>,
            TableCatalog::resolve_object::<Network>,
            TableCatalog::resolve_object::<Publication>,
            TableCatalog::resolve_object::<StoredInstruments>,
            TableCatalog::resolve_object::<serde_json::Value>,
        ];
        return Ok(Plan::new(move |catalog, author| {
            let proposal = kinds.iter().find_map(|resolve| resolve(catalog, name, author));
            proposal.ok_or_else(|| TableError::Unknown(name.to_owned()))
        }));
    }
    let mut private_edits = None;
    if let Some(network) = name.strip_suffix(site_edits::SUFFIX) {
        let catalog = transaction.catalog();
        let review = Review { writer, table: name, purpose: Purpose::Merge, before: catalog, after: catalog };
        private_edits = Some(review.edits_for_split(network).await?).filter(|rows| rows.num_rows() > 0);
    }
    let failure = match sides::plan_merge(transaction, keep, private_edits).await {
        Ok(plan) => return Ok(plan.with_purpose(Purpose::Merge)),
        Err(failure) => failure,
    };
    let is_unavailable = failure.reason == Some(Reason::ReplicaUnavailable);
    let is_final = sides::is_lasting(&failure) || (is_forced && is_unavailable);
    if !is_final {
        return Err(failure);
    }
    let plan = sides::plan_separation(transaction, keep).await?;
    tracing::warn!(table = name, error = %failure, "cannot merge the sides of a network split; setting one aside");
    Ok(plan)
}
