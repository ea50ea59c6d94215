//! Serves the files of the web console.

use std::io::Read;

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::read::GzDecoder;

use super::compression::accepts_gzip;

pub(super) async fn file(request: Request) -> Response {
    let path = request.uri().path();
    let Some(file) = overlay_console::file(path) else { return StatusCode::NOT_FOUND.into_response() };
    let headers = [
        (header::CONTENT_TYPE, file.media_type),
        (header::CACHE_CONTROL, if file.is_immutable { "max-age=31536000, immutable" } else { "no-cache" }),
        (header::VARY, "accept-encoding"),
    ];
    let codings = request.headers().get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    if accepts_gzip(codings.unwrap_or_default()) {
        let mut response = (headers, file.gzip).into_response();
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        return response;
    }
    let mut content = Vec::new();
    GzDecoder::new(file.gzip).read_to_end(&mut content).expect("the build script compressed the file");
    (headers, content).into_response()
}
