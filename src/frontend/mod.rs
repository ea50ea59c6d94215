//! Frontends for protocols other than Overlay's own gRPC API.
//!
//! Each frontend translates its protocol into [`ClientService`] calls and never bypasses that service, so admission,
//! fairness, coverage and deadlines apply as for any other client. Rows are written through
//! [`upload::UploadService`], and an operator's commands go to [`operator::OperatorService`]. The tickets that
//! the Leader has issued are read through [`direct_read::DirectReadService`].
//!
//! - [`http`] serves curl, pandas, browsers and Prometheus.
//! - [`flight_sql`] serves ADBC, JDBC and the Python package.
//! - [`postgres`] serves psql, Grafana, R and PostgreSQL drivers.
//! - `result_rows` reads result rows for all of them.
//!
//! Each frontend is a Cargo feature of the same name, enabled by default.

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use overlay_core::api::failure::Failure;
use overlay_transport::services::ClientService;

pub mod direct_read;
#[cfg(feature = "flight-sql")]
pub mod flight_sql;
#[cfg(feature = "http")]
pub mod http;
pub mod operator;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(any(feature = "flight-sql", feature = "http", feature = "postgres"))]
mod result_rows;
pub mod upload;

type Service = Arc<dyn ClientService>;
type DirectReads = Arc<dyn direct_read::DirectReadService>;
type Operator = Arc<dyn operator::OperatorService>;
pub(crate) type Uploads = Arc<dyn upload::UploadService>;

/// Returns the HTTP routes; empty in a build without HTTP.
#[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "the HTTP frontend is disabled"))]
pub(crate) fn http_routes(clients: &Service, uploads: &Uploads, operator: Operator, uses_tls: bool) -> Router {
    #[cfg(feature = "http")]
    return http::routes(Arc::clone(clients), Arc::clone(uploads), operator, uses_tls);
    #[cfg(not(feature = "http"))]
    Router::new()
}

/// Returns the Flight SQL routes; empty in a build without Flight SQL.
#[cfg_attr(not(feature = "flight-sql"), expect(unused_variables, reason = "the Flight SQL frontend is disabled"))]
pub(crate) fn grpc_routes(clients: &Service, uploads: &Uploads, direct_reads: DirectReads, uses_tls: bool) -> Router {
    #[cfg(feature = "flight-sql")]
    return flight_sql::routes(Arc::clone(clients), Arc::clone(uploads), direct_reads, uses_tls);
    #[cfg(not(feature = "flight-sql"))]
    Router::new()
}

/// Formats an access failure for the frontend that serves `path`. Returns `None` if no frontend does.
#[cfg_attr(
    not(any(feature = "flight-sql", feature = "http")),
    expect(unused_variables, reason = "all frontends are disabled")
)]
pub(crate) fn rejection(path: &str, failure: &Failure) -> Option<Response> {
    #[cfg(feature = "flight-sql")]
    if let Some(response) = flight_sql::rejection(path, failure) {
        return Some(response);
    }
    #[cfg(feature = "http")]
    if let Some(response) = http::rejection(path, failure) {
        return Some(response);
    }
    None
}
