//! The access decisions that depend on the catalog or on the effect of a write.
//!
//! Tables share partitions that have equal content, and a client normally skips those that the cluster has. Knowing an
//! id would thus suffice to add another table's rows to one's own, or to supply other rows for a lost partition. A token
//! that may not write to every table must therefore upload each partition that it adds.

use std::collections::{BTreeSet, VecDeque};

use overlay_cluster::tables::{PartitionWrite, TableVersion};
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::table::SchemaError;
use overlay_core::{PartitionId, TableSchema};
use overlay_membership::token_authority::check_valid;
use overlay_transport::principal::Principal;
use overlay_transport::services::{TableWrite, UploadFragment};
use xxhash_rust::xxh3::xxh3_128;

use super::writer::TableWriter;

/// The number of proofs that are retained, at about 150 bytes each. One request has room for fewer partitions.
const PROOFS_MAX: usize = 50_000;

/// A digest of a token, and a partition that it has uploaded.
type Proof = (u128, PartitionId);

/// The most recent uploads of limited tokens.
#[derive(Default)]
pub struct UploadProofs {
    proofs: BTreeSet<Proof>,
    oldest_first: VecDeque<Proof>,
}

impl UploadProofs {
    fn insert(&mut self, proof: Proof) {
        if self.proofs.insert(proof) {
            self.oldest_first.push_back(proof);
        }
        if self.proofs.len() > PROOFS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.proofs.remove(&oldest);
        }
    }
}

/// Returns the proof that `caller` needs to add a partition, or `None` if it may write to every table.
pub(crate) fn required_proof(caller: &Principal, id: PartitionId) -> Option<Proof> {
    let is_limited = |token: &&AccessToken| token.role < AccessRole::Write || !token.tables.is_unrestricted();
    caller.token().filter(is_limited).map(|token| (xxh3_128(token.hash.as_bytes()), id))
}

impl TableWriter {
    /// Fails if the caller's token is no longer valid. Call it once the write has begun, when the tokens are current.
    pub(crate) fn check_token(&self, caller: &Principal) -> Result<(), Failure> {
        caller.token().map_or(Ok(()), |token| check_valid(&self.node, token))
    }

    /// Like [`Self::check_token`], but also fails if the caller may not make this request.
    pub(crate) fn check_write(&self, caller: &Principal, request: &TableWrite) -> Result<(), Failure> {
        self.check_token(caller)?;
        if caller.role() < AccessRole::Write && request.replace {
            return Err(caller.deny(&format!("replace the table {}", request.name)));
        }
        if caller.role() < AccessRole::Write && (request.team.is_some() || !request.tags.is_empty()) {
            return Err(caller.deny(&format!("set the team or the tags of {}", request.name)));
        }
        let Some(id) = request.partitions.iter().find(|id| self.lacks_proof(caller, **id)) else { return Ok(()) };
        // This also happens after a failover, and makes the client upload the partition again.
        let message = format!("partition {id} was not uploaded with this token; import the rows again");
        Err(self.node.fail(Reason::ReplicaUnavailable, message))
    }

    /// Returns whether the caller must upload a partition even if the cluster has it.
    pub(crate) fn lacks_proof(&self, caller: &Principal, id: PartitionId) -> bool {
        required_proof(caller, id).is_some_and(|proof| !self.upload_proofs.lock().proofs.contains(&proof))
    }

    /// Receives a fragment, and records `proof` after the last one. The file of a known partition is only compared.
    pub(crate) async fn upload_as_proof(
        &self,
        fragment: UploadFragment,
        proof: Proof,
        caller: &Principal,
    ) -> Result<u64, Failure> {
        let id = fragment.partition;
        let uploads = &self.transfers.uploads;
        let team = fragment.team.clone();
        let (received, complete) = uploads.append(fragment)?;
        let Some(complete) = complete else { return Ok(received) };
        if !self.is_known(&id) {
            uploads.store(complete, team, self.transfers.threads, &self.billing).await?;
        } else if self.transfers.read(id).await?.file() != complete.file {
            return Err(caller.deny(&format!("upload another file as the existing partition {id}")));
        }
        self.upload_proofs.lock().insert(proof);
        Ok(received)
    }

