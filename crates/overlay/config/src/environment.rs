//! Environment variables that override configuration keys.
//!
//! The variable names come from an earlier system, so that its Compose files and service units keep working. `NODE_ID`
//! and `ADVERTISE_ADDR` apply to one node and are not handled here: `overlay node` reads them as defaults for its
//! flags.

use std::ffi::OsString;

use super::error::{ConfigFault, Problems};
use super::json::ConfigValue;
use super::validate::{check_membership, check_replicas_min};
use super::value::{gossip_fanout, interval_ms, repair_interval_s, replicas_min};
use super::{Config, ConfigError};

impl Config {
    /// Applies all variables that are set and not empty, and returns a startup log message for each.
    ///
    /// Durations are in seconds (`5`, `0.5`) or have a unit (`5s`, `500ms`).
    ///
    /// # Errors
    /// Reports every invalid variable and applies none.
    pub fn apply_variables(&mut self, lookup: impl Fn(&str) -> Option<OsString>) -> Result<Vec<String>, ConfigError> {
        let problems = Problems::default();
        let mut updated = self.clone();
        let mut messages = Vec::new();
        let mut apply = |name: &str, key: &str, set: &mut dyn FnMut(&str) -> Result<String, ConfigFault>| {
            let Some(value) = lookup(name).filter(|value| !value.is_empty()) else { return };
            if let Some(applied) = problems.record(name, set(&value.to_string_lossy())) {
                messages.push(format!("{name} is set: {key} is {applied}"));
            }
        };
        let membership = &mut updated.membership;
        for (name, key, setting) in [
            ("GOSSIP_INTERVAL", "membership.gossip_interval_ms", &mut membership.gossip_interval_ms),
            ("ANTI_ENTROPY_INTERVAL", "membership.anti_entropy_interval_ms", &mut membership.anti_entropy_interval_ms),
            ("HEARTBEAT_TIMEOUT", "membership.down_after_ms", &mut membership.down_after_ms),
        ] {
            apply(name, key, &mut |text| {
                *setting = interval_ms(&parse_milliseconds(text)?)?;
                Ok(setting.to_string())
            });
        }
        apply("GOSSIP_FANOUT", "membership.gossip_fanout", &mut |text| {
            membership.gossip_fanout = gossip_fanout(&parse_integer(text))?;
            Ok(membership.gossip_fanout.to_string())
        });
        apply("REPAIR_INTERVAL", "repair_interval_s", &mut |text| {
            let seconds = match parse_milliseconds(text)? {
                ConfigValue::Integer(milliseconds) if milliseconds % 1000 == 0 => {
                    ConfigValue::Integer(milliseconds / 1000)
                }
                _ => ConfigValue::String(text.to_owned()),
            };
            updated.repair_interval_s = repair_interval_s(&seconds)?;
            Ok(updated.repair_interval_s.to_string())
        });
        apply("MIN_CHUNK_REPLICAS", "replicas_min", &mut |text| {
            let minimum = replicas_min(&parse_integer(text))?;
            updated.replicas_min = Some(minimum);
            Ok(minimum.to_string())
        });
        problems.check("environment")?;
        // Values that are valid individually may be inconsistent with each other.
        check_replicas_min(updated.replicas, updated.replicas_min, "MIN_CHUNK_REPLICAS", &problems);
        check_membership(&updated.membership, "HEARTBEAT_TIMEOUT", &problems);
        problems.check("environment")?;
        *self = updated;
        Ok(messages)
    }
}

/// Parses an integer as if it came from the file. Anything else becomes a string, which validation rejects.
pub(super) fn parse_integer(text: &str) -> ConfigValue {
    text.trim().parse().map_or_else(|_| ConfigValue::String(text.to_owned()), ConfigValue::Integer)
}

fn parse_milliseconds(text: &str) -> Result<ConfigValue, ConfigFault> {
    let scale = |digits: &str, unit: f64| digits.trim().parse::<f64>().ok().map(|number| number * unit);
    let milliseconds = match (text.trim().strip_suffix("ms"), text.trim().strip_suffix('s')) {
        (Some(digits), _) => scale(digits, 1.0),
        (None, Some(digits)) => scale(digits, 1000.0),
        (None, None) => scale(text, 1000.0),
    };
    match milliseconds.filter(|number| (0.0..1e12).contains(number)) {
        Some(number) => Ok(ConfigValue::Integer(number.round() as i128)),
        None => Err(ConfigFault::new(format!("must be a duration (got {text:?})"))
            .hint("use seconds, such as 5 or 0.5, or a unit, such as 500ms")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;
    use super::*;

    fn apply(config: &mut Config, variables: &[(&str, &str)]) -> Result<Vec<String>, ConfigError> {
        config.apply_variables(|name| {
            let found = variables.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).into())
        })
    }

    #[test]
    fn environment_variables_override_keys() {
        let mut config = load("one_host.json");
        let before = config.clone();
        assert_eq!(apply(&mut config, &[("GOSSIP_INTERVAL", ""), ("PATH", "/bin")]).unwrap(), Vec::<String>::new());
        assert_eq!(config, before);
        let variables = [
            ("GOSSIP_INTERVAL", "2.5"),
            ("GOSSIP_FANOUT", "3"),
            ("ANTI_ENTROPY_INTERVAL", "1m"),
            ("HEARTBEAT_TIMEOUT", "1"),
            ("MIN_CHUNK_REPLICAS", "0"),
        ];
        let error = apply(&mut config, &variables).unwrap_err();
        let invalid_names: Vec<&str> = error.problems().iter().map(|problem| problem.path.as_str()).collect();
        assert_eq!(invalid_names, ["ANTI_ENTROPY_INTERVAL", "MIN_CHUNK_REPLICAS"]);
        assert_eq!(config, before, "all or nothing");
        for (name, value, expected) in [
            ("HEARTBEAT_TIMEOUT", "1", "more than 3 × probe_interval_ms"),
            ("MIN_CHUNK_REPLICAS", "3", "must not exceed `replicas`"),
            ("REPAIR_INTERVAL", "500ms", "from 1 to 86400"),
            ("GOSSIP_FANOUT", "-2", "from 1 to 1000"),
        ] {
            let error = apply(&mut config, &[(name, value)]).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
        let variables = [
            ("GOSSIP_INTERVAL", "2.5"),
            ("GOSSIP_FANOUT", "3"),
            ("ANTI_ENTROPY_INTERVAL", "60s"),
            ("HEARTBEAT_TIMEOUT", "30"),
            ("REPAIR_INTERVAL", "60"),
            ("MIN_CHUNK_REPLICAS", "1"),
        ];
        let messages = apply(&mut config, &variables).unwrap();
        assert_eq!(messages.len(), variables.len());
        assert_eq!(messages[0], "GOSSIP_INTERVAL is set: membership.gossip_interval_ms is 2500");
        let membership = &config.membership;
        assert_eq!((membership.gossip_interval_ms, membership.gossip_fanout), (2_500, 3));
        assert_eq!((membership.anti_entropy_interval_ms, membership.down_after_ms), (60_000, 30_000));
        assert_eq!((config.repair_interval_s, config.replicas_min), (60, Some(1)));
    }
}
