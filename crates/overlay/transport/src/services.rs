//! The services that a node provides, and their messages, as plain Rust types without protobuf.
//!
//! `overlay_node` implements these traits, and `overlay_rpc::server` serves them over gRPC.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use overlay_cluster::identity::ClusterId;
use overlay_cluster::routing::JoinedNodes;
use overlay_cluster::routing::announcements::{Announcement, Load};
use overlay_cluster::routing::inventory::{Inventory, ListVersion};
use overlay_cluster::routing::path::Path;
use overlay_cluster::routing::trace::Trace;
use overlay_cluster::tables::{
    CatalogSummary, ChangeId, ChangeSummary, EntryPatch, IdempotencyKey, LostRows, Retention, Stamp, TableEntry,
};
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{Footer, QueryHandle, QueryState, QueryStatus, ResultHeader, UnassignedDays};
use overlay_core::api::snapshot::{ClusterSnapshot, QueryDetail, Strategies, StrategyChange};
use overlay_core::api::status::NodeStatus;
use overlay_core::api::write_report::WriteReport;
use overlay_core::declaration::Declaration;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{NodeId, PartitionId, TableSchema, Team};

use crate::chunk_message::ChunkMessage;
use crate::cluster_key::KeyStep;
use crate::objects::ObjectService;
use crate::principal::Principal;
use crate::statement_outcome::StatementOutcome;

/// The handshake request that opens a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub process_id: NodeId,
    pub incarnation: u64,
    /// A random number chosen at startup. It distinguishes two processes that have the same id and incarnation.
    pub nonce: u64,
    /// A digest of each setting that must be equal on all nodes, by configuration key path.
    pub fingerprint: BTreeMap<String, u64>,
    pub kind: LinkKind,
    pub cluster: Option<ClusterId>,
}

/// The node that has answered at an address.
#[derive(Debug, Clone)]
pub struct Identity {
    pub process_id: NodeId,
    pub cluster: Option<ClusterId>,
    /// The random number of its process.
    pub nonce: u64,
    /// The address from which the call has come, if it has crossed a network. Set by the gRPC layer.
    pub caller_host: Option<IpAddr>,
}

/// The reason that a link exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkKind {
    /// The link is listed in the configuration.
    Configured,
    /// The caller adopted the link because it has no route to the Leader.
    Adopted,
    /// The reverse direction of a link that the called node adopted.
    AdoptedBack,
}

/// The response to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloResponse {
    pub process_id: NodeId,
    pub incarnation: u64,
    /// A random number chosen at startup. It distinguishes two processes that have the same id and incarnation.
    pub nonce: u64,
    /// The caller's highest incarnation that the responding node has seen.
    pub newest_incarnation: u64,
    /// Whether the handshake arrived over a Unix socket. Set by the gRPC layer.
    pub is_over_unix_socket: bool,
}

/// Announcements sent by a neighbour.
#[derive(Debug, Clone)]
pub struct AnnouncementBatch {
    pub from: NodeId,
    pub incarnation: u64,
    pub announcements: Vec<Announcement>,
    /// The base of each delta-encoded announcement, by origin. A delta contains only the changes since its base, which
    /// is the origin's previous announcement on this link and is identified by its sequence number.
    pub bases: BTreeMap<NodeId, u64>,
    /// The entries that the sender has committed since its previous batch, if they are small.
    pub entries: Vec<EntryPatch>,
    /// Likewise, the entries of the proposal that it has accepted.
    pub proposal: Vec<EntryPatch>,
    /// The entries of its member table that have changed since its previous batch.
    pub members: JoinedNodes,
    /// The announcements that the receiver probably has. It requests the others.
    pub offers: Vec<Offer>,
    pub cluster: Option<ClusterId>,
}

/// Identifies an announcement.
#[derive(Debug, Clone)]
pub struct Offer {
    pub origin: NodeId,
    pub incarnation: u64,
    pub sequence: u64,
}

