//! Queries over HTTP, on the port that speaks gRPC: `GET` or `POST /api/v1/query`, `/api/v1/status`, `/metrics`,
//! `/healthz`, `/readyz`.
//!
//! An answer begins only when its first rows are there, so that what goes wrong until then has its status code. What
//! goes wrong later breaks the body off: its last chunk never comes, and every client takes that for an error. Nothing
//! short looks whole.

mod byte_ranges;
mod compression;
mod formats;
mod parameters;
mod retained_results;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::compute::BatchCoalescer;
use arrow::error::ArrowError;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_core::api::failure::Failure;
use overlay_core::api::prometheus::{self, ScrapeFormat};
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_core::api::response::{Footer, LeftOutDays};
use overlay_transport::REQUEST_BYTES_MAX;
use overlay_transport::connector::Caller;
use overlay_transport::grpc_status::failure_behind;
use serde_json::json;
use tokio::sync::Semaphore;

use super::Service;
use super::result_rows::{AnswerPart, AnswerRows, broken, one_ahead};
use byte_ranges::{ByteSelection, RangeReaders, ReaderKey, has_if_match, inexact};
use compression::BodyCoding;
use formats::{AnswerFormat, RowEncoder};
use parameters::Parameters;
use retained_results::{KEPT_BYTES_MAX, KeptAnswers, WholeAnswer};

const QUERY: &str = "/api/v1/query";

/// All of this for programs.
const OPENAPI: &str = include_str!("openapi.json");

/// Of an answer that is read in parts.
const SLICE_ROWS: usize = 16_384;

/// Answers that are read in parts and are computed at the same time.
const COLLECTING_MAX: usize = 2;

/// What all requests share.
struct HttpFront {
    service: Service,
    kept: KeptAnswers,
    readers: RangeReaders,
    collecting: Semaphore,
}

/// Builds the router.
pub fn routes(service: Service) -> Router {
    let front = Arc::new(HttpFront {
        service,
        kept: KeptAnswers::default(),
        readers: RangeReaders::default(),
        collecting: Semaphore::new(COLLECTING_MAX),
    });
    let router = handlers().fold(Router::new(), |router, (path, handler)| router.route(&path, handler));
    router.layer(middleware::from_fn_with_state(Arc::clone(&front), expire_results)).with_state(front)
}

/// Lists the paths of all routes. Each needs a row in [`overlay_transport::access_policy`].
pub fn paths() -> impl Iterator<Item = String> {
    handlers().map(|(path, _)| path)
}

fn handlers() -> impl Iterator<Item = (String, MethodRouter<Arc<HttpFront>>)> {
    let fixed = [
        (QUERY, get(query).post(query)),
        ("/api/v1/openapi.json", get(|| async { ([(header::CONTENT_TYPE, "application/json")], OPENAPI) })),
        ("/api/v1/status", get(status)),
        ("/metrics", get(metrics)),
        ("/healthz", get(|| async { "ok\n" })),
        ("/readyz", get(ready)),
    ];
    // Some programs go by the end of a name.
    let named = AnswerFormat::names().map(|name| (format!("{QUERY}.{name}"), get(query).post(query)));
    fixed.into_iter().map(|(path, handler)| (path.to_owned(), handler)).chain(named)
}

/// Only ready is ready: what a balancer may send queries to.
async fn ready(State(front): State<Arc<HttpFront>>) -> (StatusCode, String) {
    let state = front.service.node_status().state;
    let code = if state == "ready" { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, state + "\n")
}

async fn status(State(front): State<Arc<HttpFront>>) -> Response {
    as_json(&front.service.node_status())
}

async fn metrics(State(front): State<Arc<HttpFront>>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let format = ScrapeFormat::accepted(accept.unwrap_or_default());
    let text = prometheus::exposition(&[front.service.metrics()], format);
    ([(header::CONTENT_TYPE, format.media_type())], text).into_response()
}

fn as_json(value: &impl serde::Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(error) => refused(&Failure::new(Reason::Encoding, error.to_string())),
    }
}

async fn query(State(front): State<Arc<HttpFront>>, request: Request) -> Response {
    let asked = request.uri().clone();
    let answered = answer(&front, request).await;
    answered.unwrap_or_else(|failure| front.sent_on(&failure, &asked).unwrap_or_else(|| refused(&failure)))
}

