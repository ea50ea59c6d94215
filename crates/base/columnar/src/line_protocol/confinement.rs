//! Confines the lines of a device to its site, and fits those of Home Assistant into one table.

use serde_json::{Map, Value as Json};

use super::syntax::{Line, Value, quoted};

/// The strings of Home Assistant that keep a column: the state, and the attributes that identify a reading.
const TEXT_FIELDS: [&str; 4] = ["state", "friendly_name_str", "device_class_str", "unit_of_measurement_str"];
const NUMBER_FIELD: &str = "value";
const ATTRIBUTES_FIELD: &str = "attributes";

/// The rules for the lines of one device. The default changes nothing.
#[derive(Debug, Clone, Default)]
pub struct Confinement {
    /// The name and the value of a tag. A line without the tag gets it, and one with another value is rejected.
    pub site: Option<(&'static str, String)>,
    /// The table for all measurements of Home Assistant. Their attributes become one JSON object, because as columns
    /// they would conflict in their types and exceed the width of a table.
    pub home_assistant_table: Option<String>,
    /// The numeric and the text fields that devices share. As a tag or in another type, one would displace the others'.
    pub numbers: &'static [String],
    pub texts: &'static [&'static str],
    /// The columns that only the node fills.
    pub reserved: &'static [&'static str],
}

impl Confinement {
    /// Changes a line as the rules require, or returns the reason for rejecting it.
    pub(super) fn apply(&self, line: &mut Line<'_>) -> Result<(), String> {
        if self.home_assistant_table.is_some() {
            gather_attributes(line);
        }
        if self.site.is_none() && self.numbers.is_empty() && self.texts.is_empty() {
            return Ok(());
        }
        for (name, value) in &mut line.values {
            if self.reserved.iter().any(|reserved| *reserved.as_bytes() == **name) {
                return Err(format!("the name {} is reserved; use another", quoted(name)));
            }
            let is_number = self.numbers.iter().any(|shared| *shared.as_bytes() == **name);
            let is_text = self.texts.iter().any(|shared| *shared.as_bytes() == **name);
            *value = match &*value {
                Value::Tag(text) | Value::String(text) if is_number => {
                    match String::from_utf8_lossy(text).parse::<f64>() {
                        Ok(number) if number.is_finite() => Value::Float(number),
                        _ => return Err(format!("{} must be a number, not {}", quoted(name), quoted(text))),
                    }
                }
                Value::Tag(text) | Value::String(text) if is_text => Value::String(text.clone()),
                // A column with such an integer could never be widened for the fractions of other devices.
                Value::Integer(huge) if is_number && huge.unsigned_abs() >> f64::MANTISSA_DIGITS > 0 => {
                    Value::Float(*huge as f64)
                }
                Value::Unsigned(huge) if is_number && *huge >> f64::MANTISSA_DIGITS > 0 => Value::Float(*huge as f64),
                Value::Boolean(_) if is_number => return Err(format!("{} must be a number", quoted(name))),
                _ if is_text => return Err(format!("{} must be a string", quoted(name))),
                _ => continue,
            };
        }
        let Some((tag, site)) = &self.site else { return Ok(()) };
        let mut has_site = false;
        for (_, value) in line.values.iter().filter(|(name, _)| **name == *tag.as_bytes()) {
            // In some tables, a field of this name would fill the column of the site.
            let Value::Tag(given) = value else { return Err(format!("{tag} must be a tag; omit the field")) };
            if **given != *site.as_bytes() {
                return Err(format!(
                    "the token writes only the site {site}, not {}; omit the tag {tag}",
                    quoted(given)
                ));
            }
            has_site = true;
        }
        if !has_site {
            line.values.insert(0, (tag.as_bytes().into(), Value::Tag(site.clone().into_bytes().into())));
        }
        Ok(())
    }
}

fn gather_attributes(line: &mut Line<'_>) {
    let mut attributes = Map::new();
    line.values.retain(|(name, value)| {
        let name = String::from_utf8_lossy(name);
        let json = match value {
            Value::Tag(_) => return true,
            Value::Float(_) if name == NUMBER_FIELD => return true,
            Value::String(_) if TEXT_FIELDS.contains(&&*name) => return true,
            Value::Float(float) => Json::from(*float),
            Value::Integer(integer) => Json::from(*integer),
            Value::Unsigned(unsigned) => Json::from(*unsigned),
            Value::Boolean(boolean) => Json::from(*boolean),
            Value::String(text) => Json::from(String::from_utf8_lossy(text).into_owned()),
        };
        attributes.insert(name.into_owned(), json);
        false
    });
    if !attributes.is_empty() {
        let text = Json::Object(attributes).to_string();
        line.bytes = line.bytes.max(text.len());
        line.values.push((ATTRIBUTES_FIELD.as_bytes().into(), Value::String(text.into_bytes().into())));
    }
}
