//! The table of reason codes. Each row maps one cause of failure to a gRPC code, an HTTP status, an SQLSTATE and an
//! exit code.
//!
//! Reason codes are part of the wire protocol and programs match on them, so an existing code must keep its meaning.
//! Adding a reason only requires a new row, whose description must fit on one line. `docs/reference/errors.md` contains
//! the same table.
//!
//! gRPC codes follow the gRPC documentation. HTTP statuses follow `google/rpc/code.proto`, unless HTTP has a more
//! specific status. SQLSTATE values follow the error code appendix of the PostgreSQL manual.

use std::process::ExitCode;

/// The category of a failure, which determines how the caller can react. Variants are named after gRPC status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FailureKind {
    /// The request is invalid and must be changed.
    InvalidArgument,
    /// The query or result does not exist, or no longer exists.
    NotFound,
    /// The requested position is past the end of the result.
    OutOfRange,
    /// A limit was reached. Retry later or request less.
    ResourceExhausted,
    /// The deadline passed.
    DeadlineExceeded,
    /// A node or partition is unreachable. Retry later, on another node, or with `allow_partial`.
    Unavailable,
    /// The request is not valid in the current state or on this node.
    FailedPrecondition,
    /// The request has no valid credential.
    Unauthenticated,
    /// The request's credential does not allow it.
    PermissionDenied,
    /// Another process with the same id is running.
    AlreadyExists,
    /// The request was cancelled.
    Cancelled,
    /// Data is corrupt or inconsistent.
    DataLoss,
    /// An internal error occurred.
    Internal,
    /// The engine failed on the query and would fail on any other node. Used only between nodes; clients receive
    /// [`Reason::Engine`].
    Unknown,
}

impl FailureKind {
    /// Returns the name of the gRPC status code.
    pub fn name(self) -> &'static str {
        match self {
            FailureKind::InvalidArgument => "INVALID_ARGUMENT",
            FailureKind::NotFound => "NOT_FOUND",
            FailureKind::OutOfRange => "OUT_OF_RANGE",
            FailureKind::ResourceExhausted => "RESOURCE_EXHAUSTED",
            FailureKind::DeadlineExceeded => "DEADLINE_EXCEEDED",
            FailureKind::Unavailable => "UNAVAILABLE",
            FailureKind::FailedPrecondition => "FAILED_PRECONDITION",
            FailureKind::Unauthenticated => "UNAUTHENTICATED",
            FailureKind::PermissionDenied => "PERMISSION_DENIED",
            FailureKind::AlreadyExists => "ALREADY_EXISTS",
            FailureKind::Cancelled => "CANCELLED",
            FailureKind::DataLoss => "DATA_LOSS",
            FailureKind::Internal => "INTERNAL",
            FailureKind::Unknown => "UNKNOWN",
        }
    }

    /// Returns whether the query itself caused the failure, so that retrying on another replica would not help.
    pub fn is_caused_by_query(self) -> bool {
        matches!(self, FailureKind::InvalidArgument | FailureKind::Unknown)
    }
}

/// The exit code of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit(pub u8);

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.0)
    }
}

impl Exit {
    pub const OK: Exit = Exit(0);
    pub const FAILED: Exit = Exit(1);
    pub const USAGE: Exit = Exit(2);
    /// The result is incomplete, and the client allowed partial results.
    pub const PARTIAL: Exit = Exit(3);
    pub const UNREACHABLE: Exit = Exit(4);
    /// Admission control rejected the query.
    pub const REFUSED: Exit = Exit(5);
    pub const TIMEOUT: Exit = Exit(124);
    pub const INTERRUPTED: Exit = Exit(130);
}