async fn answer(front: &HttpFront, request: Request) -> Result<Response, Failure> {
    if request.version() < Version::HTTP_11 {
        let message = "HTTP/1.0 cannot tell an answer that breaks off from a whole one: use HTTP/1.1";
        return Err(Failure::new(Reason::Malformed, message));
    }
    let (head, body) = request.into_parts();
    let body = whole(body).await?;
    let asked = head.uri.query().unwrap_or_default();
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let parameters = Parameters::read(asked, text(header::CONTENT_TYPE), &body)?;
    let named: Option<AnswerFormat> = head.uri.path().rsplit_once('.').and_then(|(_, name)| name.parse().ok());
    if parameters.format.zip(named).is_some_and(|(given, named)| given != named) {
        let message = format!("the format parameter contradicts the path {}; remove one of them", head.uri.path());
        return Err(Failure::new(Reason::Query, message));
    }
    let format = parameters.format.or(named).unwrap_or_else(|| AnswerFormat::accepted(text(header::ACCEPT)));
    if parameters.spec.allow_partial && format != AnswerFormat::JsonLines {
        let message = "allow_partial needs format=jsonl, whose last line names what is missing";
        return Err(Failure::new(Reason::Query, message));
    }
    let caller = head.extensions.get::<Caller>().and_then(|caller| caller.host);
    let client = parameters.client.or(caller.map(|host| host.to_string())).unwrap_or_default();
    let wanted = ByteSelection::of(&head)?;
    let question = format!("{} {asked} {}", format.media_type(), String::from_utf8_lossy(&body));
    let reader = ReaderKey::new(caller, &head.headers, &question);
    // A GET that follows a HEAD must have the length and ETag that the HEAD announced.
    let is_file = wanted != ByteSelection::All || has_if_match(&head.headers) || front.readers.is_active(reader);
    if is_file && !parameters.spec.allow_partial {
        let opens = front.readers.opens(reader, wanted, &head.headers);
        // A new read runs the query again, because its result may also depend on the time.
        let may_reuse = wanted.is_range() && !opens;
        if let Some(file) = front.file(question, &parameters.spec, &client, format, may_reuse).await? {
            if opens {
                front.readers.open(reader, wanted, &file.layout);
            }
            front.readers.check(reader, wanted, &head.headers, &file.layout)?;
            return Ok(front.described(file.part(wanted, &head.headers)?, file.id, format));
        }
    }
    if wanted.is_range() || has_if_match(&head.headers) {
        return Err(inexact(&format!(
            "Range and If-Match need a result of at most {} MiB, without allow_partial; download it with a plain GET",
            KEPT_BYTES_MAX >> 20
        )));
    }
    front.readers.close(reader);
    if wanted == ByteSelection::Length {
        // An empty body would say 0, and who asks before reading would take it for an empty answer.
        let body = Body::from_stream(stream::empty::<Result<Bytes, Failure>>());
        return Ok(([(header::CONTENT_TYPE, format.media_type())], body).into_response());
    }
    let coding = BodyCoding::accepted(text(header::ACCEPT_ENCODING).unwrap_or_default(), format);
    let id = front.service.submit(parameters.spec, &client).await?.id;
    let mut answer = EncodedAnswer::open(&front.service, id, format, coding);
    // What can go wrong with the rows' types goes wrong with the first of them.
    let first = answer.next().await;
    let first = first.transpose()?;
    let rest = stream::unfold(Some(answer), |answer| async move {
        let mut answer = answer?;
        let next = answer.next().await?;
        let goes_on = next.is_ok();
        Some((next, goes_on.then_some(answer)))
    });
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(one_ahead(rest.boxed())));
    let mut response = front.described(body.into_response(), id, format);
    if let Some(name) = coding.name() {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static(name));
    }
    response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("none"));
    Ok(response)
}

impl HttpFront {
    /// Where to ask instead, if this node does not lead and knows who does.
    fn sent_on(&self, failure: &Failure, asked: &Uri) -> Option<Response> {
        if failure.reason != Some(Reason::NotTheLeader) {
            return None;
        }
        let status = self.service.node_status();
        let leader = status.members.iter().find(|member| member.process_id == status.leader)?;
        // Without a port the address is not known.
        let (_, port) = leader.address.rsplit_once(':')?;
        let place = format!("http://{}{}", leader.address, asked.path_and_query()?);
        let location = HeaderValue::try_from(place).ok().filter(|_| port.parse::<u16>().is_ok())?;
        let mut response = refused(failure);
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        response.headers_mut().insert(header::LOCATION, location);
        Some(response)
    }

