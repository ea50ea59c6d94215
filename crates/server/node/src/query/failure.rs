//! Converts engine errors into client failures, which carry a reason code and the node where the error occurred.

use datafusion::error::DataFusionError;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_engine::exchange::leaf_reader::ReadError;
use overlay_planner::session::PlanError;
use overlay_scheduler::cancellation::CancelReason;
use overlay_sql::error::{find_cause, translate};

/// Converts a planning error.
pub(crate) fn plan_failure(error: PlanError, me: &NodeId) -> Failure {
    match error {
        PlanError::Invalid(error) => error.into_failure(Reason::InvalidQuery),
        PlanError::Rejected(rejection) => rejection.to_failure(),
        PlanError::Failed(message) => Failure::new(Reason::Plan, message),
        PlanError::Interrupted(CancelReason::Deadline) => deadline_failure(me),
        PlanError::Interrupted(CancelReason::Cancelled) => Failure::new(Reason::Cancelled, "the query was cancelled"),
    }
    .with_node(me)
}

/// Returns the failure for an expired deadline whose cause is unknown.
pub(crate) fn deadline_failure(me: &NodeId) -> Failure {
    let message = "the query did not finish before its deadline";
    Failure::new(Reason::Deadline, message).with_node(me)
}

/// Converts an execution error.
pub(crate) fn execution_failure(error: &DataFusionError, me: &NodeId) -> Failure {
    let fail = |reason, message: String| Failure::new(reason, message).with_node(me);
    if let Some(failure) = find_cause::<Failure>(error) {
        return failure.clone();
    }
    if let Some(read_error) = find_cause::<ReadError>(error) {
        return match read_error {
            ReadError::Missing(gaps) | ReadError::Expired(gaps) => {
                let reason = match read_error {
                    ReadError::Expired(_) => Reason::Deadline,
                    _ => Reason::MissingPartitions,
                };
                let first_gap = gaps.first().map(|unread| &unread.gap);
                let mut node = first_gap.and_then(|gap| gap.node.clone());
                // On a busy Leader, the deadline can pass before any node was asked.
                if node.is_none() && reason == Reason::Deadline {
                    node = Some(me.clone());
                }
                Failure {
                    node,
                    route: first_gap.map(|gap| gap.route.clone()).unwrap_or_default(),
                    dates: gaps.iter().map(|unread| unread.dates.clone()).collect(),
                    ..fail(reason, read_error.to_string())
                }
            }
            ReadError::Query { code, state, message, node, route } => {
                let reason = match code {
                    FailureKind::InvalidArgument => Reason::Execution,
                    _ => Reason::Engine,
                };
                Failure::new(reason, message).with_state(*state).with_node(node).with_route(route)
            }
            ReadError::Violation(violation) => {
                let node = violation.node().map_or_else(|| me.clone(), NodeId::from);
                Failure::new(Reason::CoverageViolation, read_error.to_string()).with_node(&node)
            }
            ReadError::Cancelled => fail(Reason::Cancelled, read_error.to_string()),
        };
    }
    let reason = match error.find_root() {
        DataFusionError::ResourcesExhausted(detail) => return fail(Reason::Memory, detail.clone()),
        DataFusionError::Internal(_) => Reason::Engine,
        // The remaining errors are caused by the query's values, such as a failed cast or a division by zero.
        _ => Reason::Execution,
    };
    translate(error, "").into_failure(reason).with_node(me)
}