/// The properties of a reason: its code, its mapping to each protocol, and its documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReasonRow {
    /// The machine-readable reason code, sent along with the gRPC status code.
    pub code: &'static str,
    pub kind: FailureKind,
    pub http: u16,
    /// The five-character SQLSTATE, unless the failure has a [`SqlState`](super::sql_state::SqlState).
    pub sqlstate: &'static str,
    pub exit: Exit,
    /// The suggested remedy. `{after}` is a placeholder for the retry delay.
    pub hint: Option<&'static str>,
    /// A one-sentence description for users.
    pub description: &'static str,
}

macro_rules! reasons {
    ($(
        #[doc = $description:literal]
        $reason:ident = $code:literal, $kind:ident, $http:literal, $sqlstate:literal, $exit:ident $(, $hint:expr)?;
    )*) => {
        /// The cause of a failed request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Reason {
            $(#[doc = $description] $reason,)*
        }

        impl Reason {
            /// All reasons, in table order.
            pub const ALL: &[Reason] = &[$(Reason::$reason,)*];

            /// Returns the properties of this reason.
            pub fn row(self) -> &'static ReasonRow {
                match self {
                    $(Reason::$reason => &ReasonRow {
                        code: $code,
                        kind: FailureKind::$kind,
                        http: $http,
                        sqlstate: $sqlstate,
                        exit: Exit::$exit,
                        hint: [$(Some($hint),)? None][0],
                        description: $description,
                    },)*
                }
            }
        }
    };
}

const RETRY_HINT: &str = "try again in about {after}";
const TIMEOUT_HINT: &str = "increase the timeout with --timeout SECONDS";
const MISSING_NODES_HINT: &str =
    "start or reconnect the missing nodes, or accept an incomplete result with --allow-partial";
const MISSING_PARTITIONS_HINT: &str = "start or reconnect the missing nodes, or accept an incomplete result with \
                                       --allow-partial; if a file is corrupt or lost, run \
                                       `overlay restore BACKUP --repair`";
/// The remedy for a partition that has no intact file.
pub const REPAIR_HINT: &str = "if its file is corrupt or lost, run `overlay restore BACKUP --repair`";

