//! The HTTP frontend. It serves queries, uploads, the console, the status, metrics and health checks.
//!
//! A response starts only once the first rows are available, so that early errors get a proper status code. A later
//! error aborts the body before its announced end, which every client reports as an error. A truncated result
//! therefore never looks complete.
//!
//! - `parameters` parses query requests.
//! - `encoded_result` encodes response bodies with `formats`, `arrow_body` and `compression`.
//! - `byte_ranges` and `retained_results` serve HEAD and Range requests.
//! - `tables` lists tables and serves uploads, and `history` lists and reverts their changes.
//! - `line_protocol` serves the clients of InfluxDB.
//! - `people` serves invitations.
//! - [`basemap`] serves the background of maps.
//! - `health` checks that data is available and can be stored, and `notifications` serves problems and their messages.
//! - `backups` serves the scheduled backup.
//! - `console` serves the files of the web console, and `cluster` the routes that observe and operate the cluster.
//! - [`crate::air`] has the routes of alerts, public pages, networks and devices.

mod arrow_body;
mod backups;
pub mod basemap;
mod byte_ranges;
pub(crate) mod cluster;
pub(crate) mod compression;
pub(crate) mod console;
mod encoded_result;
mod formats;
mod health;
mod history;
pub(crate) mod line_protocol;
mod notifications;
pub(crate) mod parameters;
mod people;
mod retained_results;
mod tables;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_columnar::row_writer::RowFormat;
use overlay_core::api::failure::Failure;
use overlay_core::api::prometheus::{self, ScrapeFormat};
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::UnassignedDays;
use overlay_transport::REQUEST_BYTES_MAX;
use overlay_transport::access_policy::{self, ApiKind};
use overlay_transport::connector::Caller;
use overlay_transport::grpc_status::find_failure;
use overlay_transport::objects::{ObjectRequest, Objects};
use overlay_transport::principal::Principal;
use overlay_transport::statement_outcome::StatementOutcome;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::Semaphore;

use super::result_rows::{ResultRowReader, prefetch_one};
use super::{ConsoleFiles, HttpServices, Imports, Operator, Service, with_idempotency_key};
use crate::air::http::{devices, networks, objects, setup};
use crate::air::networks::NetworkService;
use crate::air::public::PublicPages;
use crate::objects::ObjectForwarder;
use byte_ranges::{ByteSelection, RangeReaders, ReaderKey, has_if_match, range_failure};
use cluster::Frontend;
use compression::BodyCoding;
use encoded_result::EncodedResult;
use formats::RowEncoder;
use parameters::Parameters;
use retained_results::{RETAINED_BYTES_MAX, RetainedResult, RetainedResults};

pub use cluster::EVENT_STREAMS_MAX;

const QUERY_PATH: &str = "/api/v1/query";

/// The OpenAPI description of these routes.
const OPENAPI: &str = include_str!("openapi.json");

/// Confines the console to its own files. Charts and the editor set styles inline.
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; frame-ancestors 'none'";

/// The maximum number of results computed concurrently for HEAD and Range requests.
const CONCURRENT_RANGE_QUERIES_MAX: usize = 2;

/// The maximum number of responses that hold rows which were read ahead to find their length.
const READ_AHEAD_RESULTS_MAX: usize = 4;

/// The state shared by all requests.
pub(crate) struct HttpFrontend {
    service: Service,
    pub(crate) imports: Imports,
    operator: Operator,
    objects: Arc<dyn ObjectForwarder>,
    pub(crate) public: Arc<dyn PublicPages>,
    pub(crate) networks: Arc<dyn NetworkService>,
    pub(crate) console: ConsoleFiles,
    uses_tls: bool,
    event_streams: Arc<Semaphore>,
    retained: RetainedResults,
    readers: RangeReaders,
    range_query_permits: Semaphore,
    read_ahead_permits: Arc<Semaphore>,
}

/// Builds the router.
pub fn routes(service: Service, imports: Imports, services: HttpServices, uses_tls: bool) -> Router {
    let HttpServices { operator, objects, public, networks, console } = services;
    let frontend = Arc::new(HttpFrontend {
        service,
        imports,
        operator,
        objects,
        public,
        networks,
        console,
        uses_tls,
        event_streams: Arc::new(Semaphore::new(EVENT_STREAMS_MAX)),
        retained: RetainedResults::default(),
        readers: RangeReaders::default(),
        range_query_permits: Semaphore::new(CONCURRENT_RANGE_QUERIES_MAX),
        read_ahead_permits: Arc::new(Semaphore::new(READ_AHEAD_RESULTS_MAX)),
    });
    let router = handlers().fold(Router::new(), |router, (path, handler)| router.route(&path, handler));
    router.layer(middleware::from_fn_with_state(Arc::clone(&frontend), around_handler)).with_state(frontend)
}

