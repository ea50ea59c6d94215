//! Serves the series, flags, sites, calibrations and reports of a network.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use overlay_columnar::row_writer::RowFormat;
use overlay_core::time_zone::TimeZone;
use overlay_transport::principal::Principal;

use crate::air::networks::{Call, Operation};
use crate::http::cluster::{Frontend, Outcome, QueryString};
use crate::http::compression::{BodyCoding, BodyEncoder};
use crate::http::parameters::parse_value;
use crate::http::{HttpFrontend, json_response, last_segment, read_json};
use crate::result_rows::encoding_failure;

/// Returns the routes. Changes have paths of their own, because the access policy ignores the method.
pub(crate) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 18] {
    [
        ("/api/v1/air-rules", get(rules)),
        ("/api/v1/series/{name}", route(MethodFilter::POST, Operation::Series)),
        ("/api/v1/flags/{name}", route(MethodFilter::GET, Operation::ListFlags)),
        ("/api/v1/add-flag/{name}", route(MethodFilter::POST, Operation::AddFlag)),
        ("/api/v1/remove-flag/{name}", route(MethodFilter::POST, Operation::RemoveFlag)),
        ("/api/v1/sites/{name}", route(MethodFilter::GET, Operation::ListSites)),
        ("/api/v1/edit-site/{name}", route(MethodFilter::POST, Operation::EditSite)),
        ("/api/v1/accept-sites/{name}", route(MethodFilter::POST, Operation::AcceptSites)),
        ("/api/v1/calibrations/{name}", route(MethodFilter::GET, Operation::ListCalibrations)),
        ("/api/v1/comparison/{name}", route(MethodFilter::GET, Operation::Compare)),
        ("/api/v1/calibrate/{name}", route(MethodFilter::POST, Operation::Calibrate)),
        ("/api/v1/sensor-health/{name}", route(MethodFilter::GET, Operation::Health)),
        ("/api/v1/time-zone/{name}", route(MethodFilter::GET, Operation::TimeZone)),
        ("/api/v1/week/{name}", route(MethodFilter::GET, Operation::Week)),
        (
            "/api/v1/jobs/{name}",
            route(MethodFilter::GET, Operation::ListJobs).merge(route(MethodFilter::POST, Operation::ChangeJobs)),
        ),
        ("/api/v1/use-channel/{name}", route(MethodFilter::POST, Operation::UseChannel)),
        ("/api/v1/note-repair/{name}", route(MethodFilter::POST, Operation::NoteRepair)),
        ("/api/v1/report/{name}", route(MethodFilter::GET, Operation::Report)),
    ]
}

fn route(method: MethodFilter, operation: Operation) -> MethodRouter<Arc<HttpFrontend>> {
    on(method, move |frontend: Frontend, request: Request| run(frontend, request, operation))
}

async fn rules(State(frontend): Frontend) -> Response {
    json_response(&frontend.networks.rules())
}

/// Runs an operation with the arguments in the body of a POST, or else in the query string.
async fn run(State(frontend): Frontend, request: Request, operation: Operation) -> Outcome {
    let (head, body) = request.into_parts();
    let mut query = QueryString::parse(&head.uri)?;
    let time_zone = match query.take("tz") {
        Ok(name) => parse_value("tz", &name)?,
        Err(_) => TimeZone::default(),
    };
    let arguments = if head.method == Method::POST {
        query.finish()?;
        read_json(body, "the body is not valid JSON").await?
    } else {
        query.into_json()
    };
    let call = Call {
        operation,
        table: last_segment(&head.uri).to_owned(),
        arguments,
        time_zone,
        caller: Principal::of(&head.extensions).clone(),
        token: head.extensions.get().cloned(),
    };
    let json = frontend.networks.run(call).await?.to_string().into_bytes();
    // The frames of a map are large.
    let accepted = head.headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let coding = BodyCoding::from_accept_encoding(accepted.unwrap_or_default(), RowFormat::Json);
    let body = BodyEncoder::new(coding).and_then(|mut encoder| encoder.encode(json, true)).map_err(encoding_failure)?;
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::VARY, "accept-encoding")];
    Ok((headers, coding.name().map(|name| [(header::CONTENT_ENCODING, name)]), body).into_response())
}
