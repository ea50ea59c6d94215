//! Serves a ticket from [`super::tickets`] on any node, without involving the Leader.
//!
//! The node plans the statement over a table that has only the ticket's partitions. It normally stores them itself. If
//! they have moved, the leaf reads them over the cluster's links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::scheduled_plan::PlanScheduling;
use overlay_frontend::direct_read::{DirectReadService, Encoder};
use overlay_host::os;
use overlay_membership::context::ScanGuard;
use overlay_planner::plan_cache::RowSelection;
use overlay_planner::session::Query;
use overlay_rpc::dialer::Dialer;
use overlay_scheduler::fairness::Cost;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::{Flow, Share};
use overlay_transport::principal::Principal;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

use super::coverage_check::verify;
use super::failure::{execution_failure, plan_failure};
use super::planner::scan_context;
use super::runner::QueryRunner;
use super::tickets::{TICKET_LIFETIME, Ticket};

/// The maximum number of concurrent direct reads of one team on a node. Each buffers a few megabytes.
const READS_MAX: usize = 32;

/// How long a client may leave its rows unread before it loses its slot. A task may compute between two batches.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

const CHARGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Encoded rows, or `None` after the last.
type Message = Result<Option<Vec<Bytes>>, Failure>;

/// The implementation of [`DirectReadService`].
pub struct DirectReads {
    runner: Arc<QueryRunner>,
    dialer: Dialer,
    /// Bounded, because the Leader signs tickets only for configured teams.
    slots: Mutex<BTreeMap<Option<Team>, Arc<Semaphore>>>,
}

impl DirectReads {
    pub fn new(runner: Arc<QueryRunner>, dialer: Dialer) -> DirectReads {
        DirectReads { runner, dialer, slots: Mutex::default() }
    }
}

impl DirectReadService for DirectReads {
    fn read(
        &self,
        ticket: &str,
        principal: &Principal,
        new_encoder: fn(Option<String>) -> Encoder,
    ) -> Result<BoxStream<'static, Result<Vec<Bytes>, Failure>>, Failure> {
        let node = &self.runner.node;
        let ticket = Ticket::verify(ticket, &self.runner.key, os::unix_time())
            .map_err(|failure| failure.with_node(node.me()))?;
        principal
            .check_owner(|token| ticket.team.as_ref() == Some(&token.team) && token.tables.includes(&ticket.table))?;
        let busy = |_| {
            node.fail(
                Reason::TooManyScans,
                format!("the team has {READS_MAX} direct reads on this node; use fewer tasks"),
            )
        };
        let slots = Arc::clone(
            self.slots.lock().entry(ticket.team.clone()).or_insert_with(|| Semaphore::new(READS_MAX).into()),
        );
        let slot = slots.try_acquire_owned().map_err(busy)?;
        let encoder = new_encoder(ticket.stale.clone());
        let read = Read::new(&self.runner, ticket)?;
        let guards = (slot, ScanGuard::begin(node, read.share.query, || "direct read".to_owned())?);
        let dialer = self.dialer.clone();
        let (sender, receiver) = mpsc::channel(2);
        // The outcome must not wait for the client.
        let last_message = sender.clone().try_reserve_owned().expect("the channel is empty");
        self.runner.runtimes.for_plans(true).spawn(async move {
            let outcome = tokio::select! {
                biased;
                outcome = read.send_rows(encoder, &sender) => outcome,
                () = sender.closed() => Ok(()),
            };
            drop(guards);
            last_message.send(outcome.map(|()| None));
            read.charge(&dialer).await;
        });
        let messages = stream::try_unfold(receiver, |mut receiver| async move {
            let interrupted = || Failure::new(Reason::NoFooter, "the read was interrupted; read the ticket again");
            Ok(receiver.recv().await.ok_or_else(interrupted)??.map(|messages| (messages, receiver)))
        });
        Ok(messages.boxed())
    }
}

/// One read of one ticket.
struct Read {
    runner: Arc<QueryRunner>,
    sql: String,
    selection: RowSelection,
    share: Share,
    context: Arc<QueryContext>,
}

