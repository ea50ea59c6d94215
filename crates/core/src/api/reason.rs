//! Why requests fail: one row for each reason, with what every protocol and every program makes of it.
//!
//! The words are part of the wire: programs go by them, so a word that is there keeps its meaning. A new reason is a
//! new row, and nothing else has to know of it. `docs/errors.md` shows the same table.
//!
//! Sources: gRPC's codes as their documentation means them; HTTP's as `google/rpc/code.proto` maps them, with a more
//! exact one where HTTP has it; SQLSTATE as in PostgreSQL's appendix of error codes.

use std::process::ExitCode;

/// What the asker can do about a failure. The names are those of gRPC's status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FailureKind {
    /// The request is at fault: change it.
    InvalidArgument,
    /// There is no such query or result, or not any more.
    NotFound,
    /// Past the end of a result.
    OutOfRange,
    /// A bound is reached: later, or with less.
    ResourceExhausted,
    /// Time was over.
    DeadlineExceeded,
    /// A node or partition cannot be reached: later, elsewhere, or with `allow_partial`.
    Unavailable,
    /// Not in this state, or not to this node.
    FailedPrecondition,
    /// Another process with the same id is alive.
    AlreadyExists,
    /// Somebody cancelled it.
    Cancelled,
    /// Bytes were damaged, or do not fit together.
    DataLoss,
    /// A fault of ours.
    Internal,
    /// The engine failed on the query, and would fail on it elsewhere. Between nodes only: clients hear
    /// [`Reason::Engine`].
    Unknown,
}

impl FailureKind {
    /// The name of the code.
    pub fn name(self) -> &'static str {
        match self {
            FailureKind::InvalidArgument => "INVALID_ARGUMENT",
            FailureKind::NotFound => "NOT_FOUND",
            FailureKind::OutOfRange => "OUT_OF_RANGE",
            FailureKind::ResourceExhausted => "RESOURCE_EXHAUSTED",
            FailureKind::DeadlineExceeded => "DEADLINE_EXCEEDED",
            FailureKind::Unavailable => "UNAVAILABLE",
            FailureKind::FailedPrecondition => "FAILED_PRECONDITION",
            FailureKind::AlreadyExists => "ALREADY_EXISTS",
            FailureKind::Cancelled => "CANCELLED",
            FailureKind::DataLoss => "DATA_LOSS",
            FailureKind::Internal => "INTERNAL",
            FailureKind::Unknown => "UNKNOWN",
        }
    }

    /// Whether it says something of the query, not of the node that it came from: no other holder could do better.
    pub fn is_of_query(self) -> bool {
        matches!(self, FailureKind::InvalidArgument | FailureKind::Unknown)
    }
}

/// What the end of a program says to a script.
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
    /// The answer is there, with gaps that were allowed.
    pub const PARTIAL: Exit = Exit(3);
    pub const UNREACHABLE: Exit = Exit(4);
    /// Admission had no place.
    pub const REFUSED: Exit = Exit(5);
    pub const TIMEOUT: Exit = Exit(124);
    pub const INTERRUPTED: Exit = Exit(130);
}

/// What is made of a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReasonRow {
    /// The word for programs, beside the code.
    pub word: &'static str,
    pub kind: FailureKind,
    pub http: u16,
    /// Five characters.
    pub sqlstate: &'static str,
    pub exit: Exit,
    /// What to do about it. `{after}` stands for the time after which to ask again.
    pub hint: Option<&'static str>,
    /// What it means, in a sentence.
    pub about: &'static str,
}

macro_rules! reasons {
    ($(
        #[doc = $about:literal]
        $reason:ident = $word:literal, $kind:ident, $http:literal, $sqlstate:literal, $exit:ident $(, $hint:expr)?;
    )*) => {
        /// Why a request failed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Reason {
            $(#[doc = $about] $reason,)*
        }

        impl Reason {
            /// All of them, as they stand in the table.
            pub const ALL: &[Reason] = &[$(Reason::$reason,)*];

            /// What is made of it.
            pub fn row(self) -> &'static ReasonRow {
                match self {
                    $(Reason::$reason => &ReasonRow {
                        word: $word,
                        kind: FailureKind::$kind,
                        http: $http,
                        sqlstate: $sqlstate,
                        exit: Exit::$exit,
                        hint: [$(Some($hint),)? None][0],
                        about: $about,
                    },)*
                }
            }
        }
    };
}

const AGAIN: &str = "try again in about {after}";
const MORE_TIME: &str = "give it more time with --timeout SECONDS";
const SOME_ARE_MISSING: &str = "start the missing nodes, or take what there is with --allow-partial";

