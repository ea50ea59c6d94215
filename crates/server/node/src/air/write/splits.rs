//! Plans the end of a conflict, with the rules for each kind of object.

use overlay_cluster::alerts::Alert;
use overlay_cluster::jobs::Job;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{TableCatalog, TableError};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::network::Network;
use overlay_core::public_list::PublicList;

use super::stored_instruments::StoredInstruments;
use crate::write::plan::sides;
use crate::write::transaction::{Plan, Transaction, update_list};
use crate::write::writer::TableWriter;

/// Plans replacing the sides of the transaction's table or object by one. The side named `keep` is preferred.
///
/// Sides that cannot be united are set aside. If `is_forced`, so are those that cannot be read now.
pub async fn plan<'a>(transaction: &Transaction<'a>, keep: Option<&str>, is_forced: bool) -> Result<Plan<'a>, Failure> {
    let name = transaction.table();
    if is_object_name(name) {
        let kinds = [
            TableCatalog::resolve_object::<Alert>,
            TableCatalog::resolve_object::<Job>,
            TableCatalog::resolve_object::<Network>,
            TableCatalog::resolve_object::<Publication>,
            TableCatalog::resolve_object::<PublicList>,
            TableCatalog::resolve_object::<StoredInstruments>,
            TableCatalog::resolve_object::<serde_json::Value>,
        ];
        return Ok(Plan::new(move |catalog, author| {
            let proposal = kinds.iter().find_map(|resolve| resolve(catalog, name, author));
            proposal.ok_or_else(|| TableError::Unknown(name.to_owned()))
        }));
    }
    let failure = match sides::plan_merge(transaction, keep).await {
        Ok(plan) => return Ok(plan),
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

/// Copies the withdrawals of each table to its network, to the name that it was given, and to the tables that
/// have left its network.
///
/// The change that has moved the table has copied those that it knew. The other side of a split may have added more.
pub async fn forward_withdrawals(writer: &TableWriter) -> Result<(), Failure> {
    let catalog = &*writer.current_catalog();
    for (name, _) in catalog.iter() {
        let Some(table) = name.strip_prefix(PublicList::PREFIX) else { continue };
        let Some(own) = catalog.object::<PublicList>(table) else { continue };
        let former_tables = catalog.network_of(table).removed;
        let mut tables = catalog.tables_changed_with(table);
        tables.extend(former_tables.iter().map(String::as_str));
        tables.retain(|other| {
            catalog.current_version(other).is_some_and(|version| version.schema.time_column().is_some())
        });
        tables.push(table);
        for network in tables.into_iter().map(|other| catalog.network_name(other)).filter(|network| network != table) {
            update_list(writer, &network, |list| list.restrict_by(&own)).await?;
        }
    }
    Ok(())
}
