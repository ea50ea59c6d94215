//! Wire representation of dataset operations and of the replicated cluster state: the catalog, inventories and joined
//! nodes.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::datasets::{
    CatalogSummary, ChangeId, ChangeSummary, DatasetEntry, DatasetPartition, EntryPatch, ProposalId, Receipt, Stamp,
    VersionPatch,
};
use overlay_cluster::routing::inventory::{Inventory, ListVersion, UNLISTED};
use overlay_cluster::routing::{JoinState, JoinedNode, JoinedNodes};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::lengths::to_u32;
use overlay_core::row_counts::RowCounts;
use overlay_core::{NodeId, PartitionId, Team};
use xxhash_rust::xxh3::xxh3_64;

use super::bounds::check_unique;
use super::membership::{
    ascending, incarnation, is_address, known_from_wire, known_to_wire, names, nodes, partition_id, partition_ids,
    partition_ref,
};
use crate::grpc_status::malformed;
use crate::services::{AddOutcome, DatasetAddition, DatasetEdit, SharedStateUpdate, UploadFragment};
use crate::wire;

/// The maximum change counter. No writer reaches it, and incrementing it cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

fn stamp_to_wire(stamp: &Stamp) -> wire::Stamp {
    wire::Stamp { counter: stamp.counter, writer: stamp.writer.as_str().to_owned() }
}

fn stamp_from_wire(stamp: wire::Stamp) -> Result<Stamp, Failure> {
    if stamp.counter > COUNTER_MAX {
        return Err(malformed(format!("the change counter {} exceeds {COUNTER_MAX}", stamp.counter)));
    }
    Ok(Stamp { counter: stamp.counter, writer: stamp.writer.as_str().into() })
}

fn convert_all<W, T>(items: Vec<W>, from_wire: impl Fn(W) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
    items.into_iter().map(from_wire).collect()
}

pub(crate) fn entry_to_wire((name, entry): (String, DatasetEntry)) -> wire::DatasetEntry {
    patch_to_wire(&EntryPatch::new(&name, &entry, None))
}

pub(crate) fn entry_from_wire(entry: wire::DatasetEntry) -> Result<(String, DatasetEntry), Failure> {
    let patch = patch_from_wire(entry)?;
    let entry = patch.apply(None).ok_or_else(|| malformed("a dataset entry is incomplete"))?;
    Ok((patch.name, entry))
}

fn patch_to_wire(patch: &EntryPatch) -> wire::DatasetEntry {
    let partition = |partition: &DatasetPartition| wire::DatasetPartition {
        known: Some(known_to_wire(&partition.known)),
        team: partition.team.as_ref().map(Team::to_string).unwrap_or_default(),
        stamp: partition.stamp.as_ref().map(stamp_to_wire),
    };
    let version = |version: &VersionPatch| wire::DatasetVersion {
        number: version.number,
        made_at_ms: version.made_at,
        from: version.from,
        partitions: version.written.iter().map(partition).collect(),
        removed: partition_refs(&version.removed),
    };
    let receipt = |receipt: &Receipt| wire::Receipt {
        change: receipt.change.0,
        summary: Some(summary_to_wire(&receipt.summary)),
    };
    wire::DatasetEntry {
        name: patch.name.clone(),
        base: patch.base.as_ref().map(stamp_to_wire),
        stamp: Some(stamp_to_wire(&patch.stamp)),
        clock: patch.clock.iter().map(stamp_to_wire).collect(),
        changed_by: patch.changed_by.to_string(),
        changed_at_ms: patch.changed_at,
        tags: patch.tags.iter().cloned().collect(),
        versions: patch.versions.iter().map(version).collect(),
        receipts: patch.receipts.iter().map(receipt).collect(),
    }
}

