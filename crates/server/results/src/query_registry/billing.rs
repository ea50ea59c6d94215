//! Charges queries for their costs and exposes the fairness strategy that uses those charges.
//!
//! A query is still charged after it has ended, because its result is stored, read and sent.

use std::sync::Arc;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_scheduler::fairness::{Cost, CpuOrder, Fairness, Share};
use overlay_scheduler::meter::Meter;
use overlay_scheduler::share::Flow;

use super::QueryRegistry;

impl QueryRegistry {
    /// Switches the fairness strategy. Every query keeps its queue position or permit.
    pub fn set_fairness(&mut self, strategy: Box<dyn Fairness>) {
        self.admission.set_strategy(strategy);
    }

    /// Returns the name of the fairness strategy.
    pub fn fairness_name(&self) -> &'static str {
        self.admission.strategy().0
    }

    /// Updates the number of cores and whether one is idle. Call before offering or starting queries.
    pub fn set_cores(&mut self, cores: usize, has_idle_core: bool) {
        self.admission.update_cores(cores, has_idle_core);
    }

    /// Returns the order in which the work of running queries is scheduled.
    pub fn scheduling_order(&self) -> CpuOrder {
        self.admission.strategy().1
    }

    /// Returns the share under which nodes schedule a query's work, or a neutral share if the strategy schedules in
    /// arrival order.
    pub fn scheduling_share(&self, id: QueryId) -> Share {
        let share = match self.scheduling_order() {
            CpuOrder::ByShare => self.queries.get(&id).map(|query| query.share.clone()),
            CpuOrder::Arrival => None,
        };
        share.unwrap_or(Share { flow: Flow(None), client: 0, query: id, weight: 0 })
    }

    /// Records a query's plan, which is estimated to read `rows` rows. `meter` measures the query's costs from now on.
    /// `tables_version` identifies the tables that it reads; it is `None` if the result also depends on something else,
    /// such as the time.
    pub fn record_plan(&mut self, id: QueryId, rows: u64, meter: Arc<Meter>, tables_version: Option<u128>) {
        // A write can have several plans.
        self.charge_metered_costs(id);
        self.admission.record_plan(id, rows);
        if let Some(query) = self.queries.get_mut(&id) {
            query.meter = Some(meter);
            query.tables_version = tables_version;
        }
    }

    /// Charges a query for `cost`, incurred by scanning `rows_scanned` rows. The query may have ended.
    pub fn charge(&mut self, id: QueryId, cost: Cost, rows_scanned: u64) {
        if let Some(query) = self.queries.get(&id) {
            self.admission.charge(id, &query.share, cost, rows_scanned);
        }
    }

    /// Charges a share for work outside any query, such as rejecting one.
    pub fn charge_overhead(&mut self, share: &Share, cost: Cost) {
        self.admission.charge_overhead(share, cost);
    }

    /// See [`Admission::begin_result_work`](overlay_scheduler::admission::Admission::begin_result_work).
    pub fn begin_result_work(&mut self, share: &Share) {
        self.admission.begin_result_work(share);
    }

    /// Records that queued work has finished. Call once per [`Self::begin_result_work`].
    pub fn end_result_work(&mut self, share: &Share, lingers_from: Option<Moment>) {
        self.admission.end_result_work(share, lingers_from);
    }

    /// Charges the costs metered since the last call. Called while the query runs and before its permit is released.
    pub(super) fn charge_metered_costs(&mut self, id: QueryId) {
        let Some(query) = self.queries.get(&id) else { return };
        let Some(usage) = query.meter.as_ref().map(|meter| meter.take()) else { return };
        let cost = Cost { bytes_sent: usage.bytes_sent, ..Cost::cpu(usage.cpu) };
        self.admission.charge(id, &query.share, cost, usage.rows_scanned);
    }

    /// Charges the metered costs of all running queries. An aggregate produces no rows until it ends, and may be
    /// cancelled before then.
    pub(super) fn charge_all_metered_costs(&mut self) {
        for id in self.running_ids.clone() {
            self.charge_metered_costs(id);
        }
    }

    /// Charges results for the memory that they hold, whether or not their query is still running.
    pub(super) fn charge_result_memory(&mut self, now: Moment) {
        let seconds = now.since(self.memory_charged_until).as_secs_f64();
        self.memory_charged_until = now;
        for (id, bytes) in self.results.billable_results() {
            if let Some(query) = self.queries.get(&id) {
                let cost = Cost { byte_seconds_held: bytes as f64 * seconds, ..Cost::default() };
                self.admission.charge(id, &query.share, cost, 0);
            }
        }
    }
}