reasons! {
    // Invalid requests.
    /// The query is invalid or refers to a name that does not exist.
    InvalidQuery = "QUERY", InvalidArgument, 400, "42000", USAGE;
    /// The SQL statement is not supported.
    SqlRejected = "SQL_REFUSED", InvalidArgument, 400, "0A000", USAGE, "see `overlay sql --help` for the supported SQL";
    /// Evaluating an expression failed, for example because of an invalid cast, a division by zero or an overflow.
    Execution = "EXECUTION", InvalidArgument, 400, "22000", USAGE;
    /// A single row exceeds the maximum message size.
    RowBytes = "ROW_BYTES", InvalidArgument, 400, "54000", USAGE;
    /// The column names of the result make a message exceed the maximum message size.
    MessageBytes = "MESSAGE_BYTES", InvalidArgument, 400, "54000", USAGE;
    /// The request exceeds the maximum request size.
    RequestBytes = "REQUEST_BYTES", InvalidArgument, 413, "54000", USAGE;
    /// A browser sent the request on behalf of a page from another site.
    CrossSiteRequest = "CROSS_SITE_REQUEST", InvalidArgument, 403, "42501", USAGE;
    /// The query id is malformed.
    InvalidQueryId = "BAD_UID", InvalidArgument, 400, "22023", USAGE;
    /// The message is malformed, for example because a number is out of range or a field is missing.
    Malformed = "MALFORMED", InvalidArgument, 400, "08P01", USAGE;
    /// The table does not exist, its name is already in use, or the change to it is invalid.
    InvalidTableRequest = "INVALID_TABLE_REQUEST", InvalidArgument, 400, "42000", USAGE, "see `overlay table list`";
    /// The uploaded data is unreadable, has invalid rows, or does not fit the table.
    InvalidRows = "INVALID_ROWS", InvalidArgument, 400, "22000", USAGE;
    /// The strategy name is unknown.
    Strategy = "STRATEGY", InvalidArgument, 400, "22023", USAGE;
    /// The encoding name is unknown.
    NoEncoding = "NO_ENCODING", InvalidArgument, 400, "22023", USAGE;

    // Missing queries and results.
    /// The rows were released after the client acknowledged them.
    Acknowledged = "acknowledged", NotFound, 410, "02000", FAILED;
    /// The result was evicted to free memory for other results.
    Evicted = "evicted", NotFound, 410, "02000", FAILED;
    /// The finished result expired because it was not read within its time to live.
    Expired = "expired", NotFound, 410, "02000", FAILED;
    /// The result was discarded because no client was reading or polling the query.
    Abandoned = "abandoned", NotFound, 410, "02000", FAILED;
    /// The result was cancelled.
    CancelledResult = "cancelled", NotFound, 410, "02000", FAILED;
    /// The query id is unknown or has expired.
    UnknownQuery = "unknown", NotFound, 404, "02000", FAILED, "run the query again; queries are lost when the Leader stops";
    /// No table is published under this name, or its page has no such site.
    NotPublished = "NOT_PUBLISHED", NotFound, 404, "02000", FAILED;
    /// The data of a public page cannot be computed. The node's log has the cause.
    PageUnavailable = "PAGE_UNAVAILABLE", Unavailable, 503, "58000", FAILED;
    /// The ticket of a direct read has expired or was not issued by this cluster.
    InvalidTicket = "TICKET", NotFound, 410, "02000", FAILED, "run the statement again to get new tickets";
    /// The requested chunk is past the end of the result.
    ChunkOutOfRange = "CHUNK_OUT_OF_RANGE", OutOfRange, 400, "02000", FAILED;

    // Exceeded limits.
    /// The admission queue is full.
    QueueFull = "QUEUE_FULL", ResourceExhausted, 429, "53300", REFUSED, RETRY_HINT;
    /// The query was evicted from the queue in favor of a team or client with a smaller share of it.
    Displaced = "DISPLACED", ResourceExhausted, 429, "53300", REFUSED, RETRY_HINT;
    /// The query was rejected because it is not expected to finish before its deadline.
    DeadlineCannotBeMet = "DEADLINE_CANNOT_BE_MET", ResourceExhausted, 429, "53300", REFUSED;
    /// The Leader is low on memory and is temporarily rejecting SQL statements.
    MemoryPressure = "MEMORY_PRESSURE", ResourceExhausted, 429, "53200", REFUSED, RETRY_HINT;
    /// The statement exceeded its memory limit.
    Memory = "MEMORY", ResourceExhausted, 507, "53200", FAILED;
    /// The result exceeds the total size limit for results.
    ResultBytes = "RESULT_BYTES", ResourceExhausted, 507, "53400", FAILED;
    /// A limit on the number or size of tables, or on the number of joined nodes, was reached.
    CatalogLimit = "CATALOG_LIMIT", ResourceExhausted, 507, "53400", FAILED;
    /// The disk that contains `state_dir` has no space left for spilled rows, or `spill_bytes_max` is used up.
    SpillFull = "SPILL_FULL", ResourceExhausted, 507, "53100", FAILED;
    /// A node reached its limit on concurrent scans.
    TooManyScans = "SCANS", ResourceExhausted, 429, "53300", FAILED;
    /// The buffer for partially received requests is full.
    RequestBufferFull = "REQUESTS", ResourceExhausted, 429, "53300", FAILED;
    /// Too many uploads are in progress.
    TooManyUploads = "UPLOADS", ResourceExhausted, 429, "53300", REFUSED, RETRY_HINT;
    /// The limit on concurrent log readers was reached.
    TooManyLogReaders = "LOG_READERS", ResourceExhausted, 429, "53300", FAILED;
    /// The limit on concurrent event streams was reached.
    TooManyEventStreams = "EVENT_STREAMS", ResourceExhausted, 429, "53300", FAILED;

    // Timeouts.
    /// The query did not finish before its deadline.
    Deadline = "DEADLINE", DeadlineExceeded, 504, "57014", TIMEOUT, TIMEOUT_HINT;
    /// The request was not received completely within the time limit.
    RequestTime = "REQUEST_TIME", DeadlineExceeded, 408, "57014", TIMEOUT;
    /// A call timed out before its response arrived.
    Timeout = "TIMEOUT", DeadlineExceeded, 504, "57014", TIMEOUT, TIMEOUT_HINT;

    // Unavailable nodes and failed preconditions.
    /// Some partitions could not be read from any replica.
    MissingPartitions = "MISSING_PARTITIONS", Unavailable, 503, "58000", FAILED, MISSING_PARTITIONS_HINT;
    /// A node has never reported its partitions, so the result cannot be verified as complete.
    NeverAnnounced = "NEVER_ANNOUNCED", Unavailable, 503, "58000", FAILED, MISSING_NODES_HINT;
    /// The node is draining before shutdown and accepts no new queries.
    Draining = "DRAINING", Unavailable, 503, "57P01", FAILED;
    /// The node is shutting down.
    ShuttingDown = "ENDING", Unavailable, 503, "57P01", FAILED;
    /// The node cannot provide, accept or drop a replica of the partition.
    ReplicaUnavailable = "REPLICA_UNAVAILABLE", Unavailable, 503, "58000", FAILED;
    /// The nodes that should store the new partitions have not received them yet.
    NotReplicated = "NOT_HELD", Unavailable, 503, "58000", FAILED, "check `overlay status`, then retry";
    /// The node has started or resumed, and has not yet caught up with the members that it can reach.
    NotSynchronized = "NOT_SYNCHRONIZED", Unavailable, 503, "57P03", FAILED, "check `overlay status`, then retry";
    /// Too few members are reachable to make a change, or to confirm that a result is current.
    NoMajority = "NO_MAJORITY", Unavailable, 503, "57P03", FAILED,
        "start or reconnect the other members; if they are lost for good, see `overlay cluster force-majority`";
    /// A write was interrupted and may or may not have taken effect.
    OutcomeUnknown = "OUTCOME_UNKNOWN", Unavailable, 503, "40003", FAILED,
        "check `overlay table list`; repeating `overlay import` is safe";
    /// A link failed while it was in use.
    NoLink = "NO_LINK", Unavailable, 503, "08006", FAILED;
    /// A node that computed a part of the statement stopped responding.
    WorkerLost = "WORKER_LOST", Unavailable, 503, "08006", FAILED, "discard any rows received, and run the statement again";
    /// The Leader restarted and lost the query.
    LeaderRestarted = "LEADER_RESTARTED", Unavailable, 503, "08006", FAILED;
    /// The Leader stopped responding, and another node has taken over.
    LeaderSilent = "LEADER_SILENT", Unavailable, 503, "08006", FAILED;
    /// The Leader failed while sending a result, and the new Leader has a different table version or different rows.
    ChangedDuringFailover = "CHANGED_DURING_FAILOVER", Unavailable, 503, "08006", FAILED;
    /// The request was sent to a node that is not the Leader.
    NotTheLeader = "NOT_THE_LEADER", FailedPrecondition, 421, "55000", FAILED;
    /// A byte range cannot be served exactly.
    ByteRange = "BYTE_RANGE", FailedPrecondition, 412, "55000", FAILED;
    /// The result has changed since the client read its length, its ETag or another byte range.
    ResultChanged = "RESULT_CHANGED", FailedPrecondition, 412, "55000", FAILED;
    /// Nodes have different data for the same date.
    Conflict = "CONFLICT", FailedPrecondition, 409, "55000", FAILED;
    /// The sides of a network split are not merged yet.
    TableConflict = "TABLE_CONFLICT", FailedPrecondition, 409, "55000", FAILED,
        "the Leader merges the sides by itself; if this persists, start all nodes and run `overlay table resolve NAME`";
    /// A change cannot be undone, because later changes depend on it.
    CannotUndo = "CANNOT_UNDO", FailedPrecondition, 409, "55000", FAILED;
    /// The configurations of two nodes differ.
    Fingerprint = "FINGERPRINT", FailedPrecondition, 409, "55000", FAILED;
    /// Two nodes belong to different clusters.
    OtherCluster = "OTHER_CLUSTER", FailedPrecondition, 409, "55000", FAILED;
    /// The request has no cluster key, or has the key of another cluster.
    ClusterKey = "CLUSTER_KEY", FailedPrecondition, 401, "28000", USAGE,
        "run the command in a node's directory, or copy cluster.key from a state directory that has it; restart nodes that use another key";
    /// The query was sent from a host that is not part of the cluster.
    ForeignHost = "FOREIGN_HOST", FailedPrecondition, 403, "28000", USAGE,
        "run the query on a host of the cluster, or allow all hosts with \"clients_insecure\": true in the \
             configuration";
    /// The access token is missing, unknown, expired or revoked.
    AccessToken = "ACCESS_TOKEN", Unauthenticated, 401, "28P01", USAGE,
        "get a token from an administrator (`overlay cluster token create`); the CLI and Python read it from \
         OVERLAY_TOKEN";
    /// The role, the team or the tables of the access token do not allow the request.
    Forbidden = "FORBIDDEN", PermissionDenied, 403, "42501", USAGE;
    /// An access token cannot be created, listed or revoked as requested.
    TokenRequest = "TOKEN_REQUEST", FailedPrecondition, 409, "55000", USAGE;
    /// The join token is invalid or has already been used.
    JoinToken = "JOIN_TOKEN", FailedPrecondition, 401, "28000", USAGE,
        "create a token by running `overlay cluster join-token` in the directory that contains the cluster's \
         configuration";
    /// A node tried to join with the identity of a node that has left the cluster.
    HasLeft = "HAS_LEFT", FailedPrecondition, 409, "55000", FAILED;
    /// A node tried to join with an id that a later node has taken over.
    Replaced = "REPLACED", FailedPrecondition, 409, "55000", FAILED;
    /// Removing the node would lose partitions that no other live member has.
    LastReplica = "LAST_REPLICA", FailedPrecondition, 409, "55000", FAILED;
    /// No link is configured between the two nodes.
    NotANeighbor = "NOT_A_NEIGHBOR", FailedPrecondition, 409, "55000", FAILED;
    /// No adopted link exists between the two nodes.
    NotAdopted = "NOT_ADOPTED", FailedPrecondition, 409, "55000", FAILED;
    /// The node cannot accept an adopted link because it has no route to the Leader either.
    NoLeader = "NO_LEADER", FailedPrecondition, 409, "55000", FAILED;
    /// The request was issued by a Leader that has since restarted.
    OldLeader = "OLD_LEADER", FailedPrecondition, 409, "55000", FAILED;
    /// The request is addressed to another node, or uses a name that does not belong to this node.
    WrongNode = "ANOTHER_NODE", FailedPrecondition, 421, "55000", FAILED;
    /// The node has no log file, or the file cannot be opened.
    NoLog = "NO_LOG", FailedPrecondition, 409, "55000", FAILED;
    /// The node cannot inject the requested fault or generate the requested load.
    Command = "COMMAND", FailedPrecondition, 409, "55000", FAILED;
    /// Another process with this node id is running.
    IdInUse = "ID_IN_USE", AlreadyExists, 409, "55006", FAILED;

    // Cancellations.
    /// The query was cancelled.
    Cancelled = "CANCELLED", Cancelled, 499, "57014", FAILED;
    /// The query was cancelled because no client was reading or polling it.
    Unattended = "ABANDONED", Cancelled, 499, "57014", FAILED;
    /// The result could not be written to its destination.
    Output = "OUTPUT", Cancelled, 499, "58030", FAILED;

    // Lost or corrupt data.
    /// Rows were duplicated or lost without being reported, so the result was discarded.
    CoverageViolation = "COVERAGE_VIOLATION", DataLoss, 500, "XX001", FAILED;
    /// The result data is corrupt or inconsistent.
    Corrupt = "CORRUPT", DataLoss, 500, "XX001", FAILED;
    /// The result stream ended before its footer.
    NoFooter = "NO_FOOTER", DataLoss, 500, "XX001", FAILED;
    /// Rows that were spilled to disk could not be read back.
    SpillCorrupt = "SPILL_CORRUPT", DataLoss, 500, "XX001", FAILED;

    // Internal and system errors.
    /// The statement could not be planned.
    Plan = "PLAN", Internal, 500, "XX000", FAILED;
    /// The query engine failed while executing the query.
    Engine = "ENGINE", Internal, 500, "XX000", FAILED;
    /// Rows could not be encoded.
    Encoding = "ENCODING", Internal, 500, "XX000", FAILED;
    /// A task of the query panicked.
    Panic = "PANIC", Internal, 500, "XX000", FAILED;
    /// The result is in an invalid state.
    ResultState = "RESULT", Internal, 500, "XX000", FAILED;
    /// A route contains a loop.
    Loop = "LOOP", Internal, 500, "XX000", FAILED;
    /// The operating system failed to provide random bytes.
    Random = "RANDOM", Internal, 500, "58000", FAILED;
    /// Rows could not be spilled to disk.
    SpillIo = "SPILL_IO", Internal, 500, "58030", FAILED;
    /// The node could not read or write its persistent state.
    Storage = "STORAGE", Internal, 500, "58030", FAILED;
    /// Reading the log failed.
    Log = "LOG", Internal, 500, "58030", FAILED;

    /// The reason code is unknown to this release. The status code and the message are still valid.
    Unlisted = "UNLISTED", Internal, 500, "XX000", FAILED;
}

