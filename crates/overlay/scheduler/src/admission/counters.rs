//! Admission control statistics.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fairness::Flow;

/// The admission statistics of one flow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowCounters {
    /// The number of running queries.
    pub active: usize,
    /// The peak number of running queries.
    pub active_peak: usize,
    /// The number of queued queries.
    pub queued: usize,
    /// The peak number of queued queries.
    pub queued_peak: usize,
    /// The total number of queries started.
    pub admitted: u64,
    /// The total number of queries rejected.
    pub rejected: u64,
    /// The total number of queries evicted from the queue, either for another flow or client, or because they could no
    /// longer meet their deadline.
    pub displaced: u64,
    /// The queue times of the last 200 started queries.
    pub queue_times: WaitStats,
    /// The total CPU time charged.
    pub cpu_charged: Duration,
}

/// The queue times of recent queries. All values are `None` until a query has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaitStats {
    /// The mean.
    pub average: Option<Duration>,
    /// The median.
    pub p50: Option<Duration>,
    /// The 99th percentile.
    pub p99: Option<Duration>,
}

/// The admission statistics of all flows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionCounters {
    /// The name of the current fairness strategy.
    pub strategy: &'static str,
    /// The number of running queries.
    pub active: usize,
    /// The peak number of running queries.
    pub active_peak: usize,
    /// The number of queued queries.
    pub queued: usize,
    /// The peak number of queued queries.
    pub queued_peak: usize,
    /// The statistics of each flow that has submitted a query.
    pub flows: BTreeMap<Flow, FlowCounters>,
    /// The queue times of the last 200 started queries.
    pub queue_times: WaitStats,
    /// The mean run time of the last 200 finished queries, or `None` until a query has finished.
    pub mean_service_time: Option<Duration>,
}