/// Lists the paths of all routes. Each needs a row in [`overlay_transport::access_policy`].
pub fn paths() -> impl Iterator<Item = String> {
    let others =
        line_protocol::handlers().map(|(path, _)| path).into_iter().chain(basemap::PATHS).chain(devices::PATHS);
    handlers().map(|(path, _)| path).chain(others.map(str::to_owned))
}

/// Formats an access failure, if `path` is an HTTP route.
pub(super) fn rejection(path: &str, failure: &Failure) -> Option<Response> {
    if access_policy::is_line_protocol(path) {
        return Some(line_protocol::error_response(failure));
    }
    matches!(access_policy::lookup(path), Some((ApiKind::Http, _))).then(|| error_response(failure))
}

fn handlers() -> impl Iterator<Item = (String, MethodRouter<Arc<HttpFrontend>>)> {
    let fixed_routes = [
        (QUERY_PATH, get(query).post(query)),
        ("/", get(console::serve)),
        ("/assets/{name}", get(console::serve)),
        ("/api/v1/tables", get(tables::list)),
        (tables::PATH, post(tables::upload)),
        ("/api/v1/history", get(history::list)),
        ("/api/v1/undo/{name}", post(history::undo)),
        ("/api/v1/resume-retention/{name}", post(history::resume_retention)),
        ("/api/v1/test-alert/{name}", post(objects::test_alert)),
        ("/api/v1/declare/{name}", post(setup::declare)),
        ("/api/v1/set-rules/{name}", post(setup::set_rules)),
        ("/api/v1/publish/{name}", get(setup::settings).post(setup::publish).delete(setup::publish)),
        ("/api/v1/preview/{name}", post(setup::preview)),
        ("/preview", get(setup::preview_page)),
        ("/api/v1/openapi.json", get(|| async { ([(header::CONTENT_TYPE, "application/json")], OPENAPI) })),
        ("/api/v1/status", get(status)),
        ("/metrics", get(metrics)),
        ("/healthz", get(|| async { "ok\n" })),
        ("/readyz", get(ready)),
        ("/api/v1/health", get(health::cluster_health)),
    ];
    // Some programs infer the format from the file extension.
    let extension_routes = formats::names().map(|name| (format!("{QUERY_PATH}.{name}"), get(query).post(query)));
    fixed_routes
        .into_iter()
        .chain(cluster::routes())
        .chain(networks::routes())
        .chain(objects::routes())
        .chain(notifications::routes())
        .chain(backups::routes())
        .chain(people::routes())
        .chain(devices::management_routes())
        .map(|(path, handler)| (path.to_owned(), handler))
        .chain(extension_routes)
}