    /// Returns whether an id is in use. That includes a partition that was dropped but is still on some disk.
    fn is_known(&self, id: &PartitionId) -> bool {
        let membership = &self.node.membership;
        self.transfers.uploads.entry(id).is_some()
            || membership.catalog().snapshot().entry(id).is_some()
            || membership.with_announcements(|nodes| {
                nodes.iter().any(|node| nodes.is_reachable(&node.origin) && node.stored_replicas.contains(id))
            })
    }

    /// Fails unless the partition belongs to a table that the caller may use.
    pub(crate) fn check_download(&self, caller: &Principal, id: &PartitionId) -> Result<(), Failure> {
        let Some(token) = caller.token().filter(|token| !token.tables.is_unrestricted()) else { return Ok(()) };
        let catalog = self.node.membership.catalog().snapshot();
        let mut entries = catalog.partitions_by_table().iter().filter_map(|partitions| partitions.entry(id));
        match entries.any(|entry| token.tables.includes(catalog.table_name(entry.partition.table_id))) {
            true => Ok(()),
            false => Err(caller.deny(&format!("download partition {id}, which is in none of its tables"))),
        }
    }
}

/// Returns the schema after an append. A caller that may only append does not decide how later files are read.
pub(crate) fn permitted_schema(
    caller: &Principal,
    table: &TableSchema,
    incoming: &TableSchema,
) -> Result<TableSchema, SchemaError> {
    // The incoming schema may have been derived from the table before its declaration was removed.
    let merged = table.merged_with(&incoming.with_declaration(None)?)?;
    if caller.role() >= AccessRole::Write {
        Ok(merged)
    } else {
        merged.with_reader_options(table.reader_options.clone())
    }
}

/// Returns the schema of a table that is created or replaced. It keeps the declaration of `replaced` if that fits.
pub(crate) fn replacing_schema(
    caller: &Principal,
    replaced: Option<&TableVersion>,
    incoming: &TableSchema,
) -> Result<TableSchema, Failure> {
    let replaced = replaced.map(|version| &version.schema);
    // The views reveal the columns of that table.
    if let Some(sites) = incoming.sites_table()
        && replaced.is_none_or(|replaced| replaced.declaration != incoming.declaration)
    {
        caller.check_table(sites)?;
    }
    let declaration = incoming.declaration.as_deref().or(replaced.and_then(|schema| schema.declaration.as_deref()));
    Ok(incoming.with_declaration(declaration).unwrap_or_else(|_| incoming.clone()))
}

/// Fails if the caller may only append, and the planned `write` would update rows or add columns to the table `name`.
/// Widening a type is permitted: it changes no value, and a sensor's first fraction must not be refused.
pub(crate) fn check_effect(
    caller: &Principal,
    name: &str,
    current: Option<&TableVersion>,
    write: &PartitionWrite,
) -> Result<(), Failure> {
    if caller.role() >= AccessRole::Write {
        Ok(())
    } else if current.is_some_and(|version| version.schema.columns.len() != write.schema.columns.len()) {
        Err(caller.deny(&format!("change the columns of {name}")))
    } else if write.written.updated > 0 {
        Err(caller.deny(&format!("update {} of {name}", plural(write.written.updated, "existing row"))))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;

    #[test]
    fn oldest_proof_is_dropped_at_the_limit() {
        let proof = |number: usize| (0, PartitionId { date: Date::NONE, digest: number as u128 });
        let mut uploads = UploadProofs::default();
        (0..=PROOFS_MAX).chain([1]).for_each(|number| uploads.insert(proof(number)));
        assert_eq!(uploads.proofs.first(), Some(&proof(1)));
        assert_eq!(uploads.oldest_first.len(), PROOFS_MAX);
    }
}
