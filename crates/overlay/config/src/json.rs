//! A JSON parser that preserves key order and duplicate keys, so that a duplicate is reported by its path instead of
//! being dropped silently. Only syntax errors have a line and column.

use std::fmt;

use overlay_config_file::to_plain_json;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::ConfigError;

/// A JSON value from the configuration file.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ConfigValue {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    String(String),
    List(Vec<ConfigValue>),
    Object(Vec<(String, ConfigValue)>),
}

impl fmt::Display for ConfigValue {
    /// Abbreviates the value to fit a one-line error message.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigValue::Null => f.write_str("null"),
            ConfigValue::Bool(flag) => write!(f, "{flag}"),
            ConfigValue::Integer(number) => write!(f, "{number}"),
            ConfigValue::Float(number) => write!(f, "{number:?}"),
            ConfigValue::String(text) if text.chars().count() > 40 => {
                write!(f, "{:?}…", text.chars().take(40).collect::<String>())
            }
            ConfigValue::String(text) => write!(f, "{text:?}"),
            ConfigValue::List(_) => f.write_str("a list"),
            ConfigValue::Object(_) => f.write_str("an object"),
        }
    }
}

/// Parses exactly one JSON value. `name` identifies the file in errors.
pub(super) fn parse(bytes: &[u8], name: &str) -> Result<ConfigValue, ConfigError> {
    let syntax_error =
        |line, column, message: &str| ConfigError::Syntax { name: name.into(), line, column, message: message.into() };
    // Skip the byte order mark that some editors write.
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let error_after = |before: &[u8], message: &str| {
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
        syntax_error(line, column, message)
    };
    let text =
        std::str::from_utf8(bytes).map_err(|error| error_after(&bytes[..error.valid_up_to()], "invalid UTF-8"))?;
    if text.trim().is_empty() {
        return Err(syntax_error(1, 1, "the file is empty"));
    }
    serde_json::from_slice(&to_plain_json(text.as_bytes())).map_err(|error| {
        let message = error.to_string();
        let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
        syntax_error(error.line(), error.column(), message)
    })
}

impl<'de> Deserialize<'de> for ConfigValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ConfigValue, D::Error> {
        deserializer.deserialize_any(ConfigValueVisitor)
    }
}

struct ConfigValueVisitor;

impl<'de> Visitor<'de> for ConfigValueVisitor {
    type Value = ConfigValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<ConfigValue, E> {
        Ok(ConfigValue::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<ConfigValue, E> {
        Ok(ConfigValue::Bool(flag))
    }

    fn visit_u64<E>(self, number: u64) -> Result<ConfigValue, E> {
        Ok(ConfigValue::Integer(i128::from(number)))
    }

    fn visit_i64<E>(self, number: i64) -> Result<ConfigValue, E> {
        Ok(ConfigValue::Integer(i128::from(number)))
    }

    fn visit_f64<E>(self, number: f64) -> Result<ConfigValue, E> {
        Ok(ConfigValue::Float(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<ConfigValue, E> {
        Ok(ConfigValue::String(text.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<ConfigValue, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element()? {
            list.push(element);
        }
        Ok(ConfigValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<ConfigValue, A::Error> {
        let mut object = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            object.push(entry);
        }
        Ok(ConfigValue::Object(object))
    }
}