impl Reason {
    /// Returns the reason with this code, or [`Reason::Unlisted`] if the code is unknown to this release.
    pub fn from_code(code: &str) -> Reason {
        Reason::ALL.iter().copied().find(|reason| reason.row().code == code).unwrap_or(Reason::Unlisted)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write as _;
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn reason_codes_are_unique_and_round_trip() {
        let codes: BTreeSet<&str> = Reason::ALL.iter().map(|reason| reason.row().code).collect();
        assert_eq!(codes.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            let row = reason.row();
            assert_eq!(Reason::from_code(row.code), *reason);
            let is_sqlstate_char = |c: char| c.is_ascii_digit() || c.is_ascii_uppercase();
            assert!(row.sqlstate.len() == 5 && row.sqlstate.chars().all(is_sqlstate_char), "{row:?}");
            assert!((400..600).contains(&row.http), "{row:?}");
        }
        assert_eq!(Reason::from_code("NEXT_YEARS"), Reason::Unlisted);
    }

    #[test]
    fn documentation_matches_reason_table() {
        let mut table =
            String::from("| reason | gRPC | HTTP | SQLSTATE | exit | meaning |\n|---|---|---|---|---|---|\n");
        for reason in Reason::ALL {
            let ReasonRow { code, kind, http, sqlstate, exit, description, .. } = reason.row();
            let kind = kind.name();
            let exit = exit.0;
            let meaning = description.trim();
            let _ = writeln!(table, "| `{code}` | {kind} | {http} | {sqlstate} | {exit} | {meaning} |");
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/errors.md");
        let documentation = fs::read_to_string(&path).expect("docs/reference/errors.md is readable");
        assert!(documentation.contains(&table), "docs/reference/errors.md should have this table:\n{table}");
    }
}