fn patch_from_wire(entry: wire::DatasetEntry) -> Result<EntryPatch, Failure> {
    let partition = |partition: wire::DatasetPartition| {
        Ok(DatasetPartition {
            known: known_from_wire(partition.known.ok_or_else(|| malformed("a dataset partition has no id"))?)?,
            team: team(&partition.team),
            stamp: partition.stamp.map(stamp_from_wire).transpose()?,
        })
    };
    let version = |version: wire::DatasetVersion| {
        Ok(VersionPatch {
            number: version.number,
            made_at: version.made_at_ms,
            from: version.from,
            written: convert_all(version.partitions, partition)?,
            removed: partition_ids(version.removed)?,
        })
    };
    let receipt = |receipt: wire::Receipt| Receipt {
        change: ChangeId(receipt.change),
        summary: summary_from_wire(receipt.summary.unwrap_or_default()),
    };
    Ok(EntryPatch {
        name: entry.name,
        base: entry.base.map(stamp_from_wire).transpose()?,
        stamp: stamp_from_wire(entry.stamp.ok_or_else(|| malformed("a dataset entry has no stamp"))?)?,
        clock: convert_all(entry.clock, stamp_from_wire)?,
        changed_by: NodeId::from(entry.changed_by.as_str()),
        changed_at: entry.changed_at_ms,
        tags: entry.tags.into_iter().collect(),
        versions: convert_all(entry.versions, version)?,
        receipts: entry.receipts.into_iter().map(receipt).collect(),
    })
}

fn team(name: &str) -> Option<Team> {
    (!name.is_empty()).then(|| Team::from(name))
}

fn list_version_to_wire(node: &NodeId, version: ListVersion) -> wire::ListVersion {
    let ListVersion { incarnation, sequence, digest } = version;
    wire::ListVersion { node: node.to_string(), incarnation, sequence, digest }
}

fn list_version_from_wire(version: wire::ListVersion) -> Result<(NodeId, ListVersion), Failure> {
    let wire::ListVersion { node, incarnation: number, sequence, digest } = version;
    if digest == UNLISTED {
        return Err(malformed("a partition list has no digest"));
    }
    Ok((NodeId::from(node.as_str()), ListVersion { incarnation: incarnation(number, &node)?, sequence, digest }))
}

pub fn shared_update_to_wire(update: SharedStateUpdate) -> wire::SharedNews {
    let stamps = |(name, stamps): (String, Vec<Stamp>)| wire::DatasetStamps {
        name,
        stamps: stamps.iter().map(stamp_to_wire).collect(),
    };
    let inventory = |(node, inventory): &(NodeId, Inventory)| wire::Inventory {
        version: Some(list_version_to_wire(node, inventory.version())),
        known: inventory.known.iter().map(known_to_wire).collect(),
        holds: partition_refs(&inventory.holds),
    };
    wire::SharedNews {
        stamps: update.catalog.stamps.into_iter().map(stamps).collect(),
        proposed: update.catalog.proposal.as_ref().map(|id| stamp_to_wire(&id.stamp)),
        proposed_at_ms: update.catalog.proposal.map_or(0, |id| id.changed_at),
        lists: update.lists.iter().map(|(node, version)| list_version_to_wire(node, *version)).collect(),
        joined: update.joined.iter().map(joined_to_wire).collect(),
        entries: update.entries.iter().map(patch_to_wire).collect(),
        proposal: update.proposal.iter().map(patch_to_wire).collect(),
        inventories: update.inventories.iter().map(inventory).collect(),
    }
}

pub fn shared_update_from_wire(update: wire::SharedNews) -> Result<SharedStateUpdate, Failure> {
    let mut joined = JoinedNodes::default();
    for node in update.joined {
        let (id, node) = joined_from_wire(node)?;
        joined.merge(id, node);
    }
    let stamps =
        convert_all(update.stamps, |dataset| Ok((dataset.name, convert_all(dataset.stamps, stamp_from_wire)?)))?;
    let proposed = update.proposed.map(stamp_from_wire).transpose()?;
    let proposal = proposed.map(|stamp| ProposalId { changed_at: update.proposed_at_ms, stamp });
    let inventory = |inventory: wire::Inventory| {
        let (node, ListVersion { incarnation, sequence, digest }) =
            list_version_from_wire(inventory.version.unwrap_or_default())?;
        let (known, holds) =
            (convert_all(inventory.known, known_from_wire)?, ascending(partition_ids(inventory.holds)?));
        Ok((node, Inventory { incarnation, sequence, known_digest: digest, known, holds }))
    };
    Ok(SharedStateUpdate {
        catalog: CatalogSummary { stamps: stamps.into_iter().collect(), proposal },
        lists: convert_all(update.lists, list_version_from_wire)?.into_iter().collect(),
        joined,
        entries: convert_all(update.entries, patch_from_wire)?,
        proposal: convert_all(update.proposal, patch_from_wire)?,
        inventories: convert_all(update.inventories, inventory)?,
    })
}

