//! Wire representation of table operations and of the replicated cluster state: the catalog, inventories and joined
//! nodes.

use std::sync::Arc;

use overlay_cluster::devices::DeviceGrant;
use overlay_cluster::routing::inventory::{Inventory, KnownPartition, ListVersion, UNLISTED};
use overlay_cluster::routing::{JoinState, JoinedNode, JoinedNodes};
use overlay_cluster::tables::{
    CatalogSummary, Change, ChangeId, ChangeKind, ChangeSummary, EntryPatch, Expiry, HistoryPatch, IdempotencyKey,
    KeyedUpload, LastChanges, Origin, Receipt, Retention, Source, Stamp, SupersededPartition, TableEntry,
    TablePartition, Truncation, TruncationReason, VersionDelta, VersionPatch, WriterId,
};
use overlay_cluster::tokens::{AccessRole, AccessToken, Person};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::declaration::Declaration;
use overlay_core::row_counts::RowCounts;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{NodeId, PartitionId, TableSchema, Team, observations};
use xxhash_rust::xxh3::xxh3_64;

use super::bounds::check_unique;
use super::membership::{check_incarnation, is_plausible_address, sorted_partition_ids, wire_code};
use super::{Wire, list_to_wire, message, representation, required};
use crate::grpc_status::malformed;
use crate::services::{SharedStateUpdate, TableEdit, TableWrite, UploadFragment, WriteOutcome};
use crate::wire;

/// The maximum change counter. No writer reaches it, and incrementing it cannot overflow.
pub(super) const COUNTER_MAX: u64 = 1 << 62;

message! {
    EntryPatch as wire::TableEntry {
        name, base, stamp, clock, changed_by, changed_at: changed_at_ms, tags, origin, toggled_sources, versions, receipts,
        retention: retention_hours, expiry, last_changes, toggled_uploads, toggled_superseded, log, history,
        closed_logs,
    }
}
message! { HistoryPatch as wire::TableHistory { dropped, changes, removed_from_base, truncation } }
message! { Truncation as wire::HistoryTruncation { reason, unix_ms } }
message! {
    Change as wire::TableChange {
        version, id, kind, user, undoes, started_at: started_at_ms, ended_at: ended_at_ms, inserted, updated, deleted, rows,
        before, added_sources, removed_sources, overrules,
    }
}
message! {
    VersionDelta as wire::VersionDelta {
        number, created_at: made_at_ms, schema, removed, added, tags, retention: retention_hours, has_gap,
    }
}
message! {
    VersionPatch as wire::TableVersion { number, created_at: made_at_ms, from, schema, written: partitions, removed }
}
message! { TablePartition as wire::TablePartition { metadata: known, team, stamp, is_compacted } }
message! { Source as wire::TableSource { digest, counter, newest_unix_s } }
message! { KeyedUpload as wire::KeyedUpload { source, content, change, oldest_unix_s, is_partly_expired } }
message! { IdempotencyKey as wire::IdempotencyKey { digest, content } }
message! { SupersededPartition as wire::SupersededPartition { id, stamp, removed_by } }
message! { Expiry as wire::Expiry { unix_ms, is_paused } }
message! { LastChanges as wire::LastChanges { tags, retention, discard, declaration, log, write } }
message! { Receipt as wire::Receipt { change, summary } }
message! { Stamp as wire::Stamp { counter, writer } checked by check_counter }
message! {
    TableWrite as wire::TableWriteRequest {
        name, schema, partitions, sources, tags, team, billed_team, replace, change, idempotency_key, skips_expired_rows,
        unstated_columns
    }
    checked by check_write
}
message! { WriteOutcome as wire::TableWriteReply { summary, replicas, nodes_notified } }