reasons! {
    // The request is at fault.
    /// What is asked cannot be understood, or names what there is not.
    Query = "QUERY", InvalidArgument, 400, "42000", USAGE;
    /// A statement that is not carried out here.
    SqlRefused = "SQL_REFUSED", InvalidArgument, 400, "0A000", USAGE, "see `overlay sql --help` for what can be asked";
    /// A value that the query computes with: a cast, a division, a number that is too large.
    Execution = "EXECUTION", InvalidArgument, 400, "22000", USAGE;
    /// One row is larger than any client takes.
    RowBytes = "ROW_BYTES", InvalidArgument, 400, "54000", USAGE;
    /// A message of the answer is larger than clients take, for its columns' names.
    MessageBytes = "MESSAGE_BYTES", InvalidArgument, 400, "54000", USAGE;
    /// A request is longer than any that is meant.
    RequestBytes = "REQUEST_BYTES", InvalidArgument, 413, "54000", USAGE;
    /// A page of another site had a browser ask.
    ForeignPage = "FOREIGN_PAGE", InvalidArgument, 403, "42501", USAGE;
    /// This is no query's id.
    BadUid = "BAD_UID", InvalidArgument, 400, "22023", USAGE;
    /// A message that cannot be: a number out of its range, a field that is missing.
    Malformed = "MALFORMED", InvalidArgument, 400, "08P01", USAGE;
    /// There is no such data set among those that were added, or one that must not be there.
    Dataset = "DATASET", InvalidArgument, 400, "42P01", USAGE, "see `overlay dataset list`";
    /// There is no strategy of that name.
    Strategy = "STRATEGY", InvalidArgument, 400, "22023", USAGE;
    /// There is no encoding of that name.
    NoEncoding = "NO_ENCODING", InvalidArgument, 400, "22023", USAGE;

    // What is asked for is not there.
    /// The rows were acknowledged by their reader, and let go.
    Acknowledged = "acknowledged", NotFound, 410, "02000", FAILED;
    /// Others needed the memory of the result.
    Evicted = "evicted", NotFound, 410, "02000", FAILED;
    /// Nobody read the finished result for its time to live.
    Expired = "expired", NotFound, 410, "02000", FAILED;
    /// Nobody attended to the query.
    Abandoned = "abandoned", NotFound, 410, "02000", FAILED;
    /// The result was cancelled.
    CancelledResult = "cancelled", NotFound, 410, "02000", FAILED;
    /// Nobody knows this query, or not any more.
    UnknownQuery = "unknown", NotFound, 404, "02000", FAILED, "ask anew: a Leader that ends takes its queries with it";
    /// A chunk behind the last one.
    PastTheEnd = "PAST_THE_END", OutOfRange, 400, "02000", FAILED;

    // A bound is reached.
    /// The queue has no place.
    QueueFull = "QUEUE_FULL", ResourceExhausted, 429, "53300", REFUSED, AGAIN;
    /// The query lost its place in the queue to somebody who had less.
    Displaced = "DISPLACED", ResourceExhausted, 429, "53300", REFUSED, AGAIN;
    /// It would not end in its time.
    DeadlineCannotBeMet = "DEADLINE_CANNOT_BE_MET", ResourceExhausted, 429, "53300", REFUSED;
    /// The Leader is short of memory and begins no SQL for a moment.
    ShortOfMemory = "SHORT_OF_MEMORY", ResourceExhausted, 429, "53200", REFUSED, AGAIN;
    /// The statement wants more memory than it may have.
    Memory = "MEMORY", ResourceExhausted, 507, "53200", FAILED;
    /// The result is larger than all results may be.
    ResultBytes = "RESULT_BYTES", ResourceExhausted, 507, "53400", FAILED;
    /// There is no room for more data sets, or for more of one.
    Datasets = "DATASETS", ResourceExhausted, 507, "53400", FAILED;
    /// The disk below `state_dir` has no room for the rows.
    SpoolFull = "SPOOL_FULL", ResourceExhausted, 507, "53100", FAILED;
    /// A node has as many scans as it takes.
    Scans = "SCANS", ResourceExhausted, 429, "53300", FAILED;
    /// Too much of requests that are not whole yet is under way.
    Requests = "REQUESTS", ResourceExhausted, 429, "53300", FAILED;
    /// The log has as many readers as it takes.
    LogReaders = "LOG_READERS", ResourceExhausted, 429, "53300", FAILED;

    // Time was over.
    /// The query's time was over before it ended.
    Deadline = "DEADLINE", DeadlineExceeded, 504, "57014", TIMEOUT, MORE_TIME;
    /// A request was not whole in its time.
    RequestTime = "REQUEST_TIME", DeadlineExceeded, 408, "57014", TIMEOUT;
    /// A call had no answer in its time.
    Timeout = "TIMEOUT", DeadlineExceeded, 504, "57014", TIMEOUT, MORE_TIME;

    // Not now, or not here.
    /// Nobody could send all of these days.
    MissingPartitions = "MISSING_PARTITIONS", Unavailable, 503, "58000", FAILED, SOME_ARE_MISSING;
    /// A node was never heard, so nobody knows which days are missing.
    NeverAnnounced = "NEVER_ANNOUNCED", Unavailable, 503, "58000", FAILED, SOME_ARE_MISSING;
    /// The node takes no more queries: it was asked to end.
    Draining = "DRAINING", Unavailable, 503, "57P01", FAILED;
    /// The node ends.
    Ending = "ENDING", Unavailable, 503, "57P01", FAILED;
    /// The node has no copy of the day to give.
    NoCopy = "NO_COPY", Unavailable, 503, "58000", FAILED;
    /// Those who should hold what is to be added do not have it yet.
    NotHeld = "NOT_HELD", Unavailable, 503, "58000", FAILED, "look with `overlay status`, then do the same again";
    /// The node has started or resumed, and has not yet caught up with the members that it can reach.
    NotSynchronized = "NOT_SYNCHRONIZED", Unavailable, 503, "57P03", FAILED, "check `overlay status`, then retry";
    /// A write was interrupted and may or may not have taken effect.
    OutcomeUnknown = "OUTCOME_UNKNOWN", Unavailable, 503, "40003", FAILED,
        "check `overlay dataset list`; repeating `dataset add` is safe";
    /// A link went while it was needed.
    NoLink = "NO_LINK", Unavailable, 503, "08006", FAILED;
    /// The Leader was started again, and has lost the query.
    LeaderRestarted = "LEADER_RESTARTED", Unavailable, 503, "08006", FAILED;
    /// The Leader has fallen silent, and another node leads.
    LeaderSilent = "LEADER_SILENT", Unavailable, 503, "08006", FAILED;
    /// The Leader was lost during a result, and the next Leader has another table version or returns other rows.
    AnswerChanged = "ANSWER_CHANGED", Unavailable, 503, "08006", FAILED;
    /// Queries are the Leader's, and this is another node.
    NotTheLeader = "NOT_THE_LEADER", FailedPrecondition, 421, "55000", FAILED;
    /// A byte range cannot be served exactly.
    ByteRange = "BYTE_RANGE", FailedPrecondition, 412, "55000", FAILED;
    /// The result has changed since the client read its length, its ETag or another byte range.
    ResultChanged = "RESULT_CHANGED", FailedPrecondition, 412, "55000", FAILED;
    /// Nodes have different rows for the same day.
    Conflict = "CONFLICT", FailedPrecondition, 409, "55000", FAILED;
    /// A data set was changed on both sides of a split.
    DatasetConflict = "DATASET_CONFLICT", FailedPrecondition, 409, "55000", FAILED,
        "look with `overlay dataset conflicts`, then decide with `overlay dataset resolve NAME`, or with `--keep NODE` behind it";
    /// The configurations of two nodes differ.
    Fingerprint = "FINGERPRINT", FailedPrecondition, 409, "55000", FAILED;
    /// The call has no key, or that of another cluster.
    ClusterKey = "CLUSTER_KEY", FailedPrecondition, 401, "28000", USAGE,
        "run the command in a node's directory, or copy cluster.key from a state directory that has it; restart nodes that use another key";
    /// The query comes from a machine that is none of the overlay's.
    ForeignHost = "FOREIGN_HOST", FailedPrecondition, 403, "28000", USAGE,
        "ask on a machine of the overlay, or let anybody ask: \"clients_insecure\": true in the configuration";
    /// A node wants to join, and its token is none, or was used.
    JoinToken = "JOIN_TOKEN", FailedPrecondition, 401, "28000", USAGE,
        "ask for one where the configuration is: overlay join-token";
    /// A node wants to join as one that has left.
    HasLeft = "HAS_LEFT", FailedPrecondition, 409, "55000", FAILED;
    /// Removing the node would lose partitions that no other live member has.
    LastReplica = "LAST_REPLICA", FailedPrecondition, 409, "55000", FAILED;
    /// No link between the two is configured.
    NotANeighbor = "NOT_A_NEIGHBOR", FailedPrecondition, 409, "55000", FAILED;
    /// No such link was adopted.
    NotAdopted = "NOT_ADOPTED", FailedPrecondition, 409, "55000", FAILED;
    /// The node does not hear the Leader either.
    NoLeader = "NO_LEADER", FailedPrecondition, 409, "55000", FAILED;
    /// A Leader ordered it that was started again since.
    OldLeader = "OLD_LEADER", FailedPrecondition, 409, "55000", FAILED;
    /// Another node is meant, or this one by a name that is not its own.
    AnotherNode = "ANOTHER_NODE", FailedPrecondition, 421, "55000", FAILED;
    /// The node writes no log file, or it cannot be read.
    NoLog = "NO_LOG", FailedPrecondition, 409, "55000", FAILED;
    /// Another process with this id is alive.
    IdInUse = "ID_IN_USE", AlreadyExists, 409, "55006", FAILED;

    // Somebody did not want it any more.
    /// The query was cancelled.
    Cancelled = "CANCELLED", Cancelled, 499, "57014", FAILED;
    /// Nobody attended to the query, so it was ended.
    Unattended = "ABANDONED", Cancelled, 499, "57014", FAILED;
    /// The answer could not be written where it should go.
    Output = "OUTPUT", Cancelled, 499, "58030", FAILED;

    // What came is not what was sent.
    /// Rows came twice, or not at all, and nobody said so: never an answer.
    CoverageViolation = "COVERAGE_VIOLATION", DataLoss, 500, "XX001", FAILED;
    /// Bytes of an answer are damaged, or do not fit together.
    Damaged = "DAMAGED", DataLoss, 500, "XX001", FAILED;
    /// The answer broke off.
    NoFooter = "NO_FOOTER", DataLoss, 500, "XX001", FAILED;
    /// Rows that waited on disk cannot be read back.
    SpoolDamaged = "SPOOL_DAMAGED", DataLoss, 500, "XX001", FAILED;

    // A fault of ours, or of the machine.
    /// The statement could not be planned.
    Plan = "PLAN", Internal, 500, "XX000", FAILED;
    /// The engine failed on the query.
    Engine = "ENGINE", Internal, 500, "XX000", FAILED;
    /// Rows could not be encoded.
    Encoding = "ENCODING", Internal, 500, "XX000", FAILED;
    /// A task of the query panicked.
    Panic = "PANIC", Internal, 500, "XX000", FAILED;
    /// The result is in a state that it cannot be in.
    ResultState = "RESULT", Internal, 500, "XX000", FAILED;
    /// A route leads back to where it came from.
    Loop = "LOOP", Internal, 500, "XX000", FAILED;
    /// The system gives no random bytes.
    Random = "RANDOM", Internal, 500, "58000", FAILED;
    /// Rows could not be written to disk.
    Spool = "SPOOL", Internal, 500, "58030", FAILED;
    /// What a node has to remember cannot be written to its disk, or read.
    Storage = "STORAGE", Internal, 500, "58030", FAILED;
    /// The log cannot be read.
    Log = "LOG", Internal, 500, "58030", FAILED;

    /// A reason that only another release knows; the code and the message hold.
    Unlisted = "UNLISTED", Internal, 500, "XX000", FAILED;
}