/// The response to an [`AnnouncementBatch`].
#[derive(Debug, Clone, PartialEq)]
pub struct AnnounceResponse {
    /// Origins whose announcement must be sent again in full.
    pub resend: Vec<NodeId>,
    /// A random number chosen at startup. It distinguishes two processes that have the same id and incarnation.
    pub nonce: u64,
    /// The node's current load, if it reports one.
    pub load: Option<Load>,
    /// See [`overlay_cluster::routing::Announcements::digest`].
    pub digest: u64,
    /// A digest of everything that a [`SharedStateUpdate`] reconciles.
    pub state_digest: u64,
}

/// A request for a replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest {
    /// The route from the requesting node to the node that stores the partition.
    pub path: Path,
    pub partition: PartitionId,
    /// The number of bytes of the file that the requester already has.
    pub offset: u64,
    /// Only verifies that the node stores and serves the partition; no data is sent.
    pub confirm_only: bool,
}

/// The next fragment of a replica's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaFragment {
    /// The serialized `ReplicaManifest` that describes the replica. Present only in the first fragment.
    pub manifest: Option<Vec<u8>>,
    pub data: Bytes,
}

/// A call to one copy of a table's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogCall {
    /// The route from the Leader to the node with the copy.
    pub path: Path,
    /// See [`overlay_cluster::tables::TableLog::id`].
    pub log: u64,
    /// The segment that is appended to or read.
    pub segment: u64,
    pub operation: LogOperation,
}

/// The operations of `overlay_storage::log`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOperation {
    Create(Bytes),
    Append(Bytes),
    Seal,
    Read { offset: u64 },
}

/// The response to a [`LogCall`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogReply {
    /// The numbers of the segments, after sealing.
    pub segments: BTreeSet<u64>,
    /// The bytes that were read, which are empty at the end of the segment. After sealing, the copy's synced lengths.
    pub data: Bytes,
}

/// A small write that a node passes to the Leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedRows {
    pub path: Path,
    pub table: String,
    /// The rows, encoded like a record of a log.
    pub record: Bytes,
    /// The schema for which an upload was converted, or `None` for line protocol.
    pub upload_schema: Option<TableSchema>,
    /// The hashes of the access tokens of all clients that have sent the rows. Empty for the cluster key.
    pub token_hashes: Vec<String>,
    pub billed_team: Option<Team>,
    /// The term of the first node of the path; see [`overlay_cluster::consensus::Attempt`].
    pub term: u64,
    /// If set, the rows are written only if this is the counter of the table's last change.
    pub last_change: Option<u64>,
}

/// The outcome of a small write. The rows that it does not list are durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowOutcome {
    /// Whether nothing was written, because an upload needs a [`TableWrite`], or points must be sent in smaller parts.
    pub is_declined: bool,
    pub rejected: Vec<RejectedRows>,
}

impl RowOutcome {
    pub const DECLINED: RowOutcome = RowOutcome { is_declined: true, rejected: Vec::new() };
}

/// Rows of a request that were not written, and the reason that they share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedRows {
    /// The positions in the request, starting at 0.
    pub rows: Vec<u32>,
    pub reason: String,
}

/// A request or response with which two neighbours reconcile their replicated state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SharedStateUpdate {
    /// The sender's table catalog.
    pub catalog: CatalogSummary,
    /// The announced proposal whose content the sender lacks.
    pub wanted_proposal: Option<Stamp>,
    /// The version of each partition list that the sender stores.
    pub list_versions: BTreeMap<NodeId, ListVersion>,
    /// The digest of the sender's member table.
    pub members_digest: u64,
    /// That table, if the receiver reported another digest.
    pub joined_nodes: JoinedNodes,
    /// Committed entries that the receiver lacks.
    pub entries: Vec<EntryPatch>,
    /// The entries of a proposal that the receiver lacks.
    pub proposal: Vec<EntryPatch>,
    /// Inventories of dead members that the receiver lacks.
    pub inventories: Vec<(NodeId, Inventory)>,
    /// The digest of the sender's access tokens.
    pub tokens_digest: u64,
    /// All of the sender's access tokens, if the receiver reported another digest.
    pub tokens: Vec<AccessToken>,
    pub cluster: Option<ClusterId>,
}