required!(Stamp as wire::Stamp, "a table entry has no stamp");
required!(Source as wire::TableSource, "an upload has no idempotency key");
required!(KnownPartition as wire::KnownPartition, "a table partition has no id");
representation!(WriterId as String, |writer| writer.as_str().to_owned(), |name| Ok(name.as_str().into()));
representation!(
    TableSchema as String,
    |schema| if observations::is_table(&schema) { String::new() } else { schema.json().to_owned() },
    |json| match json.is_empty() {
        true => Ok(observations::table()),
        false => TableSchema::from_json(&json).map_err(|error| malformed(error.to_string())),
    }
);
const ORIGINS: [Origin; 4] = [Origin::Imported, Origin::Configured, Origin::Adopted, Origin::Hidden];
representation!(Origin as u32, |origin| wire_code(&ORIGINS, &origin), |code| {
    ORIGINS.get(code as usize).copied().ok_or_else(|| malformed(format!("unknown table origin {code}")))
});
const TRUNCATION_REASONS: [TruncationReason; 5] = {
    use TruncationReason::{Age, FullDisk, Limit, Purge, Split};
    [Age, Limit, FullDisk, Purge, Split]
};
representation!(TruncationReason as u32, |reason| wire_code(&TRUNCATION_REASONS, &reason), |code| {
    TRUNCATION_REASONS.get(code as usize).copied().ok_or_else(|| malformed(format!("unknown truncation reason {code}")))
});
representation!(ChangeKind as String, |kind| kind.to_string(), |name| {
    serde_json::from_value(name.into()).map_err(|_| malformed("a change of a table has an unknown kind"))
});
representation!(Arc<Change> as wire::TableChange, |change| Arc::unwrap_or_clone(change).into_wire(), |change| {
    Change::from_wire(change).map(Arc::new)
});
representation!(Option<Retention> as u32, |retention| retention.map_or(0, Retention::hours), |hours| {
    Ok(Retention::from_hours(hours))
});
representation!(
    UnstatedColumns as Vec<u32>,
    |columns| columns.0.into_iter().map(overlay_core::lengths::to_u32).collect(),
    |columns| Ok(UnstatedColumns(columns.into_iter().map(|column| column as usize).collect()))
);
representation!(ChangeId as u64, |change| change.0, |change| Ok(ChangeId(change)));
representation!(ChangeSummary as Option<wire::ChangeSummary>, |summary| Some(summary_to_wire(&summary)), |summary| {
    Ok(summary_from_wire(summary.unwrap_or_default()))
});
representation!(
    (String, Vec<Stamp>) as wire::TableStamps,
    |(name, stamps)| wire::TableStamps { name, stamps: stamps.into_wire() },
    |table| Ok((table.name, Wire::from_wire(table.stamps)?))
);
representation!(
    (PartitionId, u64) as wire::PartitionWant,
    |(id, received)| wire::PartitionWant { partition: id.into_wire(), received },
    |progress| Ok((Wire::from_wire(progress.partition)?, progress.received))
);

fn check_counter(stamp: &Stamp) -> Result<(), Failure> {
    if stamp.counter > COUNTER_MAX {
        return Err(malformed(format!("the change counter {} exceeds {COUNTER_MAX}", stamp.counter)));
    }
    Ok(())
}

fn check_write(write: &TableWrite) -> Result<(), Failure> {
    check_unique(&write.partitions, "partition")?;
    change_from_wire(write.change.0).map(drop)
}

pub(crate) fn entry_to_wire((name, entry): (String, TableEntry)) -> wire::TableEntry {
    EntryPatch::new(&name, &entry, None).into_wire()
}

pub(crate) fn entry_from_wire(entry: wire::TableEntry) -> Result<(String, TableEntry), Failure> {
    let patch = EntryPatch::from_wire(entry)?;
    let entry = patch.apply(None).ok_or_else(|| malformed("a table entry is incomplete"))?;
    Ok((patch.name, entry))
}

impl Wire<wire::ListVersion> for (NodeId, ListVersion) {
    fn into_wire(self) -> wire::ListVersion {
        let (node, ListVersion { incarnation, sequence, digest }) = self;
        wire::ListVersion { node: node.to_string(), incarnation, sequence, digest }
    }

    fn from_wire(version: wire::ListVersion) -> Result<Self, Failure> {
        let wire::ListVersion { node, incarnation: number, sequence, digest } = version;
        if digest == UNLISTED {
            return Err(malformed("a partition list has no digest"));
        }
        Ok((
            NodeId::from(node.as_str()),
            ListVersion { incarnation: check_incarnation(number, &node)?, sequence, digest },
        ))
    }
}

impl Wire<wire::Inventory> for (NodeId, Inventory) {
    fn into_wire(self) -> wire::Inventory {
        let (node, inventory) = self;
        let version = Some((node, inventory.version()).into_wire());
        wire::Inventory {
            version,
            known: inventory.partition_list.into_wire(),
            holds: inventory.loaded_partitions.into_wire(),
        }
    }

    fn from_wire(inventory: wire::Inventory) -> Result<Self, Failure> {
        let version = inventory.version.unwrap_or_default();
        let (node, ListVersion { incarnation, sequence, digest }) = Wire::from_wire(version)?;
        let partition_list = Wire::from_wire(inventory.known)?;
        let loaded_partitions = sorted_partition_ids(inventory.holds)?;
        Ok((
            node,
            Inventory { incarnation, sequence, partition_list_digest: digest, partition_list, loaded_partitions },
        ))
    }
}