    /// Returns the complete, sorted result over the current data; `None` if it exceeds [`KEPT_BYTES_MAX`]. Only a few
    /// are computed at a time, since each is held in memory.
    async fn file(
        &self,
        question: String,
        spec: &QuerySpec,
        client: &str,
        format: AnswerFormat,
        may_reuse: bool,
    ) -> Result<Option<WholeAnswer>, Failure> {
        if may_reuse && let Some(kept) = self.kept_if_current(&question, spec, client).await? {
            return Ok(Some(kept));
        }
        let _one_of_few = self.collecting.acquire().await;
        // Another range of the same read may have computed it meanwhile.
        if may_reuse && let Some(kept) = self.kept_if_current(&question, spec, client).await? {
            return Ok(Some(kept));
        }
        let id = self.service.submit(QuerySpec { fixed_order: true, ..spec.clone() }, client).await?.id;
        let mut answer = EncodedAnswer::open(&self.service, id, format, BodyCoding::Identity).in_equal_slices();
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while let Some(piece) = answer.next().await.transpose()? {
            bytes += piece.len();
            if bytes > KEPT_BYTES_MAX {
                return Ok(None);
            }
            pieces.push(piece);
        }
        let whole = WholeAnswer::new(id, answer.data_version, format, pieces.concat().into());
        self.kept.keep(question, whole.clone());
        Ok(Some(whole))
    }

    /// Returns the cached result if no table has changed since it was computed.
    ///
    /// The current version comes from a trivial query, so it is exactly as fresh as a query's: this node's own catalog
    /// may lag behind the Leader's.
    async fn kept_if_current(
        &self,
        question: &str,
        spec: &QuerySpec,
        client: &str,
    ) -> Result<Option<WholeAnswer>, Failure> {
        let Some(kept) = self.kept.find(question) else { return Ok(None) };
        let probe = QuerySpec { ask: Ask::Sql("SELECT 1".to_owned()), ..spec.without_ask() };
        let mut rows = AnswerRows::open(&self.service, self.service.submit(probe, client).await?.id, None);
        loop {
            if let Some(footer) = rows.next().await?.footer {
                return Ok((footer.coverage.manifest_version == kept.data_version).then_some(kept));
            }
        }
    }

    /// The answer with what its headers say of it.
    fn described(&self, mut answer: Response, id: QueryId, format: AnswerFormat) -> Response {
        let value = |text: String| HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""));
        let headers = answer.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(format.media_type()));
        headers.insert(UID, value(id.to_string()));
        // A proxy cannot know when the data changes.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(header::VARY, HeaderValue::from_static("accept, accept-encoding"));
        // Complete answers do not have these rows, and most formats have no other place to say so.
        let left_out = self.service.left_out();
        if !left_out.is_empty() {
            let named = |days: &LeftOutDays| {
                let table = days.table.as_ref().map(|table| format!("{table} ")).unwrap_or_default();
                format!("{table}{}-{}", days.from, days.to)
            };
            let days = left_out.iter().map(named).collect::<Vec<_>>().join(", ");
            headers.insert(LEFT_OUT, value(days));
        }
        answer
    }
}

/// The body of a request, which is a statement or a form.
async fn whole(body: Body) -> Result<Vec<u8>, Failure> {
    let mut pieces = body.into_data_stream();
    let mut whole = Vec::new();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| {
            failure_behind(&error).unwrap_or_else(|| Failure::new(Reason::Malformed, format!("the body: {error}")))
        })?;
        if whole.len() + piece.len() > REQUEST_BYTES_MAX {
            let message = format!("the body has more than {REQUEST_BYTES_MAX} bytes");
            return Err(Failure::new(Reason::RequestBytes, message));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole)
}

const UID: header::HeaderName = header::HeaderName::from_static("overlay-query-id");
/// Days that the data set has and no node can be given.
const LEFT_OUT: header::HeaderName = header::HeaderName::from_static("overlay-days-left-out");

async fn expire_results(State(front): State<Arc<HttpFront>>, request: Request, next: Next) -> Response {
    front.kept.forget_old();
    next.run(request).await
}

/// The rows of an answer in their format, as they come.
struct EncodedAnswer {
    format: AnswerFormat,
    coding: BodyCoding,
    rows: AnswerRows,
    /// Until the first message says which columns there are.
    encoder: Option<RowEncoder>,
    /// Where the same rows are to be the same bytes: what they are written in goes by their number alone.
    is_in_slices: bool,
    slices: Option<BatchCoalescer>,
    /// Rows that are not written yet.
    batches: VecDeque<RecordBatch>,
    footer: Option<Footer>,
    /// From the footer, once the last rows have arrived.
    data_version: String,
    is_whole: bool,
}

