//! Converts engine errors into client failures, which carry a reason code and the node where the error occurred.

use datafusion::error::DataFusionError;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_engine::exchange::leaf_reader::ReadError;
use overlay_planner::session::PlanError;
use overlay_sql::error::{planner_message, without_internals};

/// Converts a planning error.
pub(crate) fn plan_failure(error: PlanError, me: &NodeId) -> Failure {
    match error {
        PlanError::Invalid(message) => Failure::new(Reason::InvalidQuery, message),
        PlanError::Rejected(rejection) => Failure::new(Reason::SqlRejected, rejection.to_string()),
        PlanError::Failed(message) => Failure::new(Reason::Plan, message),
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
                Failure {
                    node: first_gap.and_then(|gap| gap.node.clone()),
                    route: first_gap.map(|gap| gap.route.clone()).unwrap_or_default(),
                    dates: gaps.iter().map(|unread| unread.dates.clone()).collect(),
                    ..fail(reason, read_error.to_string())
                }
            }
            ReadError::Query { code, message, node, route } => {
                let reason = match code {
                    FailureKind::InvalidArgument => Reason::Execution,
                    _ => Reason::Engine,
                };
                Failure::new(reason, without_internals(message)).with_node(node).with_route(route)
            }
            ReadError::Violation(violation) => {
                let node = violation.node().map_or_else(|| me.clone(), NodeId::from);
                Failure::new(Reason::CoverageViolation, read_error.to_string()).with_node(&node)
            }
            ReadError::Cancelled => fail(Reason::Cancelled, read_error.to_string()),
        };
    }
    let message = without_internals(&error.strip_backtrace());
    match error.find_root() {
        DataFusionError::ResourcesExhausted(detail) => fail(Reason::Memory, detail.clone()),
        root @ DataFusionError::Internal(_) => fail(Reason::Engine, planner_message(root)),
        root @ DataFusionError::NotImplemented(_) => fail(Reason::Execution, planner_message(root)),
        // The remaining errors are caused by the query's values, such as a failed cast or a division by zero.
        _ => fail(Reason::Execution, message),
    }
}

/// Finds an error of type `E` at any depth of the error chain.
fn find_cause<E: std::error::Error + 'static>(error: &DataFusionError) -> Option<&E> {
    let mut source: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = source {
        if let Some(cause) = error.downcast_ref() {
            return Some(cause);
        }
        source = match error.downcast_ref::<DataFusionError>() {
            Some(DataFusionError::External(inner)) => Some(inner.as_ref()),
            Some(DataFusionError::Shared(inner)) => Some(inner.as_ref()),
            _ => error.source(),
        };
    }
    None
}
