//! Frontends for protocols other than Overlay's own gRPC API.
//!
//! Each frontend translates its protocol into [`ClientService`] calls and never bypasses that service, so admission,
//! fairness, coverage and deadlines apply as for any other client. Rows are written through
//! [`upload::ImportService`], [`lines::LineService`] and [`air::devices::DeviceService`], and an operator's commands go to
//! [`operator::OperatorService`]. The tickets that the Leader has issued are read through
//! [`direct_read::DirectReadService`].
//!
//! - [`http`] serves curl, pandas, browsers, Prometheus and the clients of InfluxDB.
//! - [`flight_sql`] serves ADBC, JDBC and the Python package.
//! - [`postgres`] serves psql, Grafana, R and PostgreSQL drivers.
//! - [`air`] has MQTT and the HTTP routes of the air-quality application.
//! - `result_rows` reads result rows for the first three, and [`json_rows`] for alerts and public pages.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::QuerySpec;
use overlay_transport::services::ClientService;

pub mod air;
pub mod direct_read;
pub mod flight_sql;
pub mod http;
pub mod json_rows;
pub mod lines;
pub mod objects;
pub mod operator;
pub mod postgres;
mod result_rows;
pub mod upload;

type Service = Arc<dyn ClientService>;
type DirectReads = Arc<dyn direct_read::DirectReadService>;
type Operator = Arc<dyn operator::OperatorService>;
pub type Imports = Arc<dyn upload::ImportService>;
pub type Devices = Arc<dyn air::devices::DeviceService>;
pub type Lines = Arc<dyn lines::LineService>;
/// The URL path and the gzip-compressed content of each file of the web console.
pub type ConsoleFiles = &'static [(&'static str, &'static [u8])];

/// The services that only HTTP offers.
pub struct HttpServices {
    pub operator: Operator,
    pub objects: Arc<dyn objects::ObjectForwarder>,
    pub public: Arc<dyn air::public::PublicPages>,
    pub networks: Arc<dyn air::networks::NetworkService>,
    pub console: ConsoleFiles,
}

/// Returns the HTTP routes, except for [`device_routes`].
pub fn http_routes(clients: &Service, imports: &Imports, others: HttpServices, uses_tls: bool) -> Router {
    http::routes(Arc::clone(clients), Arc::clone(imports), others, uses_tls)
}

/// Returns the HTTP routes for the clients of InfluxDB, and for devices that post JSON or forms.
pub fn device_routes(lines: Lines, devices: Devices) -> Router {
    http::line_protocol::routes(lines).merge(air::http::devices::routes(devices))
}

/// Returns the Flight SQL routes.
pub fn grpc_routes(clients: &Service, imports: &Imports, direct_reads: DirectReads, uses_tls: bool) -> Router {
    flight_sql::routes(Arc::clone(clients), Arc::clone(imports), direct_reads, uses_tls)
}

/// Formats an access failure for the frontend that serves `path`. Returns `None` if no frontend does.
pub fn rejection(path: &str, failure: &Failure) -> Option<Response> {
    flight_sql::rejection(path, failure).or_else(|| http::rejection(path, failure))
}

/// Derives the change id of a permitted write from the client's key, if it has sent one. Sending the same statement with
/// the same key and credential then returns the first result.
fn with_idempotency_key(mut spec: QuerySpec, key: Option<&[u8]>) -> QuerySpec {
    if let Some((write, key)) = spec.write.as_mut().zip(key) {
        let request = format!("{:?} {:?} {} {key:?}", spec.kind, write.token_hash, spec.time_zone);
        write.change = xxhash_rust::xxh3::xxh3_64(request.as_bytes()).max(1);
    }
    spec
}
