//! Parsers for individual configuration values, with their valid ranges and error messages.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::Replicas;
use overlay_core::suggestion::suggestion;
use overlay_core::{Date, Role};

use super::error::ConfigFault;
use super::json::ConfigValue;
use super::{HttpPort, MapTiles};

fn invalid<T>(expected: impl Display, value: &ConfigValue) -> Result<T, ConfigFault> {
    Err(ConfigFault::new(format!("must be {expected} (got {value})")))
}

/// Parses `true` or `false`.
pub(super) fn boolean(value: &ConfigValue) -> Result<bool, ConfigFault> {
    match value {
        ConfigValue::Bool(flag) => Ok(*flag),
        ConfigValue::String(text) if text == "true" || text == "false" => {
            invalid("true or false", value).map_err(|fault| fault.hint("write it without quotes"))
        }
        other => invalid("true or false", other),
    }
}

/// Returns a parser for an integer from `low` to `high`, inclusive.
pub(super) fn integer<T>(low: T, high: T) -> impl Fn(&ConfigValue) -> Result<T, ConfigFault>
where
    T: TryFrom<i128> + PartialOrd + Display,
{
    move |value| {
        let fault = || ConfigFault::new(format!("must be an integer from {low} to {high} (got {value})"));
        match value {
            ConfigValue::Integer(number) => {
                T::try_from(*number).ok().filter(|number| (&low..=&high).contains(&number)).ok_or_else(fault)
            }
            ConfigValue::String(text) if text.parse::<u64>().is_ok() => Err(fault().hint("write it without quotes")),
            _ => Err(fault()),
        }
    }
}

const UNITS: &[(&str, u64)] = &[("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
const BYTES_MAX: u64 = 1 << 50;

/// Parses a size of at least 1 byte, such as `1048576` or `"1MiB"`.
pub(super) fn bytes(value: &ConfigValue) -> Result<u64, ConfigFault> {
    bytes_at_least(1, value)
}

/// Parses a size that may be 0.
pub(super) fn bytes_or_zero(value: &ConfigValue) -> Result<u64, ConfigFault> {
    bytes_at_least(0, value)
}

/// Parses a size of at least `min` bytes.
pub(super) fn bytes_at_least(min: u64, value: &ConfigValue) -> Result<u64, ConfigFault> {
    let bytes = match value {
        ConfigValue::Integer(number) => u64::try_from(*number).ok(),
        ConfigValue::String(text) => UNITS.iter().find_map(|(unit, size)| {
            let digits = text.strip_suffix(unit)?;
            let all_digits = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            if all_digits { digits.parse::<u64>().ok()?.checked_mul(*size) } else { None }
        }),
        _ => None,
    };
    match bytes {
        Some(bytes) if (min..=BYTES_MAX).contains(&bytes) => Ok(bytes),
        _ => invalid(format!("a number of bytes from {min} to 1024TiB"), value)
            .map_err(|fault| fault.hint("for example 1048576, \"512MiB\" or \"8GiB\"")),
    }
}

/// Parses a non-empty string.
pub(super) fn non_empty_string(value: &ConfigValue) -> Result<String, ConfigFault> {
    match value {
        ConfigValue::String(text) if !text.is_empty() => Ok(text.clone()),
        other => invalid("a non-empty string", other),
    }
}

/// Parses a path. Relative paths are not resolved here.
pub(super) fn path(value: &ConfigValue) -> Result<PathBuf, ConfigFault> {
    match non_empty_string(value)? {
        text if text.contains('\0') => invalid("a path", value),
        text => Ok(PathBuf::from(text)),
    }
}

/// Parses a process id or team name. These appear in file names and displayed routes.
pub(super) fn name(value: &ConfigValue) -> Result<String, ConfigFault> {
    match value {
        ConfigValue::String(text) if is_name(text) => Ok(text.clone()),
        other => invalid("1 to 32 characters from A-Z, a-z, 0-9, '_' and '-'", other),
    }
}

/// Returns whether `text` is a valid process id or team name.
pub fn is_name(text: &str) -> bool {
    (1..=32).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
}

/// Parses a dataset name: like a process id, but up to 64 characters and with dots allowed.
pub(super) fn dataset_name(value: &ConfigValue) -> Result<String, ConfigFault> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"_-.".contains(&b);
    match value {
        ConfigValue::String(text) if (1..=64).contains(&text.len()) && text.bytes().all(is_allowed) => Ok(text.clone()),
        other => invalid("1 to 64 characters from A-Z, a-z, 0-9, '_', '-' and '.'", other),
    }
}

/// Parses a table name that needs no quotes in SQL.
pub(super) fn table_name(value: &ConfigValue) -> Result<String, ConfigFault> {
    match value {
        ConfigValue::String(text) if is_table_name(text) => Ok(text.clone()),
        other => invalid("a lower-case letter followed by up to 62 characters from a-z, 0-9 and '_'", other),
    }
}

/// Returns whether `text` is a valid table name.
pub fn is_table_name(text: &str) -> bool {
    let is_allowed = |(i, b): (usize, u8)| b.is_ascii_lowercase() || (i > 0 && (b.is_ascii_digit() || b == b'_'));
    (1..=63).contains(&text.len()) && text.bytes().enumerate().all(is_allowed)
}

/// Parses a host that peers can connect to, without a port.
pub(super) fn host(value: &ConfigValue) -> Result<String, ConfigFault> {
    match listening_host(value)? {
        wildcard if ["0.0.0.0", "::"].contains(&wildcard.as_str()) => {
            invalid("an address that peers can connect to", value).map_err(|fault| {
                fault.hint("use 127.0.0.1 or this machine's address, or add \"advertise\": \"HOST:PORT\"")
            })
        }
        host => Ok(host),
    }
}

/// Parses a host to bind, which may be a wildcard address.
pub(super) fn listening_host(value: &ConfigValue) -> Result<String, ConfigFault> {
    let text = non_empty_string(value)?;
    // Accept an IPv6 address in brackets, as it is written in URLs and before a port.
    let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).map(str::to_owned).unwrap_or(text);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:%".contains(c);
    if text.len() > 253 || !text.chars().all(is_allowed) {
        return invalid("a host name or an IP address", value);
    }
    Ok(text)
}

