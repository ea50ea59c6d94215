//! Metric definitions.
//!
//! Each row of a table defines the name, type, kind, unit and description of one metric. The structs, the wire
//! conversions, `overlay inspect metrics` and the Prometheus output are all generated from these tables.
//!
//! To add a metric, add a row here, assign it a field number in `overlay.proto`, and fill in its value where metrics
//! are collected. Omitting any of these steps is a compile error. A row's description must fit on one line.

use serde::{Deserialize, Serialize};

use super::histogram::Histogram;
use super::problem::Problem;

/// The behavior of a metric over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that can increase and decrease.
    Gauge,
    /// A value that only increases until the node restarts.
    Counter,
    /// A descriptive string or boolean.
    Label,
}

/// The unit of a metric. `One` is a dimensionless count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    One,
    Bytes,
    Millis,
    Micros,
    PerSecond,
}

/// The definition of one metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricRow {
    pub name: &'static str,
    pub kind: MetricKind,
    pub unit: Unit,
    /// A one-sentence description for users.
    pub help: &'static str,
}

/// A type that can be the value of a metric.
pub trait MetricValue {
    /// Returns the value as a number, or `None` if it is a string or the operating system does not report it.
    fn number(&self) -> Option<f64>;
}

/// The table of node metrics. Invokes the macro `$then` with `$with` followed by the rows.
#[macro_export]
macro_rules! node_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The node's id.
            process_id: String = Label One;
            /// The node's role.
            role: String = Label One;
            /// The node's team.
            team: String = Label One;
            /// The node's state: waiting, loading, ready or draining.
            state: String = Label One;
            /// Whether the node passes its health check.
            is_healthy: bool = Label One;
            /// Number of running queries and scans.
            active_requests: u32 = Gauge One;
            /// Maximum number of concurrent queries.
            max_capacity: u32 = Gauge One;
            /// Number of queued queries.
            queue_size: u32 = Gauge One;
            /// Mean duration of the last 200 queries on the Leader, or of the last 200 scans on another node.
            avg_processing_time_ms: f64 = Gauge Millis;
            /// Number of CSV files from which this node's partitions were built.
            data_files_loaded: u64 = Gauge One;
            /// The source of the node's rows; empty if the node stores no data.
            data_source: String = Label One;
            /// The strategy that chooses which replica to scan.
            forwarding_strategy: String = Label One;
            /// Whether requests are forwarded to several nodes concurrently.
            async_forwarding: bool = Label One;
            /// The strategy that divides results into chunks.
            chunking_strategy: String = Label One;
            /// The strategy that chooses which queued query starts next.
            fairness_strategy: String = Label One;
            /// Number of rows of current tables on this node, without history.
            rows_held: u64 = Gauge One;
            /// Number of partitions of current tables on this node, without history.
            partitions_held: u64 = Gauge One;
            /// Number of retained query results.
            results: u32 = Gauge One;
            /// Memory used by query results.
            result_bytes: u64 = Gauge Bytes;
            /// Peak memory used by query results.
            result_bytes_peak: u64 = Gauge Bytes;
            /// Memory limit for query results.
            result_bytes_max: u64 = Gauge Bytes;
            /// Disk space used by spilled query results.
            result_disk_bytes: u64 = Gauge Bytes;
            /// Peak disk space used by spilled query results.
            result_disk_bytes_peak: u64 = Gauge Bytes;
            /// Disk space limit for spilled query results.
            result_disk_bytes_max: u64 = Gauge Bytes;
            /// Memory reserved for the expected results of running queries.
            result_bytes_reserved: u64 = Gauge Bytes;
            /// Number of cores that are executing query work.
            cpu_slots_busy: u64 = Gauge One;
            /// Number of jobs (zone scans, plans and chunks) waiting for a core.
            cpu_jobs_waiting: u64 = Gauge One;
            /// Number of active query, plan and response tasks. Cancelled tasks count until they have stopped.
            plan_tasks: u64 = Gauge One;
            /// Number of SQL plans in the plan cache.
            plan_cache_entries: u64 = Gauge One;
            /// Statements whose plan was found in the cache. Statements planned on the fast path bypass the cache.
            plan_cache_hits: u64 = Counter One;
            /// Statements whose plan was not found in the cache.
            plan_cache_misses: u64 = Counter One;
            /// Number of disk-resident partitions whose Parquet file layout is cached.
            footer_cache_entries: u64 = Gauge One;
            /// Memory used by the Parquet footer cache.
            footer_cache_bytes: u64 = Gauge Bytes;
            /// Partition file reads that used a cached footer.
            footer_cache_hits: u64 = Counter One;
            /// Partition file reads that had to read the entire file first.
            footer_cache_misses: u64 = Counter One;
            /// Query and scan results that this node found in the host cache.
            host_cache_hits: u64 = Counter One;
            /// Host cache lookups by this node that found no result.
            host_cache_misses: u64 = Counter One;
            /// Number of times that all SQL threads were blocked by non-terminating statements and were replaced.
            sql_threads_lost: u64 = Counter One;
            /// CPU time used by the process; absent if the operating system does not report it.
            cpu_ms: Option<u64> = Counter Millis;
            /// Resident memory of the process; absent if the operating system does not report it.
            memory_bytes: Option<u64> = Gauge Bytes;
            /// Rows sent per second to clients and other nodes, except on the mesh, over the last few seconds.
            rows_per_s: f64 = Gauge PerSecond;
            /// Bytes sent per second to clients and other nodes, except on the mesh, over the last few seconds.
            bytes_per_s: f64 = Gauge PerSecond;
            /// Memory used by the partitions stored on this node.
            data_bytes_held: u64 = Gauge Bytes;
            /// Peak number of queued queries.
            queue_peak: u32 = Gauge One;
            /// Maximum number of queued queries.
            queue_capacity: u32 = Gauge One;
            /// Peak number of concurrent queries.
            active_peak: u32 = Gauge One;
            /// Number of admitted queries.
            queries_admitted: u64 = Counter One;
            /// Number of rejected queries.
            queries_refused: u64 = Counter One;
            /// Number of scans running on behalf of neighbors.
            scans_running: u64 = Gauge One;
            /// Time since the node started.
            uptime_ms: u64 = Gauge Millis;
            /// Whether this node is the Leader and accepts queries.
            is_leader: bool = Gauge One;
            /// Whether this node has caught up with the cluster and can reach a Leader, which may be itself.
            has_leader: bool = Gauge One;
            /// Whether this node reaches enough members for writes.
            has_majority: bool = Gauge One;
            /// Number of members of the cluster, alive or not.
            members: u32 = Gauge One;
            /// Number of members that are down or that this node cannot reach.
            members_dead: u32 = Gauge One;
            /// Number of members whose disk is full or read-only, so that they store no new partitions.
            members_disk_full: u32 = Gauge One;
            /// Number of members that have never listed their partitions, so that results cannot be verified.
            members_unreported: u32 = Gauge One;
            /// Number of tables that cannot be read completely until a conflict is resolved.
            tables_in_conflict: u32 = Gauge One;
            /// Number of tables whose retention is paused because the clock has jumped.
            tables_retention_paused: u32 = Gauge One;
            /// Disk space used by sorts and groupings that exceed their memory.
            spill_bytes: u64 = Gauge Bytes;
            /// Disk space limit for sorts and groupings.
            spill_bytes_max: u64 = Gauge Bytes;
            /// Bytes that sorts and groupings have spilled to disk.
            spill_written_bytes: u64 = Counter Bytes;
            /// Queries omitted from the query log because its disk was too slow.
            query_log_dropped: u64 = Counter One;
            /// Number of rows that are logged but not yet in partitions. Only the Leader has any.
            tail_rows: u64 = Gauge One;
            /// Memory used by the rows that are logged but not yet in partitions.
            tail_bytes: u64 = Gauge Bytes;
            /// Time since the oldest row that is not yet in a partition was logged.
            tail_age_ms: u64 = Gauge Millis;
            /// Lines of line protocol that this node has received and rejected.
            lines_rejected: u64 = Counter One;
            /// Writes over HTTP that this node has refused in whole or in part.
            writes_refused: u64 = Counter One;
            /// Writes over HTTP that this node has refused because the token or key was missing or invalid.
            writes_unauthenticated: u64 = Counter One;
        }
    };
}

