//! Serializes the operators of a task. A worker accepts only listed operators and the functions of the allow-list.

use std::sync::Arc;

use datafusion::common::{Result, plan_datafusion_err, plan_err};
use datafusion::execution::TaskContext;
use datafusion_distributed::DistributedCodec;
use datafusion_proto::bytes::{
    physical_plan_from_bytes_with_extension_codec, physical_plan_to_bytes_with_extension_codec,
};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::wire_predicate;
use overlay_planner::operators::plan_properties::{FewerClaimsExec, TrustedProperties};

use super::Plan;
use super::messages::Task;
use super::stages::operators;

/// The operators that a task from another node may contain. None of them opens a file or generates unlimited rows.
const OPERATORS: &str = "AggregateExec BoundedWindowAggExec BroadcastExec CoalescePartitionsExec CooperativeExec \
    CrossJoinExec FewerClaimsExec FilterExec HashJoinExec InterleaveExec LocalLimitExec NestedLoopJoinExec \
    NetworkBroadcastExec NetworkShuffleExec OverlayScanExec ProjectionExec RepartitionExec SortExec SortExec(TopK) \
    UnionExec UnnestExec WindowAggExec";

/// The first byte of an operator that DataFusion cannot serialize itself.
const LEAF: u8 = 0;
const NO_CLAIMS: u8 = 1;
const EQUIVALENCE_CLAIMS: u8 = 2;
const DISTRIBUTED: u8 = 3;

/// Serializes the operators of a stage. Its leaves are sent separately.
pub fn encode(plan: &Plan) -> Result<Vec<u8>> {
    Ok(physical_plan_to_bytes_with_extension_codec(Arc::clone(plan), &Codec::default())?.into())
}

/// Returns the operators of `task`, whose leaves read under `context`.
///
/// # Errors
/// Fails if the task is malformed, or if it needs an operator that is not listed or a function that `functions` lacks.
pub fn decode(task: Task, context: &Arc<QueryContext>, functions: &TaskContext) -> Result<Plan> {
    let leaves = task.leaves.into_iter().map(|spec| OverlayScanExec::new(Arc::clone(context), spec, None, Vec::new()));
    let codec = Codec { leaves: leaves.collect() };
    let plan = physical_plan_from_bytes_with_extension_codec(&task.plan, functions, &codec)?;
    for operator in operators(&plan) {
        if !OPERATORS.split_whitespace().any(|name| name == operator.name()) {
            return plan_err!("{} is not allowed in a task", operator.name());
        }
        operator.apply_expressions(&mut |expr| wire_predicate::check(expr, "a task"))?;
    }
    Ok(plan)
}

#[derive(Debug, Default)]
struct Codec {
    /// The leaves that a serialized plan may refer to.
    leaves: Vec<OverlayScanExec>,
}

impl PhysicalExtensionCodec for Codec {
    fn try_encode(
        &self,
        plan: Plan,
        bytes: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() {
            let streams =
                u8::try_from(leaf.streams()).map_err(|_| plan_datafusion_err!("a leaf has too many outputs"))?;
            bytes.extend([LEAF, streams].into_iter().chain(leaf.leaf_id().to_le_bytes()));
        } else if let Some(claims) = plan.downcast_ref::<FewerClaimsExec>() {
            bytes.push(if claims.trusted == TrustedProperties::None { NO_CLAIMS } else { EQUIVALENCE_CLAIMS });
        } else {
            bytes.push(DISTRIBUTED);
            DistributedCodec.try_encode(plan, bytes, converter)?;
        }
        Ok(())
    }

    fn try_decode(
        &self,
        bytes: &[u8],
        inputs: &[Plan],
        context: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Plan> {
        let with_claims =
            |input: &Plan, trusted| Ok(Arc::new(FewerClaimsExec::new(Arc::clone(input), trusted)?) as Plan);
        match (bytes, inputs) {
            ([LEAF, streams @ 1..=u8::MAX, id @ ..], []) => {
                match self.leaves.iter().find(|leaf| leaf.leaf_id().to_le_bytes() == id) {
                    Some(leaf) => Ok(Arc::new(leaf.split(usize::from(*streams)))),
                    None => plan_err!("the task lacks one of its leaves"),
                }
            }
            ([NO_CLAIMS], [input]) => with_claims(input, TrustedProperties::None),
            ([EQUIVALENCE_CLAIMS], [input]) => with_claims(input, TrustedProperties::Equivalences),
            ([DISTRIBUTED, bytes @ ..], _) => DistributedCodec.try_decode(bytes, inputs, context, converter),
            _ => plan_err!("the task contains an unknown operator"),
        }
    }
}
