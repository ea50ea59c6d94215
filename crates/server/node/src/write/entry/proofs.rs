//! Confines the uploads and downloads of access tokens to their tables.
//!
//! Tables share partitions that have equal content, and a client normally skips those that the cluster has. Knowing an
//! id would thus suffice to add another table's rows to one's own, or to supply other rows for a lost partition. A token
//! that may not write to every table must therefore upload each partition that it adds.

use std::collections::{BTreeSet, VecDeque};

use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_membership::Membership;
use overlay_transport::principal::Principal;
use overlay_transport::services::UploadFragment;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128;

use crate::write::writer::TableWriter;

/// The number of proofs that are retained, at about 150 bytes each. One request has room for fewer partitions.
const PROOFS_MAX: usize = 50_000;

/// A digest of a token, and a partition that it has uploaded.
type Proof = (u128, PartitionId);

/// The most recent uploads of limited tokens.
#[derive(Default)]
pub struct UploadProofs(Mutex<Proofs>);

#[derive(Default)]
struct Proofs {
    proofs: BTreeSet<Proof>,
    oldest_first: VecDeque<Proof>,
}

impl Proofs {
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
pub fn required_proof(caller: &Principal, id: PartitionId) -> Option<Proof> {
    let is_limited = |token: &&AccessToken| token.role < AccessRole::Write || !token.tables.is_unrestricted();
    caller.token().filter(is_limited).map(|token| (xxh3_128(token.hash.as_bytes()), id))
}

impl UploadProofs {
    /// Returns whether the caller must upload a partition even if the cluster has it.
    pub fn is_missing(&self, caller: &Principal, id: PartitionId) -> bool {
        required_proof(caller, id).is_some_and(|proof| !self.0.lock().proofs.contains(&proof))
    }

    /// Receives a fragment, and records `proof` after the last one. The file of a known partition is only compared.
    pub async fn receive(
        &self,
        writer: &TableWriter,
        fragment: UploadFragment,
        proof: Proof,
        caller: &Principal,
    ) -> Result<u64, Failure> {
        let id = fragment.partition;
        let uploads = &writer.transfers.uploads;
        let team = fragment.team.clone();
        let (received, complete) = uploads.append(fragment)?;
        let Some(complete) = complete else { return Ok(received) };
        if !is_known(writer, &id) {
            uploads.store(complete, team, writer.transfers.threads, &writer.billing).await?;
        } else if writer.transfers.read(id).await?.file() != complete.file {
            return Err(caller.deny(&format!("upload another file as the existing partition {id}")));
        }
        self.0.lock().insert(proof);
        Ok(received)
    }
}

/// Returns whether an id is in use. That includes a partition that was dropped but is still on some disk.
fn is_known(writer: &TableWriter, id: &PartitionId) -> bool {
    let membership = &writer.node.membership;
    writer.transfers.uploads.entry(id).is_some()
        || membership.catalog().snapshot().entry(id).is_some()
        || membership.with_announcements(|nodes| {
            nodes.iter().any(|node| nodes.is_reachable(&node.origin) && node.stored_replicas.contains(id))
        })
}

/// Fails unless the partition belongs to a table that the caller may use, or to its site edits.
pub fn check_download(membership: &Membership, caller: &Principal, id: &PartitionId) -> Result<(), Failure> {
    if !caller.is_restricted() {
        return Ok(());
    }
    let catalog = membership.catalog().snapshot();
    let mut entries = catalog.partitions_by_table().iter().filter_map(|partitions| partitions.entry(id));
    match entries.any(|entry| caller.may_back_up(catalog.table_name(entry.partition.table_id))) {
        true => Ok(()),
        false => Err(caller.deny(&format!("download partition {id}, which is in none of its tables"))),
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;

    #[test]
    fn oldest_proof_is_dropped_at_the_limit() {
        let proof = |number: usize| (0, PartitionId { date: Date::NONE, digest: number as u128 });
        let mut uploads = Proofs::default();
        (0..=PROOFS_MAX).chain([1]).for_each(|number| uploads.insert(proof(number)));
        assert_eq!(uploads.proofs.first(), Some(&proof(1)));
        assert_eq!(uploads.oldest_first.len(), PROOFS_MAX);
    }
}