impl SharedStateUpdate {
    /// Returns whether the update carries more than summaries and the member table.
    pub fn has_payload(&self) -> bool {
        !(self.entries.is_empty() && self.proposal.is_empty() && self.inventories.is_empty() && self.tokens.is_empty())
    }
}

/// The fragments of a replica, in file order.
pub type ReplicaStream = BoxStream<'static, Result<ReplicaFragment, Failure>>;

/// A fragment of a partition file that a client uploads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadFragment {
    pub partition: PartitionId,
    /// The serialized `ReplicaManifest` that describes the partition. Present only in the first fragment.
    pub manifest: Option<Vec<u8>>,
    /// The position of this fragment in the file, in bytes.
    pub offset: u64,
    pub data: Bytes,
    /// The team to bill. If `None`, the upload is billed like a query without a team.
    pub team: Option<Team>,
}

/// A request to add previously uploaded partitions to a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableWrite {
    pub name: String,
    /// The schema of the partitions. Unless `replace` is set, it may differ from the table's only by nullable columns
    /// at the end, and by [wider types](overlay_core::widening).
    pub schema: TableSchema,
    /// If the schema has a unique key, no key may be in two of these partitions.
    pub partitions: Vec<PartitionId>,
    /// The digests of the imported files; see [`TableEntry::sources`].
    pub sources: BTreeSet<u64>,
    pub tags: BTreeSet<String>,
    /// The team whose nodes store the partitions. If `None`, each partition's date determines the team.
    pub team: Option<Team>,
    /// The team that is billed for the write, instead of `team`. An access token overrides it.
    pub billed_team: Option<Team>,
    /// Removes all rows of the table that are not in `partitions`.
    pub replace: bool,
    /// Identifies this write across retries.
    pub change: ChangeId,
    /// Identifies the rows across separate writes, for as long as the table has them.
    pub idempotency_key: Option<IdempotencyKey>,
    /// Whether rows older than the retention period are omitted and counted. Otherwise they fail the write.
    pub skips_expired_rows: bool,
    /// The columns in which an update keeps the stored values.
    pub unstated_columns: UnstatedColumns,
}

/// The outcome of a [`TableWrite`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteOutcome {
    pub summary: ChangeSummary,
    /// The minimum number of replicas of any added partition.
    pub replicas: u32,
    /// The number of nodes that have stored the change, including the Leader.
    pub nodes_notified: u32,
}

/// A change to a table other than adding partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TableEdit {
    Remove,
    /// Reverts the change that created this version, by default the latest change by a user.
    Undo(Option<u32>),
    /// Drops the history, also of a removed table, and deletes its files.
    Purge,
    Rename(String),
    /// Adds the rows and columns of this other table, which has an earlier state. The existing values take precedence.
    MergeEarlier(String),
    /// Records that the table lacks rows, so that the results which need them are incomplete.
    MarkLost(Vec<LostRows>),
    /// Sets or clears the retention period, and drops the rows that have expired.
    Retain(Option<Retention>),
    /// Creates the table without rows.
    Create(TableSchema),
    /// Sets or removes the declaration of the air-quality columns.
    Declare(Option<Box<Declaration>>),
    Tag {
        added: BTreeSet<String>,
        removed: BTreeSet<String>,
    },
    /// Merges the concurrent versions of the table (its *sides*) now. Those that cannot be merged become other tables.
    Resolve {
        /// The side that wins where the sides contradict each other.
        keep: Option<String>,
    },
    /// Closes the table's logs after flushing the rows that can be read. The others are lost.
    AbandonLog {
        /// As in [`TableEdit::Resolve`], if the table has a conflict.
        keep: Option<String>,
    },
}