/// Parses an IP address and a port to bind.
pub(super) fn socket_address(value: &ConfigValue) -> Result<SocketAddr, ConfigFault> {
    non_empty_string(value)?.parse().or_else(|_| invalid("an IP address and a port, such as \"0.0.0.0:8086\"", value))
}

/// Parses a DNS name without a port.
pub(super) fn host_name(value: &ConfigValue) -> Result<String, ConfigFault> {
    let name = listening_host(value).ok().filter(|name| !name.contains(':'));
    name.map_or_else(|| invalid("a host name without a port, such as \"air.example.org\"", value), Ok)
}

/// Parses a name for a public certificate, and returns it in lower case without a final dot.
pub(super) fn dns_name(value: &ConfigValue) -> Result<String, ConfigFault> {
    match host_name(value) {
        Ok(name) if name.parse::<IpAddr>().is_err() => Ok(name.trim_end_matches('.').to_ascii_lowercase()),
        _ => invalid("a DNS name such as \"air.example.org\", not an IP address", value),
    }
}

/// Parses an e-mail address. Its recipient checks the details.
pub(super) fn email_address(value: &ConfigValue) -> Result<String, ConfigFault> {
    match non_empty_string(value)? {
        text if text.contains('@') => Ok(text),
        _ => invalid("an e-mail address", value),
    }
}

/// Parses a URL with the scheme `https`.
pub(super) fn https_url(value: &ConfigValue) -> Result<String, ConfigFault> {
    match non_empty_string(value)? {
        text if text.starts_with("https://") && text.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(text),
        _ => invalid("a URL that starts with https://", value),
    }
}

/// Parses an origin as browsers send it: a scheme, a host, and a port unless it is the default.
pub(super) fn origin(value: &ConfigValue) -> Result<String, ConfigFault> {
    let text = non_empty_string(value)?;
    let is_valid = |(scheme, default_port): (&str, &str)| {
        let authority = text.strip_prefix(scheme).filter(|rest| !rest.is_empty() && !rest.ends_with(default_port));
        authority.is_some_and(|rest| rest.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c)))
    };
    match [("http://", ":80"), ("https://", ":443")].into_iter().any(is_valid) {
        true => Ok(text),
        false => {
            invalid("an origin without a path, wildcard or default port, such as \"http://localhost:3000\"", value)
        }
    }
}

/// Returns the origin of a URL of map tiles, or `None` unless it has `{z}`, `{x}` and `{y}` and no other placeholder.
/// The host is fixed, so that the content security policy can name it.
pub fn tile_origin(template: &str) -> Option<String> {
    const PLACEHOLDERS: [&str; 3] = ["{z}", "{x}", "{y}"];
    let before_path = template.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    let has_placeholders =
        PLACEHOLDERS.iter().all(|name| template.contains(name)) && template.matches('{').count() == PLACEHOLDERS.len();
    if has_placeholders { origin(&ConfigValue::String(before_path)).ok() } else { None }
}

/// Parses the URL of map tiles.
pub(super) fn tile_url(value: &ConfigValue) -> Result<MapTiles, ConfigFault> {
    let template = non_empty_string(value)?;
    match tile_origin(&template) {
        Some(origin) => Ok(MapTiles::Url { template, origin }),
        None => invalid("a URL with a fixed host and no other placeholders than {z}, {x} and {y}", value)
            .map_err(|fault| fault.hint("for example \"https://tile.openstreetmap.org/{z}/{x}/{y}.png\"")),
    }
}

