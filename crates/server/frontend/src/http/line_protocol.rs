//! Serves the write routes of InfluxDB 1, 2 and 3, and the checks that their clients make first.
//!
//! The status codes follow what clients do with them. Several treat any success but 204 as a failure. Telegraf discards
//! its batch after most 4xx codes, including 429, so every temporary failure is 503. Unknown parameters and
//! `Content-Type` are ignored, because clients send all kinds.

use axum::Router;
use axum::body::BodyDataStream;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::plural::plural;
use overlay_transport::REQUEST_BYTES_MAX;
use overlay_transport::credential::{DEVICE_TOKEN_DIGITS, TOKEN_PREFIX};
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{Refused, WriteDetails};
use serde_json::{Value, json};

use super::parameters::decode_pair;
use super::{json_response, read_body_up_to, whole_seconds, with_security_headers};
use crate::Lines;
use crate::lines::{BODY_BYTES_MAX, LineRequest};

const V3_PATH: &str = "/api/v3/write_lp";
/// The first version of InfluxDB that has both `/write` and `/api/v2/write`.
const INFLUXDB_VERSION: &str = "1.8.0-overlay";
/// The number of rejected lines that a message names. Clients log the message, but rarely the full list.
const LINES_IN_MESSAGE_MAX: usize = 5;
/// The number of hexadecimal digits in a token and in the cluster key.
const SECRET_DIGITS: usize = 64;

/// Builds a router that has only these routes.
pub fn routes(lines: Lines) -> Router {
    let router = handlers().into_iter().fold(Router::new(), |router, (path, handler)| router.route(path, handler));
    router.layer(middleware::map_response(with_headers)).with_state(lines)
}

pub(super) fn handlers() -> [(&'static str, MethodRouter<Lines>); 6] {
    [
        ("/write", post(write)),
        ("/api/v2/write", post(write)),
        (V3_PATH, post(write)),
        ("/query", get(query).post(query)),
        ("/ping", get(ping)),
        ("/health", get(health)),
    ]
}

async fn with_headers(mut response: Response) -> Response {
    response.headers_mut().insert("x-influxdb-version", HeaderValue::from_static(INFLUXDB_VERSION));
    with_security_headers(response).await
}

async fn ping(uri: Uri) -> Response {
    match parameter(uri.query().unwrap_or_default(), "verbose") {
        Ok(Some(value)) if value != "false" && value != "0" => json_response(&json!({ "version": INFLUXDB_VERSION })),
        _ => StatusCode::NO_CONTENT.into_response(),
    }
}

/// Passes while the process serves requests. A device that sees a failure may stop writing for minutes.
async fn health() -> Response {
    json_response(&json!({ "name": "overlay", "status": "pass", "checks": [], "version": INFLUXDB_VERSION }))
}

async fn write(State(lines): State<Lines>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    // The body counts towards the node's request buffers until this stream is dropped.
    let mut fragments = body.into_data_stream();
    let mut details = WriteDetails::default();
    let outcome = match receive(&head, &mut fragments).await {
        Ok(request) => lines.write(request, Principal::of(&head.extensions), &mut details).await,
        Err(failure) => Err(failure),
    };
    let (mut response, failure) = match outcome {
        Ok(rejected) if rejected.count == 0 => return StatusCode::NO_CONTENT.into_response(),
        Ok(rejected) => (partial_write_response(&rejected), first_rejection(&rejected)),
        Err(failure) => (error_response(&failure), failure),
    };
    response.extensions_mut().insert(Refused { failure, details });
    response
}

/// Describes a partial write without the numbers of its lines, so that its repetitions are recognized.
fn first_rejection(rejected: &RejectedLines) -> Failure {
    Failure::new(Reason::InvalidRows, rejected.listed.values().next().cloned().unwrap_or_default())
}

async fn receive(head: &Parts, fragments: &mut BodyDataStream) -> Result<LineRequest, Failure> {
    let precision = match parameter(head.uri.query().unwrap_or_default(), "precision")? {
        Some(name) => name.trim().parse::<Precision>().map_err(|reason| invalid_parameter("precision", reason))?,
        None if head.uri.path() == V3_PATH => Precision::Auto,
        None => Precision::NANOSECOND,
    };
    let coding = head.headers.get(header::CONTENT_ENCODING).map(|value| value.as_bytes().to_ascii_lowercase());
    let is_gzip = match coding.as_deref() {
        None | Some(b"" | b"identity") => false,
        Some(b"gzip" | b"x-gzip") => true,
        Some(_) => return Err(Failure::new(Reason::Malformed, "the Content-Encoding is not supported; use gzip")),
    };
    let body = read_body_up_to(fragments, BODY_BYTES_MAX).await?;
    Ok(LineRequest { body: body.into(), is_gzip, precision, source: source(&head.uri)? })
}

fn source(uri: &Uri) -> Result<Source, Failure> {
    let query = uri.query().unwrap_or_default();
    let database = stored_name(query, "db")?.or(stored_name(query, "bucket")?);
    Source::new(database.unwrap_or_default(), stored_name(query, "rp")?.unwrap_or_default())
        .map_err(|message| Failure::new(Reason::Malformed, message))
}

/// Returns a parameter whose value every reader of the table will see, unless it may contain a secret.
fn stored_name(query: &str, name: &str) -> Result<Option<String>, Failure> {
    let Some(value) = parameter(query, name)? else { return Ok(None) };
    if value.contains('=') {
        return Err(invalid_parameter(name, "it contains `=`; separate the parameters of the URL with `&`"));
    }
    let digits_min = if value.contains(TOKEN_PREFIX) { DEVICE_TOKEN_DIGITS } else { SECRET_DIGITS };
    if value.split(|character: char| !character.is_ascii_hexdigit()).any(|digits| digits.len() >= digits_min) {
        return Err(invalid_parameter(name, "it looks like a token or a key; send that as the password"));
    }
    Ok(Some(value))
}

async fn query(request: Request) -> Response {
    serve_query(request).await.unwrap_or_else(|failure| error_response(&failure))
}

/// Answers the statements with which clients prepare a database. They have no effect, because a database is only a tag.
async fn serve_query(request: Request) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    let body = read_body_up_to(&mut body.into_data_stream(), REQUEST_BYTES_MAX).await?;
    let form = format!("{}&{}", head.uri.query().unwrap_or_default(), String::from_utf8_lossy(&body));
    let statement = parameter(&form, "q")?.unwrap_or_default().to_ascii_uppercase();
    let words: Vec<&str> = statement.trim().trim_end_matches(';').split_whitespace().collect();
    let result = match words[..] {
        ["CREATE", "DATABASE", _, ..] if !words.iter().any(|word| word.contains(';')) => json!({ "statement_id": 0 }),
        ["SHOW", "DATABASES"] => {
            let name = parameter(&form, "db")?.unwrap_or_else(|| "overlay".to_owned());
            json!({ "statement_id": 0, "series": [{ "name": "databases", "columns": ["name"], "values": [[name]] }] })
        }
        _ => return Err(Failure::new(Reason::SqlRejected, "InfluxQL is not supported; send SQL to /api/v1/query")),
    };
    Ok(json_response(&json!({ "results": [result] })))
}