impl fmt::Display for TableEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TableEdit::Remove => write!(f, "remove"),
            TableEdit::Undo(Some(version)) => write!(f, "undo version {version}"),
            TableEdit::Undo(None) => write!(f, "undo"),
            TableEdit::Purge => write!(f, "purge"),
            TableEdit::Rename(to) => write!(f, "rename to {to}"),
            TableEdit::MergeEarlier(source) => write!(f, "merge the earlier rows in {source}"),
            TableEdit::MarkLost(_) => write!(f, "mark rows as lost"),
            TableEdit::Retain(Some(period)) => write!(f, "retain for {period}"),
            TableEdit::Retain(None) => write!(f, "retain all rows"),
            TableEdit::Create(_) => write!(f, "create"),
            TableEdit::Declare(Some(_)) => write!(f, "declare"),
            TableEdit::Declare(None) => write!(f, "remove the declaration"),
            TableEdit::Tag { added, removed } => {
                write!(f, "tag")?;
                added.iter().try_for_each(|tag| write!(f, " +{tag}"))?;
                removed.iter().try_for_each(|tag| write!(f, " -{tag}"))
            }
            TableEdit::Resolve { keep: None } => write!(f, "resolve"),
            TableEdit::Resolve { keep: Some(side) } => write!(f, "resolve, preferring {side}"),
            TableEdit::AbandonLog { .. } => write!(f, "abandon the log"),
        }
    }
}

/// A node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinApplication {
    /// The node's previous id, if it is rejoining.
    pub id: Option<NodeId>,
    /// If `id` is set, the node's [`overlay_cluster::routing::JoinedNode::admitted_ms`].
    pub admitted_ms: u64,
    /// The requested id, if the node is joining for the first time.
    pub name: Option<NodeId>,
    /// The team to join. Defaults to the team with the fewest nodes.
    pub team: Option<Team>,
    /// The host at which the node will listen.
    pub host: String,
    pub port: u16,
    /// The join token. At the Leader, `None` means that the caller is authorised without one.
    pub token: Option<String>,
    /// The member to which the node must be linked, because it cannot dial the Leader.
    pub contact: Option<NodeId>,
    /// If `id` is set, the cluster to which the node belongs.
    pub cluster: Option<ClusterId>,
}

/// The response to an accepted [`JoinApplication`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinAcceptance {
    pub id: NodeId,
    pub team: Team,
    /// The nodes to which the new member has links.
    pub neighbors: Vec<NodeId>,
    /// The configuration that all members share, as JSON.
    pub shared_config: String,
    /// The cluster key, if the cluster has one.
    pub key: Option<String>,
}

/// The consequences of forcing a minority to continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForceOutcome {
    pub remaining: Vec<NodeId>,
    pub excluded: Vec<NodeId>,
    /// The time of the last change of a table that the remaining members have, in Unix milliseconds, or 0.
    pub last_change_ms: u64,
    /// By table, the number of rows of which the remaining members have no replica.
    pub unavailable_rows: BTreeMap<String, u64>,
}

/// The result of removing a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaveOutcome {
    /// The number of the removed member's partitions that other members store.
    pub partitions: u32,
    /// The number of the removed member's partitions that no live member stores; 0 unless the removal was forced.
    pub abandoned: u32,
}

/// The outcome of rotating the cluster key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRotation {
    /// Members that received the new key.
    pub updated: Vec<NodeId>,
    /// Members that could not be reached. They are locked out until an operator installs the new key.
    pub unreachable: Vec<NodeId>,
}

/// Manages cluster membership and the cluster key. Only the Leader admits and removes nodes.
#[async_trait]
pub trait MemberService: Send + Sync + 'static {
    /// Creates a token that allows one node to join within an hour.
    fn create_token(&self) -> Result<String, Failure>;

    /// Revokes all unused tokens and returns their number.
    fn revoke_tokens(&self) -> Result<u32, Failure>;

    /// Adds an access token, and returns when all reachable members have it.
    async fn create_access_token(&self, token: AccessToken) -> Result<(), Failure>;

    /// Returns the access tokens, including revoked and recently expired ones.
    async fn list_access_tokens(&self) -> Result<Vec<AccessToken>, Failure>;

    /// Revokes an access token, and returns when all reachable members reject it.
    async fn revoke_access_token(&self, name: &str) -> Result<(), Failure>;

    /// Adds the tokens of a backup, and returns them as the cluster now has them.
    async fn restore_access_tokens(&self, tokens: Vec<AccessToken>) -> Result<Vec<AccessToken>, Failure>;

    /// Fails unless this node is the Leader, has every acknowledged revocation, and finds the token valid.
    async fn confirm_access_token(&self, token: &AccessToken) -> Result<(), Failure>;

    /// Admits a node to the cluster.
    async fn join(&self, application: JoinApplication) -> Result<JoinAcceptance, Failure>;

    /// Removes a member once other members store its partitions. `force` removes a dead member even if they do not.
    async fn leave(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure>;

    /// Lets the reachable members write without a majority. Only reports the consequences unless `is_confirmed`.
    async fn force_majority(&self, is_confirmed: bool) -> Result<ForceOutcome, Failure>;

    /// Distributes a new cluster key to all members. The old key is no longer accepted afterwards.
    async fn rotate_key(&self) -> Result<KeyRotation, Failure>;

    /// Performs one step of a key rotation. Every node serves this call.
    fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure>;
}