pub(crate) async fn with_security_headers(mut response: Response) -> Response {
    let embeddable = response.extensions().get().and_then(|objects::FrameAncestors(sources)| {
        HeaderValue::try_from(CONTENT_SECURITY_POLICY.replace("'none'", sources)).ok()
    });
    let headers = response.headers_mut();
    let policy = embeddable.unwrap_or(HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    // Results contain arbitrary text, which a browser must not take for a page or a script.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the `{name}` of a route.
pub(crate) fn last_segment(uri: &Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

/// Returns 200 only in the `ready` state, in which a load balancer may send queries to the node.
async fn ready(State(frontend): Frontend) -> (StatusCode, String) {
    let state = frontend.service.node_status().state;
    let code = if state == "ready" { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, state + "\n")
}

async fn status(State(frontend): Frontend, request: Request) -> Response {
    json_response(&Principal::of(request.extensions()).restrict_status(frontend.service.node_status()))
}

async fn metrics(State(frontend): Frontend, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let format = ScrapeFormat::from_accept_header(accept.unwrap_or_default());
    let text = prometheus::format_metrics(&[frontend.service.metrics()], format);
    ([(header::CONTENT_TYPE, format.media_type())], text).into_response()
}

pub(crate) fn json_response(value: &impl serde::Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(error) => error_response(&Failure::new(Reason::Encoding, error.to_string())),
    }
}

async fn query(State(frontend): Frontend, request: Request) -> Response {
    let uri = request.uri().clone();
    let response = serve_query(&frontend, request).await;
    response.unwrap_or_else(|failure| {
        frontend.redirect_to_leader(&failure, &uri).unwrap_or_else(|| error_response(&failure))
    })
}

async fn serve_query(frontend: &HttpFrontend, request: Request) -> Result<Response, Failure> {
    if request.version() < Version::HTTP_11 {
        let message = "HTTP/1.0 is not supported because it cannot signal a truncated response; use HTTP/1.1";
        return Err(Failure::new(Reason::Malformed, message));
    }
    let (head, body) = request.into_parts();
    let body = read_body(body).await?;
    let query_string = head.uri.query().unwrap_or_default();
    let header_value = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let mut parameters = Parameters::parse(query_string, header_value(header::CONTENT_TYPE), &body)?;
    let principal = Principal::of(&head.extensions);
    parameters.spec = principal.restrict_query(parameters.spec);
    let path_format = head.uri.path().rsplit_once('.').and_then(|(_, name)| formats::from_name(name).ok());
    if parameters.format.zip(path_format).is_some_and(|(from_parameter, from_path)| from_parameter != from_path) {
        let message = format!("the format parameter contradicts the path {}; remove one of them", head.uri.path());
        return Err(Failure::new(Reason::InvalidQuery, message));
    }
    let format =
        parameters.format.or(path_format).unwrap_or_else(|| formats::from_accept_header(header_value(header::ACCEPT)));
    if parameters.spec.allow_partial && format != RowFormat::JsonLines {
        let message = "allow_partial needs format=jsonl, whose last line names what is missing";
        return Err(Failure::new(Reason::InvalidQuery, message));
    }
    let caller = head.extensions.get::<Caller>().and_then(|caller| caller.host);
    let client = parameters.client.or(caller.map(|host| host.to_string())).unwrap_or_default();
    if parameters.spec.kind.as_write().is_some() {
        if head.method != Method::POST {
            return Err(Failure::new(Reason::SqlRejected, "a statement that writes must be sent with POST"));
        }
        let key = head.headers.get("idempotency-key").map(HeaderValue::as_bytes);
        let spec = with_idempotency_key(principal.permit_write(parameters.spec)?, key);
        let (outcome, footer) = frontend.service.execute(spec, &client).await?;
        let mut encoder = RowEncoder::new(format, BodyCoding::Identity, &StatementOutcome::schema())?;
        encoder.write_some(&mut [outcome.to_batch()].into())?;
        encoder.finish(&footer)?;
        return Ok(frontend.with_headers(encoder.take_output()?.into_response(), footer.id, format, None, principal));
    }
    let selection = ByteSelection::from_request(&head)?;
    let QuerySpec { team, tables, .. } = &parameters.spec;
    let request_key = format!(
        "{team:?} {tables:?} {} {query_string} {}",
        formats::media_type(format),
        String::from_utf8_lossy(&body)
    );
    let reader = ReaderKey::new(caller, &head.headers, &request_key);
    // A GET that follows a HEAD must have the length and ETag that the HEAD announced.
    let needs_complete_result =
        selection != ByteSelection::All || has_if_match(&head.headers) || frontend.readers.is_active(reader);
    if needs_complete_result && !parameters.spec.allow_partial {
        let starts_read = frontend.readers.starts_read(reader, selection, &head.headers);
        // A new read runs the query again, because its result may also depend on the time.
        let may_reuse = selection.is_range() && !starts_read;
        if let Some(retained) =
            frontend.complete_result(request_key, &parameters.spec, &client, format, may_reuse).await?
        {
            if starts_read {
                frontend.readers.open(reader, selection, &retained.layout);
            }
            frontend.readers.check(reader, selection, &head.headers, &retained.layout)?;
            let response = retained.to_response(selection, &head.headers)?;
            return Ok(frontend.with_headers(response, retained.id, format, retained.stale, principal));
        }
    }
    if selection.is_range() || has_if_match(&head.headers) {
        return Err(range_failure(&format!(
            "Range and If-Match need a result of at most {} MiB, without allow_partial; download it with a plain GET",
            RETAINED_BYTES_MAX >> 20
        )));
    }
    frontend.readers.close(reader);
    if selection == ByteSelection::Length {
        // An empty body would send `Content-Length: 0`, which the client would take for an empty result.
        let body = Body::from_stream(stream::empty::<Result<Bytes, Failure>>());
        return Ok(([(header::CONTENT_TYPE, formats::media_type(format))], body).into_response());
    }
    let coding = BodyCoding::from_accept_encoding(header_value(header::ACCEPT_ENCODING).unwrap_or_default(), format);
    let id = frontend.service.submit(parameters.spec, &client).await?.id;
    let mut result =
        EncodedResult::open(&frontend.service, id, format, coding).with_read_ahead(&frontend.read_ahead_permits);
    // Type errors surface with the first rows, so encode those before sending the status.
    let first = result.next().await.transpose()?;
    let stale = result.rows.stale().map(str::to_owned);
    let length = result.length();
    let rest = stream::unfold(Some(result), |result| async move {
        let mut result = result?;
        let next = result.next().await?;
        let continues = next.is_ok();
        Some((next, continues.then_some(result)))
    });
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(prefetch_one(rest.boxed())));
    let mut response = frontend.with_headers(body.into_response(), id, format, stale, principal);
    if let Some(length) = length {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    if let Some(name) = coding.name() {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static(name));
    }
    response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("none"));
    Ok(response)
}

