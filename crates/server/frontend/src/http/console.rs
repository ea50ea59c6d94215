//! Serves the files of the web console.

use std::collections::BTreeMap;
use std::io::Read;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::read::GzDecoder;
use parking_lot::Mutex;

use super::cluster::Frontend;
use super::compression::accepts_gzip;
use crate::ConsoleFiles;

/// The files that have been requested without gzip, by path. Responses share them, because anyone may request a file, and
/// a copy would stay in memory for as long as its client does not read.
static DECOMPRESSED: Mutex<BTreeMap<String, Bytes>> = Mutex::new(BTreeMap::new());

pub(super) async fn serve(State(frontend): Frontend, request: Request) -> Response {
    file(frontend.console, &request)
}

/// Responds with the file at the path of `request`.
fn file(files: ConsoleFiles, request: &Request) -> Response {
    let path = request.uri().path();
    let Some(&(_, gzip)) = files.iter().find(|(name, _)| *name == path) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let extension = path.rsplit_once('.').map(|(_, extension)| extension);
    // The names of all other files contain a hash of their content.
    let may_change = matches!(extension, None | Some("txt"));
    let headers = [
        (header::CONTENT_TYPE, media_type(extension)),
        (header::CACHE_CONTROL, if may_change { "no-cache" } else { "max-age=31536000, immutable" }),
        (header::VARY, "accept-encoding"),
    ];
    let codings = request.headers().get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    if accepts_gzip(codings.unwrap_or_default()) {
        let mut response = (headers, gzip).into_response();
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        return response;
    }
    let content = DECOMPRESSED.lock().entry(path.to_owned()).or_insert_with(|| decompress(gzip)).clone();
    (headers, content).into_response()
}

/// Responds with the public page. Its title is in the markup, because previews of links do not run scripts.
pub(crate) fn public_page(files: ConsoleFiles, title: &str) -> Response {
    let Some(&(_, gzip)) = files.iter().find(|(name, _)| *name == "/public") else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let escaped = title.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    let page = String::from_utf8_lossy(&decompress(gzip)).replace("{title}", &escaped);
    ([(header::CONTENT_TYPE, media_type(None)), (header::CACHE_CONTROL, "no-cache")], page).into_response()
}

fn media_type(extension: Option<&str>) -> &'static str {
    match extension {
        None => "text/html; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("woff2") => "font/woff2",
        Some(_) => "application/octet-stream",
    }
}

fn decompress(gzip: &[u8]) -> Bytes {
    let mut content = Vec::new();
    GzDecoder::new(gzip).read_to_end(&mut content).expect("the build script compressed the file");
    Bytes::from(content)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use flate2::Compression;
    use flate2::read::GzEncoder;
    use futures::StreamExt;

    use super::*;

    async fn plain_page() -> Bytes {
        let mut gzip = Vec::new();
        GzEncoder::new(&b"<p>"[..], Compression::fast()).read_to_end(&mut gzip).unwrap();
        let files = vec![("/", &*gzip.leak())].leak();
        let response = file(files, &Request::new(Body::empty()));
        response.into_body().into_data_stream().next().await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn responses_without_gzip_share_their_content() {
        let first = plain_page().await;
        let second = plain_page().await;
        assert!(first.starts_with(b"<"));
        assert_eq!(first.as_ptr(), second.as_ptr());
    }
}
