//! What a node counts and measures, as tables: a row has a figure's name, type, kind, unit and meaning. The structs, what goes over
//! the wire, `overlay metrics` and the text for Prometheus are all made from them. A new figure is a row here, its number in
//! `overlay.proto`, and the place where it is read; whichever is forgotten, the compiler names it.

use serde::{Deserialize, Serialize};

/// How a figure behaves over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// It goes up and down.
    Gauge,
    /// It only grows, until the node is started again.
    Counter,
    /// No figure but a word, or yes or no.
    Label,
}

/// What a figure counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    One,
    Bytes,
    Millis,
    Micros,
    PerSecond,
}

/// A row of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricRow {
    pub name: &'static str,
    pub kind: MetricKind,
    pub unit: Unit,
    /// What it is, in a sentence.
    pub help: &'static str,
}

/// A value of any type that a figure has.
pub trait MetricValue {
    /// As a number; `None` for words, and where the system does not tell.
    fn number(&self) -> Option<f64>;
}

/// The figures of a node. Hands `$with` and the rows to the macro `$then`, for who makes something of each row.
#[macro_export]
macro_rules! node_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// Its id.
            process_id: String = Label One;
            /// Its role.
            role: String = Label One;
            /// Its team.
            team: String = Label One;
            /// Waiting, loading, ready or draining.
            state: String = Label One;
            /// Whether it is ready.
            is_healthy: bool = Label One;
            /// Queries and scans that run.
            active_requests: u32 = Gauge One;
            /// Queries that may run at the same time.
            max_capacity: u32 = Gauge One;
            /// Queries that wait.
            queue_size: u32 = Gauge One;
            /// Time that the last 200 queries took, on average.
            avg_processing_time_ms: f64 = Gauge Millis;
            /// CSV files behind the partitions held.
            data_files_loaded: u64 = Gauge One;
            /// Where its rows come from; empty if it holds no data.
            data_source: String = Label One;
            /// How holders are chosen.
            forwarding_strategy: String = Label One;
            /// Whether several holders are asked at the same time.
            async_forwarding: bool = Label One;
            /// How results are cut into chunks.
            chunking_strategy: String = Label One;
            /// Who starts next.
            fairness_strategy: String = Label One;
            /// Rows held.
            rows_held: u64 = Gauge One;
            /// Partitions held.
            partitions_held: u64 = Gauge One;
            /// Results that are kept.
            results: u32 = Gauge One;
            /// Results in memory.
            result_bytes: u64 = Gauge Bytes;
            /// The most of that ever.
            result_bytes_peak: u64 = Gauge Bytes;
            /// The most that may be.
            result_bytes_max: u64 = Gauge Bytes;
            /// Results on disk, beside those in memory.
            result_disk_bytes: u64 = Gauge Bytes;
            /// The most of that ever.
            result_disk_bytes_peak: u64 = Gauge Bytes;
            /// The most that may be on disk.
            result_disk_bytes_max: u64 = Gauge Bytes;
            /// Reserved for rows that running queries are going to keep.
            result_bytes_reserved: u64 = Gauge Bytes;
            /// Cores at work on queries.
            turns_given: u64 = Gauge One;
            /// Work that waits for a core: zones, plans, chunks.
            turns_waiting: u64 = Gauge One;
            /// Queries, parts of their plans, and messages to clients that are being computed; a cancelled query counts until its task has heard of it.
            plan_tasks: u64 = Gauge One;
            /// Plans of SQL that was asked before, kept now.
            plan_cache_entries: u64 = Gauge One;
            /// Statements whose plan was kept; what is planned the short way is not looked up.
            plan_cache_hits: u64 = Counter One;
            /// Statements that had to be planned.
            plan_cache_misses: u64 = Counter One;
            /// Partitions without room in memory of whose files it is known where what lies.
            footer_cache_entries: u64 = Gauge One;
            /// What that takes.
            footer_cache_bytes: u64 = Gauge Bytes;
            /// Times that such a file was read from.
            footer_cache_hits: u64 = Counter One;
            /// Times that it had to be read whole first.
            footer_cache_misses: u64 = Counter One;
            /// Answers and scans that this node found in the host's cache.
            host_cache_hits: u64 = Counter One;
            /// Those that it looked for there in vain.
            host_cache_misses: u64 = Counter One;
            /// How often all threads for SQL were lost to statements that did not end, and replaced.
            sql_threads_lost: u64 = Counter One;
            /// Time of a core that the process took; absent where its system does not tell.
            cpu_ms: Option<u64> = Counter Millis;
            /// Resident memory of the process; absent where its system does not tell.
            memory_bytes: Option<u64> = Gauge Bytes;
            /// Rows that left the node in the last seconds, to the next node of a route or to clients.
            rows_per_s: f64 = Gauge PerSecond;
            /// The same in bytes.
            bytes_per_s: f64 = Gauge PerSecond;
            /// What the partitions held take in memory.
            data_bytes_held: u64 = Gauge Bytes;
            /// The most queries that ever waited.
            queue_peak: u32 = Gauge One;
            /// Queries that may wait.
            queue_capacity: u32 = Gauge One;
            /// The most queries that ever ran at the same time.
            active_peak: u32 = Gauge One;
            /// Queries let in.
            queries_admitted: u64 = Counter One;
            /// Queries refused.
            queries_refused: u64 = Counter One;
            /// Scans for neighbours that run.
            scans_running: u64 = Gauge One;
            /// Time since the start.
            uptime_ms: u64 = Gauge Millis;
        }
    };
}