representation!(AccessRole as String, |role| role.to_string(), |name| name.parse().map_err(malformed));
message! { Person as wire::Person { name, is_invitation } }
message! { DeviceGrant as wire::DeviceGrant { table, site, mapping } }
message! {
    AccessToken as wire::AccessToken {
        hash, name, team, role, created_s, expires_s, is_revoked, tables, device, person, is_for_sensors
    }
    checked by check_hash
}

fn check_hash(token: &AccessToken) -> Result<(), Failure> {
    blake3::Hash::from_hex(&token.hash).map(drop).map_err(|_| malformed("a token's hash must be 64 hexadecimal digits"))
}

impl Wire<wire::SharedStateUpdate> for SharedStateUpdate {
    fn into_wire(self) -> wire::SharedStateUpdate {
        wire::SharedStateUpdate {
            stamps: self.catalog.stamps.into_wire(),
            wanted_proposal: self.wanted_proposal.into_wire(),
            lists: self.list_versions.into_wire(),
            members_digest: self.members_digest,
            cluster: self.cluster.into_wire(),
            joined: self.joined_nodes.into_wire(),
            entries: self.entries.into_wire(),
            proposal: self.proposal.into_wire(),
            inventories: self.inventories.into_wire(),
            tokens_digest: self.tokens_digest,
            tokens: self.tokens.into_wire(),
        }
    }

    fn from_wire(update: wire::SharedStateUpdate) -> Result<SharedStateUpdate, Failure> {
        let stamps = Wire::from_wire(update.stamps)?;
        Ok(SharedStateUpdate {
            tokens_digest: update.tokens_digest,
            tokens: Wire::from_wire(update.tokens)?,
            catalog: CatalogSummary { stamps },
            wanted_proposal: Wire::from_wire(update.wanted_proposal)?,
            list_versions: Wire::from_wire(update.lists)?,
            members_digest: update.members_digest,
            cluster: Wire::from_wire(update.cluster)?,
            joined_nodes: Wire::from_wire(update.joined)?,
            entries: Wire::from_wire(update.entries)?,
            proposal: Wire::from_wire(update.proposal)?,
            inventories: Wire::from_wire(update.inventories)?,
        })
    }
}

representation!(JoinedNodes as Vec<wire::JoinedNode>, |nodes| nodes.iter().map(joined_to_wire).collect(), |entries| {
    let mut nodes = JoinedNodes::default();
    for entry in entries {
        let (id, node) = joined_from_wire(entry)?;
        nodes.merge(id, node);
    }
    Ok(nodes)
});

const JOIN_STATES: [JoinState; 4] = [JoinState::Member, JoinState::Leaving, JoinState::Left, JoinState::Configured];

fn joined_to_wire((id, node): (&NodeId, &JoinedNode)) -> wire::JoinedNode {
    wire::JoinedNode {
        id: id.to_string(),
        admitted_ms: node.admitted_ms,
        number: node.version,
        state: wire_code(&JOIN_STATES, &node.state),
        team: node.team.to_string(),
        host: node.host.clone(),
        port: u32::from(node.port),
        neighbors: list_to_wire(&node.neighbors),
        router: node.router.into_wire(),
    }
}

fn joined_from_wire(node: wire::JoinedNode) -> Result<(NodeId, JoinedNode), Failure> {
    let state = JOIN_STATES.get(node.state as usize).copied();
    if !is_plausible_address(&node.host) {
        return Err(malformed("a joined node has an invalid host name"));
    }
    let joined = JoinedNode {
        admitted_ms: node.admitted_ms,
        version: node.number,
        state: state.ok_or_else(|| malformed(format!("unknown join state {}", node.state)))?,
        team: Team::from(node.team.as_str()),
        host: node.host,
        port: u16::try_from(node.port)
            .map_err(|_| malformed(format!("invalid port {} for a joined node", node.port)))?,
        neighbors: Wire::from_wire(node.neighbors)?,
        router: Wire::from_wire(node.router)?,
    };
    Ok((NodeId::from(node.id.as_str()), joined))
}

pub(crate) fn upload_fragment_to_wire(fragment: UploadFragment) -> wire::UploadFragment {
    wire::UploadFragment {
        partition: fragment.partition.into_wire(),
        manifest: fragment.manifest.unwrap_or_default(),
        offset: fragment.offset,
        checksum: xxh3_64(&fragment.data),
        file: fragment.data,
        team: fragment.team.into_wire(),
    }
}