/// Returns the first value of a parameter that is not empty. The others are not decoded, so that no error quotes `p`.
fn parameter(form: &str, name: &str) -> Result<Option<String>, Failure> {
    let is_match = |pair: &&str| pair.split_once('=').is_some_and(|(key, value)| key == name && !value.is_empty());
    let Some(pair) = form.split('&').find(is_match) else { return Ok(None) };
    match decode_pair(pair) {
        Ok((_, value)) => Ok(Some(value)),
        Err(_) => Err(invalid_parameter(name, "it is not URL-encoded UTF-8; write %25 for `%`, and %20 for a space")),
    }
}

/// Omits the value, because the failure is recorded, and in a malformed URL the value may run on into the password.
fn invalid_parameter(name: &str, reason: &str) -> Failure {
    Failure::new(Reason::InvalidQuery, format!("the parameter {name} is invalid: {reason}"))
}

fn partial_write_response(rejected: &RejectedLines) -> Response {
    let first = rejected.listed.iter().take(LINES_IN_MESSAGE_MAX);
    let reasons: Vec<String> = first.map(|(line, reason)| format!("line {line}: {reason}")).collect();
    // Telegraf looks for the first two words.
    let message = format!("partial write: rejected {}\n{}", plural(rejected.count, "line"), reasons.join("\n"));
    let mut body = error_body(&Failure::new(Reason::InvalidRows, message), StatusCode::BAD_REQUEST);
    let entry = |(line, reason): (&u32, &String)| json!({ "line_number": line, "error_message": reason });
    body["lines_rejected"] = rejected.count.into();
    body["data"] = rejected.listed.iter().map(entry).collect();
    (StatusCode::BAD_REQUEST, json_response(&body)).into_response()
}

/// Builds the response for a failure: 4xx if the request must be changed, and otherwise 503 with `Retry-After`.
pub(crate) fn error_response(failure: &Failure) -> Response {
    use FailureKind::{FailedPrecondition, InvalidArgument, PermissionDenied, Unauthenticated};
    let is_permanent =
        matches!(failure.kind, InvalidArgument | Unauthenticated | PermissionDenied | FailedPrecondition);
    let permanent_status = failure.reason.filter(|_| is_permanent).map(|reason| reason.row().http);
    if let Some(status) = permanent_status.and_then(|code| StatusCode::from_u16(code).ok()) {
        return (status, json_response(&error_body(failure, status))).into_response();
    }
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let retry_after = HeaderValue::from(failure.retry_after.map_or(1, whole_seconds).max(1));
    (status, [(header::RETRY_AFTER, retry_after)], json_response(&error_body(failure, status))).into_response()
}

/// Clients of InfluxDB 1 and 3 read `error`, and those of InfluxDB 2 read `code` and `message`.
fn error_body(failure: &Failure, status: StatusCode) -> Value {
    let code = match status {
        StatusCode::UNAUTHORIZED => "unauthorized",
        StatusCode::FORBIDDEN => "forbidden",
        StatusCode::PAYLOAD_TOO_LARGE => "request too large",
        StatusCode::SERVICE_UNAVAILABLE => "unavailable",
        _ => "invalid",
    };
    json!({ "error": failure.message, "code": code, "message": failure.message, "reason": failure.reason_code() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_neither_a_source_nor_quoted() {
        let token = format!("db=ovl_{}", "a1".repeat(32));
        for query in ["db=air?u=x;p=a1a1", "bucket=air%3Fp%3Da1a1", "rp=dailyp=a1a1", "db=a1a1%", token.as_str()] {
            let uri: Uri = format!("/write?{query}").parse().unwrap();
            assert!(!source(&uri).unwrap_err().message.contains("a1a1"), "{query}");
        }
        assert!(source(&Uri::from_static("/write?db=Home+Assistant%2Fdaily&u=x&p=a1a1%")).is_ok());
    }

    #[test]
    fn temporary_failures_are_503_with_retry_after() {
        for reason in [Reason::RequestBufferFull, Reason::RequestTime, Reason::NoMajority, Reason::Storage] {
            let response = error_response(&Failure::new(reason, ""));
            assert_eq!(response.status(), 503, "{reason:?}");
            assert_eq!(response.headers()[header::RETRY_AFTER], "1");
        }
    }
}
