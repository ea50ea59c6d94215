//! Changes the alerts and publications in the catalog.

use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_core::api::failure::Failure;
use overlay_transport::principal::Principal;

use crate::write::adoption::Target;
use crate::write::transaction::{Change, Plan, Transaction, outcome_of};
use crate::write::writer::TableWriter;

/// Like [`update_object`], for an object that followers use too. Returns once every reachable member has it, even if an earlier
/// attempt has made the change.
pub async fn update_everywhere<T: Object + Clone + PartialEq>(
    writer: &TableWriter,
    name: &str,
    id: ChangeId,
    caller: &Principal,
    update: impl Fn(Option<T>, &TableCatalog) -> Result<Option<T>, Failure> + Send + Sync,
) -> Result<(), Failure> {
    update_object(writer, name, id, caller, update).await?;
    writer.node.membership.wait_until_everywhere().await
}

/// Replaces an object by the result of `update`, atomically. `None` stands for an object that does not exist.
pub async fn update_object<T: Object + Clone + PartialEq>(
    writer: &TableWriter,
    name: &str,
    id: ChangeId,
    caller: &Principal,
    update: impl Fn(Option<T>, &TableCatalog) -> Result<Option<T>, Failure> + Send + Sync,
) -> Result<(), Failure> {
    let entry_name = format!("{}{name}", T::PREFIX);
    let change = Change::requested(id, caller, &entry_name, Target::Entry);
    let Some(transaction) = Transaction::begin(writer, change).await? else {
        return outcome_of(writer, id).await.map(drop);
    };
    let catalog = transaction.catalog();
    if update(catalog.object(name), catalog)? == catalog.object(name) {
        return Ok(());
    }
    // The update may depend on the other objects, such as on their number.
    let plan = Plan::new(|catalog, author| {
        let object = update(catalog.object(name), catalog)?;
        catalog.put_object(name, object.as_ref(), author).map_err(Failure::from)
    });
    transaction.commit(plan).await.map(drop)
}