impl HttpFrontend {
    /// Sends a request about objects to the Leader, with the access token of the caller.
    pub(crate) async fn forward(&self, head: &Parts, request: ObjectRequest) -> Result<Objects, Failure> {
        self.objects.forward(request, head.extensions.get().cloned()).await
    }

    /// Returns a redirect to the Leader if this node is not the Leader and has its address.
    fn redirect_to_leader(&self, failure: &Failure, uri: &Uri) -> Option<Response> {
        if failure.reason != Some(Reason::NotTheLeader) {
            return None;
        }
        let status = self.service.node_status();
        let leader = status.members.iter().find(|member| member.process_id == status.leader)?;
        // An address without a port is unknown.
        let (_, port) = leader.address.rsplit_once(':')?;
        let scheme = if self.uses_tls { "https" } else { "http" };
        let url = format!("{scheme}://{}{}", leader.address, uri.path_and_query()?);
        let location = HeaderValue::try_from(url).ok().filter(|_| port.parse::<u16>().is_ok())?;
        let mut response = error_response(failure);
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        response.headers_mut().insert(header::LOCATION, location);
        Some(response)
    }

    /// Returns the complete, sorted result over the current data; `None` if it exceeds [`RETAINED_BYTES_MAX`]. Only a
    /// few are computed at a time, since each is held in memory.
    async fn complete_result(
        &self,
        request_key: String,
        spec: &QuerySpec,
        client: &str,
        format: RowFormat,
        may_reuse: bool,
    ) -> Result<Option<RetainedResult>, Failure> {
        if may_reuse && let Some(retained) = self.retained_if_current(&request_key, spec, client).await? {
            return Ok(Some(retained));
        }
        let _permit = self.range_query_permits.acquire().await;
        // Another range of the same read may have computed it meanwhile.
        if may_reuse && let Some(retained) = self.retained_if_current(&request_key, spec, client).await? {
            return Ok(Some(retained));
        }
        let id = self.service.submit(QuerySpec { fixed_order: true, ..spec.clone() }, client).await?.id;
        let mut result = EncodedResult::open(&self.service, id, format, BodyCoding::Identity).with_fixed_batches();
        let mut fragments = Vec::new();
        let mut bytes = 0;
        while let Some(fragment) = result.next().await.transpose()? {
            bytes += fragment.len();
            if bytes > RETAINED_BYTES_MAX {
                return Ok(None);
            }
            fragments.push(fragment);
        }
        let mut retained = RetainedResult::new(id, result.data_version, format, fragments.concat().into());
        retained.stale = result.rows.stale().map(str::to_owned);
        self.retained.insert(request_key, retained.clone());
        Ok(Some(retained))
    }

    /// Returns the cached result if no table has changed since it was computed.
    ///
    /// This node's own catalog may lag behind the Leader's, so the current data version is obtained by running `SELECT
    /// 1`.
    async fn retained_if_current(
        &self,
        request_key: &str,
        spec: &QuerySpec,
        client: &str,
    ) -> Result<Option<RetainedResult>, Failure> {
        let Some(mut retained) = self.retained.find(request_key) else { return Ok(None) };
        let probe = QuerySpec { kind: QueryKind::Sql("SELECT 1".to_owned()), ..spec.options_only() };
        let mut rows = ResultRowReader::open(&self.service, self.service.submit(probe, client).await?.id, None);
        loop {
            if let Some(footer) = rows.next().await?.footer {
                retained.stale = footer.stale;
                return Ok((footer.coverage.manifest_version == retained.data_version).then_some(retained));
            }
        }
    }

