//! Query options, read from call headers because Flight SQL has no fields for them.
//!
//! ADBC sends headers through options that start with `adbc.flight.sql.rpc.call_header.`; JDBC takes them from
//! connection properties.

use std::fmt::Display;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use overlay_columnar::encoding::row_block;
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::time_zone::TimeZone;
use overlay_transport::cluster_key;
use overlay_transport::connector::Caller;
use overlay_transport::principal::Principal;
use tonic::Request;
use tonic::metadata::KeyRef;

const HEADER_PREFIX: &str = "overlay-";

/// All supported headers.
const HEADER_NAMES: [&str; 11] = [
    "overlay-team",
    "overlay-client",
    "overlay-tz",
    "overlay-timeout",
    "overlay-allow-partial",
    "overlay-require-current",
    "overlay-dictionaries",
    "overlay-from-chunk",
    "overlay-max-endpoints",
    "overlay-direct-rows",
    "overlay-idempotency-key",
];

/// The options set by a call's headers.
#[derive(Debug, Default, PartialEq)]
pub struct CallOptions {
    pub principal: Principal,
    /// The team to bill, unless a token determines it.
    pub team: Option<Team>,
    /// The client's self-chosen name, or else its address.
    pub client: String,
    /// The session time zone; `None` if the call has no such header.
    pub time_zone: Option<TimeZone>,
    pub time_left: Option<Duration>,
    /// Allows a partial result. Missing data is reported in the `app_metadata` of the last message.
    pub allow_partial: bool,
    /// Fails instead of returning a result that is possibly stale.
    pub require_current: bool,
    /// Sends strings dictionary-encoded, which not every client supports.
    pub dictionaries: bool,
    /// For `DoGet`, the first chunk to send. It lets a client resume after a broken connection.
    pub from_chunk: Option<u64>,
    /// How many endpoints the client reads; one by default, because some drivers ignore all but the first.
    pub endpoints_max: Option<NonZeroU64>,
    /// Requests a direct read, with about this many stored rows per endpoint.
    pub direct_rows: Option<NonZeroU64>,
    /// Lets the client repeat a write without applying it twice.
    pub idempotency_key: Option<String>,
}

impl CallOptions {
    /// Reads the headers of a call.
    ///
    /// # Errors
    /// `QUERY` for an invalid value or an unknown `overlay-` header, so that misspellings are reported.
    pub fn from_request<T>(request: &Request<T>) -> Result<CallOptions, Failure> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.host);
        let client = caller.map(|host| host.to_string()).unwrap_or_default();
        let principal = Principal::of(request.extensions()).clone();
        let mut options = CallOptions { principal, client, ..CallOptions::default() };
        for name in request.metadata().keys() {
            let KeyRef::Ascii(key) = name else { continue };
            let name = key.as_str();
            // The access layer has already checked the cluster key, which must never appear in an error message.
            if !name.starts_with(HEADER_PREFIX) || name == cluster_key::HEADER {
                continue;
            }
            let mut values = request.metadata().get_all(key).into_iter().map(|value| value.to_str().ok());
            let value = values.next().flatten().ok_or_else(|| invalid(name, "", &"the value must be ASCII"))?;
            if values.any(|other| other != Some(value)) {
                return Err(invalid(name, value, &"the header is repeated with another value; send it once"));
            }
            match name {
                "overlay-team" => options.team = Some(Team::from(value)),
                "overlay-client" => options.client = value.to_owned(),
                "overlay-tz" => options.time_zone = Some(parse_value(name, value)?),
                "overlay-timeout" => options.time_left = Some(parse_seconds(name, value)?),
                "overlay-allow-partial" => options.allow_partial = parse_value(name, value)?,
                "overlay-require-current" => options.require_current = parse_value(name, value)?,
                "overlay-dictionaries" => options.dictionaries = parse_value(name, value)?,
                "overlay-from-chunk" => options.from_chunk = Some(parse_value(name, value)?),
                "overlay-max-endpoints" => options.endpoints_max = Some(parse_value(name, value)?),
                "overlay-direct-rows" => options.direct_rows = Some(parse_value(name, value)?),
                "overlay-idempotency-key" => options.idempotency_key = Some(value.to_owned()),
                other => {
                    let reason = format!("unknown header; expected one of {}", HEADER_NAMES.join(", "));
                    return Err(invalid(other, value, &reason));
                }
            }
        }
        Ok(options)
    }

    /// Builds the query that runs a statement with these options.
    pub fn query_spec(&self, statement: String) -> QuerySpec {
        self.principal.restrict_query(QuerySpec {
            time_zone: self.time_zone.unwrap_or_default(),
            encoding: row_block::NAME,
            // A ticket can be read again, so neither the end nor the loss of a stream frees the result.
            cancel_on_disconnect: false,
            is_read_in_parts: true,
            team: self.team.clone(),
            time_left: self.time_left,
            allow_partial: self.allow_partial,
            require_current: self.require_current,
            ..QuerySpec::new(QueryKind::Sql(statement))
        })
    }
}

