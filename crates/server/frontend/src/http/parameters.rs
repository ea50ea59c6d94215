//! Parses an HTTP query request: a SQL statement or range filter, and its options. Parameter names match the
//! command-line options.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use overlay_columnar::encoding::row_block;
use overlay_columnar::row_writer::RowFormat;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Circle, QueryKind, QuerySpec, RangeFilter};
use overlay_core::time_zone::TimeZone;
use overlay_core::{Date, DateRange, Team};

use crate::upload::invalid_option as invalid;

/// All supported parameters.
const PARAMETER_NAMES: [&str; 23] = [
    "sql",
    "table",
    "parameter",
    "min",
    "max",
    "from",
    "to",
    "bbox",
    "near",
    "within",
    "agency",
    "site_contains",
    "hour",
    "aqi_min",
    "columns",
    "limit",
    "tz",
    "as",
    "client",
    "timeout",
    "allow_partial",
    "require_current",
    "format",
];

/// The parameters that define a range query. They cannot be combined with `sql`.
const RANGE_PARAMETER_NAMES: [&str; 14] = [
    "table",
    "parameter",
    "min",
    "max",
    "from",
    "to",
    "bbox",
    "near",
    "within",
    "agency",
    "site_contains",
    "hour",
    "aqi_min",
    "columns",
];

/// A parsed query request.
#[derive(Debug)]
pub struct Parameters {
    pub spec: QuerySpec,
    /// The client's self-chosen name.
    pub client: Option<String>,
    pub format: Option<RowFormat>,
}

impl Parameters {
    /// Parses the query string and the body. The body is either a form with the same parameters or a SQL statement.
    /// Many clients label every body as a form, so it is treated as one only if it starts with a known parameter name.
    ///
    /// # Errors
    /// `QUERY` for anything that would otherwise be ignored or altered: a parameter that is unknown, repeated, empty or
    /// wrongly encoded, and a JSON or multipart body.
    pub fn parse(query: &str, content_type: Option<&str>, body: &[u8]) -> Result<Parameters, Failure> {
        let body = body_text(content_type, body)?;
        let is_form =
            PARAMETER_NAMES.iter().any(|name| body.strip_prefix(name).is_some_and(|rest| rest.starts_with('=')));
        let (form, statement) = if is_form { (body, "") } else { ("", body) };
        let statement = (!statement.is_empty()).then(|| Ok(("sql".to_owned(), statement.to_owned())));
        let pairs = query.split('&').chain(form.split('&')).filter(|pair| !pair.is_empty()).map(decode_pair);
        let mut filter = RangeFilter::default();
        let mut sql = None;
        let mut from = None;
        let mut to = None;
        let mut parsed = Parameters { spec: QuerySpec::new(QueryKind::Sql(String::new())), client: None, format: None };
        let mut is_range = false;
        let mut seen = BTreeSet::new();
        let mut near = None;
        let mut within = None;
        for pair in pairs.chain(statement) {
            let (name, value) = pair?;
            if !seen.insert(name.clone()) {
                return Err(invalid(&name, &value, &"the parameter appears twice in the URL or body; specify it once"));
            }
            if value.is_empty() && PARAMETER_NAMES.contains(&&*name) {
                return Err(invalid(&name, "", &"the value is empty; specify a value or omit the parameter"));
            }
            is_range |= RANGE_PARAMETER_NAMES.contains(&&*name);
            match &*name {
                "sql" => sql = Some(value),
                "table" => filter.table = Some(value),
                "parameter" => filter.parameter = Some(value),
                "min" => filter.min = Some(parse_value("min", &value)?),
                "max" => filter.max = Some(parse_value("max", &value)?),
                "from" => from = Some(parse_value::<Date>("from", &value)?),
                "to" => to = Some(parse_value::<Date>("to", &value)?),
                "bbox" => filter.bbox = Some(parse_value("bbox", &value)?),
                "near" => near = Some(value),
                "within" => within = Some(value),
                "agency" => filter.agency = Some(value),
                "site_contains" => filter.site_contains = Some(value),
                "hour" => filter.hour = Some(parse_hour(&value)?),
                "aqi_min" => filter.aqi_min = Some(parse_value("aqi_min", &value)?),
                "columns" => filter.columns = value.split(',').map(str::to_owned).collect(),
                "limit" => parsed.spec.limit = Some(parse_value("limit", &value)?),
                "tz" => parsed.spec.time_zone = parse_time_zone(&value)?,
                "as" => parsed.spec.team = Some(Team::from(&*value)),
                "client" => parsed.client = Some(value),
                "timeout" => parsed.spec.time_left = Some(parse_timeout(&value)?),
                "allow_partial" => parsed.spec.allow_partial = parse_value("allow_partial", &value)?,
                "require_current" => parsed.spec.require_current = parse_value("require_current", &value)?,
                "format" => parsed.format = Some(parse_format(&value)?),
                other => {
                    let truncated_name: String = other.chars().take(64).collect();
                    let message =
                        format!("unknown parameter {truncated_name:?}; expected one of {}", PARAMETER_NAMES.join(", "));
                    return Err(Failure::new(Reason::InvalidQuery, message));
                }
            }
        }
        filter.dates = DateRange::from_bounds(from, to);
        let circle = match (near, within) {
            (None, None) => Ok(None),
            (Some(near), Some(within)) => Circle::parse(&near, &within).map(Some),
            _ => Err("near and within must be given together, as in near=37.77,-122.42&within=25km".to_owned()),
        };
        filter.near = circle.map_err(|message| Failure::new(Reason::InvalidQuery, message))?;
        if sql.is_some() && is_range {
            let message = "sql cannot be combined with range parameters; remove them or use a WHERE clause";
            return Err(Failure::new(Reason::InvalidQuery, message));
        }
        parsed.spec.kind = sql.map_or(QueryKind::Range(filter), QueryKind::Sql);
        parsed.spec.encoding = row_block::NAME;
        // An HTTP client cannot resume a stream after disconnecting.
        parsed.spec.cancel_on_disconnect = true;
        Ok(parsed)
    }
}

