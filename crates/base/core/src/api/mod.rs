//! Request, response and error types shared by clients and nodes.
//!
//! These are plain values. This module does not plan, execute or send anything.
//!
//! - [`request`]: queries and their options.
//! - [`mod@write`]: statements that change a table.
//! - [`response`]: the state, totals, coverage and footer that accompany the rows of a result.
//! - [`query_id`]: the id by which a client refers to a query and its result.
//! - [`table_scope`]: the tables that a caller may use.
//! - [`failure`]: the error type.
//! - [`reason`]: the table of reason codes and their mapping to each protocol.
//! - [`sql_state`]: the kinds of error in a SQL statement.
//! - [`status`]: a node's view of itself and of the cluster.
//! - [`snapshot`]: the live view of the cluster and its queries.
//! - [`write_report`]: the recent refusals of writes, and the last write of each token.
//! - [`problem`]: the faults of a node that need a person.
//! - [`metrics`]: metric definitions.
//! - [`histogram`]: the distribution of durations.
//! - [`prometheus`]: formats metrics for Prometheus.

pub mod failure;
pub mod histogram;
pub mod metrics;
pub mod problem;
pub mod prometheus;
pub mod query_id;
pub mod reason;
pub mod request;
pub mod response;
pub mod snapshot;
pub mod sql_state;
pub mod status;
pub mod table_scope;
pub mod write;
pub mod write_report;