const JOIN_STATES: [JoinState; 4] = [JoinState::Member, JoinState::Leaving, JoinState::Left, JoinState::Configured];

fn joined_to_wire((id, node): (&NodeId, &JoinedNode)) -> wire::JoinedNode {
    wire::JoinedNode {
        id: id.to_string(),
        admitted_ms: node.admitted_ms,
        number: node.number,
        state: JOIN_STATES.iter().position(|state| *state == node.state).map_or(u32::MAX, to_u32),
        team: node.team.to_string(),
        host: node.host.clone(),
        port: u32::from(node.port),
        neighbors: names(&node.neighbors),
    }
}

fn joined_from_wire(node: wire::JoinedNode) -> Result<(NodeId, JoinedNode), Failure> {
    let state = JOIN_STATES.get(node.state as usize).copied();
    if !is_address(&node.host) {
        return Err(malformed("a joined node has an invalid host name"));
    }
    let joined = JoinedNode {
        admitted_ms: node.admitted_ms,
        number: node.number,
        state: state.ok_or_else(|| malformed(format!("unknown join state {}", node.state)))?,
        team: Team::from(node.team.as_str()),
        host: node.host,
        port: u16::try_from(node.port)
            .map_err(|_| malformed(format!("invalid port {} for a joined node", node.port)))?,
        neighbors: nodes(node.neighbors),
    };
    Ok((NodeId::from(node.id.as_str()), joined))
}

pub(crate) fn partition_refs(partitions: &[PartitionId]) -> Vec<wire::PartitionRef> {
    partitions.iter().map(partition_ref).collect()
}

pub(crate) fn distinct_partition_ids(partitions: Vec<wire::PartitionRef>) -> Result<Vec<PartitionId>, Failure> {
    let ids: Vec<PartitionId> =
        partitions.into_iter().map(|partition| partition_id(Some(partition))).collect::<Result<_, _>>()?;
    check_unique(ids.iter().map(|id| id.date), "date")?;
    Ok(ids)
}

pub(crate) fn upload_progress_to_wire(progress: &BTreeMap<PartitionId, u64>) -> wire::DatasetWants {
    let entry = |(id, received): (&PartitionId, &u64)| wire::PartitionWant {
        partition: Some(partition_ref(id)),
        received: *received,
    };
    wire::DatasetWants { partitions: progress.iter().map(entry).collect() }
}

pub(crate) fn upload_progress_from_wire(progress: wire::DatasetWants) -> Result<BTreeMap<PartitionId, u64>, Failure> {
    progress.partitions.into_iter().map(|entry| Ok((partition_id(entry.partition)?, entry.received))).collect()
}

pub(crate) fn piece_to_wire(piece: UploadFragment) -> wire::PartitionPiece {
    wire::PartitionPiece {
        partition: Some(partition_ref(&piece.partition)),
        manifest: piece.head.unwrap_or_default(),
        offset: piece.offset,
        checksum: xxh3_64(&piece.file),
        file: piece.file,
        team: piece.team.as_ref().map(Team::to_string).unwrap_or_default(),
    }
}

/// Converts an uploaded fragment. Fails if its checksum does not match.
pub(crate) fn piece_from_wire(piece: wire::PartitionPiece) -> Result<UploadFragment, Failure> {
    if xxh3_64(&piece.file) != piece.checksum {
        return Err(Failure::new(Reason::Damaged, "checksum mismatch in an uploaded partition fragment"));
    }
    Ok(UploadFragment {
        partition: partition_id(piece.partition)?,
        head: (!piece.manifest.is_empty()).then_some(piece.manifest),
        offset: piece.offset,
        file: piece.file,
        team: team(&piece.team),
    })
}

pub(crate) fn addition_to_wire(addition: &DatasetAddition) -> wire::DatasetAddRequest {
    wire::DatasetAddRequest {
        name: addition.name.clone(),
        partitions: partition_refs(&addition.partitions),
        tags: addition.tags.iter().cloned().collect(),
        team: addition.team.as_ref().map(Team::to_string).unwrap_or_default(),
        replace: addition.replace,
        change: addition.change.0,
    }
}