/// Returns the body as text, unless it has a type that would be misread as SQL.
fn body_text<'a>(content_type: Option<&str>, body: &'a [u8]) -> Result<&'a str, Failure> {
    let is_multipart = content_type.is_some_and(|kind| kind.to_ascii_lowercase().starts_with("multipart/"));
    // JSON is recognised by its content: some clients send a statement as application/json, or JSON as a form.
    let is_json = matches!(body.trim_ascii_start(), [b'{' | b'[' | b'"', ..]);
    if is_json || (is_multipart && !body.is_empty()) {
        let message =
            "JSON and multipart bodies are not supported; send the SQL statement itself or a URL-encoded form";
        return Err(Failure::new(Reason::InvalidQuery, message));
    }
    std::str::from_utf8(body)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the body is not UTF-8: {error}")))
}

/// Decodes one `name=value` pair of `application/x-www-form-urlencoded`. Unlike the WHATWG parser, it rejects malformed
/// input.
pub fn decode_pair(pair: &str) -> Result<(String, String), Failure> {
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    // A literal space shows that the value was never encoded, as with `curl -d`. Decoding it would silently drop the
    // plus sign from `a + b`.
    if value.contains(' ') && value.contains('+') {
        let reason = "`+` means a space in a form; write %2B for a plus sign, or use curl --data-urlencode";
        return Err(invalid(name, value, &reason));
    }
    let reason = "invalid percent-encoding; escapes must be UTF-8, and a percent sign is written %25";
    percent_decode(name).zip(percent_decode(value)).ok_or_else(|| invalid(name, value, &reason))
}

fn percent_decode(text: &str) -> Option<String> {
    let digit = |byte: Option<u8>| u8::try_from(char::from(byte?).to_digit(16)?).ok();
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'+' => b' ',
            b'%' => digit(bytes.next())? * 16 + digit(bytes.next())?,
            other => other,
        });
    }
    String::from_utf8(decoded).ok()
}

pub fn parse_value<T: FromStr<Err: Display>>(name: &str, value: &str) -> Result<T, Failure> {
    value.trim().parse().map_err(|error| invalid(name, value, &error))
}