/// Converts an uploaded fragment. Fails if its checksum does not match.
pub(crate) fn upload_fragment_from_wire(fragment: wire::UploadFragment) -> Result<UploadFragment, Failure> {
    if xxh3_64(&fragment.file) != fragment.checksum {
        return Err(Failure::new(Reason::Corrupt, "checksum mismatch in an uploaded partition fragment"));
    }
    Ok(UploadFragment {
        partition: Wire::from_wire(fragment.partition)?,
        manifest: (!fragment.manifest.is_empty()).then_some(fragment.manifest),
        offset: fragment.offset,
        data: fragment.file,
        team: Wire::from_wire(fragment.team)?,
    })
}

/// Validates a change id. Rejects 0, the protobuf default, because all clients that omit the id would share it.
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
        rows_expired: summary.rows_expired,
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
        rows_expired: summary.rows_expired,
        written: RowCounts {
            inserted: summary.rows_inserted,
            updated: summary.rows_updated,
            unchanged: summary.rows_unchanged,
        },
    }
}

pub(crate) fn edit_to_wire(name: &str, edit: TableEdit, change: ChangeId) -> wire::TableEditRequest {
    use wire::table_edit_request::Edit;
    let edit = match edit {
        TableEdit::Remove => Edit::Remove(true),
        TableEdit::Undo(version) => Edit::Undo(version.unwrap_or(0)),
        TableEdit::Purge => Edit::Purge(true),
        TableEdit::Rename(to) => Edit::Rename(to),
        TableEdit::MergeEarlier(source) => Edit::MergeEarlier(source),
        TableEdit::MarkLost(losses) => Edit::MarkLost(wire::TableLosses { losses: losses.into_wire() }),
        TableEdit::Retain(retention) => Edit::RetentionHours(retention.into_wire()),
        TableEdit::Create(schema) => Edit::Create(schema.into_wire()),
        TableEdit::Declare(declaration) => Edit::Declare(declaration.map(|new| new.to_json()).unwrap_or_default()),
        TableEdit::Tag { added, removed } => {
            Edit::Tags(wire::TableTags { added: added.into_wire(), removed: removed.into_wire() })
        }
        TableEdit::Resolve { keep } => {
            Edit::Resolve(wire::TableResolution { keep: keep.unwrap_or_default(), abandons_log: false })
        }
        TableEdit::AbandonLog { keep } => {
            Edit::Resolve(wire::TableResolution { keep: keep.into_wire(), abandons_log: true })
        }
    };
    wire::TableEditRequest { name: name.to_owned(), edit: Some(edit), change: change.0 }
}

pub(crate) fn edit_from_wire(request: wire::TableEditRequest) -> Result<(String, TableEdit, ChangeId), Failure> {
    use wire::table_edit_request::Edit;
    let missing = || malformed("the request specifies no table edit; set one field of `edit`");
    let edit = match request.edit.ok_or_else(missing)? {
        Edit::Remove(_) => TableEdit::Remove,
        Edit::Undo(version) => TableEdit::Undo((version != 0).then_some(version)),
        Edit::Purge(_) => TableEdit::Purge,
        Edit::Rename(to) => TableEdit::Rename(to),
        Edit::MergeEarlier(source) => TableEdit::MergeEarlier(source),
        Edit::MarkLost(wire::TableLosses { losses }) => TableEdit::MarkLost(Wire::from_wire(losses)?),
        Edit::RetentionHours(hours) => TableEdit::Retain(Wire::from_wire(hours)?),
        Edit::Create(schema) => TableEdit::Create(Wire::from_wire(schema)?),
        Edit::Declare(json) if json.is_empty() => TableEdit::Declare(None),
        Edit::Declare(json) => {
            TableEdit::Declare(Some(Box::new(Declaration::from_json(&json).map_err(|error| malformed(error.0))?)))
        }
        Edit::Tags(wire::TableTags { added, removed }) => {
            TableEdit::Tag { added: Wire::from_wire(added)?, removed: Wire::from_wire(removed)? }
        }
        Edit::Resolve(wire::TableResolution { keep, abandons_log: true, .. }) => {
            TableEdit::AbandonLog { keep: Wire::from_wire(keep)? }
        }
        Edit::Resolve(wire::TableResolution { keep, .. }) => {
            TableEdit::Resolve { keep: (!keep.is_empty()).then_some(keep) }
        }
    };
    Ok((request.name, edit, change_from_wire(request.change)?))
}
