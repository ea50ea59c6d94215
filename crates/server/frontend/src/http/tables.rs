//! Lists the tables, and serves `POST /api/v1/tables/NAME`, which writes the file in the request body to a table.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::response::Response;
use futures::{StreamExt, TryStreamExt};
use http_body::Body as _;
use overlay_columnar::sql_type::type_name;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_import::Format;
use overlay_transport::access_control::authorize_upload;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{Refused, WriteDetails};
use serde_json::json;

use super::cluster::Frontend;
use super::parameters::{decode_pair, parse_value};
use super::{HttpFrontend, body_failure, error_response, json_response, last_segment};
use crate::upload::{IfExists, ImportOutcome, UPLOAD_BYTES_MAX, Upload, invalid_option, too_large};

pub const PATH: &str = "/api/v1/tables/{name}";

/// See <https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>.
const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";

/// Describes the current version of every table and view that the caller may use.
pub(super) async fn list(State(frontend): Frontend, request: Request) -> Response {
    let principal = Principal::of(request.extensions());
    let networks = frontend.networks.describe(principal);
    let describe = |(name, schema): (String, TableSchema)| {
        let column_name = |index: usize| &schema.columns[index].name;
        let columns = schema.columns.iter();
        let columns = columns
            .map(|column| json!({ "name": column.name, "type": type_name(&column.data_type), "role": column.role }));
        let key = schema.sort_columns().into_iter().filter(|_| schema.has_unique_key).map(column_name);
        json!({
            "name": name,
            "type": if schema.is_view() { "view" } else { "table" },
            "definition": schema.view_sql(),
            "time": schema.time_column().map(column_name),
            "key": key.collect::<Vec<_>>(),
            "granularity": schema.granularity,
            "is_declared": schema.declaration.is_some(),
            "declaration": schema.declaration.as_deref(),
            "network": networks.get(&name),
            "public_index": frontend.public.publication(&name).map(|page| page.index),
            "columns": columns.collect::<Vec<_>>(),
        })
    };
    let tables = frontend.service.tables(principal).into_iter().filter(|(name, _)| !name.contains('@'));
    json_response(&tables.map(describe).collect::<Vec<_>>())
}

pub(super) async fn upload(State(frontend): Frontend, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let mut failure = match serve_upload(&frontend, &head, body).await {
        Ok(response) => return response,
        Err(failure) => failure,
    };
    let mut response = error_response(&failure);
    // Such a message quotes the parameter, which may be a password.
    if let Err(invalid) = parse_request(&head) {
        let message = "a parameter or a header is invalid; repeat the upload with curl to see which".to_owned();
        failure = Failure { message, ..invalid };
    }
    let details = WriteDetails { table: last_segment(&head.uri).to_owned(), ..WriteDetails::default() };
    response.extensions_mut().insert(Refused { failure, details });
    response
}

async fn serve_upload(frontend: &HttpFrontend, head: &Parts, body: Body) -> Result<Response, Failure> {
    let token = authorize_upload(&head.extensions, last_segment(&head.uri))?;
    let upload = parse_request(head)?;
    if body.size_hint().lower() > UPLOAD_BYTES_MAX {
        return Err(too_large());
    }
    let body = body.into_data_stream().map_err(|error| body_failure(&error)).boxed();
    let ImportOutcome { table, version, written, report } = frontend.imports.import(upload, body, token).await?;
    let notes: Vec<String> = report.notes.iter().map(ToString::to_string).collect();
    Ok(json_response(&json!({
        "table": table,
        "version": version,
        "layout": report.layout,
        "assumptions": report.assumptions,
        "formats": report.formats,
        "columns": report.columns,
        "first_rows": report.first_rows,
        "varying_columns": report.varying_columns,
        "preview": report.preview,
        "time": report.time,
        "key": report.key,
        "granularity": report.granularity,
        "rows_read": report.rows_read,
        "rows_accepted": report.rows_accepted,
        "rows_rejected": report.rows_rejected,
        "rows_inserted": written.inserted,
        "rows_updated": written.updated,
        "rows_unchanged": written.unchanged,
        "rejects": report.rejects,
        "notes": notes,
        "note_details": report.notes,
    })))
}

fn parse_request(head: &Parts) -> Result<Upload, Failure> {
    let mut upload = Upload::new(last_segment(&head.uri).to_owned());
    upload.billed_team = Principal::of(&head.extensions).billed_team(None);
    upload.format = declared_format(&head.headers)?;
    // An empty key is typically an unset shell variable. Using it would discard every upload but the first.
    upload.idempotency_key = match head.headers.get(IDEMPOTENCY_KEY_HEADER) {
        Some(key) if key.is_empty() => return Err(Failure::new(Reason::Malformed, "the Idempotency-Key is empty")),
        key => key.map(|key| key.as_bytes().to_vec()),
    };
    let mut seen = BTreeSet::new();
    for pair in head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = decode_pair(pair)?;
        if value.is_empty() {
            return Err(invalid_option(&name, "", &"the value is empty; specify a value or omit the parameter"));
        }
        if !seen.insert(name.clone()) && !["type", "null", "constant"].contains(&&*name) {
            return Err(invalid_option(&name, &value, &"the parameter appears twice; specify it once"));
        }
        match &*name {
            "replace" => {
                upload.if_exists = if parse_value(&name, &value)? { IfExists::Replace } else { IfExists::Append };
            }
            "skip_invalid" => upload.skips_invalid_rows = parse_value(&name, &value)?,
            "dry_run" => upload.is_dry_run = parse_value(&name, &value)?,
            _ => upload.set_option(&name, &value)?,
        }
    }
    Ok(upload)
}

/// Returns the format that `Content-Type` names. Other types are ignored, because curl labels every body as a form.
fn declared_format(headers: &HeaderMap) -> Result<Option<Format>, Failure> {
    let value = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase());
    // The importer recognises these codings by their first bytes.
    let is_supported = |coding: &String| ["gzip", "x-gzip", "zstd", "identity"].contains(&coding.as_str());
    if !value(header::CONTENT_ENCODING).iter().all(is_supported) {
        return Err(Failure::new(Reason::Malformed, "the Content-Encoding is not supported; use gzip or zstd"));
    }
    Ok(match value(header::CONTENT_TYPE).unwrap_or_default().split(';').next().unwrap_or_default().trim() {
        "text/csv" | "text/tab-separated-values" => Some(Format::Csv),
        "application/json" | "application/jsonl" | "application/x-ndjson" => Some(Format::Json),
        "application/vnd.apache.arrow.stream" | "application/vnd.apache.arrow.file" => Some(Format::Arrow),
        "application/vnd.apache.parquet" => Some(Format::Parquet),
        other if other.starts_with("multipart/") => {
            let message = "multipart bodies are not supported; send the file itself, as with curl --data-binary @FILE";
            return Err(Failure::new(Reason::Malformed, message));
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use crate::upload::OPTION_NAMES;

    #[test]
    fn openapi_lists_every_parameter() {
        let openapi: serde_json::Value = serde_json::from_str(include_str!("openapi.json")).expect("JSON");
        let parameters = openapi["paths"][super::PATH]["post"]["parameters"].as_array().expect("parameters");
        let in_query = parameters.iter().filter(|parameter| parameter["in"] == "query");
        let names: Vec<&str> = in_query.filter_map(|parameter| parameter["name"].as_str()).collect();
        assert_eq!(names, [&OPTION_NAMES[..], &["replace", "skip_invalid", "dry_run"]].concat());
    }
}