/// Parses the path of a PMTiles file. Anyone may read that file, so the extension guards against naming another one.
pub(super) fn pmtiles_file(value: &ConfigValue) -> Result<MapTiles, ConfigFault> {
    match path(value)? {
        file if file.extension().is_some_and(|extension| extension == "pmtiles") => Ok(MapTiles::File(file)),
        _ => invalid("the path of a file that ends in .pmtiles", value),
    }
}

/// Parses a `HOST:PORT` that peers can connect to.
pub(super) fn address(value: &ConfigValue) -> Result<(String, u16), ConfigFault> {
    const EXPECTED: &str = "HOST:PORT, such as 10.0.0.7:60051";
    let text = non_empty_string(value)?;
    let parts =
        text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok().filter(|port| *port > 0)?)));
    let Some((host_part, port)) = parts else { return invalid(EXPECTED, value) };
    // Without brackets, the end of an IPv6 address is ambiguous.
    if host_part.contains(':') && !(host_part.starts_with('[') && host_part.ends_with(']')) {
        return invalid(EXPECTED, value);
    }
    Ok((host(&ConfigValue::String(host_part.to_owned()))?, port))
}

/// Parses `"YYYY-MM-DD"` or `"YYYYMMDD"`.
pub(super) fn date(value: &ConfigValue) -> Result<Date, ConfigFault> {
    let date = match value {
        ConfigValue::String(text) => text.parse().ok(),
        _ => None,
    };
    date.map_or_else(|| invalid("a date such as \"2020-08-10\" or \"20200810\"", value), Ok)
}

pub(super) fn role(value: &ConfigValue) -> Result<Role, ConfigFault> {
    const ROLES: &[Role] = &[Role::Leader, Role::TeamLeader, Role::Worker];
    let names: Vec<String> = ROLES.iter().map(Role::to_string).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let chosen = one_of(&names)(value)?;
    Ok(*ROLES.iter().find(|role| role.to_string() == chosen).expect("the name was validated against the roles"))
}

/// Returns a parser that accepts one of `names`.
pub(super) fn one_of(names: &[&str]) -> impl Fn(&ConfigValue) -> Result<String, ConfigFault> {
    move |value| match value {
        ConfigValue::String(text) if names.contains(&text.as_str()) => Ok(text.clone()),
        ConfigValue::String(text) => {
            invalid(format!("one of {}", names.join(", ")), value).map_err(|fault| fault.hint(suggestion(text, names)))
        }
        other => invalid(format!("one of {}", names.join(", ")), other),
    }
}

/// Parses a dedicated HTTP port, or `"off"`.
pub(super) fn http_port(value: &ConfigValue) -> Result<HttpPort, ConfigFault> {
    match value {
        ConfigValue::String(text) if text == "off" => Ok(HttpPort::Off),
        ConfigValue::Integer(number) if u16::try_from(*number).is_ok() => {
            Ok(HttpPort::Fixed(u16::try_from(*number).expect("the guard checked the range")))
        }
        other => invalid("an integer from 0 to 65535, or \"off\"", other),
    }
}

/// Parses a replica count of at least 1, or `"all"`.
pub(super) fn replicas(value: &ConfigValue) -> Result<Replicas, ConfigFault> {
    match value {
        ConfigValue::String(text) if text == "all" => Ok(Replicas::All),
        ConfigValue::Integer(number @ 1..=1000) => {
            Ok(Replicas::Count(u32::try_from(*number).expect("the value is between 1 and 1000")))
        }
        other => invalid("an integer from 1 to 1000, or \"all\"", other),
    }
}

/// Parses a minimum number of replicas.
pub(super) fn replicas_min(value: &ConfigValue) -> Result<u32, ConfigFault> {
    integer(1, 1000)(value)
}

/// Parses `"majority"` or `"available"`.
pub(super) fn write_mode(value: &ConfigValue) -> Result<WriteMode, ConfigFault> {
    let name = one_of(&[WriteMode::Majority, WriteMode::Available].map(WriteMode::name))(value)?;
    Ok(if name == WriteMode::Majority.name() { WriteMode::Majority } else { WriteMode::Available })
}

/// Parses a membership interval, from 10 ms to one hour.
pub(super) fn interval_ms(value: &ConfigValue) -> Result<u64, ConfigFault> {
    integer(10, 3_600_000)(value)
}

pub(super) fn gossip_fanout(value: &ConfigValue) -> Result<usize, ConfigFault> {
    integer(1, 1000)(value)
}

pub(super) fn repair_interval_s(value: &ConfigValue) -> Result<u64, ConfigFault> {
    integer(1, 86_400)(value)
}