pub(crate) fn addition_from_wire(request: wire::DatasetAddRequest) -> Result<DatasetAddition, Failure> {
    Ok(DatasetAddition {
        name: request.name,
        partitions: distinct_partition_ids(request.partitions)?,
        tags: request.tags.into_iter().collect(),
        team: team(&request.team),
        replace: request.replace,
        change: change_from_wire(request.change)?,
    })
}

/// Rejects the default value, which all clients that omit the id would share.
fn change_from_wire(change: u64) -> Result<ChangeId, Failure> {
    match change {
        0 => Err(malformed("the write has no change id; set `change` to a random number other than 0")),
        change => Ok(ChangeId(change)),
    }
}

fn summary_to_wire(summary: &ChangeSummary) -> wire::ChangeSummary {
    wire::ChangeSummary {
        version: summary.version,
        days_added: summary.days_added,
        days_replaced: summary.days_replaced,
        days_removed: summary.days_removed,
        days: summary.days,
        rows_before: summary.rows_before,
        rows: summary.rows,
        rows_inserted: summary.written.inserted,
        rows_updated: summary.written.updated,
        rows_unchanged: summary.written.unchanged,
    }
}

fn summary_from_wire(summary: wire::ChangeSummary) -> ChangeSummary {
    ChangeSummary {
        version: summary.version,
        days_added: summary.days_added,
        days_replaced: summary.days_replaced,
        days_removed: summary.days_removed,
        days: summary.days,
        rows_before: summary.rows_before,
        rows: summary.rows,
        written: RowCounts {
            inserted: summary.rows_inserted,
            updated: summary.rows_updated,
            unchanged: summary.rows_unchanged,
        },
    }
}

pub(crate) fn outcome_to_wire(outcome: &AddOutcome) -> wire::DatasetAddReply {
    let summary = Some(summary_to_wire(&outcome.summary));
    wire::DatasetAddReply { summary, copies: outcome.replicas, nodes_told: outcome.nodes_notified }
}

pub(crate) fn outcome_from_wire(reply: wire::DatasetAddReply) -> AddOutcome {
    let summary = summary_from_wire(reply.summary.unwrap_or_default());
    AddOutcome { summary, replicas: reply.copies, nodes_notified: reply.nodes_told }
}

pub(crate) fn edit_to_wire(name: &str, edit: DatasetEdit, change: ChangeId) -> wire::DatasetEditRequest {
    use wire::dataset_edit_request::Edit;
    let edit = match edit {
        DatasetEdit::Remove => Edit::Remove(true),
        DatasetEdit::Rename(to) => Edit::Rename(to),
        DatasetEdit::Tag { added, removed } => {
            let (added, removed) = (added.into_iter().collect(), removed.into_iter().collect());
            Edit::Tags(wire::DatasetTags { added, removed })
        }
        DatasetEdit::Resolve { keep, replace } => {
            Edit::Resolve(wire::DatasetResolution { keep: keep.unwrap_or_default(), replace })
        }
    };
    wire::DatasetEditRequest { name: name.to_owned(), edit: Some(edit), change: change.0 }
}

pub(crate) fn edit_from_wire(request: wire::DatasetEditRequest) -> Result<(String, DatasetEdit, ChangeId), Failure> {
    use wire::dataset_edit_request::Edit;
    let set = |tags: Vec<String>| tags.into_iter().collect::<BTreeSet<String>>();
    let edit = match request
        .edit
        .ok_or_else(|| malformed("the request specifies no dataset edit; set remove, rename, tags or resolve"))?
    {
        Edit::Remove(_) => DatasetEdit::Remove,
        Edit::Rename(to) => DatasetEdit::Rename(to),
        Edit::Tags(wire::DatasetTags { added, removed }) => {
            DatasetEdit::Tag { added: set(added), removed: set(removed) }
        }
        Edit::Resolve(wire::DatasetResolution { keep, replace }) => {
            DatasetEdit::Resolve { keep: (!keep.is_empty()).then_some(keep), replace }
        }
    };
    Ok((request.name, edit, change_from_wire(request.change)?))
}
