//! The error of planning.

use datafusion::error::DataFusionError;
use overlay_sql::error::planner_message;
use overlay_sql::rejection::SqlRejection;

/// The reason that a query could not be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The query is invalid, and the client can correct it.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Rejected(#[from] SqlRejection),
    /// Planning failed for a reason that the client cannot correct.
    #[error("planning failed: {0}")]
    Failed(String),
}

impl From<DataFusionError> for PlanError {
    fn from(error: DataFusionError) -> PlanError {
        // The outer errors only name optimizer rules, which mean nothing to the user.
        let root = error.find_root();
        match root {
            DataFusionError::ResourcesExhausted(_) => PlanError::Failed(root.strip_backtrace()),
            DataFusionError::Internal(_) => PlanError::Failed(planner_message(root)),
            _ => PlanError::Invalid(planner_message(root)),
        }
    }
}