fn parse_value<T: FromStr<Err: Display>>(name: &str, value: &str) -> Result<T, Failure> {
    value.trim().parse().map_err(|error| invalid(name, value, &error))
}

fn parse_seconds(name: &str, value: &str) -> Result<Duration, Failure> {
    let time = Duration::try_from_secs_f64(parse_value(name, value)?).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| invalid(name, value, &"expected a number of seconds above 0"))
}

fn invalid(name: &str, value: &str, reason: &dyn Display) -> Failure {
    let truncate = |text: &str| text.chars().take(64).collect::<String>();
    Failure::new(Reason::InvalidQuery, format!("header {}: {}: {reason}", truncate(name), truncate(value)))
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataValue;

    use super::*;

    fn read(headers: &[(&'static str, &str)]) -> Result<CallOptions, Failure> {
        let mut request = Request::new(());
        for (name, value) in headers {
            request.metadata_mut().append(*name, MetadataValue::try_from(*value).expect("the header value is valid"));
        }
        CallOptions::from_request(&request)
    }

    #[test]
    fn parses_options_from_headers() {
        let parsed = read(&[
            ("user-agent", "adbc"),
            ("overlay-team", "blue"),
            ("overlay-client", "notebook"),
            ("overlay-tz", "Asia/Tokyo"),
            ("overlay-timeout", "2.5"),
            ("overlay-dictionaries", "true"),
            ("overlay-from-chunk", "7"),
            ("overlay-max-endpoints", "4"),
            ("overlay-direct-rows", "9"),
            ("overlay-team", "blue"),
        ]);
        let expected = CallOptions {
            principal: Principal::Anonymous,
            team: Some(Team::from("blue")),
            client: "notebook".to_owned(),
            time_zone: "Asia/Tokyo".parse().ok(),
            time_left: Some(Duration::from_millis(2500)),
            allow_partial: false,
            require_current: false,
            dictionaries: true,
            from_chunk: Some(7),
            endpoints_max: NonZeroU64::new(4),
            direct_rows: NonZeroU64::new(9),
            idempotency_key: None,
        };
        assert_eq!(parsed.expect("the headers are valid"), expected);
        for (name, value, expected_text) in [
            ("overlay-tz", "Tokyo", "did you mean Asia/Tokyo?"),
            ("overlay-timeout", "0", "above 0"),
            ("overlay-allow-partial", "perhaps", "overlay-allow-partial: perhaps"),
            ("overlay-taem", "blue", "expected one of overlay-team"),
        ] {
            let failure = read(&[(name, value)]).expect_err(name);
            assert!(failure.message.contains(expected_text), "{failure}");
        }
        let repeated = read(&[("overlay-team", "blue"), ("overlay-team", "green")]);
        assert_eq!(repeated.expect_err("two teams").reason, Some(Reason::InvalidQuery));
    }
}