/// The table of per-team metrics on the Leader. See `node_metrics`.
#[macro_export]
macro_rules! flow_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The team name, or `none` for queries that specify no team.
            flow: String = Label One;
            /// Number of the team's running queries.
            active: u32 = Gauge One;
            /// Number of the team's queued queries.
            queued: u32 = Gauge One;
            /// Number of the team's queries that were started.
            admitted: u64 = Counter One;
            /// Number of the team's queries that were rejected.
            refused: u64 = Counter One;
            /// Queries evicted from the queue for a team or client with a smaller share, or to avoid a timeout.
            displaced: u64 = Counter One;
            /// Median queue time of the last 200 started queries; absent until a query has started.
            wait_p50_us: Option<u64> = Gauge Micros;
            /// 99th percentile queue time of the last 200 started queries.
            wait_p99_us: Option<u64> = Gauge Micros;
            /// Total CPU time charged to the team.
            charged_us: u64 = Counter Micros;
        }
    };
}

/// The table of per-link metrics. See `node_metrics`.
#[macro_export]
macro_rules! peer_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The neighbor's id.
            peer: String = Label One;
            /// Round-trip time of recent announcements to the neighbor.
            round_trip_us: u64 = Gauge Micros;
        }
    };
}

/// The table of per-table metrics. See `node_metrics`.
#[macro_export]
macro_rules! table_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The table's name.
            table: String = Label One;
            /// Number of partitions in the table's current version.
            partitions: u64 = Gauge One;
            /// Number of partitions that no reachable node serves.
            partitions_missing: u64 = Gauge One;
            /// Number of partitions that are available but have fewer replicas than configured.
            partitions_under_replicated: u64 = Gauge One;
            /// Unix time of the table's newest row; absent without rows or a time column.
            newest_timestamp_ms: Option<f64> = Gauge Millis;
            /// Number of partitions that are waiting to be compacted.
            compaction_debt: u64 = Gauge One;
            /// Number of rows in the table. Only the Leader includes those that are not yet in a partition.
            rows: u64 = Gauge One;
        }
    };
}

