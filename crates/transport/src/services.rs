//! What a node offers to its neighbours and to clients, in our own words. `node` implements these; [`overlay::rpc::server`]
//! puts them on the wire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use overlay_cluster::datasets::{CatalogSummary, ChangeId, ChangeSummary, DatasetEntry, EntryPatch};
use overlay_cluster::routing::JoinedNodes;
use overlay_cluster::routing::announcements::{Announcement, Load};
use overlay_cluster::routing::inventory::{Inventory, ListVersion};
use overlay_cluster::routing::path::Path;
use overlay_cluster::routing::trace::Trace;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{AnswerHead, LeftOutDays, QueryHandle, QueryState, QueryStatus};
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, PartitionId, Team};

use crate::chunk_message::ChunkMessage;
use crate::cluster_key::KeyStep;

/// The first word of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub process_id: NodeId,
    pub incarnation: u64,
    /// A random number of this process: tells two processes with one id apart, whatever they count.
    pub nonce: u64,
    /// Key path to a digest of its value, for everything that must agree.
    pub fingerprint: BTreeMap<String, u64>,
    pub kind: LinkKind,
}

/// Why two nodes have a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkKind {
    /// The configuration says so.
    Configured,
    /// The caller adopted it, because it is cut off from the Leader.
    Adopted,
    /// The called node adopted it, and this is its other direction.
    AdoptedBack,
}

/// The reply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloAnswer {
    pub process_id: NodeId,
    pub incarnation: u64,
    /// A random number of this process: tells two processes with one id apart, whatever they count.
    pub nonce: u64,
    /// The highest incarnation ever heard of the caller.
    pub newest_incarnation: u64,
    /// How the hello came; the wire fills it in.
    pub is_over_unix_socket: bool,
}

/// News from a neighbour.
#[derive(Debug, Clone)]
pub struct News {
    pub from: NodeId,
    pub incarnation: u64,
    pub announcements: Vec<Announcement>,
    /// For each origin whose announcement is a difference ([`Announcement::toggled`]), the sequence number of its base:
    /// the previous announcement of that origin on this link.
    pub bases: BTreeMap<NodeId, u64>,
}

/// The reply to news.
#[derive(Debug, Clone, PartialEq)]
pub struct NewsAnswer {
    /// Origins whose announcement must be sent again in full.
    pub wanted: Vec<NodeId>,
    /// A random number of this process: tells two processes with one id apart, whatever they count.
    pub nonce: u64,
    /// How busy the node is at this moment, if it says so.
    pub load: Option<Load>,
    /// See [`overlay_cluster::routing::Announcements::digest`].
    pub digest: u64,
}

/// Asks for a copy of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest {
    /// From the node that wants it to the one that has it.
    pub path: Path,
    pub partition: PartitionId,
    /// Bytes of the file that are there already.
    pub offset: u64,
    /// Asks the holder to verify that it stores and serves the partition, and to send nothing.
    pub confirm_only: bool,
}

/// A piece of a copy, the next one of its file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyPiece {
    /// What the copy is of, see [`overlay_ingest::CopyHead`]; only with the first piece.
    pub head: Option<Vec<u8>>,
    pub file: Bytes,
}

/// A request or response with which two neighbours reconcile their replicated state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SharedNews {
    /// The sender's dataset catalog.
    pub catalog: CatalogSummary,
    /// The sender's stored partition lists.
    pub lists: BTreeMap<NodeId, ListVersion>,
    /// The sender's whole member table.
    pub joined: JoinedNodes,
    /// Committed entries that the receiver lacks.
    pub entries: Vec<EntryPatch>,
    /// The entries of a proposal that the receiver lacks.
    pub proposal: Vec<EntryPatch>,
    /// Inventories of dead members that the receiver lacks.
    pub inventories: Vec<(NodeId, Inventory)>,
}

impl SharedNews {
    /// Returns whether it carries more than summaries and the member table.
    pub fn has_payload(&self) -> bool {
        !(self.entries.is_empty() && self.proposal.is_empty() && self.inventories.is_empty())
    }
}

