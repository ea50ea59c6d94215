//! Front ends: what speaks other protocols than our own gRPC. Each turns its protocol into calls of [`ClientService`],
//! with the same admission, fairness, coverage and deadline as for every other client, and never goes around it.
//!
//! - [`http`] answers curl, pandas, a browser and a Prometheus server;
//! - [`flight_sql`] answers ADBC and JDBC, and the Python package.
//!
//! Each is a feature of the same name, on unless a build leaves it out.

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use overlay_core::api::failure::Failure;
use overlay_transport::services::ClientService;

#[cfg(feature = "flight-sql")]
pub mod flight_sql;
#[cfg(feature = "http")]
pub mod http;
#[cfg(any(feature = "flight-sql", feature = "http"))]
mod result_rows;

type Service = Arc<dyn ClientService>;

/// Returns the HTTP routes; empty in a build without HTTP.
#[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "there is no HTTP"))]
pub(crate) fn http_routes(clients: &Service) -> Router {
    #[cfg(feature = "http")]
    return http::routes(Arc::clone(clients));
    #[cfg(not(feature = "http"))]
    Router::new()
}

/// What the other front ends of this build answer.
#[cfg_attr(not(feature = "flight-sql"), expect(unused_variables, reason = "there is no other"))]
pub(crate) fn grpc_routes(clients: &Service) -> Router {
    #[cfg(feature = "flight-sql")]
    return flight_sql::routes(Arc::clone(clients));
    #[cfg(not(feature = "flight-sql"))]
    Router::new()
}

/// Formats an access failure for the front end that serves `path`. Returns `None` if no front end does.
#[cfg_attr(not(any(feature = "flight-sql", feature = "http")), expect(unused_variables, reason = "no front end"))]
pub(crate) fn rejection(path: &str, failure: &Failure) -> Option<Response> {
    #[cfg(feature = "flight-sql")]
    if let Some(response) = flight_sql::rejection(path, failure) {
        return Some(response);
    }
    #[cfg(feature = "http")]
    if http::paths().any(|served| served == path) {
        return Some(http::refused(failure));
    }
    None
}