impl Reason {
    /// The reason of that word; [`Reason::Unlisted`] if this release has none.
    pub fn by_word(word: &str) -> Reason {
        Reason::ALL.iter().copied().find(|reason| reason.row().word == word).unwrap_or(Reason::Unlisted)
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
    fn each_word_stands_for_one_reason() {
        let words: BTreeSet<&str> = Reason::ALL.iter().map(|reason| reason.row().word).collect();
        assert_eq!(words.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            let row = reason.row();
            assert_eq!(Reason::by_word(row.word), *reason);
            let is_state = |c: char| c.is_ascii_digit() || c.is_ascii_uppercase();
            assert!(row.sqlstate.len() == 5 && row.sqlstate.chars().all(is_state), "{row:?}");
            assert!((400..600).contains(&row.http), "{row:?}");
        }
        assert_eq!(Reason::by_word("NEXT_YEARS"), Reason::Unlisted);
    }

    /// The documentation has the table as it is.
    #[test]
    fn the_documentation_has_every_row() {
        let mut table =
            String::from("| reason | gRPC | HTTP | SQLSTATE | exit | what happened |\n|---|---|---|---|---|---|\n");
        for reason in Reason::ALL {
            let ReasonRow { word, kind, http, sqlstate, exit, about, .. } = reason.row();
            let (kind, exit, about) = (kind.name(), exit.0, about.trim());
            let _ = writeln!(table, "| `{word}` | {kind} | {http} | {sqlstate} | {exit} | {about} |");
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/errors.md");
        let text = fs::read_to_string(&path).expect("docs/errors.md");
        assert!(text.contains(&table), "docs/errors.md should have this table:\n{table}");
    }
}