/// Lists, uploads, changes and downloads tables. Only the Leader accepts changes.
pub trait TableService: Send + Sync + 'static {
    /// Fails unless this node is the Leader and its catalog includes every write acknowledged before the call.
    /// The logs of the caller's tables are flushed for that; if one cannot be, the failure is `NOT_HELD`.
    fn confirm_current<'a>(&'a self, caller: &'a Principal) -> BoxFuture<'a, Result<(), Failure>>;

    /// Returns the configured and imported tables with their names, including removed ones.
    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, TableEntry)>, Failure>>;

    /// Returns the partitions that must be uploaded, each with the number of bytes already received.
    fn offer<'a>(
        &'a self,
        partitions: Vec<PartitionId>,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<BTreeMap<PartitionId, u64>, Failure>>;

    /// Stores a fragment. Returns the number of bytes received so far, or `u64::MAX` if the partition need not be
    /// uploaded.
    fn upload<'a>(&'a self, fragment: UploadFragment, caller: &'a Principal) -> BoxFuture<'a, Result<u64, Failure>>;

    /// Creates or extends a table from uploaded partitions, once all their replica nodes store them.
    fn write<'a>(&'a self, write: TableWrite, caller: &'a Principal) -> BoxFuture<'a, Result<WriteOutcome, Failure>>;

    /// Applies an edit and returns the number of nodes that have stored the change.
    fn edit<'a>(
        &'a self,
        name: &'a str,
        edit: TableEdit,
        change: ChangeId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<u32, Failure>>;

    /// Streams a partition's file from any node that stores it.
    fn download<'a>(
        &'a self,
        partition: PartitionId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<ReplicaStream, Failure>>;
}

/// A request for part of a node's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRequest {
    /// The node whose log is requested.
    pub node: NodeId,
    /// The number of existing lines to return.
    pub lines: u32,
    /// Whether to keep streaming new lines.
    pub follow: bool,
}

/// The services that handle client requests.
#[derive(Clone)]
pub struct ClientServices {
    /// Serves clients that require the Leader itself. On any other node, queries fail with an error that names the
    /// Leader.
    pub leader_only: Arc<dyn ClientService>,
    /// Serves clients that accept any node.
    pub any_node: Arc<dyn ClientService>,
    /// Serves table requests.
    pub tables: Arc<dyn TableService>,
    /// Serves requests about alerts and public pages.
    pub objects: Arc<dyn ObjectService>,
    /// Serves requests to join or leave the cluster.
    pub members: Arc<dyn MemberService>,
}

