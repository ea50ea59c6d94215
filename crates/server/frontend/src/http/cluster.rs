//! Serves the routes that observe and operate the cluster. The access policy decides which of them need an operator.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use futures::stream;
use overlay_cluster::routing::forwarding;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::snapshot::Strategies;
use overlay_core::{NodeId, Team};
use overlay_scheduler::{chunking, fairness};
use overlay_transport::principal::Principal;
use serde_json::json;

use super::parameters::{decode_pair, parse_value};
use super::{HttpFrontend, error_response, json_response, last_segment, read_body};
use crate::operator::{Fault, Load};
use crate::upload::invalid_option;

/// The maximum number of concurrent event streams.
pub const EVENT_STREAMS_MAX: usize = 256;
/// The time between two events of a stream.
const EVENT_INTERVAL: Duration = Duration::from_millis(500);
/// The limits of a load: its total queries per second, and its duration.
const LOAD_RATE_MAX: f64 = 500.0;
const LOAD_SECONDS_MAX: u64 = 300;

pub(crate) type Frontend = State<Arc<HttpFrontend>>;
pub(crate) type Outcome = Result<Response, HttpError>;

/// A failure as the response of a handler.
pub(crate) struct HttpError(Failure);

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> HttpError {
        HttpError(failure)
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        error_response(&self.0)
    }
}

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 11] {
    [
        ("/api/v1/snapshot", get(snapshot)),
        ("/api/v1/events", get(events)),
        ("/api/v1/queries/{name}", get(describe_query)),
        ("/api/v1/strategies", get(strategies)),
        ("/api/v1/session", get(session)),
        ("/api/v1/logs/{name}", get(log)),
        ("/api/v1/writes", get(writes)),
        ("/api/v1/cancel/{name}", post(cancel)),
        ("/api/v1/control", post(control)),
        ("/api/v1/faults", post(inject_fault)),
        ("/api/v1/load", post(generate_load)),
    ]
}

/// Reports the role of a caller that may change something. The access policy has rejected all others.
async fn session(request: Request) -> Response {
    let role = Principal::of(request.extensions()).role().to_string();
    (StatusCode::NO_CONTENT, [("overlay-role", role)]).into_response()
}

async fn snapshot(State(frontend): Frontend) -> Outcome {
    Ok(json_response(&*frontend.service.snapshot().await?))
}