/// Those of a team at the Leader, in the same way.
#[macro_export]
macro_rules! flow_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The team, or `none`.
            flow: String = Label One;
            /// Its queries that run.
            active: u32 = Gauge One;
            /// Its queries that wait.
            queued: u32 = Gauge One;
            /// Ever started.
            admitted: u64 = Counter One;
            /// Ever refused.
            refused: u64 = Counter One;
            /// Ever sent away from the queue: for a flow or client that had less of it, or because too little time was left to end.
            displaced: u64 = Counter One;
            /// Median wait of the last 200 that started; absent before the first.
            wait_p50_us: Option<u64> = Gauge Micros;
            /// The wait that one in a hundred of them exceeded.
            wait_p99_us: Option<u64> = Gauge Micros;
            /// Ever charged, in time of a core.
            charged_us: u64 = Counter Micros;
        }
    };
}

/// Those of a link, in the same way.
#[macro_export]
macro_rules! peer_metrics {
    ($then:ident $with:tt) => {
        $then! {
            $with
            /// The neighbour.
            peer: String = Label One;
            /// From an announcement to its answer; of the last ones.
            round_trip_us: u64 = Gauge Micros;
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
            /// The rows of its table.
            pub const ROWS: &'static [MetricRow] = &[$(MetricRow {
                name: stringify!($field),
                kind: MetricKind::$kind,
                unit: Unit::$unit,
                help: $help.trim_ascii(),
            },)*];

            /// The values as numbers, in the order of the rows.
            pub fn numbers(&self) -> Vec<Option<f64>> {
                vec![$(self.$field.number(),)*]
            }
        }
    };
}

node_metrics!(define {
    /// A node's figures. The names of the earlier systems are kept.
    Metrics
    /// Every flow that a query was ever offered of, by name.
    pub flows: Vec<FlowMetrics>,
    /// Every neighbour whose link is up.
    pub peers: Vec<PeerMetrics>,
});
flow_metrics!(define {
    /// How it stands with one team at the Leader, or with the queries that name none.
    FlowMetrics
});
peer_metrics!(define {
    /// A link, seen from one end.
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

// What is beyond 2^53 is rounded: bytes of a disk that no machine has.
values! {
    u32: value => Some(f64::from(*value));
    u64: value => Some(*value as f64);
    f64: value => Some(*value);
    bool: value => Some(f64::from(u8::from(*value)));
    Option<u64>: value => value.map(|value| value as f64);
    String: _value => None;
}
