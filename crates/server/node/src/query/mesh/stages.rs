//! Cuts a plan into stages, and assigns the partitions of its leaves to workers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::{DataFusionError, Result, plan_datafusion_err, plan_err};
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::context::QueryPlanner;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::displayable;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion_distributed::{
    DesiredTaskCountEvent, DesiredTaskCountEventResponse, DistributedExec, DistributedExt, NetworkBoundaryExt,
    SessionStateBuilderExt,
};
use overlay_cluster::routing::announcements::Load;
use overlay_cluster::routing::assignment::{FailedPaths, Snapshot, assign};
use overlay_cluster::routing::cost::ScanSize;
use overlay_cluster::routing::forwarding;
use overlay_core::ids::join_ids;
use overlay_core::{Link, NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::{LeafSpec, QueryContext};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_planner::query_plan::QueryPlan;
use overlay_planner::session::PlanError;
use overlay_transport::STREAMS_MAX;

use super::messages::Task;
use super::{Plan, codec, guards, with_mesh_options};

/// For each leaf of a distributed stage, the worker that reads each partition.
pub type Assignment = BTreeMap<u32, BTreeMap<PartitionId, usize>>;

/// A plan that is ready to run on the mesh. `Display` formats it for EXPLAIN.
pub struct StagedPlan {
    /// The last stage, which runs on the Leader. The other stages are below its network operators.
    pub root: Plan,
    pub(super) workers: Vec<NodeId>,
    pub(super) assignment: Assignment,
}

/// The operators between network boundaries.
pub struct Stage {
    /// Counted from 1. The last stage has the number 0.
    pub number: usize,
    pub plan: Plan,
    /// Whether every worker runs a task, as opposed to the Leader alone.
    pub is_distributed: bool,
}

impl StagedPlan {
    /// Distributes a result of `Planner::plan_for_mesh` over the live members, except those that are `lost`.
    ///
    /// # Errors
    /// Fails with the reason if the statement must use the tree.
    pub async fn new(
        plan: &QueryPlan,
        context: &Arc<QueryContext>,
        lost: &BTreeSet<NodeId>,
    ) -> Result<StagedPlan, PlanError> {
        let (workers, snapshot) = live_workers(context.cluster.snapshot(), lost);
        let root = cut(plan, workers.len()).await?;
        let stages = stages(&root);
        let mut assignment = Assignment::new();
        // A stream that waits for a slot on its connection could block those that hold the slots.
        let streams = stages.iter().flat_map(|stage| operators(&stage.plan)).filter(|plan| plan.is_network_boundary());
        let streams = streams.map(|boundary| streams_per_task(boundary, workers.len())).sum::<usize>();
        if streams >= STREAMS_MAX as usize - 1 {
            return Err(plan_datafusion_err!("the plan has too many stages").into());
        }
        for stage in &stages {
            guards::check(stage, context)?;
            for leaf in leaves(&stage.plan).filter(|_| stage.is_distributed) {
                assignment.insert(leaf.leaf_id(), assign_leaf(leaf, &snapshot, &workers, context.rotation)?);
            }
        }
        Ok(StagedPlan { root, workers, assignment })
    }

    /// Returns the number of tasks, without the last stage.
    pub(super) fn task_count(&self) -> usize {
        stages(&self.root)[1..].iter().map(|stage| if stage.is_distributed { self.workers.len() } else { 1 }).sum()
    }

    /// Returns the task of one worker, given the operators of a distributed stage.
    pub(super) fn task(&self, stage: usize, plan: &Plan, worker: usize) -> Result<Task> {
        let leaves = leaves(plan).map(|leaf| self.part_of(leaf, worker)).collect();
        Ok(Task { stage, plan: codec::encode(plan)?, leaves })
    }

    fn part_of(&self, leaf: &OverlayScanExec, worker: usize) -> LeafSpec {
        let mut spec = leaf.spec().clone();
        let readers = &self.assignment[&leaf.leaf_id()];
        spec.partitions.retain(|partition| readers[&partition.id] == worker);
        spec
    }

    fn write_operators(&self, plan: &Plan, depth: usize, text: &mut impl Write) -> fmt::Result {
        write!(text, "\n{}{}", "  ".repeat(depth), displayable(&**plan).one_line().to_string().trim_end())?;
        let leaf = plan.downcast_ref::<OverlayScanExec>();
        if let Some(leaf) = leaf.filter(|leaf| self.assignment.contains_key(&leaf.leaf_id())) {
            let count = |(worker, node)| format!("{node}: {}", self.part_of(leaf, worker).partitions.len());
            let counts: Vec<String> = self.workers.iter().enumerate().map(count).collect();
            write!(text, ", exchange=mesh, nodes=[{}]", counts.join("; "))?;
        }
        inputs(plan).into_iter().try_for_each(|input| self.write_operators(input, depth + 1, text))
    }
}

impl fmt::Display for StagedPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Stage { number, plan, is_distributed } in stages(&self.root) {
            let nodes = join_ids(if is_distributed { &self.workers } else { &self.workers[..1] }, ", ");
            match number {
                0 => write!(f, "Result on {nodes}")?,
                _ => write!(f, "\nStage {number} on {nodes}")?,
            }
            self.write_operators(&plan, 1, f)?;
        }
        Ok(())
    }
}