/// The table of per-outcome metrics. See `node_metrics`.
#[macro_export]
macro_rules! outcome_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// How the queries ended: succeeded, partial, invalid, cancelled, rejected, timed_out or failed.
            outcome: String = Label One;
            /// Number of queries that have ended on this node, by outcome.
            queries: u64 = Counter One;
        }
    };
}

macro_rules! define {
    (
        { $(#[$about:meta])* $name:ident $($more:tt)* }
        $(#[doc = $help:literal] $field:ident: $type:ty = $kind:ident $unit:ident;)*
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        pub struct $name {
            $(#[doc = $help] pub $field: $type,)*
            $($more)*
        }

        impl $name {
            /// The definitions of the metrics, in field order.
            pub const ROWS: &'static [MetricRow] = &[$(MetricRow {
                name: stringify!($field),
                kind: MetricKind::$kind,
                unit: Unit::$unit,
                help: $help.trim_ascii(),
            },)*];

            /// Returns the values as numbers, in the order of [`Self::ROWS`].
            pub fn numbers(&self) -> Vec<Option<f64>> {
                vec![$(self.$field.number(),)*]
            }
        }
    };
}

node_metrics!(define {
    /// The metrics of one node. Field names are compatible with Overlay's predecessors.
    Metrics
    /// One entry for each flow that has submitted a query, sorted by name.
    pub flows: Vec<FlowMetrics>,
    /// One entry for each neighbor whose link is up.
    pub peers: Vec<PeerMetrics>,
    /// One entry for each table.
    pub tables: Vec<TableMetrics>,
    /// One entry for each possible outcome of a query.
    pub outcomes: Vec<OutcomeMetrics>,
    /// The time from submission until the result was computed.
    pub query_duration: Histogram,
    /// The time from submission until the query started.
    pub query_wait: Histogram,
    /// The problems of the node and of the cluster as it sees it, the most urgent first.
    #[serde(default)]
    pub problems: Vec<Problem>,
});
table_metrics!(define {
    /// The availability of one table, as one node sees it.
    TableMetrics
});
outcome_metrics!(define {
    /// The queries that ended in the same way.
    OutcomeMetrics
});
flow_metrics!(define {
    /// The Leader's metrics for one team, or for the queries that specify no team.
    FlowMetrics
});
peer_metrics!(define {
    /// The metrics of one link, measured at one end.
    PeerMetrics
});

macro_rules! values {
    ($($type:ty: $value:ident => $number:expr;)*) => {
        $(impl MetricValue for $type {
            fn number(&self) -> Option<f64> {
                let $value = self;
                $number
            }
        })*
    };
}

// Integers above 2^53 are rounded. No real metric is that large, not even a disk size in bytes.
values! {
    u32: value => Some(f64::from(*value));
    u64: value => Some(*value as f64);
    f64: value => Some(*value);
    bool: value => Some(f64::from(u8::from(*value)));
    Option<u64>: value => value.map(|value| value as f64);
    Option<f64>: value => *value;
    String: _value => None;
}
