//! The reasons why the catalog rejects a change.

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_core::network::ADDED_TABLES_MAX;
use overlay_core::view::not_a_table_message;

use super::names::NETWORK_PREFIX;

/// The maximum length of a network's name, which is 63 with the prefix of its entry.
pub(super) const NAME_BYTES_MAX: usize = 63 - NETWORK_PREFIX.len();

/// The reason why a write is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("table {0:?} does not exist; see `overlay table list`")]
    Unknown(String),
    #[error("table {0:?} already exists")]
    AlreadyExists(String),
    #[error("{}", not_a_table_message(.0))]
    IsView(String),
    #[error("table {name:?} has conflicting changes by {sides}")]
    Conflict { name: String, sides: String },
    #[error("table {0:?} has no conflict to resolve")]
    NoConflict(String),
    #[error("the conflict in table {name:?} has no side {side:?}; its sides are {sides}")]
    UnknownSide { name: String, side: String, sides: String },
    #[error("table {0:?} has no time column, so its rows have no age; import it with --time")]
    NoTimeColumn(String),
    #[error("the history of table {name:?} has no change {change}; see `overlay table history {name}`")]
    UnknownChange { name: String, change: String },
    #[error("{0}")]
    CannotUndo(String),
    #[error("cannot declare table {name:?}: {reason}")]
    InvalidDeclaration { name: String, reason: String },
    #[error(
        "table {name:?} describes the sites of table {declared:?}, whose declaration would no longer fit; \
         change that first with `overlay table declare {declared}`"
    )]
    DescribesSites { name: String, declared: String },
    #[error("table {name:?} is a part of {network}; change its rows with DELETE or UPDATE instead")]
    IsSupporting { name: String, network: String },
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("{0}")]
    LimitExceeded(String),
}

/// The reason why a change would break a network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error("table {0:?} cannot be added to itself")]
    SameTable(String),
    #[error("table {table:?} is in the network {network}; first run `overlay network {network} --remove {added}`")]
    InNetwork { table: String, network: String, added: String },
    #[error("table {table:?} is in the network {network}; use the name {network} instead")]
    IsAdded { table: String, network: String },
    #[error("table {table:?} was not added to {network}; see `overlay network`")]
    NotAdded { table: String, network: String },
    #[error("table {0:?} has a public page; first run `overlay publish {0} --remove`")]
    Published(String),
    #[error("the network {0} has {ADDED_TABLES_MAX} added tables, which is the limit; remove one first")]
    Full(String),
    #[error("the name {0:?} is too long for a network; choose one of up to {NAME_BYTES_MAX} characters")]
    LongName(String),
}

impl From<TableError> for Failure {
    fn from(error: TableError) -> Failure {
        let (reason, state) = match error {
            TableError::Unknown(_) => (Reason::InvalidTableRequest, Some(SqlState::UndefinedTable)),
            TableError::AlreadyExists(_) => (Reason::InvalidTableRequest, Some(SqlState::DuplicateTable)),
            TableError::IsView(_) => (Reason::InvalidTableRequest, Some(SqlState::WrongObjectType)),
            TableError::Conflict { .. } => (Reason::TableConflict, None),
            TableError::CannotUndo(_) => (Reason::CannotUndo, None),
            TableError::LimitExceeded(_) => (Reason::CatalogLimit, None),
            TableError::NoConflict(_)
            | TableError::UnknownSide { .. }
            | TableError::NoTimeColumn(_)
            | TableError::Network(_)
            | TableError::UnknownChange { .. }
            | TableError::IsSupporting { .. }
            | TableError::InvalidDeclaration { .. }
            | TableError::DescribesSites { .. } => (Reason::InvalidTableRequest, None),
        };
        Failure::new(reason, error.to_string()).with_state(state)
    }
}
