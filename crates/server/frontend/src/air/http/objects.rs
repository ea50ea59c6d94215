//! Serves the routes of alerts and of public pages.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::stream;
use overlay_config::tile_origin;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::principal::Principal;
use serde_json::json;

use crate::air::public::{CachedBody, Period, not_published};
use crate::http::basemap::TileOrigin;
use crate::http::cluster::{Frontend, Outcome};
use crate::http::compression::accepts_gzip;
use crate::http::{HttpFrontend, console, json_response, last_segment, read_json};

/// The bytes that are decompressed at a time for a client that does not accept gzip.
const PIECE_BYTES: u64 = 64 << 10;

type Decoder = GzDecoder<Cursor<Bytes>>;

/// The sources of the directive `frame-ancestors`, on a response that other sites may embed.
#[derive(Clone)]
pub(crate) struct FrameAncestors(pub String);

pub(crate) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 7] {
    [
        ("/api/v1/alerts", get(list_alerts)),
        ("/api/v1/alerts/{name}", post(change_alert).delete(change_alert)),
        ("/api/v1/pause-alert/{name}", post(pause_alert).delete(pause_alert)),
        ("/public/{name}", get(page)),
        ("/api/v1/public", get(list_pages)),
        ("/api/v1/public/{name}", get(data)),
        ("/api/v1/public/{name}/hourly.csv", get(hourly_csv)),
    ]
}

async fn list_alerts(State(frontend): Frontend, head: Parts) -> Outcome {
    forward(&frontend, head, ObjectRequest::List).await
}

async fn change_alert(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let name = last_segment(&head.uri).to_owned();
    if head.method == Method::DELETE {
        return forward(&frontend, head, ObjectRequest::RemoveAlert { name }).await;
    }
    let alert = read_json(body, "the body is not a valid alert").await?;
    forward(&frontend, head, ObjectRequest::AddAlert { name, alert }).await
}

async fn pause_alert(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let name = last_segment(&head.uri).to_owned();
    let mut pause = None;
    if head.method != Method::DELETE {
        pause = Some(read_json(body, "the body is not a valid pause").await?);
    }
    forward(&frontend, head, ObjectRequest::PauseAlert { name, pause }).await
}

pub(crate) async fn test_alert(State(frontend): Frontend, head: Parts) -> Outcome {
    let request = ObjectRequest::TestAlert { name: last_segment(&head.uri).to_owned() };
    Ok(json_response(&frontend.forward(&head, request).await?.test))
}

/// Sends a request to the Leader, and responds with all alerts.
async fn forward(frontend: &HttpFrontend, head: Parts, request: ObjectRequest) -> Outcome {
    let objects = frontend.forward(&head, request).await?;
    Ok(json_response(&objects.restricted_for(Principal::of(&head.extensions)).alerts))
}

async fn page(State(frontend): Frontend, request: Request) -> Response {
    let Some(publication) = frontend.public.publication(last_segment(request.uri())) else {
        return (StatusCode::NOT_FOUND, not_published().message + "\n").into_response();
    };
    let mut response = console::public_page(frontend.console, &publication.title);
    if !publication.embedders.is_empty() {
        response.extensions_mut().insert(FrameAncestors(publication.embedders.join(" ")));
    }
    if let Some(origin) = publication.map.and_then(|map| tile_origin(&map.tile_url)) {
        response.extensions_mut().insert(TileOrigin(origin));
        // OpenStreetMap's tile usage policy requires a `Referer`. This one names the node, but not the page.
        response
            .headers_mut()
            .insert(header::REFERRER_POLICY, HeaderValue::from_static("strict-origin-when-cross-origin"));
    }
    response
}

/// Lists the table and the title of each page. The other settings include a secret.
async fn list_pages(State(frontend): Frontend) -> Response {
    let publications = frontend.public.publications();
    let pages: Vec<_> = publications.iter().map(|page| json!({ "table": page.table, "title": page.title })).collect();
    json_response(&pages)
}

async fn data(State(frontend): Frontend, uri: Uri, headers: HeaderMap) -> Outcome {
    let mut site = None;
    let mut period = Period::Week;
    for pair in uri.query().unwrap_or_default().split('&') {
        match pair.split_once('=') {
            Some(("site", id)) => site = Some(id),
            Some(("period", "week")) => period = Period::Week,
            Some(("period", "month")) => period = Period::Month,
            Some(("period", other)) => {
                Err(Failure::new(Reason::InvalidQuery, format!("period must be week or month, not {other:?}")))?;
            }
            _ => {}
        }
    }
    let body = match site {
        Some(site) => frontend.public.history(last_segment(&uri), site, period).await?,
        None => frontend.public.sites(last_segment(&uri)).await?,
    };
    Ok(cached_response(body, "application/json", &headers))
}

async fn hourly_csv(State(frontend): Frontend, uri: Uri, headers: HeaderMap) -> Outcome {
    let table = uri.path().rsplit('/').nth(1).unwrap_or_default();
    let body = frontend.public.hourly_csv(table).await?;
    let disposition = [(header::CONTENT_DISPOSITION, format!("attachment; filename=\"{table}-hourly.csv\""))];
    Ok((disposition, cached_response(body, "text/csv; charset=utf-8", &headers)).into_response())
}

/// Responds with `body` in a coding that the request accepts, or without it if the client has it.
fn cached_response(body: CachedBody, media_type: &str, request: &HeaderMap) -> Response {
    let request_header = |name| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // The tag is weak because it covers both codings.
    let etag = format!("W/\"{:016x}\"", body.digest);
    let common = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "public, max-age=1"),
        (header::VARY, "accept-encoding"),
        (header::ETAG, etag.as_str()),
    ];
    if request_header(header::IF_NONE_MATCH) == etag {
        (StatusCode::NOT_MODIFIED, common).into_response()
    } else if accepts_gzip(request_header(header::ACCEPT_ENCODING)) {
        (common, [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))], body.gzip).into_response()
    } else if let Some(plain) = body.plain {
        (common, plain).into_response()
    } else {
        let pieces = stream::try_unfold(GzDecoder::new(Cursor::new(body.gzip)), next_piece);
        (common, Body::from_stream(pieces)).into_response()
    }
}

/// Decompresses up to [`PIECE_BYTES`] on a thread for blocking calls. Returns `None` at the end.
async fn next_piece(mut decoder: Decoder) -> io::Result<Option<(Vec<u8>, Decoder)>> {
    let read = move || -> io::Result<Option<(Vec<u8>, Decoder)>> {
        let mut piece = Vec::new();
        decoder.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
        Ok(if piece.is_empty() { None } else { Some((piece, decoder)) })
    };
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}
