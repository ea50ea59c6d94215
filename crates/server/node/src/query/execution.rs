//! Executes a planned query, tries another plan if the first cannot finish, and verifies the coverage.
//!
//! A statement starts on the tree or the mesh, by its estimated size. If it runs out of memory there, it tries the
//! other, and finally a plan that spills on the Leader. A mesh plan is also repeated without a lost worker.
//!
//! Invariant: a plan is replaced only before it has stored a row, and each plan has a coverage of its own. A result
//! therefore comes from exactly one plan.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, human_readable_size};
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::{Encoding, row_block};
use overlay_config::Exchange;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::{CoverageSummary, NodeWork};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::scheduled_plan::PlanScheduling;
use overlay_planner::query_plan::QueryPlan;
use overlay_scheduler::cancellation::CancelToken;
use tokio::sync::mpsc;

use super::coverage_check::verify;
use super::failure::{deadline_failure, execution_failure};
use super::mesh::Attempt;
use super::operator_spill::OperatorSpill;
use super::planner::ReadyPlan;
use super::result_cache::ResultRecorder;
use super::runner::QueryRunner;
use crate::write::live::tail::QuerySnapshot;

/// `auto` starts on the mesh if the Leader would receive more than `memory_bytes_max` divided by this. Hash tables and
/// sorts need several times the size of their input.
const MESH_THRESHOLD_DIVISOR: u64 = 4;

/// The maximum number of mesh plans per query. Each excludes the workers that the previous ones have lost.
const MESH_ATTEMPTS_MAX: usize = 3;

/// The `plan_type` of the row in which EXPLAIN justifies the exchange.
const EXCHANGE_ROW: &str = "exchange";

/// The receiver of a query's rows.
pub enum Destination<'a> {
    /// The query's open result.
    Result(&'a dyn Encoding),
    /// A statement that writes them.
    Write(mpsc::Sender<RowSlice>),
}

/// A query that has delivered all its rows, and has accounted for every partition.
pub struct Executed {
    pub snapshot: QuerySnapshot,
    /// The context of the plan that produced the rows.
    pub context: Arc<QueryContext>,
    /// It may have gaps.
    pub coverage: CoverageSummary,
    pub work: Vec<NodeWork>,
    /// The recorder, unless it has stopped recording.
    pub recorder: Option<ResultRecorder>,
}

/// Executes a planned query, sends its rows to `destination` and `recorder`, and verifies its coverage. Computation
/// stops soon after `abort_token` is cancelled.
pub async fn execute(
    runner: &QueryRunner,
    spec: &QuerySpec,
    ready_plan: ReadyPlan,
    destination: Destination<'_>,
    recorder: Option<ResultRecorder>,
    abort_token: CancelToken,
) -> Result<Executed, Failure> {
    let ReadyPlan { snapshot, context, plan, planning_time } = ready_plan;
    let share = runner.billing.scheduling_share(context.query);
    let meter = Arc::clone(&context.meter);
    let clock = Arc::clone(&runner.relay.work_clock);
    let scheduling = PlanScheduling::new(runner.pool().clone(), share, meter, abort_token, clock);
    let schema = plan.schema();
    let mut execution =
        Execution { runner, spec, context, schema, scheduling, destination, planning_time, recorder, has_rows: false };
    execution.run(plan).await?;
    let Execution { context, recorder, .. } = execution;
    let unannounced = snapshot.catalog.unreported_nodes().to_vec();
    let (coverage, work) = verify(&context.coverage, &context.tables, snapshot.version(), unannounced)?;
    Ok(Executed { snapshot, context, coverage, work, recorder })
}

/// The execution of one query.
struct Execution<'a> {
    runner: &'a QueryRunner,
    spec: &'a QuerySpec,
    /// The context of the most recent plan.
    context: Arc<QueryContext>,
    /// The schema of the result.
    schema: SchemaRef,
    scheduling: PlanScheduling,
    destination: Destination<'a>,
    planning_time: Duration,
    recorder: Option<ResultRecorder>,
    has_rows: bool,
}