/// Streams snapshots as server-sent events until the node shuts down. A slow client receives fewer of them.
async fn events(State(frontend): Frontend, request: Request) -> Outcome {
    let principal = Principal::of(request.extensions()).clone();
    let access =
        [("overlay-role", principal.role().to_string()), ("overlay-restricted", principal.is_restricted().to_string())];
    let permit = Arc::clone(&frontend.event_streams).try_acquire_owned().map_err(|_| {
        let message = format!("the limit of {EVENT_STREAMS_MAX} event streams is reached; connect to another node");
        Failure::new(Reason::TooManyEventStreams, message)
    })?;
    let start = (frontend, principal, permit, Duration::ZERO);
    let events = stream::unfold(start, |(frontend, principal, permit, delay)| async move {
        tokio::time::sleep(delay).await;
        let snapshot = principal.restrict_snapshot(frontend.service.snapshot().await.ok()?);
        let snapshot = serde_json::to_string(&*snapshot).ok()?;
        Some((Ok::<_, Infallible>(format!("data: {snapshot}\n\n")), (frontend, principal, permit, EVENT_INTERVAL)))
    });
    // The last header stops nginx from buffering the stream.
    let headers = [("content-type", "text/event-stream"), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
    Ok((headers, access, Body::from_stream(events)).into_response())
}

async fn describe_query(State(frontend): Frontend, uri: Uri) -> Outcome {
    Ok(json_response(&frontend.service.describe_query(last_segment(&uri)).await?))
}

async fn cancel(State(frontend): Frontend, uri: Uri) -> Outcome {
    frontend.service.kill_query(last_segment(&uri)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn log(State(frontend): Frontend, uri: Uri) -> Outcome {
    let lines = frontend.operator.log(&NodeId::from(last_segment(&uri))).await?;
    Ok(json_response(&json!({ "lines": lines })))
}

async fn writes(State(frontend): Frontend) -> Response {
    json_response(&frontend.service.write_report(false).await)
}

async fn strategies() -> Response {
    let describe = |name: &str, help: &str| json!({ "name": name, "help": help });
    json_response(&Strategies::<Vec<_>> {
        forwarding: forwarding::STRATEGIES.iter().map(|strategy| describe(strategy.name, strategy.help)).collect(),
        chunking: chunking::STRATEGIES.iter().map(|strategy| describe(strategy.name, strategy.help)).collect(),
        fairness: fairness::STRATEGIES.iter().map(|strategy| describe(strategy.name, strategy.help)).collect(),
    })
}

async fn control(State(frontend): Frontend, uri: Uri) -> Outcome {
    let mut query = QueryString::parse(&uri)?;
    let [forwarding, chunking, fairness] = ["forwarding", "chunking", "fairness"].map(|name| query.0.remove(name));
    query.finish()?;
    Ok(json_response(&frontend.service.control(Strategies { forwarding, chunking, fairness }).await?))
}

async fn inject_fault(State(frontend): Frontend, uri: Uri) -> Outcome {
    let mut query = QueryString::parse(&uri)?;
    let node = |query: &mut QueryString| query.take("node").map(|id| NodeId::from(id.as_str()));
    let fault = match query.take("action")?.as_str() {
        "kill" => Fault::Kill(node(&mut query)?),
        "pause" => Fault::Pause(node(&mut query)?),
        "resume" => Fault::Resume(node(&mut query)?),
        "restart" => Fault::Restart(node(&mut query)?),
        "slow" => Fault::Slow { node: node(&mut query)?, delay_ms: parse_value("delay_ms", &query.take("delay_ms")?)? },
        "cut" => Fault::Cut(query.take("link")?),
        "heal" => Fault::Heal,
        other => Err(invalid_option("action", other, &"expected kill, pause, resume, restart, slow, cut or heal"))?,
    };
    query.finish()?;
    Ok(json_response(&json!({ "message": frontend.operator.inject(fault).await? })))
}

async fn generate_load(State(frontend): Frontend, request: Request) -> Outcome {
    let mut query = QueryString::parse(request.uri())?;
    let rates = parse_rates(&query.take("rates")?)?;
    let duration = query.take("duration_s")?;
    query.finish()?;
    let duration_s = duration.parse().ok().filter(|seconds| (1..=LOAD_SECONDS_MAX).contains(seconds));
    let duration_s = duration_s
        .ok_or_else(|| invalid_option("duration_s", &duration, &format!("expected 1 to {LOAD_SECONDS_MAX} seconds")))?;
    let sql = String::from_utf8(read_body(request.into_body()).await?).ok().filter(|sql| !sql.is_empty());
    let sql = sql.ok_or_else(|| Failure::new(Reason::InvalidQuery, "the body must be a SQL statement in UTF-8"))?;
    let report = frontend.operator.generate_load(Load { sql, rates, duration_s }).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], report).into_response())
}

/// Parses a list such as `green:10,pink:100`, and omits the teams whose rate is 0.
fn parse_rates(text: &str) -> Result<Vec<(Team, f64)>, Failure> {
    let parse = |item: &str| {
        let (team, rate) = item.split_once(':')?;
        Some((Team::from(team), rate.parse().ok().filter(|rate| *rate >= 0.0)?))
    };
    let mut rates: Vec<(Team, f64)> = text.split(',').map(parse).collect::<Option<_>>().unwrap_or_default();
    rates.retain(|(_, rate)| *rate > 0.0);
    if rates.is_empty() || rates.iter().map(|(_, rate)| rate).sum::<f64>() > LOAD_RATE_MAX {
        let expected =
            format!("expected TEAM:RATE,… with a total above 0 and up to {LOAD_RATE_MAX} queries per second");
        return Err(invalid_option("rates", text, &expected));
    }
    Ok(rates)
}

/// The parameters of a request that have not been used yet.
pub(crate) struct QueryString(BTreeMap<String, String>);

impl QueryString {
    pub(crate) fn parse(uri: &Uri) -> Result<QueryString, Failure> {
        let mut parameters = BTreeMap::new();
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = decode_pair(pair)?;
            if value.is_empty() || parameters.contains_key(&name) {
                return Err(invalid_option(&name, &value, &"specify the parameter once, with a value"));
            }
            parameters.insert(name, value);
        }
        Ok(QueryString(parameters))
    }

    pub(crate) fn take(&mut self, name: &str) -> Result<String, Failure> {
        self.0
            .remove(name)
            .ok_or_else(|| Failure::new(Reason::InvalidQuery, format!("the parameter {name} is missing")))
    }

    /// Returns the remaining parameters as an object of strings.
    pub(crate) fn into_json(self) -> serde_json::Value {
        json!(self.0)
    }

    /// Fails if a parameter was not used.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.0.pop_first().map_or(Ok(()), |(name, value)| Err(invalid_option(&name, &value, &"unexpected parameter")))
    }
}