/// Returns the workers, and a snapshot in which the Leader has a link to each of them and to no other node.
fn live_workers(mut snapshot: Snapshot, lost: &BTreeSet<NodeId>) -> (Vec<NodeId>, Snapshot) {
    let leader = snapshot.reader.clone();
    snapshot.nodes.retain(|node, view| *node == leader || view.is_alive && !lost.contains(node));
    // The slowest worker delays all others, and the statement outlasts their current load.
    for view in snapshot.nodes.values_mut() {
        view.load = Load { capacity: view.load.capacity, service_ms: 1.0, ..Load::default() };
    }
    let others = snapshot.nodes.keys().filter(|node| **node != leader);
    snapshot.graph = others.clone().map(|node| Link::between(&leader, node)).collect();
    (std::iter::once(&leader).chain(others).cloned().collect(), snapshot)
}

/// Chooses the worker for each partition. All replicas are equally near, so they are used in proportion to their cores.
fn assign_leaf(
    leaf: &OverlayScanExec,
    snapshot: &Snapshot,
    workers: &[NodeId],
    rotation: u64,
) -> Result<BTreeMap<PartitionId, usize>> {
    let by_load = forwarding::by_name("capacity").expect("the strategy is built in");
    let partitions: Vec<PartitionId> = leaf.partitions().collect();
    let assignment =
        assign(snapshot, &partitions, &*by_load, true, rotation, &FailedPaths::default(), ScanSize::default());
    if let Some(id) = assignment.unassigned.first() {
        return plan_err!("no directly reachable node stores partition {}", id.date_label());
    }
    let readers = assignment.orders.into_iter().flat_map(|order| {
        let worker = workers.iter().position(|node| node == order.path.destination());
        order.partitions.into_iter().map(move |id| (id, worker.expect("the snapshot contains only workers")))
    });
    Ok(readers.collect())
}

/// Inserts the network boundaries.
async fn cut(plan: &QueryPlan, workers: usize) -> Result<Plan> {
    if workers < 2 {
        return plan_err!("no other node is directly reachable");
    }
    // Any other leaf confines its stage to one task.
    let on_all_workers = move |event: DesiredTaskCountEvent<'_>| {
        let is_split = event.plan.downcast_ref::<OverlayScanExec>()?.streams() > 1;
        is_split.then(|| Ok::<_, DataFusionError>(DesiredTaskCountEventResponse::desired(workers)))
    };
    let config = with_mesh_options(plan.config().clone())
        .with_distributed_max_tasks_per_stage(workers)?
        .with_distributed_desired_task_count_handler(on_all_workers);
    let state = SessionStateBuilder::new()
        .with_config(config)
        .with_query_planner(Arc::new(Planned(Arc::clone(plan.root()))))
        .with_distributed_planner()
        .build();
    let distributed = state.query_planner().create_physical_plan(&LogicalPlan::default(), &state).await?;
    match distributed.is::<DistributedExec>() {
        true => Ok(Arc::clone(distributed.children()[0])),
        false => plan_err!("no operator of the plan can be divided among nodes"),
    }
}

/// Hands a finished plan to datafusion-distributed, which accepts one only from a planner.
#[derive(Debug)]
struct Planned(Plan);

#[async_trait]
impl QueryPlanner for Planned {
    async fn create_physical_plan(&self, _: &LogicalPlan, _: &dyn Session) -> Result<Plan> {
        Ok(Arc::clone(&self.0))
    }
}

/// Returns the number of streams that one task reads from another through `boundary`.
fn streams_per_task(boundary: &Plan, workers: usize) -> usize {
    let outputs = boundary.properties().partitioning.partition_count();
    if boundary.name() == "NetworkCoalesceExec" { outputs.div_ceil(workers) } else { outputs }
}

/// Returns the stages, each before those that it reads.
fn stages(root: &Plan) -> Vec<Stage> {
    let mut stages = Vec::new();
    let mut pending = vec![Stage { number: 0, plan: Arc::clone(root), is_distributed: false }];
    while let Some(stage) = pending.pop() {
        pending.extend(operators(&stage.plan).into_iter().filter_map(|operator| {
            let input = operator.as_network_boundary()?.input_stage();
            let plan = Arc::clone(input.local_plan()?);
            Some(Stage { number: input.num(), plan, is_distributed: input.task_count() > 1 })
        }));
        stages.push(stage);
    }
    stages
}

/// Returns the inputs of an operator that belong to the same stage.
fn inputs(plan: &Plan) -> Vec<&Plan> {
    if plan.is_network_boundary() { Vec::new() } else { plan.children() }
}

/// Returns the operators of a stage in pre-order, including its network boundaries.
pub fn operators(plan: &Plan) -> Vec<&Plan> {
    std::iter::once(plan).chain(inputs(plan).into_iter().flat_map(operators)).collect()
}

/// Returns the leaves of a stage.
pub fn leaves(plan: &Plan) -> impl Iterator<Item = &OverlayScanExec> {
    operators(plan).into_iter().filter_map(|operator| operator.downcast_ref())
}

/// Rewrites the operators of a stage, inputs first.
pub fn rewrite_operators(plan: &Plan, rewrite: &dyn Fn(Plan) -> Result<Plan>) -> Result<Plan> {
    let inputs = inputs(plan).into_iter().map(|input| rewrite_operators(input, rewrite)).collect::<Result<Vec<_>>>()?;
    let plan = Arc::clone(plan);
    rewrite(if inputs.is_empty() { plan } else { replace_children_if_necessary(plan, inputs)? })
}
