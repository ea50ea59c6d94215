//! Serves the background of maps: its settings, and byte ranges of a PMTiles file. Public pages use both, so neither
//! needs a token.

use std::io::{self, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::{StreamExt, stream};
use overlay_config::{MapConfig, MapTiles};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::sync::Semaphore;

use super::byte_ranges::{ByteSelection, range_failure};
use super::{error_response, json_response};

const SETTINGS_PATH: &str = "/api/v1/map";
const FILE_PATH: &str = "/api/v1/map.pmtiles";
pub(super) const PATHS: [&str; 2] = [SETTINGS_PATH, FILE_PATH];

/// The maximum length of a range. A tile or a directory of tiles rarely exceeds 1 MiB.
const RANGE_BYTES_MAX: usize = 8 << 20;
/// The bytes that are read at a time. The file is closed between reads, so a slow client holds no descriptor.
const PIECE_BYTES: usize = 64 << 10;
/// The maximum number of concurrent reads. It keeps visitors from occupying the threads for blocking calls.
const READS_MAX: usize = 8;

/// The origin of the tiles of a page that has its own street map, on that page's response.
#[derive(Clone)]
pub(crate) struct TileOrigin(pub String);

struct Basemap {
    config: Option<MapConfig>,
    reads: Semaphore,
}

/// Adds the routes of the background to `pages`, and lets those pages load images from the host of the tiles.
pub fn add_to(pages: Router, config: Option<MapConfig>) -> Router {
    let basemap = Arc::new(Basemap { config, reads: Semaphore::new(READS_MAX) });
    let routes = Router::new().route(SETTINGS_PATH, get(settings)).route(FILE_PATH, get(file));
    let pages = pages.layer(middleware::map_response_with_state(Arc::clone(&basemap), admit_tile_host));
    pages.merge(routes.with_state(basemap))
}

async fn admit_tile_host(State(basemap): State<Arc<Basemap>>, mut response: Response) -> Response {
    let origin = match (response.extensions_mut().remove::<TileOrigin>(), basemap.tiles()) {
        (Some(TileOrigin(origin)), _) => Some(origin),
        (None, Some(MapTiles::Url { origin, .. })) => Some(origin.clone()),
        (None, _) => None,
    };
    if let Some(origin) = origin
        && let Some(policy) = response.headers_mut().get_mut(header::CONTENT_SECURITY_POLICY)
        && let Ok(extended) =
            HeaderValue::from_bytes(&[policy.as_bytes(), b"; img-src 'self' ", origin.as_bytes()].concat())
    {
        *policy = extended;
    }
    response
}

async fn settings(State(basemap): State<Arc<Basemap>>) -> Response {
    let (tile_url, pmtiles_url) = match basemap.tiles() {
        Some(MapTiles::Url { template, .. }) => (Some(template), None),
        Some(MapTiles::File(_)) => (None, Some(FILE_PATH)),
        None => (None, None),
    };
    let attribution = basemap.config.as_ref().map(|config| &config.attribution);
    json_response(&json!({ "tile_url": tile_url, "pmtiles_url": pmtiles_url, "attribution": attribution }))
}

async fn file(State(basemap): State<Arc<Basemap>>, request: Request) -> Response {
    let Some(MapTiles::File(path)) = basemap.tiles().cloned() else { return StatusCode::NOT_FOUND.into_response() };
    let (head, _) = request.into_parts();
    serve_range(basemap, path, &head).await.unwrap_or_else(|failure| error_response(&failure))
}

async fn serve_range(basemap: Arc<Basemap>, path: PathBuf, head: &Parts) -> Result<Response, Failure> {
    let selection = ByteSelection::from_request(head)?;
    let metadata = {
        let _permit = basemap.reads.acquire().await;
        tokio::fs::metadata(&path).await
    };
    // The message omits the path, because anyone may read it.
    let metadata = metadata.map_err(|error| {
        Failure::new(Reason::Storage, format!("cannot read the file that map.pmtiles names: {error}"))
    })?;
    let length = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    let Some(range) = selection.byte_range(length).filter(|range| range.len() <= RANGE_BYTES_MAX) else {
        return Err(range_failure(&format!("send a Range of at most {RANGE_BYTES_MAX} bytes, such as bytes=0-16383")));
    };
    if range.is_empty() {
        let content_range = [(header::CONTENT_RANGE, format!("bytes */{length}"))];
        return Ok((StatusCode::RANGE_NOT_SATISFIABLE, content_range).into_response());
    }
    // Readers of PMTiles compare the tags of their ranges to notice that the file was replaced.
    let modified = metadata.modified().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let headers = [
        (header::CONTENT_TYPE, "application/vnd.pmtiles".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::CONTENT_LENGTH, range.len().to_string()),
        (header::CONTENT_RANGE, format!("bytes {}-{}/{length}", range.start, range.end - 1)),
        (header::ETAG, format!("\"{length:x}-{:x}\"", modified.unwrap_or_default().as_nanos())),
        (header::CACHE_CONTROL, "max-age=3600".to_owned()),
    ];
    let end = range.end;
    let pieces = stream::iter(range.step_by(PIECE_BYTES)).then(move |start| {
        let basemap = Arc::clone(&basemap);
        let path = path.clone();
        async move { basemap.read(&path, start..end.min(start + PIECE_BYTES)).await }
    });
    Ok((StatusCode::PARTIAL_CONTENT, headers, Body::from_stream(pieces)).into_response())
}

impl Basemap {
    fn tiles(&self) -> Option<&MapTiles> {
        self.config.as_ref().map(|config| &config.tiles)
    }

    async fn read(&self, path: &Path, range: Range<usize>) -> io::Result<Vec<u8>> {
        let _permit = self.reads.acquire().await;
        let mut file = tokio::fs::File::open(path).await?;
        file.seek(SeekFrom::Start(range.start as u64)).await?;
        let mut bytes = vec![0; range.len()];
        file.read_exact(&mut bytes).await?;
        Ok(bytes)
    }
}