/// Runs queries, delivers their results and reports the node's state.
///
/// This trait does not use `async_trait`. Its lifetime bounds make the compiler prove again for each method that the
/// implementation is `Sync`, which takes seconds for a type that contains DataFusion's plans.
pub trait ClientService: Send + Sync + 'static {
    /// Submits a query. `client` is the client's self-chosen name; a team's share is divided between its clients.
    fn submit<'a>(&'a self, spec: QuerySpec, client: &'a str) -> BoxFuture<'a, Result<QueryHandle, Failure>>;

    /// Executes a statement that [may write](Principal::permit_write) exactly once, also across a failover. Fails with
    /// `OUTCOME_UNKNOWN` if it may have been applied; after any other error nothing was changed.
    fn execute<'a>(
        &'a self,
        spec: QuerySpec,
        client: &'a str,
    ) -> BoxFuture<'a, Result<(StatementOutcome, Footer), Failure>>;

    /// Returns one chunk of a result. Chunks may be requested in any order.
    fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
    ) -> BoxFuture<'_, Result<ChunkMessage, Failure>>;

    /// Returns the header of a result once its first rows are available. This does not count as reading: the query is
    /// still cancelled if no client reads the rows.
    fn result_header(&self, id: QueryId) -> BoxFuture<'_, Result<ResultHeader, Failure>>;

    /// Streams the chunks from `from_index` up to, but excluding, `until_index` (by default, to the end).
    fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>>;

    /// Like [`ClientService::stream`], but returns [`ChunkMessage::slices`] if the result is stored on this node.
    fn stream_unencoded(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>>;

    /// Cancels a query or frees its result. Returns the query's previous state.
    fn cancel(&self, id: QueryId) -> BoxFuture<'_, Result<QueryState, Failure>>;

    /// Cancels a query without waiting for the outcome, for example after its client has disconnected.
    fn abandon(&self, id: QueryId);

    /// Runs `work` under the node's fair CPU scheduler and bills it to the query.
    fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, Result<(), Failure>>;

    /// Like [`ClientService::compute`], but runs `work` at once on this thread. It must take well under a millisecond.
    fn compute_inline(&self, id: QueryId, work: Box<dyn FnOnce() + '_>);

    /// Bills a query for bytes that a frontend sends. Rows in a frontend's format can be many times larger than in the
    /// internal encoding.
    fn bill_bytes_sent(&self, id: QueryId, bytes: u64);

    /// Returns the progress of a query.
    fn query_status(&self, id: QueryId) -> BoxFuture<'_, Result<QueryStatus, Failure>>;

    /// Returns the name and schema of each table and view that `principal` can query, without earlier versions.
    fn tables(&self, principal: &Principal) -> Vec<(String, TableSchema)>;

    /// Rewrites the statement's parameters as `$1`, `$2`, …, as [`QuerySpec::parameters_only`] requires. Returns the
    /// new statement and the number of parameters.
    fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure>;

    /// Returns the statement with its parameters replaced by the single row of `values`.
    fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure>;

    /// Returns this node's view of the cluster.
    fn node_status(&self) -> NodeStatus;

    /// Returns the days that exist in a dataset but cannot be assigned to any node.
    fn unassigned_days(&self) -> Vec<UnassignedDays>;

    /// Returns the data version that a query would read now, or `None` if no stable version is available. Only the
    /// Leader serves this call.
    fn data_version(&self) -> BoxFuture<'_, Result<Option<u128>, Failure>>;

    /// Returns this node's metrics.
    fn metrics(&self) -> Metrics;

    /// Traces the routes that a query would take to every node.
    fn trace_routes(&self, time_left: Duration) -> BoxFuture<'_, Trace>;

    /// Streams lines of this node's log in batches.
    fn logs(&self, request: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure>;

    /// Returns a recent snapshot of the cluster. Fails once the node is shutting down.
    fn snapshot(&self) -> BoxFuture<'_, Result<Arc<ClusterSnapshot>, Failure>>;

    /// Returns the refusals and the last writes on all members, or with `own_view` only those on this node.
    fn write_report(&self, own_view: bool) -> BoxFuture<'_, WriteReport>;

    /// Describes the query that a snapshot lists under `id`.
    fn describe_query<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<QueryDetail, Failure>>;

    /// Cancels the query that a snapshot lists under `id`, and returns its previous state.
    fn kill_query<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<QueryState, Failure>>;

    /// Switches strategies, and returns those in effect. If a name is unknown, nothing is changed.
    fn control(&self, change: StrategyChange) -> BoxFuture<'_, Result<Strategies, Failure>>;

    /// Starts shutting down the process.
    fn shutdown(&self, graceful: bool);
}