/// The exchange on which a query starts. `Display` gives the reason.
#[derive(Clone, Copy)]
enum Choice {
    /// The query never uses the mesh.
    OnlyTree(&'static str),
    /// The query uses the mesh if it runs out of memory.
    Tree(&'static str),
    Mesh(&'static str),
    BySize {
        bytes: u64,
        threshold: u64,
    },
}

impl Choice {
    fn starts_on_mesh(self) -> bool {
        matches!(self, Choice::Mesh(_)) || matches!(self, Choice::BySize { bytes, threshold } if bytes > threshold)
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.starts_on_mesh() { "mesh, because " } else { "tree, because " })?;
        match *self {
            Choice::OnlyTree(reason) | Choice::Tree(reason) | Choice::Mesh(reason) => f.write_str(reason),
            Choice::BySize { bytes, threshold } => {
                let [bytes, threshold] = [bytes, threshold].map(|bytes| human_readable_size(bytes as usize));
                write!(f, "about {bytes} of rows are joined, grouped or sorted; the mesh is used above {threshold}")
            }
        }
    }
}

/// The mode of a mesh plan: ordinary execution, EXPLAIN ANALYZE or EXPLAIN.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MeshUse {
    Run,
    Analyze,
    Explain,
}

enum MeshOutcome {
    Stored,
    /// The text of the stages.
    Explained(String),
    /// The reason why another plan must produce the result.
    Declined(Failure),
}

impl Execution<'_> {
    /// Stores the rows of the query, given its plan for the tree.
    async fn run(&mut self, mut tree: QueryPlan) -> Result<(), Failure> {
        let choice = self.choose(&tree);
        let mesh_use = match (tree.is_explain_analyze, tree.is_explain()) {
            (true, _) => MeshUse::Analyze,
            (false, true) => MeshUse::Explain,
            (false, false) => MeshUse::Run,
        };
        let mut declined = None;
        if choice.starts_on_mesh() {
            let tree_context = Arc::clone(&self.context);
            match Box::pin(self.run_on_mesh(mesh_use, choice)).await? {
                MeshOutcome::Stored => return Ok(()),
                MeshOutcome::Explained(stages) => tree.set_explain_row("physical_plan", stages),
                MeshOutcome::Declined(cause) => declined = Some(cause),
            }
            self.context = tree_context;
        }
        match &declined {
            Some(cause) => tree.set_explain_row(EXCHANGE_ROW, format!("tree, because {cause}")),
            None => tree.set_explain_row(EXCHANGE_ROW, choice),
        }
        // `store` drops the plan, which holds the memory of its joins.
        let Err(failure) = self.store(tree).await else { return Ok(()) };
        let is_out_of_memory =
            failure.reason == Some(Reason::Memory) && self.context.meter.last_allocation_error().is_some();
        if self.has_rows || !is_out_of_memory {
            return Err(failure);
        }
        if !choice.starts_on_mesh() && !matches!(choice, Choice::OnlyTree(_)) {
            match Box::pin(self.run_on_mesh(mesh_use, Choice::Mesh("the Leader ran out of memory"))).await? {
                MeshOutcome::Declined(cause) => declined = Some(cause),
                _ => return Ok(()),
            }
        }
        Box::pin(self.spill(failure)).await.map_err(|failure| match declined {
            Some(cause) if failure.reason == Some(Reason::Memory) => Failure {
                message: format!("{failure}\nthe mesh could not run the statement either: {cause}"),
                ..failure
            },
            _ => failure,
        })
    }

    fn choose(&self, tree: &QueryPlan) -> Choice {
        let membership = &self.runner.node.membership;
        match self.runner.exchange {
            _ if matches!(self.spec.kind, QueryKind::Range(_)) || self.spec.ticket_rows.is_some() => {
                Choice::OnlyTree("the query only selects rows")
            }
            Exchange::Tree => Choice::OnlyTree("strategies.exchange is tree"),
            _ if membership.topology().members.len() < 2 => Choice::OnlyTree("the cluster has one node"),
            // The tree sums floats exactly, so their last digits do not depend on the order of arrival.
            _ if self.spec.fixed_order => Choice::Tree("the result must be repeatable"),
            Exchange::Mesh => Choice::Mesh("strategies.exchange is mesh"),
            Exchange::Auto => {
                let threshold = membership.config().limits.memory_bytes_max / MESH_THRESHOLD_DIVISOR;
                Choice::BySize { bytes: tree.gathered_bytes(), threshold }
            }
        }
    }

    async fn run_on_mesh(&mut self, mesh_use: MeshUse, choice: Choice) -> Result<MeshOutcome, Failure> {
        let mut lost = BTreeSet::new();
        let mut attempts_left = MESH_ATTEMPTS_MAX;
        loop {
            let mut failures = match self.attempt(mesh_use, choice, &lost).await {
                Ok(outcome) => return Ok(outcome),
                Err(failures) => failures,
            };
            attempts_left -= 1;
            let lost_before = lost.len();
            let losses = failures.iter().filter(|failure| failure.reason == Some(Reason::WorkerLost));
            lost.extend(losses.filter_map(|failure| failure.node.clone()));
            let failure = failures.swap_remove(0);
            let node = &self.runner.node;
            // The sessions end at the deadline too, which looks like the loss of their workers.
            if node.now() >= self.context.deadline {
                return Err(deadline_failure(node.me()));
            }
            if self.has_rows || matches!(failure.reason, Some(Reason::Execution | Reason::Deadline)) {
                return Err(failure);
            }
            tracing::info!(query = %self.context.query, "a mesh plan did not finish: {failure}");
            if lost.len() == lost_before || lost.contains(node.me()) || attempts_left == 0 {
                return Ok(MeshOutcome::Declined(failure));
            }
        }
    }