fn parse_format(value: &str) -> Result<RowFormat, Failure> {
    super::formats::from_name(value.trim()).map_err(|error| invalid("format", value, &error))
}

fn parse_hour(value: &str) -> Result<u8, Failure> {
    let hour: u8 = parse_value("hour", value)?;
    Some(hour).filter(|hour| *hour < 24).ok_or_else(|| invalid("hour", value, &"expected an hour from 0 to 23"))
}

fn parse_time_zone(value: &str) -> Result<TimeZone, Failure> {
    parse_value("tz", value).map_err(|failure| match value.replace(' ', "+").parse::<TimeZone>() {
        Ok(_) => invalid("tz", value, &"`+` means a space in a URL; write %2B for a plus sign"),
        Err(_) => failure,
    })
}

fn parse_timeout(value: &str) -> Result<Duration, Failure> {
    let seconds: f64 = parse_value("timeout", value)?;
    let time = Duration::try_from_secs_f64(seconds).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| invalid("timeout", value, &"expected a number of seconds above 0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_query_from_url_form_and_body() {
        let range = Parameters::parse(
            "table=other&parameter=PM2.5&min=5&max=35&from=2020-08-15&bbox=30,-125,50,-110",
            None,
            b"",
        );
        let QueryKind::Range(filter) = range.expect("the parameters are valid").spec.kind else {
            panic!("expected a range query")
        };
        assert_eq!(filter.table.as_deref(), Some("other"));
        assert_eq!((filter.parameter.as_deref(), filter.min, filter.max), (Some("PM2.5"), Some(5.0), Some(35.0)));
        assert_eq!(filter.dates.map(|dates| dates.from.to_string()).as_deref(), Some("2020-08-15"));
        assert_eq!(RANGE_PARAMETER_NAMES, PARAMETER_NAMES[1..=RANGE_PARAMETER_NAMES.len()]);
        let sql = "SELECT 1 + 1";
        for (query, body) in [("sql=SELECT%201+%2B+1", ""), ("", "sql=SELECT+1+%2B+1"), ("format=csv", sql)] {
            let parsed = Parameters::parse(query, None, body.as_bytes()).expect("the parameters are valid");
            assert_eq!(parsed.spec.kind, QueryKind::Sql(sql.to_owned()), "{query} {body}");
        }
    }

    #[test]
    fn openapi_lists_every_parameter() {
        let openapi: serde_json::Value = serde_json::from_str(include_str!("openapi.json")).expect("JSON");
        let parameters = openapi["paths"]["/api/v1/query"]["get"]["parameters"].as_array().expect("parameters");
        let names: Vec<&str> = parameters.iter().filter_map(|parameter| parameter["name"].as_str()).collect();
        assert_eq!(names, PARAMETER_NAMES);
    }

    #[test]
    fn errors_name_the_invalid_parameter() {
        for (query, expected_text) in [
            ("min=x", "min=x"),
            ("minimum=5", "unknown parameter \"minimum\""),
            ("from=2020-8-15", "from=2020-8-15"),
            ("tz=Europe/Berlim", "did you mean Europe/Berlin?"),
            ("tz=Etc/GMT+8", "write %2B"),
            ("timeout=0", "above 0"),
            ("hour=24", "from 0 to 23"),
            ("sql=SELECT 1&aqi_min=5", "cannot be combined with range parameters"),
            ("format=xml", "csv, json, jsonl, arrow, parquet"),
            ("sql=SELECT 1&min=5", "cannot be combined with range parameters"),
            ("near=1,2", "together"),
            ("near=1,2&within=25", "with a unit"),
            ("near=-122,37&within=1km", "latitude from -90"),
            ("bbox=1,2,3", "south,west,north,east"),
        ] {
            let failure = Parameters::parse(query, None, b"").expect_err(query);
            assert!(failure.kind == overlay_core::api::reason::FailureKind::InvalidArgument, "{query}");
            assert!(failure.message.contains(expected_text), "{query}: {failure}");
        }
        assert!(Parameters::parse("", None, &[0xff]).is_err(), "a body that is not UTF-8 is rejected");
    }
}
