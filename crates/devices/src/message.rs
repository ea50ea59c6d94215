//! Flattens the body of a message to keys and values. The levels of a nested key are joined by `/`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::value::RawValue;

use crate::mapping::{Format, Mapping, Pattern};

/// The limits of a message. A LoRaWAN uplink has about 1 KiB for each gateway, and PurpleAir sends about 70 keys.
pub const BODY_BYTES_MAX: usize = 64 << 10;
const TOPIC_BYTES_MAX: usize = 1024;
const KEYS_MAX: usize = 500;
const KEY_BYTES_MAX: usize = 256;
const DEPTH_MAX: usize = 16;

/// Firmware that formats numbers with `printf` writes a failed reading as `nan`, which is not JSON.
static BARE_NAN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"(?i)": *-?(nan|inf) *([,}\r\n])"#).expect("valid"));

/// One request or MQTT message of a device.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// The MQTT topic, or the HTTP path after the route and the token, with its query.
    pub topic: &'a str,
    pub body: &'a [u8],
    /// The time of arrival in nanoseconds since 1970.
    pub received_ns: i64,
}

/// The reason why a message is refused. Sending it again does not help.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    #[error("the message has more than {limit} {what}")]
    TooLarge { limit: usize, what: &'static str },
    #[error("the body is not a JSON object: {0}; check the kind of the device")]
    Malformed(#[from] serde_json::Error),
    #[error("no value is recognised; check the kind of the device, or write a mapping for its keys {0:?}")]
    Unrecognised(Vec<String>),
    #[error("the site {0:?} is empty or too long, or has a backslash or a control character; give the device a name")]
    InvalidSite(String),
    #[error("the unit {0:?} of {1:?} is unknown; set the device to °C and hPa")]
    UnknownUnit(String, String),
}

/// The values of a message as text, by key. A null is the empty string.
#[derive(Default)]
pub struct Entries(pub BTreeMap<String, String>);

/// Members stay unparsed, so lists take no memory, and only [`Entries::add_json`] recurses.
type Object<'a> = BTreeMap<String, &'a RawValue>;

impl Entries {
    /// Reads a message in the format of `mapping`.
    pub fn read(message: &Message, mapping: &Mapping) -> Result<Entries, MessageError> {
        check_limit(message.body.len(), BODY_BYTES_MAX, "bytes")?;
        check_limit(message.topic.len(), TOPIC_BYTES_MAX, "bytes in its topic")?;
        let body = String::from_utf8_lossy(message.body);
        let body = body.trim_matches(|c: char| c.is_whitespace() || c == '\0' || c == '\u{feff}');
        let mut entries = Entries::default();
        match mapping.format {
            Format::Json => {
                let json = BARE_NAN.replace_all(body, r#"":null$2"#);
                for (key, value) in serde_json::from_str::<Object>(&json)? {
                    entries.add_json(&key, value, mapping, 1)?;
                }
            }
            Format::Form => {
                for (key, value) in url::form_urlencoded::parse(body.as_bytes()) {
                    entries.add(&key, &value)?;
                }
            }
            Format::Value => entries.add(mapping.topic.group(message.topic, "key").unwrap_or("value"), body)?,
        }
        Ok(entries)
    }

    /// Returns the first value that is not empty and whose key matches.
    pub fn text(&self, pattern: &Pattern) -> Option<&str> {
        self.0.iter().find(|(key, value)| !value.is_empty() && pattern.matches(key)).map(|(_, value)| value.as_str())
    }

    /// Returns whether an entry matches when it is written as `key=value`.
    pub fn has(&self, pattern: &Pattern) -> bool {
        pattern.0.is_some() && self.0.iter().any(|(key, value)| pattern.matches(&format!("{key}={value}")))
    }

    fn add(&mut self, key: &str, value: &str) -> Result<(), MessageError> {
        check_limit(key.len(), KEY_BYTES_MAX, "bytes in a key")?;
        self.0.insert(key.to_owned(), value.trim().to_owned());
        check_limit(self.0.len(), KEYS_MAX, "keys")
    }

    fn add_json(&mut self, key: &str, json: &RawValue, mapping: &Mapping, depth: usize) -> Result<(), MessageError> {
        check_limit(key.len(), KEY_BYTES_MAX, "bytes in a key")?;
        check_limit(depth, DEPTH_MAX, "levels")?;
        let text = json.get();
        match text.chars().next() {
            Some('{') => {
                for (name, member) in serde_json::from_str::<Object>(text)? {
                    self.add_json(&format!("{key}/{name}"), member, mapping, depth + 1)?;
                }
            }
            Some('[') => {
                let Some([name, value]) = &mapping.pairs else { return Ok(()) };
                for item in serde_json::from_str::<Vec<&RawValue>>(text)? {
                    let Ok(item) = serde_json::from_str::<Object>(item.get()) else { continue };
                    if let (Some(name), Some(value)) = (item.get(name), item.get(value)) {
                        self.add_json(&format!("{key}/{}", name.get().trim_matches('"')), value, mapping, depth + 1)?;
                    }
                }
            }
            Some('"') => self.add(key, &serde_json::from_str::<String>(text)?)?,
            Some('n') => self.add(key, "")?,
            _ => self.add(key, text)?,
        }
        Ok(())
    }
}

fn check_limit(size: usize, limit: usize, what: &'static str) -> Result<(), MessageError> {
    if size <= limit { Ok(()) } else { Err(MessageError::TooLarge { limit, what }) }
}