/// The pieces of a copy as they come.
pub type CopyStream = BoxStream<'static, Result<CopyPiece, Failure>>;

/// A piece of a partition that a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadedPiece {
    pub partition: PartitionId,
    /// See [`overlay_ingest::CopyHead`]; with the first piece.
    pub head: Option<Vec<u8>>,
    pub offset: u64,
    pub file: Bytes,
    /// Who is billed for it; `None`: like queries that name no team.
    pub team: Option<Team>,
}

/// Days for a data set, which were sent before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatasetAddition {
    pub name: String,
    pub partitions: Vec<PartitionId>,
    pub tags: BTreeSet<String>,
    /// Whose nodes hold them; `None`: the dates decide.
    pub team: Option<Team>,
    /// Removes all rows of the dataset that are not in `partitions`.
    pub replace: bool,
    /// Identifies this write across retries.
    pub change: ChangeId,
}

/// What became of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddOutcome {
    pub summary: ChangeSummary,
    /// On how many nodes each partition is, at least.
    pub copies: u32,
    /// Nodes that know of the change, the Leader among them.
    pub nodes_told: u32,
}

/// What else can become of a data set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatasetEdit {
    Remove,
    Rename(String),
    Tag {
        added: BTreeSet<String>,
        removed: BTreeSet<String>,
    },
    /// Ends a conflict by merging the rows of all sides.
    Resolve {
        /// The side whose values win where a row differs.
        keep: Option<String>,
        /// Discards all sides other than `keep`.
        replace: bool,
    },
}

/// A node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinOffer {
    /// What it was called when it was here before.
    pub id: Option<NodeId>,
    /// With `id`: see [`overlay_cluster::routing::JoinedNode::admitted_ms`].
    pub admitted_ms: u64,
    /// What it wants to be called, where it was not here before.
    pub name: Option<NodeId>,
    /// `None`: the team with the fewest nodes.
    pub team: Option<Team>,
    /// Where it will listen.
    pub host: String,
    pub port: u16,
    /// The join token. At the Leader, `None` means that the caller is authorised without one.
    pub token: Option<String>,
}

/// What it is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    pub id: NodeId,
    pub team: Team,
    /// Whom it has links to.
    pub neighbors: Vec<NodeId>,
    /// See [`overlay::config::Config::agreed`].
    pub agreed: String,
    /// The text of the cluster's key, if there is one.
    pub key: Option<String>,
}

/// The result of removing a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaveOutcome {
    /// Its partitions that other members have.
    pub partitions: u32,
    /// Its partitions that no live member has; 0 unless the removal was forced.
    pub abandoned: u32,
}

/// Who has a new key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRotation {
    pub told: Vec<NodeId>,
    /// Members that could not be reached. They are shut out until a person gives it to them.
    pub untold: Vec<NodeId>,
}

/// For nodes that come and go. Only the Leader lets them.
#[async_trait]
pub trait MemberService: Send + Sync + 'static {
    /// A token with which one node may join within an hour.
    fn create_token(&self) -> Result<String, Failure>;

    /// Makes all tokens worthless that nobody has used; gives how many those were.
    fn revoke_tokens(&self) -> Result<u32, Failure>;

    /// Takes a node in.
    async fn join(&self, offer: JoinOffer) -> Result<Welcome, Failure>;

    /// Removes a member once others have its partitions. `force` removes a dead member even if they do not.
    async fn leave(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure>;

    /// Gives all members another key, and shuts out who has only the one before.
    async fn rotate_key(&self) -> Result<KeyRotation, Failure>;

    /// Goes a step towards another key, on any node.
    fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure>;
}