impl EncodedAnswer {
    fn open(service: &Service, id: QueryId, format: AnswerFormat, coding: BodyCoding) -> EncodedAnswer {
        EncodedAnswer {
            format,
            coding,
            rows: AnswerRows::open(service, id, None),
            encoder: None,
            is_in_slices: false,
            slices: None,
            batches: VecDeque::new(),
            footer: None,
            data_version: String::new(),
            is_whole: false,
        }
    }

    /// The same rows in the same order are then the same bytes, however they come.
    fn in_equal_slices(self) -> EncodedAnswer {
        EncodedAnswer { is_in_slices: true, ..self }
    }

    /// The next bytes; `None` after the last. After an error there is nothing more.
    async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        while !self.is_whole {
            match self.step().await {
                // Rows may wait in the encoder for more.
                Ok(bytes) if bytes.is_empty() => {}
                other => return Some(other),
            }
        }
        None
    }

    /// Writes rows that are here, or takes the next message; ends with the footer, and only with it.
    async fn step(&mut self) -> Result<Bytes, Failure> {
        if let Some(encoder) = self.encoder.take_if(|_| !self.batches.is_empty()) {
            let mut batches = std::mem::take(&mut self.batches);
            let (bytes, rest) = self
                .write(encoder, move |encoder| {
                    encoder.write_some(&mut batches)?;
                    Ok(batches)
                })
                .await?;
            self.batches = rest;
            return Ok(bytes);
        }
        if let Some(footer) = self.footer.take()
            && let Some(encoder) = self.encoder.take()
        {
            self.data_version.clone_from(&footer.coverage.manifest_version);
            let (end, ()) = self.write(encoder, move |encoder| encoder.finish(&footer)).await?;
            self.is_whole = true;
            return Ok(end);
        }
        let AnswerPart { rows, footer, .. } = self.rows.next().await?;
        if self.encoder.is_none() {
            self.encoder = Some(RowEncoder::new(self.format, self.coding, rows.schema_ref())?);
        }
        self.batches = match self.is_in_slices {
            true => self.sliced(rows, footer.is_some()).await?,
            false => [rows].into(),
        };
        self.footer = footer;
        Ok(Bytes::new())
    }

    /// The rows in batches of one length, but for the last; what does not fill one waits for more.
    async fn sliced(&mut self, rows: RecordBatch, are_last: bool) -> Result<VecDeque<RecordBatch>, Failure> {
        let slices = self.slices.take();
        let cut = move || {
            let mut slices = slices.unwrap_or_else(|| BatchCoalescer::new(rows.schema(), SLICE_ROWS));
            slices.push_batch(rows)?;
            if are_last {
                slices.finish_buffered_batch()?;
            }
            let ready: VecDeque<RecordBatch> = std::iter::from_fn(|| slices.next_completed_batch()).collect();
            Ok::<_, ArrowError>((slices, ready))
        };
        let cut = self.rows.in_turn(cut).await?;
        let (slices, ready) = cut.map_err(|error| broken(&error))?;
        self.slices = Some(slices);
        Ok(ready)
    }

    async fn write<T: Send + 'static>(
        &mut self,
        mut encoder: RowEncoder,
        write: impl FnOnce(&mut RowEncoder) -> Result<T, Failure> + Send + 'static,
    ) -> Result<(Bytes, T), Failure> {
        let written = self.rows.in_turn(move || {
            let left = write(&mut encoder)?;
            let bytes = encoder.take()?;
            Ok::<_, Failure>((encoder, bytes, left))
        });
        let (encoder, bytes, left) = written.await??;
        self.encoder = Some(encoder);
        self.rows.bill_sent(bytes.len());
        Ok((bytes, left))
    }
}

/// The failure with its status code, for people and programs.
pub(super) fn refused(failure: &Failure) -> Response {
    // Without a reason it is a connection to the Leader that failed.
    let code = failure.reason.map_or_else(
        || match failure.kind {
            FailureKind::Unavailable => 503,
            FailureKind::DeadlineExceeded => 504,
            _ => 500,
        },
        |reason| reason.row().http,
    );
    let status = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let error = json!({
        "reason": failure.word(),
        "code": failure.kind.name(),
        "message": failure.message,
        "node": failure.node,
        "route": failure.route,
        "dates": failure.dates,
        "retry_after_s": failure.retry_after.map(|after| after.as_secs_f64()),
    });
    let mut response = (status, as_json(&json!({ "error": error }))).into_response();
    if let Some(after) = failure.retry_after {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(whole_seconds(after)));
    }
    response
}

/// The header knows no parts of a second, and who comes early is refused again.
fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
