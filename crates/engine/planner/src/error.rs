//! The error of planning.

use datafusion::error::DataFusionError;
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_scheduler::cancellation::CancelReason;
use overlay_sql::error::translate;
use overlay_sql::rejection::SqlRejection;

/// The reason that a query could not be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The query is invalid, and the client can correct it.
    #[error("{0}")]
    Invalid(SqlError),
    #[error(transparent)]
    Rejected(#[from] SqlRejection),
    /// Planning failed for a reason that the client cannot correct.
    #[error("planning failed: {0}")]
    Failed(String),
    #[error("planning was interrupted: {0}")]
    Interrupted(CancelReason),
}

impl PlanError {
    /// Converts an error that occurred while the statement `sql` was planned.
    pub(crate) fn in_statement(error: &DataFusionError, sql: &str) -> PlanError {
        match error.find_root() {
            root @ DataFusionError::ResourcesExhausted(_) => PlanError::Failed(root.strip_backtrace()),
            DataFusionError::Internal(_) => {
                let translated = translate(error, sql);
                // DataFusion reports some operands of the wrong type as its own defect, such as those of BETWEEN, and
                // also a subquery in VALUES.
                if matches!(translated.state, Some(SqlState::UndefinedFunction | SqlState::FeatureNotSupported)) {
                    return PlanError::Invalid(translated);
                }
                PlanError::Failed(translated.message)
            }
            _ => PlanError::Invalid(translate(error, sql)),
        }
    }
}

impl From<DataFusionError> for PlanError {
    fn from(error: DataFusionError) -> PlanError {
        PlanError::in_statement(&error, "")
    }
}
