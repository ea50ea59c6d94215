//! Decides whether an arriving query starts, waits, displaces a queued query, or is rejected.
//!
//! The decision depends on the fairness strategy and on the expected wait. The caller applies it.

use std::time::Duration;

use overlay_core::moment::Moment;

use super::rejection::deadline_retry_delay;
use super::{Admission, AdmissionRejection};
use crate::fairness::Share;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Start,
    Wait,
    /// The query waits, and the query at index `position` is evicted from the queue.
    Displace {
        position: usize,
        rejection: AdmissionRejection,
    },
}

impl Admission {
    /// Decides how to handle an arriving query. Modifies no state other than the retry hints.
    pub(super) fn decide(
        &mut self,
        share: &Share,
        deadline: Moment,
        now: Moment,
    ) -> Result<Decision, AdmissionRejection> {
        let left = deadline.since(now);
        if left.is_zero() {
            let retry_after = deadline_retry_delay(Duration::ZERO, left);
            return Err(AdmissionRejection::DeadlineCannotBeMet { needed: Duration::ZERO, left, retry_after });
        }
        let limits = self.fairness_limits();
        if self.strategy.may_start(&share.flow, share.client, &self.account, &limits) {
            return Ok(Decision::Start);
        }
        // Use the pessimistic service time, because the queue gives the lowest priority to queries with less time left
        // than that. Add a 25% margin to the estimated wait, so that a query is not admitted only to be evicted when
        // the wait turns out slightly longer.
        let service_time = self.pessimistic_service_time(share, left);
        let needed = self.expected_wait(share).map(|wait| wait.saturating_add(wait / 4).saturating_add(service_time));
        let excessive_time = needed.filter(|needed| *needed > left);
        if self.queue.len() < self.limits.queue_capacity {
            return match excessive_time {
                Some(needed) => {
                    let retry_after = deadline_retry_delay(needed, left);
                    Err(AdmissionRejection::DeadlineCannotBeMet { needed, left, retry_after })
                }
                None => Ok(Decision::Wait),
            };
        }
        let queued = self.queue.len();
        let active = self.running.len();
        let retry_after = self.retry_hints.next(self.service_times.average(), active, now);
        if excessive_time.is_some() {
            // Do not displace another query for one that would miss its deadline.
            return Err(AdmissionRejection::QueueFull { queued, active, retry_after });
        }
        match self.victim(share) {
            Some(position) => Ok(Decision::Displace {
                position,
                rejection: AdmissionRejection::Displaced { queued, active, retry_after },
            }),
            None => Err(AdmissionRejection::QueueFull { queued, active, retry_after }),
        }
    }

    /// Returns the queue position of the query to evict in favor of an arriving one, if any.
    fn victim(&self, share: &Share) -> Option<usize> {
        let flow_state = self.flows.get(&share.flow);
        let queued = flow_state.map_or(0, |state| state.counters.queued);
        let victim_flow =
            self.with_occupancy(share, queued, |occupancy| self.strategy.flow_to_displace(share, occupancy));
        let flow = victim_flow.as_ref().unwrap_or(&share.flow);
        let (client, victim_queued) = self.flows.get(flow)?.busiest_client()?;
        let client_queued =
            flow_state.and_then(|state| state.queued_by_client.get(&share.client)).copied().unwrap_or(0);
        let should_evict = victim_flow.is_some() || self.strategy.displaces_client(client_queued, victim_queued);
        let newest = || self.queue.iter().rposition(|query| query.share.client == client && query.share.flow == *flow);
        should_evict.then(newest).flatten()
    }

    /// Returns an optimistic estimate of a query's service time: the 25th percentile of its flow's recent queries.
    ///
    /// The mean would be dominated by long queries and cause short ones to be rejected. The estimate is zero until one
    /// of the flow's queries has finished. It is capped at half the timeout, because a short timeout indicates a short
    /// query.
    pub(super) fn optimistic_service_time(&self, share: &Share, timeout: Duration) -> Duration {
        self.flows.get(&share.flow).map_or(Duration::ZERO, |state| state.service_p25.min(timeout / 2))
    }

    /// Returns a pessimistic estimate of a query's service time: the 98th percentile, capped at half the timeout.
    pub(super) fn pessimistic_service_time(&self, share: &Share, timeout: Duration) -> Duration {
        self.flows.get(&share.flow).map_or(Duration::ZERO, |state| state.service_p98.min(timeout / 2))
    }

    /// Estimates how long a query that arrives now would wait. Returns `None` until a query has finished.
    ///
    /// With n running queries, a permit becomes free every 1/n of the mean service time. The new query needs one free
    /// permit for each query ahead of it, plus its own. The wait is estimated both for the flow's limit and for the
    /// global limit. If the global limit has been reached, the shorter estimate is used.
    fn expected_wait(&self, share: &Share) -> Option<Duration> {
        let wait = |service: Duration, ahead: usize, active: usize| {
            (active > 0).then(|| service.mul_f64((ahead + 1) as f64 / active as f64))
        };
        let mean_service_time = self.service_times.average()?;
        let flow_state = self.flows.get(&share.flow);
        let flow_service_time = flow_state.and_then(|state| state.service_times.average()).unwrap_or(mean_service_time);
        let ahead_in_flow = flow_state.map_or(0, |state| {
            let client_queued = state.queued_by_client.get(&share.client).copied().unwrap_or(0);
            let other_clients = state.queued_by_client.iter().filter(|(client, _)| **client != share.client);
            self.strategy.ahead_in_flow(client_queued, &mut other_clients.map(|(_, count)| *count))
        });
        let ahead =
            self.with_occupancy(share, ahead_in_flow, |occupancy| self.strategy.queries_ahead(share, occupancy));
        let global_wait = wait(mean_service_time, ahead, self.account.total_running());
        let flow_wait = match flow_state.and_then(|state| state.completion_interval()) {
            Some(interval) => Some(interval.saturating_mul(u32::try_from(ahead_in_flow + 1).unwrap_or(u32::MAX))),
            None => wait(flow_service_time, ahead_in_flow, self.account.running_in(&share.flow)),
        };
        if self.account.total_running() < self.limits.concurrent_max {
            return flow_wait.or(global_wait);
        }
        flow_wait.into_iter().chain(global_wait).min()
    }
}
