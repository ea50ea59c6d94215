//! The per-flow state of admission control: counters, and recent queue times and service times.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use overlay_core::moment::Moment;

use super::counters::FlowCounters;
use super::recent_durations::RecentDurations;
use crate::fairness::Share;

/// The minimum and maximum number of samples for the mean completion interval. The maximum covers a second or two on a
/// busy node. With fewer samples the mean would fluctuate, and too many queries would be admitted while it is low.
const INTERVAL_SAMPLES: RangeInclusive<usize> = 16..=100;

#[derive(Default)]
pub(super) struct FlowState {
    /// The counters, except for the fields that are computed on demand.
    pub counters: FlowCounters,
    pub queue_times: RecentDurations,
    pub service_times: RecentDurations,
    /// The intervals between consecutive completions while other queries of the flow were queued.
    pub completion_intervals: RecentDurations,
    /// The time of the last completion, if other queries were queued at that time.
    last_completion: Option<Moment>,
    /// The 25th and 98th percentiles of recent service times. They are cached because they are needed whenever a query
    /// arrives or is selected to start.
    pub service_p25: Duration,
    pub service_p98: Duration,
    /// The weight of the most recently queued query.
    pub weight: u32,
    /// The number of queued queries per client. Clients without queued queries have no entry.
    pub queued_by_client: BTreeMap<u64, usize>,
}

impl FlowState {
    /// Records that a query entered the queue.
    pub fn on_enqueue(&mut self, share: &Share) {
        self.weight = share.weight;
        *self.queued_by_client.entry(share.client).or_default() += 1;
        self.counters.queued += 1;
        self.counters.queued_peak = self.counters.queued_peak.max(self.counters.queued);
    }

    /// Records that a query left the queue.
    pub fn on_dequeue(&mut self, client: u64) {
        self.counters.queued -= 1;
        if (self.counters.queued, self.counters.active) == (0, 0) {
            // The flow is idle, and idle time must not count as a completion interval.
            self.last_completion = None;
        }
        if let Some(count) = self.queued_by_client.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                self.queued_by_client.remove(&client);
            }
        }
    }

    /// Returns the mean interval between completions, if queries are queued and there are enough samples.
    ///
    /// The interval is measured instead of derived from service time and concurrency, because those two fluctuate
    /// independently, especially after a change of strategy.
    pub fn completion_interval(&self) -> Option<Duration> {
        (self.counters.queued > 0).then(|| self.completion_intervals.average_of_last(INTERVAL_SAMPLES)).flatten()
    }

    /// Returns the client with the most queued queries and their number, or `None` if no query is queued.
    pub fn busiest_client(&self) -> Option<(u64, usize)> {
        self.queued_by_client.iter().max_by_key(|(_, count)| **count).map(|(client, count)| (*client, *count))
    }

    /// Records that a query started after being queued for `waited`.
    pub fn on_start(&mut self, waited: Duration) {
        self.queue_times.add(waited);
        self.counters.admitted += 1;
        self.counters.active += 1;
        self.counters.active_peak = self.counters.active_peak.max(self.counters.active);
    }

    /// Records that a query finished after running for `service_time`.
    pub fn on_finish(&mut self, service_time: Duration, now: Moment) {
        self.service_times.add(service_time);
        let has_backlog = self.counters.queued > 0;
        if let Some(last) = self.last_completion.filter(|_| has_backlog) {
            self.completion_intervals.add(now.since(last));
        }
        self.last_completion = has_backlog.then_some(now);
        self.service_p25 = self.service_times.percentile(25).unwrap_or_default();
        self.service_p98 = self.service_times.percentile(98).unwrap_or_default();
    }
}