    /// Plans and runs the query on the members that are not `lost`. An error contains at least one failure.
    async fn attempt(
        &mut self,
        mesh_use: MeshUse,
        choice: Choice,
        lost: &BTreeSet<NodeId>,
    ) -> Result<MeshOutcome, Vec<Failure>> {
        self.reset_coverage();
        let QueryRunner { planner, mesh, .. } = self.runner;
        let (plan, stages) = match planner.plan_for_mesh(self.spec, &self.context, lost).await {
            Ok(planned) => planned,
            Err(cause) => return Ok(MeshOutcome::Declined(cause)),
        };
        let operators = Arc::clone(&stages.root);
        let share = self.scheduling.share.clone();
        let schema = Arc::clone(&self.schema);
        let attempt = Attempt::open(mesh, stages, &self.context, share, self.spec.time_zone).await?;
        let root = match mesh_use {
            MeshUse::Run => attempt.into_result(),
            MeshUse::Analyze => attempt.into_analysis(Arc::clone(&schema)),
            MeshUse::Explain => return Ok(MeshOutcome::Explained(attempt.plan().to_string())),
        };
        let mut plan = plan.with_root(root, operators, schema);
        plan.is_explain_analyze = mesh_use == MeshUse::Analyze;
        plan.set_explain_row(EXCHANGE_ROW, choice);
        self.store(plan).await.map(|()| MeshOutcome::Stored).map_err(|failure| vec![failure])
    }

    /// Runs the query with operators that spill, or returns `out_of_memory` if spilling is disabled.
    async fn spill(&mut self, out_of_memory: Failure) -> Result<(), Failure> {
        let QueryRunner { planner, operator_spill, node, .. } = self.runner;
        if operator_spill.budget().bytes_max() == 0 {
            return Err(out_of_memory);
        }
        tracing::info!(query = %self.context.query, "out of memory; running the query again with spilling");
        self.reset_coverage();
        let files = OperatorSpill::new(operator_spill, self.context.query, &self.context.meter);
        let mut plan = planner.plan_spilling(self.spec, &self.context, Arc::clone(&self.schema), files.clone()).await?;
        plan.set_explain_row(EXCHANGE_ROW, Choice::OnlyTree("the statement spills to the Leader's disk"));
        let outcome = self.store(plan).await;
        files.failure().map_or(outcome, |failure| Err(failure.with_node(node.me())))
    }

    /// Forgets the partitions that an earlier plan has read.
    fn reset_coverage(&mut self) {
        self.context = Arc::new(QueryContext { coverage: Arc::default(), ..QueryContext::clone(&self.context) });
    }

    /// Executes one plan, and appends its rows to the result.
    async fn store(&mut self, mut plan: QueryPlan) -> Result<(), Failure> {
        let runner = self.runner;
        let context = &self.context;
        let id = context.query;
        let outline = plan.outline();
        runner.registry().log.plan(id, outline, self.planning_time, Arc::clone(&context.coverage.timeline));
        let files = OperatorSpill::new(&runner.operator_spill, id, &context.meter);
        if runner.operator_spill.budget().bytes_max() > 0 {
            plan.enable_spilling(files.block_files());
        }
        let fail = |error: DataFusionError| match files.failure() {
            Some(failure) => failure.with_node(runner.node.me()),
            None => execution_failure(&error, runner.node.me()),
        };
        let is_metered = plan.enable_scheduling(&self.scheduling).map_err(fail)?;
        let meter = (!is_metered).then_some(&*context.meter);
        // Declared before the stream so that it is dropped after it: leaves report their work when they are dropped.
        let _colocated_charge = runner.billing.charge_colocated_cpu(id, &context.coverage);
        let is_packed = matches!(self.destination, Destination::Result(_)) && self.spec.encoding == row_block::NAME;
        let mut batches = plan.execute(is_packed).map_err(fail)?;
        let mut writer = runner.results.writer(id);
        while let Some(next_slice) = runner.billing.next_rows(&mut batches, meter).await {
            let slice = next_slice.map_err(fail)?;
            if slice.rows() > 0 {
                self.has_rows = true;
                self.recorder = self.recorder.take().and_then(|recorder| recorder.record(&slice));
                let has_gaps = self.spec.allow_partial && context.coverage.has_gaps();
                match &self.destination {
                    Destination::Result(encoding) => {
                        runner.results.store_rows(slice, has_gaps, *encoding, &mut writer, &context.meter).await?;
                    }
                    Destination::Write(rows) => {
                        rows.send(slice).await.map_err(|_| runner.node.fail(Reason::Cancelled, "the write failed"))?;
                    }
                }
            }
        }
        Ok(())
    }
}