impl Read {
    fn new(runner: &Arc<QueryRunner>, ticket: Ticket) -> Result<Read, Failure> {
        let node = &runner.node;
        let Ticket { sql, client, weight, .. } = &ticket;
        let (Ok(query), Ok(time_zone)) = (ticket.query.parse(), ticket.time_zone.parse()) else {
            return Err(node.fail(Reason::InvalidTicket, "the ticket is from another release"));
        };
        let share = Share { flow: Flow(ticket.team.clone()), client: *client, query, weight: *weight };
        let partitions = ticket.partitions.iter().map(|(id, rows)| PinnedPartition::with_rows(*id, *rows)).collect();
        let tables = Arc::new(vec![PinnedTable::new(&ticket.table, ticket.schema.clone(), partitions, [])]);
        let context =
            QueryContext { tables, ..scan_context(node, &runner.relay, &share, node.now() + TICKET_LIFETIME) };
        let selection = RowSelection { time_zone, ..RowSelection::default() };
        Ok(Read { runner: Arc::clone(runner), sql: sql.clone(), selection, share, context: Arc::new(context) })
    }

    async fn send_rows(&self, mut encode: Encoder, sender: &mpsc::Sender<Message>) -> Result<(), Failure> {
        let Read { runner, context, share, .. } = self;
        let me = runner.node.me();
        let query = Query::Sql(self.sql.as_str().into());
        let plan = self.compute(Box::pin(runner.planner.inner().plan(context, &query, self.selection))).await;
        let mut plan = plan.map_err(|error| plan_failure(error, me))?;
        let meter = Arc::clone(&context.meter);
        let token = context.cancel_token.clone();
        let clock = Arc::clone(&runner.relay.work_clock);
        let scheduling = PlanScheduling::new(runner.pool().clone(), share.clone(), meter, token, clock);
        let fail = |error| self.explain_gaps(execution_failure(&error, me));
        let mut slices = plan.enable_scheduling(&scheduling).and_then(|_| plan.execute(false)).map_err(fail)?;
        while let Some(slice) = slices.next().await {
            let slice = slice.map_err(fail)?;
            let encoded = async { encode(&slice.to_batch().map_err(|error| fail(error.into()))?, false) };
            self.send(self.compute(encoded).await?, slice.rows(), sender).await?;
        }
        verify(&context.coverage, &context.tables, 0, Vec::new())?;
        self.send(encode(&RecordBatch::new_empty(plan.schema()), true)?, 0, sender).await
    }

    /// Tells a version that no longer exists from a node that is down.
    fn explain_gaps(&self, failure: Failure) -> Failure {
        let node = &self.runner.node;
        let table = &self.context.tables[0];
        let catalog = node.membership.catalog().snapshot();
        let is_dropped = table.partitions.iter().any(|partition| catalog.entry(&partition.id).is_none());
        match failure.reason {
            Some(Reason::MissingPartitions) if is_dropped => {
                let message = format!("the ticket's version of {} is no longer kept; see history_hours", table.name);
                node.fail(Reason::InvalidTicket, message)
            }
            _ => failure,
        }
    }

    /// Runs `work` in a time slice of the ticket's team, and meters it.
    async fn compute<T>(&self, work: impl Future<Output = T>) -> T {
        let _slice = self.runner.pool().long_time_slice(&self.share).await;
        let (output, cpu) = self.runner.billing.measure_cpu(work).await;
        self.context.meter.add(Usage { cpu, ..Usage::default() });
        output
    }

    async fn send(&self, messages: Vec<Bytes>, rows: usize, sender: &mpsc::Sender<Message>) -> Result<(), Failure> {
        let node = &self.runner.node;
        let bytes = messages.iter().map(|message| message.len() as u64).sum();
        self.context.meter.add(Usage { bytes_sent: bytes, ..Usage::default() });
        self.runner.pool().charge(&self.share, Cost::network(bytes).core_time());
        node.traffic.lock().add(rows as u64, bytes, node.now());
        let stalled = |_| node.fail(Reason::Abandoned, format!("the rows were not read for {STALL_TIMEOUT:?}"));
        sender.send_timeout(Ok(Some(messages)), STALL_TIMEOUT).await.map_err(stalled)
    }

    /// Adds the cost of the read to the team's account on the Leader.
    async fn charge(&self, dialer: &Dialer) {
        let membership = &self.runner.node.membership;
        let usage = self.context.meter.take();
        if membership.is_leader() {
            return self.runner.billing.bill_direct_read(&self.share, usage);
        }
        let link = {
            let _io = self.runner.runtimes.for_connections().enter();
            dialer.member(&membership.leader().id)
        };
        if let Err(error) = link.charge(&self.share, usage, CHARGE_TIMEOUT).await {
            tracing::warn!(%error, team = %self.share.flow, "cannot report the cost of a direct read to the Leader");
        }
    }
}