    /// Adds the headers that describe a result to `response`.
    fn with_headers(
        &self,
        mut response: Response,
        id: QueryId,
        format: RowFormat,
        stale: Option<String>,
        principal: &Principal,
    ) -> Response {
        let value = |text: String| HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(formats::media_type(format)));
        headers.insert(QUERY_ID_HEADER, value(id.to_string()));
        headers.extend(stale.map(|reason| (STALE_HEADER, value(reason))));
        // A proxy cannot detect data changes, so it must revalidate.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(header::VARY, HeaderValue::from_static("accept, accept-encoding"));
        // Even a complete result lacks the rows of unassigned days, and most formats cannot report that in the body.
        let unassigned = principal.restrict_days(self.service.unassigned_days());
        if !unassigned.is_empty() {
            let format_range = |days: &UnassignedDays| {
                let table = days.table.as_ref().map(|table| format!("{table} ")).unwrap_or_default();
                format!("{table}{}/{}", days.from, days.to)
            };
            let days = unassigned.iter().map(format_range).collect::<Vec<_>>().join(", ");
            headers.insert(UNASSIGNED_DAYS_HEADER, value(days));
        }
        response
    }
}

/// Reads the request body, which is a statement or a form.
pub(crate) async fn read_body(body: Body) -> Result<Vec<u8>, Failure> {
    read_body_up_to(&mut body.into_data_stream(), REQUEST_BYTES_MAX).await
}

/// Reads a JSON body. If it is invalid, the message starts with `problem`.
pub(crate) async fn read_json<T: DeserializeOwned>(body: Body, problem: &str) -> Result<T, Failure> {
    serde_json::from_slice(&read_body(body).await?)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("{problem}: {error}")))
}

pub(crate) async fn read_body_up_to(fragments: &mut BodyDataStream, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    while let Some(fragment) = fragments.next().await {
        let fragment = fragment.map_err(|error| body_failure(&error))?;
        if bytes.len() + fragment.len() > bytes_max {
            let message = format!("request body exceeds the limit of {bytes_max} bytes");
            return Err(Failure::new(Reason::RequestBytes, message));
        }
        bytes.extend_from_slice(&fragment);
    }
    Ok(bytes)
}

fn body_failure(error: &axum::Error) -> Failure {
    find_failure(error)
        .unwrap_or_else(|| Failure::new(Reason::Malformed, format!("cannot read the request body: {error}")))
}

const QUERY_ID_HEADER: header::HeaderName = header::HeaderName::from_static("overlay-query-id");
/// Gives the reason why the result may lack acknowledged writes.
const STALE_HEADER: header::HeaderName = header::HeaderName::from_static("overlay-stale");
/// Lists the days that exist in a dataset but cannot be assigned to any node.
const UNASSIGNED_DAYS_HEADER: header::HeaderName = header::HeaderName::from_static("overlay-unassigned-days");

/// Does the work that all routes share. It is one layer, because each layer clones those below it for every request.
async fn around_handler(State(frontend): Frontend, request: Request, next: Next) -> Response {
    frontend.retained.remove_expired();
    with_security_headers(next.run(request).await).await
}

/// Builds the JSON error response for a failure, with the matching status code.
fn error_response(failure: &Failure) -> Response {
    // A failure without a reason code comes from the connection to the Leader.
    let code = match (failure.reason, failure.kind) {
        (Some(reason), _) => reason.row().http,
        (None, FailureKind::Unavailable) => 503,
        (None, FailureKind::DeadlineExceeded) => 504,
        (None, _) => 500,
    };
    let status = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let error = json!({
        "reason": failure.reason_code(),
        "code": failure.kind.name(),
        "sqlstate": failure.sqlstate(),
        "message": failure.message,
        "node": failure.node,
        "route": failure.route,
        "dates": failure.dates,
        "retry_after_s": failure.retry_after.map(|after| after.as_secs_f64()),
    });
    let mut response = (status, json_response(&json!({ "error": error }))).into_response();
    if let Some(after) = failure.retry_after {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(whole_seconds(after)));
    }
    response
}

/// Rounds up, because `Retry-After` takes whole seconds and an early retry would be rejected again.
fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
