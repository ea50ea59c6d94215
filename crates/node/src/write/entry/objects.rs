//! Changes the alerts and publications in the catalog.

use std::collections::BTreeSet;

use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_core::api::failure::Failure;
use overlay_transport::principal::Principal;

use crate::write::writer::TableWriter;

impl TableWriter {
    /// Replaces an object by the result of `update`, atomically. `None` stands for an object that does not exist.
    pub(crate) async fn update_object<T: Object + Clone + PartialEq>(
        &self,
        name: &str,
        change: ChangeId,
        caller: &Principal,
        update: impl FnOnce(Option<T>, &TableCatalog) -> Result<Option<T>, Failure>,
    ) -> Result<(), Failure> {
        let _guard = self.write_lock.lock().await;
        if let Some((catalog, author)) = self.begin_write(change).await? {
            self.check_token(caller)?;
            let before = catalog.object::<T>(name);
            let after = update(before.clone(), &catalog)?;
            if after == before {
                return Ok(());
            }
            let proposal = catalog.put_object(name, after.as_ref(), &author);
            self.apply(&catalog, (proposal.map_err(|error| self.rejection_failure(&error))?, BTreeSet::new())).await?;
        }
        self.acknowledge(change).await.map(drop)
    }
}
