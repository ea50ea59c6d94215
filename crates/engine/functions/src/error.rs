//! Passes Overlay's own errors through DataFusion, so that they keep their kind and their message.
//!
//! Use [`sql_err`](crate::sql_err) instead of DataFusion's `plan_err` and `exec_err` for anything that a statement can
//! cause. The text of those is taken for DataFusion's, and is matched and rewritten.

use std::fmt;

use datafusion::error::DataFusionError;
use overlay_core::api::sql_state::SqlError;
pub use overlay_core::api::sql_state::SqlState;

/// Creates a `DataFusionError` from the name of a [`SqlState`] and the arguments of `format`.
#[macro_export]
macro_rules! sql_error {
    ($state:ident, $($message:tt)+) => {
        $crate::error::wrap($crate::error::SqlState::$state, format_args!($($message)+))
    };
}

/// Like [`sql_error`](crate::sql_error), inside `Err`.
#[macro_export]
macro_rules! sql_err {
    ($($arguments:tt)+) => {
        Err($crate::sql_error!($($arguments)+))
    };
}

/// Returns a `DataFusionError` that contains a [`SqlError`].
pub fn wrap(state: SqlState, message: fmt::Arguments<'_>) -> DataFusionError {
    DataFusionError::External(Box::new(SqlError::new(state, message.to_string())))
}