/// For clients that change what there is to be asked. Only the Leader does.
#[async_trait]
pub trait DatasetService: Send + Sync + 'static {
    /// All data sets that were added, by name; removed ones are none.
    async fn list(&self) -> Result<Vec<(String, DatasetEntry)>, Failure>;

    /// Which of these partitions have to be sent, and how much of each is here.
    async fn offer(&self, partitions: Vec<PartitionId>) -> Result<BTreeMap<PartitionId, u64>, Failure>;

    /// Takes a piece; gives how much is here, or the greatest number of a partition that need not be sent.
    async fn upload(&self, piece: UploadedPiece) -> Result<u64, Failure>;

    /// Makes a data set of what was sent, or adds it to one, once all have it who should hold it.
    async fn add(&self, addition: DatasetAddition) -> Result<AddOutcome, Failure>;

    /// Gives how many nodes know of the change.
    async fn edit(&self, name: &str, edit: DatasetEdit, change: ChangeId) -> Result<u32, Failure>;

    /// The file of a partition, from whoever has it.
    async fn download(&self, partition: PartitionId) -> Result<CopyStream, Failure>;
}

/// Which part of a node's log is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRequest {
    /// The node that is meant.
    pub node: NodeId,
    /// Of what was written before.
    pub lines: u32,
    /// Also what is written from then on.
    pub follow: bool,
}

/// What answers clients.
#[derive(Clone)]
pub struct ClientServices {
    /// Those who want the Leader itself, and are told who it is if it is another node.
    pub direct: Arc<dyn ClientService>,
    /// All others.
    pub any_node: Arc<dyn ClientService>,
    /// Those who add data sets.
    pub datasets: Arc<dyn DatasetService>,
    /// Nodes that join or leave.
    pub members: Arc<dyn MemberService>,
}

/// For clients.
#[async_trait]
pub trait ClientService: Send + Sync + 'static {
    /// Opens a query. `client` is what the client calls itself: queries of one name share what the team gets with those
    /// of other names.
    async fn submit(&self, spec: QuerySpec, client: &str) -> Result<QueryHandle, Failure>;

    /// One chunk, in any order.
    async fn chunk(&self, id: QueryId, index: u64, acknowledged_through: Option<u64>) -> Result<ChunkMessage, Failure>;

    /// The columns of an answer, once its first rows are there. That is no reading yet: if nobody comes for the rows,
    /// the query ends.
    async fn head(&self, id: QueryId) -> Result<AnswerHead, Failure>;

    /// The chunks from an index on; with `until_index` a part, which ends before that one.
    fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>>;

    /// Ends a query or frees its result; gives the state before.
    async fn cancel(&self, id: QueryId) -> Result<QueryState, Failure>;

    /// The same for who does not wait for it, as when a client went away.
    fn abandon(&self, id: QueryId);

    /// Computes something for a query, in turn with the node's other work, and bills it.
    async fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> Result<(), Failure>;

    /// Bills a query for bytes that a front end sends: in its format rows take many times what they took to get there.
    fn bill_sent(&self, id: QueryId, bytes: u64);

    /// How far a query is.
    async fn query_status(&self, id: QueryId) -> Result<QueryStatus, Failure>;

    /// The tables that a statement can name, with their columns.
    fn tables(&self) -> Vec<(String, SchemaRef)>;

    /// Returns the statement with its parameters written as `$n`, for [`QuerySpec::parameters_only`], and their number.
    fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure>;

    /// The statement with the values of this row in the places of its parameters.
    fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure>;

    /// This node's view.
    fn node_status(&self) -> NodeStatus;

    /// Days that the data set has and no node can be given.
    fn left_out(&self) -> Vec<LeftOutDays>;

    /// Which data a query would be answered from now, if that is settled. Only the Leader tells.
    fn data_version(&self) -> Result<Option<u128>, Failure>;

    /// This node's figures.
    fn metrics(&self) -> Metrics;

    /// Visits every node over the paths of a query.
    async fn forward(&self, time_left: Duration) -> Trace;

    /// Lines of this node's log as they come, some at a time.
    fn logs(&self, asked: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure>;

    /// Puts another fairness strategy in force, unless none is named; gives the one in force.
    fn control(&self, fairness_strategy: Option<&str>) -> Result<String, Failure>;

    /// Begins to end the process.
    fn shutdown(&self, graceful: bool);
}
